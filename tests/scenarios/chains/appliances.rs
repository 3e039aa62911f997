//! Firewalls as steps of a chain.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::fault::{builds, simulate_other_build};
use fabric_tests::frame::{Addresses, udp};
use fabric_tests::lab::{Lab, parse_mac};
use fabric_tests::scenario::{Step, step};
use fabric_tests::wire::send_frames;

use super::connection::Connection;
use super::firewall::{DENIED, Firewall, REJECTED};
use super::site::{CLIENT, ENDS, SERVER, Site, refused};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("appliance_filters_on_any_host", |lab| {
            placements(&Site::start(lab, "wall")?)
        }),
        step("appliance_filters_between_neighbours_over_geneve", |lab| {
            placements(&Site::with(lab, "near", "fab3", "geneve")?)
        }),
        step("dead_appliance_instance_is_replaced", failover),
        step("fail_mode_applies_without_a_healthy_appliance_instance", fail_modes),
        step("appliance_cannot_inject_frames", unsolicited),
        step("frames_inside_an_appliance_stay_valid_across_an_upgrade", upgrade),
    ]
}

fn appliance(names: &[&str], fail_mode: &str) -> String {
    let instances: Vec<_> = names
        .iter()
        .map(|name| format!("{{in: {name}-in, out: {name}-out}}"))
        .collect();
    format!(
        "{{appliance: {{instances: [{}]}}, failMode: {fail_mode}}}",
        instances.join(",")
    )
}

fn placements(site: &Site<'_>) -> Result<()> {
    site.publish("'1'")?;
    site.verify_checksums()?;
    for host in &site.tenant.lab.hosts {
        let name = format!("{}-{host}", site.tenant.domain);
        let firewall = Firewall::start(site.tenant, &name, host)?;
        let middle = appliance(&[&name], "closed");
        for end in ENDS {
            site.chain(
                end,
                &format!("{{function: stamp}}, {middle}, {{function: stamp, config: {{tag: b, offset: 8}}}}"),
            )?;
            site.reports(&format!("1/instances/{name}-in"), true)?;
            filters(site, &firewall).with_context(|| format!("{} through {host}", end.1))?;
        }
    }
    Ok(())
}

fn filters(site: &Site<'_>, firewall: &Firewall) -> Result<()> {
    let before = firewall.replies()?;
    let denied = Connection::udp(&site.client.netns, &site.server.netns, DENIED)?;
    denied.iter().try_for_each(|flow| flow.client.send("hello"))?;
    for connection in site.connections()? {
        connection.request("edit.......", "edit.a11b11")?;
        connection.respond("edit.......", "edit.a12b12")?;
    }
    for flow in Connection::udp(&site.client.netns, &site.server.netns, REJECTED)? {
        flow.client.send("hello")?;
        refused(flow.client.receive(), "refused")?;
    }
    site.counts_each_packet_once()?;
    site.check_connectivity()?;
    ensure!(firewall.replies()? > before, "replies bypass the firewall");
    denied.iter().try_for_each(|flow| flow.server.is_silent())
}

fn failover(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "failover")?;
    let one = Firewall::start(site.tenant, "one", "fab1")?;
    let two = Firewall::start(site.tenant, "two", "fab3")?;
    site.egress(&appliance(&["one", "two"], "closed"))?;
    site.reports("0/instances/one-in", true)?;
    site.reports("0/instances/two-in", true)?;
    let connections = (0..16).map(|_| site.tcp()).collect::<Result<Vec<_>>>()?;
    let exchange = || {
        let all = || connections.iter().flatten();
        all().try_for_each(|it| it.client.send("hello"))?;
        all().try_for_each(|it| it.server.receives("hello"))?;
        all().try_for_each(|it| it.respond("hello", "hello"))
    };
    exchange()?;
    ensure!(one.replies()? > 0 && two.replies()? > 0, "an instance is unused");

    one.netns.ip("link set br0 down")?;
    exchange().context("with a hung instance")?;
    site.reports("0/instances/one-in", false)?;
    site.shows("chain main", "InstanceUnhealthy")?;
    let healthy = |name| site.metric("fabric_chain_instance_healthy", name);
    ensure!((healthy("one-in")?, healthy("two-in")?) == (0.0, 1.0));

    let before = one.replies()?;
    one.netns.ip("link set br0 up")?;
    site.reports("0/instances/one-in", true)?;
    exchange()?;
    ensure!(one.replies()? == before, "connections left a healthy instance");
    drop(two);
    site.reports("0/instances/two-in", false)?;
    exchange().context("with a killed instance")
}

