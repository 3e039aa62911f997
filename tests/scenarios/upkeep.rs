//! Maintenance of a running cluster: a rolling upgrade, anchor changes, CA rotation and host removal. Attached
//! workloads must stay connected throughout.
//!
//! `FABRIC_PREVIOUS` names a folder with an older build that creates the cluster; `tests/run.sh --long` provides one.
//! Otherwise this build plays the older one, limited to an earlier wire version.

use std::path::PathBuf;
use std::process::{ExitCode, Output};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::flow;
use fabric_tests::lab::Lab;
use fabric_tests::netns::Netns;
use fabric_tests::scenario::{on, progress, step};
use serde_json::Value;

const HOSTS: [&str; 4] = ["fab1", "fab2", "fab3", "fab4"];

pub(crate) fn main() -> ExitCode {
    on(
        "upkeep",
        || Lab::before_upgrade("upkeep", 4),
        vec![
            step("hosts_are_upgraded_one_by_one", rolling_upgrade),
            step("hosts_with_different_wire_versions_interoperate", mixed),
            step(
                "upgrade_finishes_once_all_hosts_support_the_new_version",
                finish_upgrade,
            ),
            step("downgraded_host_is_excluded_but_keeps_forwarding", downgrade),
            step("anchors_are_changed_one_at_a_time", anchors),
            step("ca_rotation_causes_no_interruption", ca),
            step("host_leaves_and_moved_endpoints_keep_their_addresses", leave),
            step(
                "address_claim_survives_removal_of_a_witnessing_anchor",
                claim_survives_anchor_removal,
            ),
        ],
    )
}

fn config(lab: &Lab, host: &str) -> PathBuf {
    lab.host_folder(host).join("config.toml")
}

fn refused(output: &Output, expected: &[&str]) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1), "{}: {error}", output.status);
    for word in expected {
        ensure!(error.contains(word), "{word} is not in: {error}");
    }
    Ok(())
}

/// Writes through a host, then checks convergence and connectivity.
fn works(lab: &Lab, host: &str, description: &str) -> Result<()> {
    lab.must_apply(
        host,
        &format!("{{kind: Domain, name: green, spec: {{description: {description}}}}}"),
    )?;
    lab.converged(&HOSTS)?;
    check_connectivity(lab)
}

fn check_connectivity(lab: &Lab) -> Result<()> {
    let all: Vec<_> = lab.of_domain("red").collect();
    let (first, rest) = all.split_first().context("no workload")?;
    rest.iter().try_for_each(|other| flow::check_connectivity(first, other))
}

fn upgrade_state(lab: &Lab, host: &str) -> Result<Value> {
    lab.json(host, &["cluster", "upgrade"])
}

fn obstacle(state: &Value, name: &str) -> Result<Option<String>> {
    let nodes = state["nodes"].as_array().context("nodes")?;
    let node = nodes.iter().find(|node| node["name"] == name).context("no such node")?;
    Ok(node["obstacle"].as_str().map(str::to_owned))
}

/// Upgrades every host except `fab2`.
fn rolling_upgrade(lab: &Lab) -> Result<()> {
    for host in ["fab1", "fab3", "fab4"] {
        lab.upgrade(host)?;
        check_connectivity(lab)?;
        let others: Vec<&str> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
        works(lab, host, &format!("{host}-is-newer"))?;
    }
    Ok(())
}

fn mixed(lab: &Lab) -> Result<()> {
    lab.limit_version("fab2", 1)?;
    let state = eventually("fab2 speaks only version 1", || {
        let state = upgrade_state(lab, "fab1")?;
        ensure!(obstacle(&state, "fab2")?.as_deref() == Some("speaks 1"), "{state}");
        Ok(state)
    })?;
    ensure!(state["agreed"] == 1 && state["next"] == 2, "{state}");
    refused(
        &lab.try_ctl("fab1", &["cluster", "upgrade", "--finish"])?,
        &["fab2", "speaks 1"],
    )?;
    works(lab, "fab2", "older")?;
    works(lab, "fab4", "newer")
}

