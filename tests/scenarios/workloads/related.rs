//! Replies that come from another address or port than the request went to, and announcements of a changed MAC address.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::Lab;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Tenant, back, ingress, lan, object, router};
use fabric_tests::tftp::Tftp;
use fabric_tests::vm::{Vm, reaches, sysctl};

use super::{CLIENT, FAR, SERVER, drops, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("replies_to_broadcast_and_multicast_requests_pass", group_replies),
        step("rule_for_tftp_admits_its_transfer_and_nothing_else", tftp),
        step("changed_mac_address_is_announced_in_both_families", announcements),
    ]
}

fn group_replies(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "discover",
        "allow",
        &[lan(""), CLIENT.endpoint(""), SERVER.endpoint("")],
    )?;
    let (client, server) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, SERVER, "fab2")?);
    reaches(&client.netns, &server.netns, &SERVER.addresses())?;
    sysctl(&server.netns.name, "ipv4/icmp_echo_ignore_broadcasts", "0")?;
    for (group, reply) in [
        ("-L ff02::1%eth0", "from fe80::ff:fe00:10b"),
        ("-b 10.1.0.255", "from 10.1.0.11"),
    ] {
        eventually(group, || {
            contains(
                &output(&client.netns, "ping", &format!("-n -c 1 -W 1 {group}"))?,
                &[reply],
            )
        })?;
    }

    // Only the request has a rule.
    tenant.apply(&[ingress("{action: allow, protocol: udp, ports: [1900]}, {action: deny}")])?;
    let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let (asking, answering, idle) = (client.udp(any, 0)?, server.udp(any, 1900)?, client.udp(any, 0)?);
    asking.set_broadcast(true)?;
    eventually("a reply", || {
        asking.send_to(b"?", "10.1.0.255:1900")?;
        answering.send_to(b"!", answering.recv_from(&mut [0])?.1)?;
        Ok(asking.recv(&mut [0])?)
    })?;
    let unasked = (CLIENT.addresses()[0], idle.local_addr()?.port());
    drops(tenant, "fab1", CLIENT, "policy", || {
        Ok(answering.send_to(b"!", unasked).map(drop)?)
    })
}

fn tftp(lab: &Lab) -> Result<()> {
    let rule = ingress("{action: allow, protocol: udp, ports: [69]}");
    let objects = [
        lan(""),
        back(),
        router(""),
        rule,
        CLIENT.endpoint(""),
        SERVER.endpoint(""),
        FAR.endpoint(""),
    ];
    let tenant = Tenant::create(lab, "boot", "deny", &objects)?;
    let client = Vm::start(tenant, CLIENT, "fab1")?;
    // Within a host, a drop counts against the sender.
    for (nic, host, counted) in [(SERVER, "fab1", SERVER), (FAR, "fab2", CLIENT)] {
        let server = Vm::start(tenant, nic, host)?;
        let tftp = Tftp::serve(&server.netns)?;
        for (address, own) in nic.addresses().into_iter().zip(CLIENT.addresses()) {
            tftp.fetch(&client.netns, address)?;
            let (unasked, sender) = (client.udp(own, 0)?, server.udp(address, 0)?);
            drops(tenant, "fab1", counted, "policy", || {
                Ok(sender.send_to(b"!", unasked.local_addr()?).map(drop)?)
            })?;
        }
    }
    Ok(())
}

fn announcements(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "reuse",
        "allow",
        &[lan(""), CLIENT.endpoint(""), SERVER.endpoint("")],
    )?;
    let (client, server) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, SERVER, "fab2")?);
    // Delay the guest's neighbour probes, so that only Fabric's announcement can update its neighbour cache.
    for family in ["ipv4", "ipv6"] {
        sysctl(
            &client.netns.name,
            &format!("{family}/neigh/eth0/delay_first_probe_time"),
            "600",
        )?;
    }
    reaches(&client.netns, &server.netns, &SERVER.addresses())?;
    let spec = "network: lan, mac: '02:00:00:00:99:99', addresses: [10.1.0.11, 'fd01::b']";
    tenant.apply(&[object("Endpoint", SERVER.name, spec)])?;
    eventually("the new MAC address", || {
        let neighbours = output(&client.netns, "ip", "neighbour")?;
        ensure!(neighbours.matches("02:00:00:00:99:99").count() == 2, "{neighbours}");
        Ok(())
    })
}
