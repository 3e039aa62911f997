//! Long faults while clients write through all hosts: a one-minute partition, a paused daemon, a power cut, and hosts
//! reinstalled with their old addresses. No acknowledged write may be lost, and all hosts must converge.

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use fabric_tests::clients::{Clients, acknowledged, check};
use fabric_tests::deadline::{eventually, repeatedly};
use fabric_tests::fault::{Stopped, start_time, wipe_kernel_state};
use fabric_tests::flow::check_connectivity;
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::run;
use fabric_tests::scenario::{on_lab, progress, step, tiered};

const HOSTS: [&str; 4] = ["fab1", "fab2", "fab3", "fab4"];
/// The hosts to reinstall. The anchors fab1 and fab2 stay up, so there is a quorum for removals and joins.
const REINSTALLED: [&str; 2] = ["fab3", "fab4"];
const PARTITION_TIME: Duration = Duration::from_secs(60);
const STALL: Duration = Duration::from_secs(20);
/// Replaces both durations in the default tier. The fault still lasts until the peers are declared dead.
const BRIEF: Duration = Duration::from_secs(5);
const CLIENTS: u64 = 3;
/// The maximum spread of the daemons' start times after a power cut.
const START_SPREAD_MAX: Duration = Duration::from_secs(10);

pub(crate) fn main() -> ExitCode {
    on_lab(
        "endurance",
        4,
        Underlay::Ipv4,
        vec![
            step("hosts_converge_after_a_long_partition", partition),
            step("long_daemon_pause_does_not_interrupt_traffic", stall),
            step("power_cut_loses_no_acknowledged_write", power_cut),
            step("reinstalled_hosts_reuse_their_addresses", reinstall),
        ],
    )
}

fn flows(lab: &Lab, pairs: &[(u8, u8)]) -> Result<()> {
    for domain in ["red", "blue"] {
        for (from, to) in pairs {
            let workload = |number| lab.workload(&format!("{domain}-web-{number}"));
            check_connectivity(workload(from)?, workload(to)?)?;
        }
    }
    Ok(())
}

fn all_live(lab: &Lab) -> Result<()> {
    for host in HOSTS {
        let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
    }
    Ok(())
}

/// Checks that all hosts are live, have converged, have every acknowledged write, and forward traffic.
fn check_recovery(lab: &Lab, clients: Clients) -> Result<()> {
    let written = clients.stop()?;
    progress(format!("{} acknowledged writes", acknowledged(&written)));
    ensure!(
        written.iter().all(|client| client.count > 0),
        "a client wrote nothing: {written:?}"
    );
    all_live(lab)?;
    check(lab, &written)?;
    let objects = lab.objects(HOSTS[0])?;
    for host in HOSTS {
        ensure!(lab.objects(host)? == objects, "{host} has different objects from fab1");
    }
    eventually("all workloads reach each other", || {
        flows(lab, &[(1, 2), (2, 3), (3, 4), (4, 1)])
    })
}

fn partition(lab: &Lab) -> Result<()> {
    let clients = Clients::start(lab, "split", CLIENTS)?;
    lab.sh(&["cut", "fab1", "fab2"])?;
    repeatedly(tiered(BRIEF, PARTITION_TIME), || flows(lab, &[(1, 2), (3, 4)]))?;
    lab.wait_peer(&["fab1", "fab2"], "fab3", "dead")?;
    lab.wait_peer(&["fab3", "fab4"], "fab1", "dead")?;
    lab.sh(&["heal"])?;
    check_recovery(lab, clients)
}

/// The peers declare the paused daemon dead, but its workloads must stay reachable throughout.
fn stall(lab: &Lab) -> Result<()> {
    let clients = Clients::start(lab, "stall", CLIENTS)?;
    let stopped = Stopped::daemon(lab, "fab3")?;
    lab.wait_peer(&["fab1", "fab2", "fab4"], "fab3", "dead")?;
    repeatedly(tiered(BRIEF, STALL), || flows(lab, &[(2, 3), (3, 4)]))?;
    drop(stopped);
    check_recovery(lab, clients)
}

/// All hosts restart at once, so each starts from its own disk with no peer available.
fn power_cut(lab: &Lab) -> Result<()> {
    let clients = Clients::start(lab, "power", CLIENTS)?;
    clients.wait(30)?;
    for host in HOSTS {
        lab.sh(&["kill", host])?;
    }
    for host in HOSTS {
        wipe_kernel_state(lab, host)?;
    }
    thread::scope(|scope| {
        let starts = HOSTS.map(|host| scope.spawn(move || lab.sh(&["start", host])));
        let mut ends = starts.into_iter().map(|start| start.join());
        ends.try_for_each(|end| end.unwrap_or_else(|_| bail!("a start panicked")))
    })?;
    let began = HOSTS
        .map(|host| start_time(lab, host))
        .into_iter()
        .collect::<Result<Vec<_>>>()?;
    let apart = began
        .iter()
        .max()
        .zip(began.iter().min())
        .map(|(last, first)| *last - *first);
    ensure!(
        apart.is_some_and(|apart| apart < START_SPREAD_MAX),
        "they started {apart:?} apart"
    );
    check_recovery(lab, clients)
}

fn id(lab: &Lab, host: &str) -> Result<String> {
    let status = lab.json(host, &["status"])?;
    Ok(status["node"]["id"].as_str().context("no id")?.to_owned())
}

/// Two hosts lose all their data. Their old nodes are removed, and they rejoin as new nodes with the same names and
/// addresses.
fn reinstall(lab: &Lab) -> Result<()> {
    let clients = Clients::start(lab, "anew", CLIENTS)?;
    let before = REINSTALLED.map(|host| id(lab, host));
    for host in REINSTALLED {
        lab.sh(&["kill", host])?;
        wipe_kernel_state(lab, host)?;
        std::fs::remove_dir_all(lab.host_folder(host).join("data"))?;
    }
    for old in before {
        lab.ctl("fab2", &["node", "remove", &old?])?;
    }
    let answer = lab.json("fab1", &["token", "create", "--uses", "2"])?;
    let token = answer["token"].as_str().context("no token")?;
    for host in REINSTALLED {
        let config = lab.host_folder(host).join("config.toml");
        eventually(format!("{host} joins"), || {
            run(lab
                .program(host, "fabric-node")
                .args(["join", token, "--config"])
                .arg(&config))
        })?;
        lab.sh(&["start", host])?;
    }
    clients.wait(30)?;
    let written = clients.stop()?;
    all_live(lab)?;
    for host in REINSTALLED {
        for workload in lab.workloads.iter().filter(|workload| workload.host == host) {
            let endpoint = workload.name.replacen('-', "/", 1);
            lab.ctl(host, &["endpoint", "attach", &endpoint, "--netns", &workload.netns])?;
        }
    }
    progress(format!("{} acknowledged writes", acknowledged(&written)));
    check(lab, &written)?;
    eventually("all workloads reach each other", || {
        flows(lab, &[(1, 2), (2, 3), (3, 4), (4, 1)])
    })
}
