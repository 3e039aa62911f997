//! Host, daemon and link failures: the remaining hosts keep forwarding, and a recovered host has all its state.

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::clients::{Clients, WriteRecord, acknowledged, check};
use fabric_tests::deadline::eventually;
use fabric_tests::fault::{Stopped, wipe_kernel_state};
use fabric_tests::flow::{End, check_connectivity, tcp};
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::run;
use fabric_tests::numbered::Numbered;
use fabric_tests::scenario::{on_lab, progress, step};
use serde_json::json;

const HOSTS: [&str; 3] = ["fab1", "fab2", "fab3"];
/// The number of API clients, and the minimum number of writes, during a network fault.
const CLIENTS: u64 = 3;
const WRITES: u64 = 30;

pub(crate) fn main() -> ExitCode {
    on_lab(
        "failure",
        3,
        Underlay::Ipv4,
        vec![
            step("forwarding_continues_while_the_daemon_is_down", killed_daemon),
            step("daemon_restart_loses_no_datagram", restarted),
            step("paused_daemon_raises_an_alarm_and_disrupts_nothing", paused_daemon),
            step("powered_off_host_is_declared_dead_and_others_keep_forwarding", host_off),
            step("rebooted_host_recovers_its_state_and_endpoints", host_back),
            step("writes_during_a_partition_replicate_after_it_heals", partition),
            step("third_host_relays_gossip_around_a_one_way_cut", one_way),
            step("tcp_survives_packet_loss", loss),
            step("heavy_packet_loss_causes_no_divergence_or_false_deaths", heavy_loss),
            step("hosts_rebuild_wiped_kernel_state_from_disk", from_disk),
        ],
    )
}

/// Checks TCP and UDP from each of these `web-N` workloads to the next, in a ring, in both domains.
fn all_flows(lab: &Lab, numbers: &[u8]) -> Result<()> {
    for domain in ["red", "blue"] {
        for (a, b) in numbers.iter().zip(numbers.iter().cycle().skip(1)) {
            let (from, to) = (format!("{domain}-web-{a}"), format!("{domain}-web-{b}"));
            check_connectivity(lab.workload(&from)?, lab.workload(&to)?)?;
        }
    }
    Ok(())
}

fn eventually_all_flows(lab: &Lab) -> Result<()> {
    eventually("all workloads reach each other", || all_flows(lab, &[1, 2, 3]))
}

fn killed_daemon(lab: &Lab) -> Result<()> {
    lab.sh(&["kill", "fab2"])?;
    all_flows(lab, &[1, 2, 3])?;
    progress("forwarded with fab2's daemon killed");
    lab.wait_peer(&["fab1", "fab3"], "fab2", "dead")?;
    all_flows(lab, &[1, 2, 3])?;
    progress("and after the others noticed");
    lab.sh(&["start", "fab2"])?;
    lab.wait_peer(&["fab1", "fab3"], "fab2", "live")?;
    all_flows(lab, &[1, 2, 3])?;
    lab.converged(&HOSTS).map(drop)
}

/// No datagram to or from a host is lost while its daemon is killed and restarted.
fn restarted(lab: &Lab) -> Result<()> {
    let (far, near) = (lab.workload("red-web-1")?, lab.workload("red-web-2")?);
    let flows = [Numbered::start(far, near)?, Numbered::start(near, far)?];
    for _ in 0..3 {
        lab.sh(&["kill", "fab2"])?;
        lab.sh(&["start", "fab2"])?;
    }
    lab.wait_peer(&["fab1", "fab3"], "fab2", "live")?;
    flows.into_iter().try_for_each(Numbered::all_arrived)
}

fn has_alarm(lab: &Lab, host: &str, name: &str) -> Result<bool> {
    let status = lab.json(host, &["status"])?;
    let alarms = status["alarms"].as_array().context("status has no alarms")?;
    Ok(alarms.iter().any(|alarm| alarm["name"] == name))
}

