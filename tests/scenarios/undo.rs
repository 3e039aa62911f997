//! A rollback and a restore bring back addresses and traffic.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::cni::Plugin;
use fabric_tests::deadline::{eventually, within};
use fabric_tests::lab::Lab;
use fabric_tests::netns::{Netns, output, run};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{on, step};
use fabric_tests::tenant::{Object, Tenant, lan, object};

use crate::recovery::GUIDE;

/// They nearly fill the subnet, so that the order of the attaches decides their addresses.
const GUESTS: usize = 10;

pub(crate) fn main() -> ExitCode {
    let steps = vec![
        step("rollback_of_a_deleted_domain_reconnects_its_workloads", rollback),
        step("rollback_reconnects_no_stranger", strangers),
        step("departed_nodes_leave_their_addresses", departures),
        step("restore_keeps_allocated_addresses", restore),
    ];
    on("undo", make, steps)
}

fn make() -> Result<Lab> {
    let lab = Lab::empty("undo", 3)?;
    let mut objects = vec![object("Network", "lan", "subnets: [10.1.0.0/28]")];
    // More than one batch.
    objects.extend((0..300).map(|number| object("Endpoint", &format!("vm-{number}"), "network: lan")));
    Tenant::create(&lab, "shop", "allow", &objects)?;
    for number in 0..GUESTS {
        output(&lab.netns("fab2"), &format!("ip tuntap add tap{number} mode tap"))?;
        attach(&lab, number)?;
    }
    Ok(lab)
}

fn attach(lab: &Lab, number: usize) -> Result<()> {
    lab.ctl(
        "fab2",
        &[
            "endpoint",
            "attach",
            &format!("shop/vm-{number}"),
            "--interface",
            &format!("tap{number}"),
        ],
    )
}

/// The addresses of the guests, or of the containers.
fn addresses(lab: &Lab, of_guests: bool) -> Result<BTreeMap<String, String>> {
    let endpoints = Tenant { lab, domain: "shop" }.endpoints("fab2")?;
    let wanted = endpoints
        .iter()
        .filter(|endpoint| endpoint["spec"]["container"].is_null() == of_guests);
    let pairs = wanted.filter_map(|endpoint| {
        Some((
            endpoint["name"].as_str()?.into(),
            endpoint["status"]["addresses"][0].as_str()?.into(),
        ))
    });
    Ok(pairs.collect())
}

fn rollback(lab: &Lab) -> Result<()> {
    let history = lab.json("fab1", &["history", "-d", "shop"])?;
    let version = history["entries"][0]["version"].as_str().context("no version")?;
    let plugin = Plugin::new(Tenant { lab, domain: "shop" }, "fab1");
    let container = plugin.container("app")?;
    plugin.call("ADD", Some(&container.name))?;
    lab.sh(&["attach", "fab2", "shop/vm-100"])?;
    lab.ctl("fab2", &["endpoint", "detach", "shop/vm-0"])?;
    let before = (addresses(lab, true)?, addresses(lab, false)?);
    let ping = || output(&container.name, &format!("ping -nc1 -W1 {}", before.0["vm-100"]));
    eventually("traffic", ping)?;

    lab.ctl("fab1", &["delete", "domain", "shop", "--cascade"])?;
    let retained = lab.host_folder("fab2").join("data/retained.json");
    within(Duration::from_secs(90), "the addresses are released", || {
        contains(
            &std::fs::read_to_string(&retained)?,
            &Vec::from_iter(before.0.values().map(String::as_str)),
        )
    })?;
    ensure!(ping().is_err());
    // Another guest gets the name of a tap.
    output(&lab.netns("fab2"), "ip link delete tap1")?;
    output(&lab.netns("fab2"), "ip tuntap add tap1 mode tap")?;
    lab.sh(&["kill", "fab2"])?;
    let roll_back = || -> Result<String> {
        let line = GUIDE
            .lines()
            .find(|line| line.starts_with("fabricctl rollback"))
            .context("not in the guide")?;
        Ok(String::from_utf8(
            run(lab
                .fabricctl("fab1")
                .args(line.replace("VERSION", version).split(' ').skip(1)))?
            .stderr,
        )?)
    };
    contains(&roll_back()?, &["fab2 has not confirmed", "repeat the rollback"])?;
    lab.sh(&["start", "fab2"])?;
    lab.wait_peer(&["fab1"], "fab2", "live")?;
    let warnings = roll_back()?;
    contains(&warnings, &["shop/vm-1 on fab2: it stays detached"])?;
    ensure!(warnings.lines().count() == 1, "{warnings}");
    eventually("traffic is back", ping)?;
    let after = (addresses(lab, true)?, addresses(lab, false)?);
    ensure!(after == before, "{before:?} became {after:?}");
    let attached = lab.json("fab2", &["get", "endpoints", "--host", "fab2"])?.to_string();
    contains(&attached, &["tap2", "tap9"])?;
    lacks(&attached, &["tap0", "tap1"])
}

