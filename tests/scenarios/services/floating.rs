//! A floating IP translates in both directions, hairpins, and moves from a guest on the gateway node to one elsewhere.

use anyhow::Result;
use fabric_tests::deadline::eventually;
use fabric_tests::frame::{BROADCAST, ethernet};
use fabric_tests::lab::mac_text;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;
use fabric_tests::vm::{reaches, sysctl};

use super::modes::carry;
use super::site::{SELECTOR, Site};
use super::web::{PORT, curl, udp};
use super::world::{HOSTS, REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("floating_ip_translates_hairpins_and_moves", moves),
        step("floating_ip_carries_large_packets_of_a_tunnel", tunnel),
        step("floating_ip_follows_a_virtual_address", follows),
        step("addresses_follow_a_changed_mac_without_port_security", changed_mac),
    ]
}

fn moves(world: &World) -> Result<()> {
    for site in &Site::pair(world, "floating", &["fab1", "fab3"])? {
        site.tenant.apply(&[site.gateway("mode: nat")])?;
        let address = site.floating();
        for (holder, other) in site.vms.iter().zip(site.vms.iter().rev()) {
            site.float(holder)?;
            carry(world, &[site.inbound(holder, address)])?;
            site.outbound(holder, address).connects()?;
            site.outbound(other, site.snat()).connects()?;
            site.path(&other.netns, site.snat(), holder, address).connects()?;
            site.path(&holder.netns, address, holder, address).connects()?;
        }
        site.shows("get floatingips", &[&address[0].to_string(), "two"])?;
    }
    Ok(())
}

/// VXLAN sets no DF, but the kernel does not let eBPF fragment a packet that has tunnel offload state. The outer UDP checksum
/// must survive NAT while the inner one is offloaded.
fn tunnel(world: &World) -> Result<()> {
    let site = Site::start(world, "tunnel", "vxlan", &["fab3"])?;
    let (guest, [address, _]) = (&site.vms[0], site.floating());
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    site.float(guest)?;
    site.inbound(guest, site.floating()).connects()?;
    for (end, peer, number) in [(&world.remote, address, 1), (&guest.netns, REMOTE[0], 2)] {
        end.ip(&format!(
            "link add own up mtu 1450 type vxlan id 5 dstport 4791 udpcsum remote {peer}"
        ))?;
        end.ip(&format!("address add 10.9.0.{number}/24 dev own"))?;
    }
    let client = udp(&world.remote, ([10, 9, 0, 2], PORT))?;
    let outcome = eventually("a reply through the tunnel", || {
        client.send(&[7; 1422])?;
        Ok(client.recv(&mut [0])?)
    });
    world.remote.ip("link delete own")?;
    outcome.map(drop)
}

fn follows(world: &World) -> Result<()> {
    const VIRTUAL: [u8; 4] = [10, 1, 0, 50];
    let site = Site::start(world, "virtual", "vxlan", &HOSTS)?;
    let ([address, _], peers) = (site.floating(), [&site.vms[0], &site.vms[2]]);
    site.tenant
        .apply(&peers.map(|vm| vm.nic.endpoint("allowedAddresses: [10.1.0.50]")))?;
    let floating = format!("gateway: out, address: {address}, innerAddress: 10.1.0.50");
    site.tenant
        .apply(&[site.gateway("mode: nat"), object("FloatingIP", "www", &floating)])?;
    for holder in [peers[0], peers[1], peers[0]] {
        let mac = holder.nic.mac();
        let announcement = [&[0, 1, 8, 0, 6, 4, 0, 1][..], &mac, &VIRTUAL, &[0; 6], &VIRTUAL].concat();
        holder.netns.ip("address add 10.1.0.50/32 dev eth0")?;
        holder.send(&[ethernet(mac, BROADCAST, 0x0806, &announcement)])?;
        eventually(format!("{} answers", holder.nic.name), || {
            contains(
                &curl(&world.remote, (address, PORT), "/ --max-time 1")?,
                &[&format!("/{} ", holder.nic.name)],
            )
        })?;
        contains(
            &curl(&holder.netns, (REMOTE[0], PORT), "/ --interface 10.1.0.50")?,
            &[&address.to_string()],
        )?;
        site.outbound(holder, site.snat()).connects()?;
        holder.netns.ip("address delete 10.1.0.50/32 dev eth0")?;
    }
    Ok(())
}

fn changed_mac(world: &World) -> Result<()> {
    let site = Site::start(world, "new-mac", "vxlan", &HOSTS)?;
    let (guest, peers) = (&site.vms[2], &site.vms[..2]);
    site.tenant.apply(&[
        guest.nic.endpoint("portSecurity: false, labels: {app: web}"),
        peers[0].nic.endpoint(""),
        peers[1].nic.endpoint(""),
        site.gateway("mode: nat"),
        site.balancer(SELECTOR, "healthCheck: {type: tcp, interval: 300ms}"),
    ])?;
    site.float(guest)?;
    sysctl(&guest.netns.name, "ipv6/conf/eth0/accept_dad", "1")?;
    let [_, ipv6] = guest.nic.addresses();
    for mac in [[0, 0, 0, 0, 0, 1], guest.nic.mac()] {
        guest.netns.ip(&format!("address delete {ipv6}/64 dev eth0"))?;
        guest.netns.ip(&format!("link set eth0 address {}", mac_text(mac)))?;
        guest.netns.ip(&format!("address add {ipv6}/64 dev eth0"))?;
        for peer in peers {
            reaches(&guest.netns, &peer.netns, &peer.nic.addresses()[..1])?;
            reaches(&peer.netns, &guest.netns, &guest.nic.addresses())?;
        }
        site.outbound(guest, site.floating()).connects()?;
        site.inbound(guest, site.floating()).connects()?;
        site.inbound(guest, site.public()).connects()?;
    }
    Ok(())
}