fn finish_upgrade(lab: &Lab) -> Result<()> {
    lab.upgrade("fab2")?;
    lab.limit_version("fab2", 2)?;
    eventually("no node blocks the upgrade", || {
        let state = upgrade_state(lab, "fab1")?;
        ensure!(
            HOSTS.iter().all(|host| matches!(obstacle(&state, host), Ok(None))),
            "{state}"
        );
        Ok(())
    })?;
    lab.ctl("fab1", &["cluster", "upgrade", "--finish"])?;
    for host in HOSTS {
        eventually(format!("{host} sees the new cluster version"), || {
            let state = upgrade_state(lab, host)?;
            ensure!(state["agreed"] == 2, "{state}");
            Ok(())
        })?;
    }
    works(lab, "fab2", "agreed")
}

fn downgrade(lab: &Lab) -> Result<()> {
    lab.limit_version("fab2", 1)?;
    eventually("fab2 raises wire-version-too-old", || {
        let status = lab.json("fab2", &["status"])?.to_string();
        ensure!(status.contains("wire-version-too-old"), "{status}");
        Ok(())
    })?;
    lab.wait_peer(&["fab1", "fab3"], "fab2", "dead")?;
    progress("its workloads are forwarded");
    check_connectivity(lab)?;
    lab.limit_version("fab2", 2)?;
    lab.wait_peer(&["fab1", "fab3"], "fab2", "live")?;
    works(lab, "fab2", "back")
}

fn anchors(lab: &Lab) -> Result<()> {
    let names = |host: &str| -> Result<Vec<String>> {
        let list = lab.json(host, &["anchor", "list"])?;
        let all = list["anchors"].as_array().context("anchors")?;
        let mut names: Vec<String> = all
            .iter()
            .filter_map(|it| it["name"].as_str().map(str::to_owned))
            .collect();
        names.sort();
        Ok(names)
    };
    ensure!(names("fab1")? == ["fab1", "fab2", "fab3"], "{:?}", names("fab1")?);
    lab.ctl("fab1", &["anchor", "add", "fab4"])?;
    lab.ctl("fab1", &["anchor", "remove", "fab2"])?;
    for host in HOSTS {
        eventually(format!("{host} knows the anchors"), || {
            ensure!(names(host)? == ["fab1", "fab3", "fab4"], "{:?}", names(host)?);
            Ok(())
        })?;
    }
    refused(&lab.try_ctl("fab2", &["anchor", "add", "fab2"])?, &["anchor"])?;
    lab.ctl("fab1", &["anchor", "add", "fab2"])?;
    lab.ctl("fab1", &["anchor", "remove", "fab4"])?;
    eventually("the original anchors are restored", || {
        ensure!(names("fab4")? == ["fab1", "fab2", "fab3"], "{:?}", names("fab4")?);
        Ok(())
    })?;
    works(lab, "fab4", "anchors")
}

fn ca(lab: &Lab) -> Result<()> {
    let roots = |host: &str| -> Result<(Vec<String>, usize)> {
        let ca = lab.json(host, &["ca", "show"])?;
        let all = ca["roots"].as_array().context("roots")?;
        let all = all
            .iter()
            .filter_map(|it| it["fingerprint"].as_str().map(str::to_owned));
        Ok((all.collect(), ca["pending"].as_array().context("pending")?.len()))
    };
    let (before, _) = roots("fab1")?;
    ensure!(before.len() == 1, "{before:?}");
    lab.ctl("fab1", &["ca", "rotate"])?;
    eventually("all nodes have certificates from the new root", || {
        let (all, pending) = roots("fab1")?;
        ensure!(
            all.len() == 2 && all[0] == before[0] && pending == 0,
            "{all:?}, {pending} pending"
        );
        Ok(())
    })?;
    works(lab, "fab3", "two-roots")?;
    lab.ctl("fab1", &["ca", "rotate", "--finish"])?;
    for host in HOSTS {
        eventually(format!("{host} trusts only the new root"), || {
            let (all, _) = roots(host)?;
            ensure!(all.len() == 1 && all[0] != before[0], "{all:?}");
            Ok(())
        })?;
    }
    for host in HOSTS {
        let others: Vec<&str> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
    }
    works(lab, "fab4", "one-root")
}

