//! A floating IP translates in both directions, hairpins, and moves from a guest on the gateway node to one elsewhere.

use anyhow::Result;
use fabric_tests::scenario::{Step, step};

use super::modes::carry;
use super::site::Site;
use super::world::World;

pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("floating_ip_translates_hairpins_and_moves", moves)]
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
