//! A chain stays in effect after a restart, a reboot, a migration and a restore, and applies on a node that joins
//! later.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::{Lab, tested_binaries};
use fabric_tests::netns::{Netns, output};
use fabric_tests::peer::Peer;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::Nic;
use fabric_tests::vm::reaches;

use super::changes::under_traffic;
use super::connection::Connection;
use super::site::{CLIENT, SERVER, Site};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("flow_state_migrates_with_the_guest", migration),
        step("restart_keeps_the_chain_and_its_flow_state", restart),
        step("rebooted_node_runs_stored_packages_and_fetches_missed_ones", reboot),
        step("backup_restores_packages", backup),
        step("node_that_joins_later_runs_the_chain", join),
    ]
}

/// Runs an action between `lab.sh FAULT fab3` and that host's next start.
pub(super) fn without_fab3(lab: &Lab, fault: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
    lab.sh(&[fault, "fab3"])?;
    let outcome = action();
    lab.sh(&["start", "fab3"])?;
    lab.wait_peer(&["fab1", "fab2"], "fab3", "live")?;
    lab.ctl("fab3", &["status", "--wait"])?;
    outcome
}

fn migration(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "migration")?;
    let guest = &site.client;
    keeps_state(&site, || {
        guest.add_tap("fab1")?;
        guest.endpoint("fab1", "attach --standby")?;
        let flows = site.udp()?;
        guest.unplug("fab3")?;
        guest.plug("fab1")?;
        guest.send(&[guest.rarp()])?;
        first_arrival(&flows, "edit.a1")
    })
    .context("standby migration")?;
    keeps_state(&site, || {
        guest.relocate("fab1", "fab2")?;
        first_arrival(&site.udp()?, "edit.a1")
    })
}

/// Checks that a function's per-flow state survives an action, and that flows with the verdict `FABRIC_DONE` still
/// bypass the function.
fn keeps_state(site: &Site<'_>, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let (counted, done) = (site.connections()?, site.connections()?);
    counted.iter().try_for_each(|it| it.request("edit....", "edit.a11"))?;
    done.iter().try_for_each(|it| it.request("done.", "done."))?;
    action()?;
    reaches(&site.client.netns, &site.server.netns, &SERVER.addresses())?;
    counted.iter().try_for_each(|it| it.respond("edit....", "edit.a12"))?;
    done.iter().try_for_each(|it| it.request("edit....", "edit...."))
}

/// Datagrams may be lost at first, but none may bypass the function.
fn first_arrival(flows: &[Connection], stamp: &str) -> Result<()> {
    flows.iter().try_for_each(|flow| {
        let text = eventually("the first datagram", || {
            flow.client.send("edit....")?;
            flow.server.poll()?.context("nothing arrived")
        })?;
        ensure!(text.starts_with(stamp), "the first datagram is {text:?}");
        Ok(())
    })
}

fn restart(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "restart")?;
    let kill = || without_fab3(lab, "kill", || site.delivers("edit....", "edit.a11"));
    keeps_state(&site, || under_traffic(&site, |text| text.starts_with("edit.a1"), kill))
}

fn reboot(lab: &Lab) -> Result<()> {
    let (stored, missed) = (Site::stamped(lab, "stored")?, Site::stamped(lab, "missed")?);
    lab.sh(&["stop", "fab3"])?;
    without_fab3(lab, "off", || missed.publish("'2'"))?;
    for (site, stamp) in [(&stored, "edit.a11"), (&missed, "edit.a21")] {
        // The kernel removes the old interface in the background.
        eventually("a new interface", || site.client.add_tap("fab3"))?;
        site.client.plug("fab3")?;
        first_arrival(&site.udp()?, "edit.a")?;
        eventually("the current version", || site.delivers("edit....", stamp))?;
    }
    Ok(())
}

fn backup(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "backup")?;
    let file = site.author.path("backup").display().to_string();
    lab.ctl("fab2", &["backup", &file])?;
    let host = Netns::host("chains")?;
    let node = start_node(&host, "192.0.2.1", &["init", "--restore", &file])?;
    let (client, server) = (attach(&node, &site, CLIENT)?, attach(&node, &site, SERVER)?);
    first_arrival(&Connection::udp(&client, &server, 0)?, "edit.a1")
}

/// Leaves a dead node in the cluster, so it is the last step.
fn join(lab: &Lab) -> Result<()> {
    let site = Site::stamped(lab, "join")?;
    site.client.endpoint("fab3", "detach")?;
    let host = Netns::make(lab.netns("late"))?;
    let cable = format!(
        "ip link add late up master br0 type veth peer name eth0 netns {}",
        host.name
    );
    output(&lab.netns("underlay"), &cable)?;
    host.ip("link set eth0 up")?;
    host.ip("address add 192.0.2.9/24 dev eth0")?;
    let token = lab.json("fab1", &["token", "create"])?;
    let node = start_node(
        &host,
        "192.0.2.9",
        &["join", token["token"].as_str().context("no token")?],
    )?;
    let client = attach(&node, &site, CLIENT)?;
    first_arrival(&Connection::udp(&client, &site.server.netns, 0)?, "edit.a1")
}

fn start_node(host: &Netns, address: &str, arguments: &[&str]) -> Result<Peer> {
    let mut node = Peer::new(&host.name, &tested_binaries()?, "late", address)?;
    let made = node.node(arguments)?;
    ensure!(made.status.success(), "{made:?}");
    node.start()?;
    Ok(node)
}

fn attach(node: &Peer, site: &Site<'_>, nic: Nic) -> Result<Netns> {
    let netns = Netns::make(site.tenant.lab.netns(nic.name))?;
    let endpoint = format!("{}/{}", site.tenant.domain, nic.name);
    eventually("attach", || {
        node.json(&["endpoint", "attach", &endpoint, "--netns", &netns.name])
    })?;
    Ok(netns)
}
