//! Additional MAC addresses behind one endpoint: nested guests, and bare-metal machines on a switch.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use fabric_tests::frame::{self, Addresses};
use fabric_tests::lab::{Lab, mac_text};
use fabric_tests::netns::{Netns, command, run};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, lan, router};
use fabric_tests::vm::{Vm, configure, reaches, sysctl};
use fabric_tests::wire::send_frames;

use super::{CLIENT, FAR, SERVER, drops, output};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("nested_guest_needs_an_allowed_mac", nested),
        step("bare_metal_machines_join_through_a_bridge", bare_metal),
        step("bare_metal_cannot_use_an_endpoints_mac_or_address", impersonation),
    ]
}

const UPLINK: Nic = Nic::lan("uplink", 2);
const INNER: Nic = Nic::lan("inner", 50);

/// Creates the domain and starts two VMs: one on the same network, and one behind the router.
fn start<'a>(lab: &'a Lab, domain: &'a str, uplink: &str) -> Result<(Tenant<'a>, [Vm<'a>; 2])> {
    let objects = [
        lan(""),
        back(),
        router(""),
        UPLINK.endpoint(uplink),
        SERVER.endpoint(""),
        CLIENT.endpoint(""),
        FAR.endpoint(""),
    ];
    let tenant = Tenant::create(lab, domain, "allow", &objects)?;
    Ok((
        tenant,
        [Vm::start(tenant, CLIENT, "fab2")?, Vm::start(tenant, FAR, "fab3")?],
    ))
}

/// Connects a configured machine to the bridge behind an endpoint. It sends no ARP or ND unless it has traffic.
fn machine(switch: &Vm<'_>, nic: Nic) -> Result<Netns> {
    let netns = Netns::make(format!("{}-{}", switch.netns.name, nic.name))?;
    switch.hypervisor.ip(&format!(
        "link add name {} up type veth peer name eth0 netns {}",
        nic.name, netns.name
    ))?;
    // Shorten the MLD report interval, so that the machine has sent all its reports before it joins the bridge.
    sysctl(&netns.name, "ipv6/conf/eth0/mldv2_unsolicited_report_interval", "1")?;
    configure(&netns, nic)?;
    switch.plug(nic.name)?;
    Ok(netns)
}

fn nested(lab: &Lab) -> Result<()> {
    let addresses = "allowedAddresses: [10.1.0.50, 'fd01::32']";
    let (tenant, peers) = start(lab, "nested", addresses)?;
    let outer = Vm::start(tenant, UPLINK, "fab1")?;
    let inner = Netns::make(lab.netns("nested-inner"))?;
    outer.netns.ip(&format!(
        "link add inner link eth0 netns {} type macvlan mode bridge",
        inner.name
    ))?;
    inner.ip("link set inner name eth0")?;
    configure(&inner, INNER)?;
    let [ip, _] = CLIENT.addresses();
    let send = || outer.send(&[frame::udp(INNER.frame_addresses(ip), CLIENT.frame_addresses(ip), 5000)?]);
    drops(tenant, "fab1", UPLINK, "source_mac", send)?;

    tenant.apply(&[UPLINK.endpoint(&format!("{addresses}, allowedMacs: ['02:00:00:00:01:32']"))])?;
    for peer in &peers {
        reaches(&peer.netns, &inner, &INNER.addresses())?;
        reaches(&inner, &peer.netns, &peer.nic.addresses())?;
        reaches(&peer.netns, &outer.netns, &UPLINK.addresses())?;
    }
    tenant.apply(&[UPLINK.endpoint(addresses)])?;
    drops(tenant, "fab1", UPLINK, "source_mac", send)
}

fn bare_metal(lab: &Lab) -> Result<()> {
    let (tenant, peers) = start(lab, "metal", "portSecurity: false")?;
    let switch = Vm::wired(tenant, UPLINK, "fab1")?;
    let link = run(command(&lab.netns("fab1"), "ip").args(["-d", "link", "show", &switch.tap]))?;
    contains(&String::from_utf8(link.stdout)?, &["promiscuity 1"])?;
    let talker = machine(&switch, INNER)?;
    for (peer, nic) in peers.iter().zip([Nic::lan("silent1", 51), Nic::lan("silent2", 52)]) {
        reaches(&talker, &peer.netns, &peer.nic.addresses())?;
        reaches(&peer.netns, &machine(&switch, nic)?, &nic.addresses())?;
    }
    Ok(())
}

fn impersonation(lab: &Lab) -> Result<()> {
    let (tenant, peers) = start(lab, "conflict", "portSecurity: false")?;
    let (switch, owner) = (Vm::wired(tenant, UPLINK, "fab1")?, Vm::start(tenant, SERVER, "fab3")?);
    let metal = machine(&switch, INNER)?;
    let client = &peers[0];
    reaches(&metal, &client.netns, &CLIENT.addresses())?;
    reaches(&client.netns, &owner.netns, &SERVER.addresses())?;
    let send = |frame| send_frames(&metal.name, "eth0", &[frame]);
    for ip in SERVER.addresses() {
        let (own, to) = (INNER.frame_addresses(ip), CLIENT.frame_addresses(ip));
        let socket = client.udp(to.ip, 5000)?;
        let (other_mac, other_ip) = (
            Addresses {
                mac: SERVER.mac(),
                ..own
            },
            Addresses { ip, ..own },
        );
        for (reason, from) in [("source_mac", other_mac), ("source_address", other_ip)] {
            drops(tenant, "fab1", UPLINK, reason, || send(frame::udp(from, to, 5000)?))?;
        }
        send(match ip {
            IpAddr::V4(_) => frame::arp_reply(own.mac, other_ip, to)?,
            IpAddr::V6(target) => frame::neighbour_advertisement(own, to, target)?,
        })?;
        ensure!(socket.recv(&mut [0]).is_err(), "a forged datagram reached {}", to.ip);
        contains(
            &output(&client.netns, "ip", &format!("neighbour show {ip}"))?,
            &[&mac_text(SERVER.mac())],
        )?;
    }
    peers
        .iter()
        .try_for_each(|peer| reaches(&peer.netns, &owner.netns, &SERVER.addresses()))
}