fn lan_with(endpoints: &[&str]) -> Vec<Object> {
    endpoints
        .iter()
        .map(|name| object("Endpoint", name, "network: lan"))
        .chain([lan("")])
        .collect()
}

fn strangers(lab: &Lab) -> Result<()> {
    let names = ["kept", "replaced", "reused"];
    let objects = lan_with(&names);
    let tenant = Tenant::create(lab, "mall", "allow", &objects)?;
    let start = |name: &str, netns: &str| -> Result<Netns> {
        let netns = Netns::make(lab.netns(netns))?;
        lab.ctl(
            "fab2",
            &["endpoint", "attach", &format!("mall/{name}"), "--netns", &netns.name],
        )?;
        Ok(netns)
    };
    let (kept, replaced, _reused) = (
        start("kept", "kept")?,
        start("replaced", "replaced")?,
        start("reused", "reused")?,
    );
    let history = lab.json("fab1", &["history", "-d", "mall"])?;
    let version = history["entries"][0]["version"].as_str().context("no version")?;
    let has_port = |netns: &Netns| netns.ip("link show eth0").is_ok();
    let is_retained = |texts: &[&str]| {
        let file = lab.host_folder("fab2").join("data/retained.json");
        eventually("the ports are retained", || {
            contains(&std::fs::read_to_string(&file)?, texts)
        })?;
        lab.converged(&["fab1", "fab2"])
    };
    lab.ctl("fab2", &["delete", "domain", "mall", "--cascade"])?;
    is_retained(&names)?;
    Tenant::create(lab, "mall", "deny", &objects)?;
    drop(replaced);
    let (replaced, later) = (Netns::make(lab.netns("replaced"))?, start("reused", "later")?);
    lab.ctl("fab2", &["delete", "endpoint", "mall/reused"])?;
    is_retained(&[&later.name])?;
    tenant.apply(&objects)?;
    let done = lab.json("fab1", &["rollback", "-d", "mall", "--to", version])?;
    contains(&done["warnings"].to_string(), &["mall/replaced", "mall/reused"])?;
    ensure!(has_port(&kept) && !has_port(&replaced) && !has_port(&later), "{done}");
    Ok(())
}

fn departures(lab: &Lab) -> Result<()> {
    Tenant::create(lab, "farm", "allow", &lan_with(&["fab1", "fab3"]))?;
    for host in ["fab1", "fab3"] {
        lab.sh(&["attach", host, &format!("farm/{host}")])?;
    }
    lab.ctl("fab1", &["endpoint", "detach", "farm/fab1"])?;
    lab.converged(&["fab1", "fab2", "fab3"])?;
    let held = || -> Result<Vec<_>> {
        let endpoints = Tenant { lab, domain: "farm" }.endpoints("fab2")?;
        Ok(endpoints
            .iter()
            .map(|endpoint| endpoint["status"]["addresses"].clone())
            .collect())
    };
    let (before, running) = (held()?, addresses(lab, true)?);
    lab.sh(&["off", "fab3"])?;
    lab.ctl("fab1", &["node", "remove", "fab3"])?;
    lab.converged(&["fab1", "fab2"])?;
    run(lab
        .program("fab1", "fabric-node")
        .args(["leave", "--config"])
        .arg(lab.host_folder("fab1").join("config.toml")))?;
    eventually("fab2 is alone", || {
        ensure!(lab.json("fab2", &["peers"])? == serde_json::json!([]));
        Ok(())
    })?;
    ensure!(
        addresses(lab, true)? == running,
        "fab2's own workloads have lost addresses"
    );
    within(Duration::from_secs(90), "the addresses are kept", || {
        ensure!(held()? == before, "{:?}", held()?);
        Ok(())
    })
}

fn restore(lab: &Lab) -> Result<()> {
    let (before, folder) = (addresses(lab, true)?, lab.host_folder("fab2"));
    let backup = folder.join("backup").display().to_string();
    lab.ctl("fab2", &["backup", &backup])?;
    lab.sh(&["stop", "fab2"])?;
    for arguments in [&["reset", "--yes"][..], &["init", "--restore", &backup]] {
        run(lab
            .program("fab2", "fabric-node")
            .args(arguments)
            .arg("--config")
            .arg(folder.join("config.toml")))?;
    }
    lab.sh(&["start", "fab2"])?;
    (0..GUESTS).rev().try_for_each(|number| attach(lab, number))?;
    let after = addresses(lab, true)?;
    ensure!(before.len() >= GUESTS && after == before, "{before:?} became {after:?}");
    Ok(())
}