/// A resumed daemon has missed all heartbeats. It must only raise the `ticks-late` alarm: no datagram is lost, no path
/// goes down, and nothing is written.
fn paused_daemon(lab: &Lab) -> Result<()> {
    let before = lab.converged_objects(&HOSTS)?;
    let [one, two, three] = ["red-web-1", "red-web-2", "red-web-3"].map(|name| lab.workload(name));
    let (one, two, three) = (one?, two?, three?);
    let flows = [
        Numbered::start(one, two)?,
        Numbered::start(two, three)?,
        Numbered::start(three, one)?,
    ];
    let stopped = Stopped::daemon(lab, "fab2")?;
    lab.wait_peer(&["fab1", "fab3"], "fab2", "dead")?;
    all_flows(lab, &[1, 2, 3])?;
    drop(stopped);
    eventually("fab2 raises ticks-late", || {
        ensure!(has_alarm(lab, "fab2", "ticks-late")?, "no alarm");
        Ok(())
    })?;
    eventually("fab2 clears the alarm", || {
        for host in HOSTS {
            let peers = lab.json(host, &["peers"])?;
            let down = peers
                .as_array()
                .into_iter()
                .flatten()
                .any(|peer| peer["path"] == "down");
            // The outer error would be retried, so a violation is returned as the inner error.
            if down {
                return Ok(Err(format!("{host} marked a path as down: {peers}")));
            }
        }
        ensure!(!has_alarm(lab, "fab2", "ticks-late")?, "the alarm is still raised");
        Ok(Ok(()))
    })?
    .map_err(anyhow::Error::msg)?;
    for host in HOSTS {
        let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
        ensure!(
            !has_alarm(lab, host, "mass-death")?,
            "{host} raised mass-death for a single peer"
        );
    }
    flows.into_iter().try_for_each(Numbered::all_arrived)?;
    let after = lab.converged_objects(&HOSTS)?;
    ensure!(before == after, "something was written: {before} {after}");
    Ok(())
}

fn host_off(lab: &Lab) -> Result<()> {
    lab.sh(&["off", "fab3"])?;
    lab.wait_peer(&["fab1", "fab2"], "fab3", "dead")?;
    all_flows(lab, &[1, 2])?;
    for host in ["fab1", "fab2"] {
        eventually(format!("{host} reports fab3 as unreachable"), || {
            check_unreachable_status(lab, host)
        })?;
    }
    Ok(())
}

/// Checks that an endpoint's status lists the dead host as unreachable instead of programmed, and marks its attachment
/// dead.
fn check_unreachable_status(lab: &Lab, host: &str) -> Result<()> {
    let of = ["describe", "endpoint", "web-3", "-d", "red"];
    let status = &lab.json(host, &of)?["status"];
    let programmed = &status["programmed"];
    ensure!(
        programmed["unreachable"] == json!(["fab3"]) && programmed["hosts"] == json!(["fab1", "fab2"]),
        "{status}"
    );
    ensure!(
        status["attachment"]["name"] == "fab3" && status["attachment"]["state"] == "dead",
        "{status}"
    );
    let text = run(lab.fabricctl(host).args(of))?.stdout;
    let text = String::from_utf8_lossy(&text);
    for words in ["unreachable: fab3", "fab3 (dead)"] {
        ensure!(text.contains(words), "{words} is not in: {text}");
    }
    Ok(())
}

fn host_back(lab: &Lab) -> Result<()> {
    lab.sh(&["start", "fab3"])?;
    lab.wait_peer(&["fab1", "fab2"], "fab3", "live")?;
    lab.wait_peer(&["fab3"], "fab1", "live")?;
    lab.converged(&HOSTS)?;
    eventually_all_flows(lab)
}

fn partition(lab: &Lab) -> Result<()> {
    let endpoint = |name: &str| format!("{{kind: Endpoint, domain: red, name: {name}, spec: {{network: lan}}}}");
    lab.sh(&["cut", "fab1"])?;
    for (host, name) in [("fab1", "alone-1"), ("fab2", "pair-1")] {
        // Some hosts cannot confirm the write (exit code 75), so it only has to be accepted.
        let output = lab.apply(host, &endpoint(name))?;
        ensure!(
            output.status.code().is_some_and(|code| code == 0 || code == 75),
            "{host}: {}",
            output.status
        );
    }
    lab.wait_peer(&["fab2", "fab3"], "fab1", "dead")?;
    all_flows(lab, &[2, 3])?;
    lab.sh(&["heal"])?;
    lab.converged(&HOSTS)?;
    for host in HOSTS {
        for name in ["alone-1", "pair-1"] {
            lab.json(host, &["get", "endpoint", name, "-d", "red"])?;
        }
    }
    lab.wait_peer(&["fab2", "fab3"], "fab1", "live")?;
    eventually_all_flows(lab)?;
    for name in ["alone-1", "pair-1"] {
        lab.ctl("fab3", &["delete", "endpoint", name, "-d", "red"])?;
    }
    Ok(())
}

