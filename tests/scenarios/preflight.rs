//! What automation relies on: `fabric-node check`, `fabricctl status --wait` and dry runs.

use std::fs;
use std::net::UdpSocket;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::lab::tested_binaries;
use fabric_tests::netns::{Netns, command, inside};
use fabric_tests::peer::Peer;
use fabric_tests::scenario::{on, step};
use serde_json::Value;

pub(crate) fn main() -> ExitCode {
    on(
        "preflight",
        || Ok(()),
        vec![
            step("check_names_each_problem_and_changes_nothing", |()| problems()),
            step("check_and_wait_reflect_the_daemon_state", |()| daemon()),
            step("systemd_retries_a_start_without_a_default_route", |()| late_route()),
            step("dry_runs_write_nothing", |()| dry_runs()),
        ],
    )
}

fn new_host() -> Result<(Netns, Peer)> {
    let host = Netns::host("preflight")?;
    let node = Peer::new(&host.name, &tested_binaries()?, "host-1", "192.0.2.1")?;
    Ok((host, node))
}

/// Runs `check`, and expects this exit code and exactly these failed checks.
fn expect(node: &Peer, flags: &[&str], code: i32, failed: &[&str]) -> Result<()> {
    let output = node.node(&[&["check", "-o", "json"], flags].concat())?;
    let checks: Vec<Value> = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    let names = checks
        .iter()
        .filter(|it| it["result"] == "failed")
        .filter_map(|it| it["name"].as_str());
    ensure!(
        output.status.code() == Some(code) && names.eq(failed.iter().copied()),
        "expected {failed:?}: {output:?}"
    );
    Ok(())
}

fn problems() -> Result<()> {
    let (host, node) = new_host()?;
    expect(&node, &[], 0, &[])?;
    ensure!(!node.folder().join("data").exists() && !node.folder().join("bpf/fabric").exists());
    for (port, name) in [(7790, "mesh port"), (4789, "VXLAN port")] {
        let _taken = inside(&host.name, || Ok(UdpSocket::bind(("0.0.0.0", port))?))?;
        expect(&node, &[], 1, &[name])?;
    }
    expect(
        &node,
        &["--advertise", "192.0.2.9", "--listen", "0.0.0.0"],
        1,
        &["underlay"],
    )?;
    let behind_nat = node.node(&["check", "--advertise", "192.0.2.9"])?;
    ensure!(behind_nat.status.success() && String::from_utf8(behind_nat.stdout)?.contains("1:1 NAT"));
    host.ip("link set eth0 mtu 1349")?;
    expect(&node, &[], 1, &["underlay"])?;
    let path = node.folder().join("config.toml");
    let good = fs::read_to_string(&path)?;
    for bad in [
        "[log]\nlevl = 1",
        "[log]\nlevel = 'loud'",
        "[underlay]\nport = 6081",
        "[underlay]\nport = 7790",
        "[discovery]\netcd = ['https://127.0.0.1:1']\nca_file = '/nonexistent'",
    ] {
        fs::write(&path, format!("{good}{bad}"))?;
        expect(&node, &[], 2, &["configuration"])?;
    }
    Ok(())
}

fn daemon() -> Result<()> {
    let (host, mut node) = new_host()?;
    let wait = |node: &Peer, timeout| node.ctl(&["status", "--wait", "--timeout", timeout]);
    ensure!(wait(&node, "1s")?.status.code() == Some(69));
    node.node(&["init"])?;
    node.start()?;
    node.json(&["status", "--wait"])?;
    expect(&node, &[], 0, &[])?;
    // A port in use is acceptable only if the running daemon holds it.
    let _taken = inside(&host.name, || Ok(UdpSocket::bind("192.0.2.1:7800")?))?;
    expect(&node, &["--listen", "192.0.2.1:7800"], 1, &["mesh port"])?;
    host.ip("address del 192.0.2.1/24 dev eth0")?;
    fabric_tests::deadline::eventually("the node is unhealthy", || {
        let output = wait(&node, "1s")?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(75) && error.contains("192.0.2.1"),
            "{output:?}"
        );
        Ok(())
    })?;
    host.ip("address add 192.0.2.1/24 dev eth0")?;
    // The tunnel device keeps its port while the daemon is down.
    node.kill()?;
    expect(&node, &[], 0, &[])
}

fn dry_runs() -> Result<()> {
    let (_host, mut node) = new_host()?;
    node.node(&["init"])?;
    node.start()?;
    let file = node.folder().join("red.yaml").display().to_string();
    fs::write(&file, "{kind: Domain, name: red, spec: {description: one}}")?;
    node.json(&["apply", "-f", &file])?;
    let before = node.json(&["get", "domains"])?;
    fs::write(&file, "{kind: Domain, name: red, spec: {description: two}}")?;
    let plan = &node.json(&["apply", "--dry-run", "-f", &file])?["objects"][0];
    let seen = [
        &plan["action"],
        &plan["before"]["description"],
        &plan["after"]["description"],
    ];
    ensure!(seen == ["configured", "one", "two"], "{plan}");
    let plan = node.json(&["delete", "domain", "red", "--dry-run"])?;
    ensure!(plan["deleted"][0] == "Domain red", "{plan}");
    ensure!(
        node.json(&["get", "domains"])? == before,
        "a dry run changed the domain"
    );
    Ok(())
}

fn late_route() -> Result<()> {
    let (host, node) = new_host()?;
    node.node(&["init"])?;
    host.ip("address flush dev eth0")?;
    let mut run = command(&host.name, "timeout");
    run.arg("30").arg(tested_binaries()?.join("fabric-node"));
    run.args(["run", "--listen", "0.0.0.0", "--config"])
        .arg(node.folder().join("config.toml"));
    let by_hand = run.env_remove("NOTIFY_SOCKET").output()?;
    let by_systemd = run.env("NOTIFY_SOCKET", node.folder().join("notify")).output()?;
    ensure!(by_hand.status.code() == Some(2), "{by_hand:?}");
    ensure!(by_systemd.status.code() == Some(75), "{by_systemd:?}");
    Ok(())
}