fn fail_modes(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "modes")?;
    let firewall = Firewall::start(site.tenant, "only", "fab1")?;
    firewall.netns.ip("link set br0 down")?;
    site.egress(&appliance(&["only"], "closed"))?;
    site.reports("0/instances/only-in", false)?;
    site.blocks("hello", "function_failed")?;
    let trace = site.ctl(&format!("trace {} {} udp/53", CLIENT.name, SERVER.name))?;
    ensure!(trace.contains("unless the failing chain step drops it"), "{trace}");
    site.egress(&appliance(&["only"], "open"))?;
    site.reports("0/instances/only-in", false)?;
    site.check_connectivity()?;
    firewall.netns.ip("link set br0 up")?;
    site.reports("0/instances/only-in", true)?;
    site.tcp()?;
    ensure!(firewall.replies()? > 0, "the recovered instance is unused");
    site.tenant.ctl("fab1", "endpoint detach modes/only-out")?;
    site.shows("chain main", "NotAttached")
}

/// The appliance reuses the MAC addresses of a steered frame for a flow that was never steered to it.
fn unsolicited(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "inject")?;
    for (name, host) in [("local", "fab3"), ("remote", "fab1")] {
        let firewall = Firewall::start(site.tenant, name, host)?;
        site.egress(&appliance(&[name], "closed"))?;
        site.reports(&format!("0/instances/{name}-in"), true)?;
        let steered = steered_macs(&site, &firewall)?;
        for ip in SERVER.addresses() {
            let socket = site.server.udp(ip, 7000)?;
            for [source, destination] in [steered, [CLIENT.mac(), SERVER.mac()]] {
                let from = Addresses {
                    mac: source,
                    ..CLIENT.frame_addresses(ip)
                };
                let frame = udp(from, Addresses { mac: destination, ip }, 7000)?;
                site.drops("chain_transit", || send_frames(&firewall.netns.name, "out", &[frame]))
                    .context(name)?;
            }
            socket.set_nonblocking(true)?;
            ensure!(socket.recv(&mut [0]).is_err(), "the {name} appliance reached {ip}");
        }
    }
    Ok(())
}

/// Their MAC addresses hold a step's slot and a tunnel's ID, which a build with new tables must keep.
fn upgrade(lab: &Lab) -> Result<()> {
    let site = Site::start(lab, "upgraded")?;
    let firewall = Firewall::start(site.tenant, "kept", "fab1")?;
    // The second version takes a slot other than the first free one.
    for fail_mode in ["open", "closed"] {
        site.egress(&appliance(&["kept"], fail_mode))?;
        site.reports("0/instances/kept-in", true)?;
    }
    let before = steered_macs(&site, &firewall)?;
    for host in ["fab3", "fab1"] {
        lab.sh(&["stop", host])?;
        simulate_other_build(lab, host)?;
        lab.sh(&["start", host])?;
        eventually("the cutover", || {
            ensure!(builds(lab, host)?.len() == 1, "{host} has the former tables");
            Ok(())
        })?;
        let after = steered_macs(&site, &firewall)?;
        ensure!(
            after == before,
            "after the upgrade of {host}: {before:02x?} became {after:02x?}"
        );
    }
    Ok(())
}

fn steered_macs(site: &Site<'_>, firewall: &Firewall) -> Result<[[u8; 6]; 2]> {
    let capture = Capture::start(&firewall.netns.name, "out")?;
    site.delivers("hello", "hello")?;
    let line = eventually("a steered frame", || capture.so_far("udp")?.pop().context("none"))?;
    Ok([parse_mac(&line[..17])?, parse_mac(&line[20..37])?])
}