/// Creates an endpoint through each host without requiring confirmation, then deletes them. Both must replicate.
fn check_replication(lab: &Lab, hosts: &[&str], name: &str) -> Result<()> {
    for host in hosts {
        let endpoint = format!("{{kind: Endpoint, domain: red, name: {name}-{host}, spec: {{network: lan}}}}");
        let output = lab.apply(host, &endpoint)?;
        let taken = output.status.code().is_some_and(|code| code == 0 || code == 75);
        ensure!(taken, "{host}: {}", output.status);
    }
    lab.converged(&HOSTS)?;
    for host in hosts {
        lab.ctl(host, &["delete", "endpoint", &format!("{name}-{host}"), "-d", "red"])?;
    }
    lab.converged(&HOSTS).map(drop)
}

/// Has clients write through all hosts while `fault` is injected and persists. Every acknowledged write must reach all
/// hosts despite the fault.
fn clients_write(lab: &Lab, name: &str, fault: impl FnOnce() -> Result<()>) -> Result<Vec<WriteRecord>> {
    let clients = Clients::start(lab, name, CLIENTS)?;
    fault()?;
    clients.wait(WRITES)?;
    let written = clients.stop()?;
    progress(format!("{} acknowledged writes", acknowledged(&written)));
    ensure!(
        written.iter().all(|client| client.count > 0),
        "a client wrote nothing: {written:?}"
    );
    check(lab, &written)?;
    Ok(written)
}

fn nobody_is_dead(lab: &Lab) -> Result<()> {
    for host in HOSTS {
        let peers = lab.json(host, &["peers"])?;
        let dead = peers
            .as_array()
            .into_iter()
            .flatten()
            .any(|peer| peer["state"] == "dead");
        ensure!(!dead, "{host} declared a peer dead: {peers}");
    }
    Ok(())
}

/// Heals the network, and waits until all peers are live and traffic flows.
fn heal(lab: &Lab) -> Result<()> {
    lab.sh(&["heal"])?;
    for host in HOSTS {
        let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
    }
    eventually_all_flows(lab)
}

/// Drops packets from fab1 to fab3, but not in the other direction.
fn one_way(lab: &Lab) -> Result<()> {
    let by_clients = clients_write(lab, "one-way", || {
        lab.sh(&["cut", "--from", "fab1", "--to", "fab3"])?;
        lab.wait_peer(&["fab1"], "fab3", "suspect")?;
        lab.wait_peer(&["fab3"], "fab1", "suspect")
    })?;
    check_replication(lab, &["fab1", "fab3"], "way")?;
    // fab2 relays the heartbeats of both.
    nobody_is_dead(lab)?;
    all_flows(lab, &[1, 2])?;
    heal(lab)?;
    check(lab, &by_clients)
}

fn heavy_loss(lab: &Lab) -> Result<()> {
    let by_clients = clients_write(lab, "lossy", || lab.sh(&["loss", "30"]))?;
    check_replication(lab, &HOSTS, "lossy")?;
    nobody_is_dead(lab)?;
    heal(lab)?;
    check(lab, &by_clients)
}

fn loss(lab: &Lab) -> Result<()> {
    lab.sh(&["loss", "5"])?;
    let (from, to) = (lab.workload("red-web-1")?, lab.workload("red-web-3")?);
    for address in from.addresses() {
        eventually("TCP gets through", || {
            tcp(&End::of(from, address), &End::of(to, address), 10_000)
        })?;
    }
    lab.sh(&["heal"])
}

fn from_disk(lab: &Lab) -> Result<()> {
    let before = lab.converged_objects(&HOSTS)?;
    for host in HOSTS {
        lab.sh(&["kill", host])?;
    }
    for host in HOSTS {
        wipe_kernel_state(lab, host)?;
    }
    let (from, to) = (lab.workload("red-web-1")?, lab.workload("red-web-2")?);
    let stripped = tcp(
        &End {
            netns: from.netns.clone(),
            address: IpAddr::V4([10, 0, 0, 11].into()),
        },
        &End::of(to, to.ipv4),
        1,
    );
    ensure!(stripped.is_err(), "traffic still flows after the wipe");
    for host in HOSTS {
        lab.sh(&["start", host])?;
    }
    for host in HOSTS {
        let others: Vec<_> = HOSTS.into_iter().filter(|other| *other != host).collect();
        lab.wait_peer(&others, host, "live")?;
    }
    lab.converged(&HOSTS)?;
    for host in HOSTS {
        let after = lab.objects(host)?;
        ensure!(before == after, "objects differ on {host}: {before} {after}");
    }
    eventually_all_flows(lab)
}
