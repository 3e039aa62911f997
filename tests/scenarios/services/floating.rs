//! A floating IP translates in both directions, hairpins, and moves from a guest on the gateway node to one elsewhere.

use anyhow::Result;
use fabric_tests::deadline::eventually;
use fabric_tests::frame::{BROADCAST, ethernet};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;

use super::modes::carry;
use super::site::Site;
use super::web::{PORT, curl};
use super::world::{HOSTS, REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("floating_ip_translates_hairpins_and_moves", moves),
        step("floating_ip_follows_a_virtual_address", follows),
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