/// Only two of three anchors witness an address claim. The third returns and witnesses it too, then one of the two is
/// removed.
fn claim_survives_anchor_removal(lab: &Lab) -> Result<()> {
    lab.sh(&["stop", "fab3"])?;
    lab.must_apply(
        "fab1",
        "{kind: Endpoint, domain: red, name: early, spec: {network: lan}}",
    )?;
    let origin = Netns::make(lab.netns("early"))?;
    lab.ctl("fab2", &["endpoint", "attach", "red/early", "--netns", &origin.name])?;
    let addresses = || -> Result<Value> {
        let early = lab.json("fab2", &["get", "endpoint", "early", "-d", "red"])?;
        Ok(early.pointer("/status/addresses").context("no addresses")?.clone())
    };
    let before = addresses()?;
    lab.sh(&["start", "fab3"])?;
    let log = lab.host_folder("fab2").join("log");
    eventually("the third anchor witnesses the claim", || {
        ensure!(
            std::fs::read_to_string(&log)?.contains("additional anchors signed"),
            "not yet"
        );
        Ok(())
    })?;
    lab.ctl("fab2", &["node", "remove", "fab1"])?;
    for _ in 0..50 {
        let now = addresses()?;
        ensure!(now == before, "{now} instead of {before}");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    lab.converged(&HOSTS[1..3]).map(drop)
}

fn leave(lab: &Lab) -> Result<()> {
    // An endpoint that moved off the leaving host keeps its address, although that host had claimed it.
    lab.must_apply(
        "fab1",
        "{kind: Endpoint, domain: red, name: mover, spec: {network: lan}}",
    )?;
    let (origin, away) = (Netns::make(lab.netns("mover"))?, Netns::make(lab.netns("away"))?);
    let addresses = || -> Result<Value> {
        let mover = lab.json("fab1", &["get", "endpoint", "mover", "-d", "red"])?;
        Ok(mover.pointer("/status/addresses").context("no addresses")?.clone())
    };
    lab.ctl("fab4", &["endpoint", "attach", "red/mover", "--netns", &origin.name])?;
    lab.ctl("fab3", &["endpoint", "attach", "red/mover", "--netns", &away.name])?;
    let before = addresses()?;
    let path = config(lab, "fab4");
    let path = path.to_str().context("a path")?;
    let output = lab
        .program("fab4", "fabric-node")
        .args(["leave", "--config", path])
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for host in ["fab1", "fab2", "fab3"] {
        eventually(format!("{host} no longer lists fab4"), || {
            let peers = lab.json(host, &["peers"])?.to_string();
            ensure!(!peers.contains("\"fab4\""), "{peers}");
            Ok(())
        })?;
    }
    eventually("fab4 reports that it was removed", || {
        let status = lab.json("fab4", &["status"])?.to_string();
        ensure!(status.contains("node-removed"), "{status}");
        Ok(())
    })?;
    let alone = lab.apply("fab4", "{kind: Domain, name: green, spec: {description: left}}")?;
    let words = String::from_utf8_lossy(&alone.stderr);
    ensure!(
        alone.status.code() == Some(1) && words.contains("was removed"),
        "{words}"
    );
    eventually("the moved endpoint keeps its address", || {
        let now = addresses()?;
        ensure!(now == before, "{now} instead of {before}");
        Ok(())
    })?;
    lab.must_apply("fab1", "{kind: Domain, name: green, spec: {description: left}}")?;
    lab.converged(&HOSTS[..3]).map(drop)
}
