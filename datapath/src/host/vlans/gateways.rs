//! The VLAN veths of gateways. Each follows the MTU and carrier of its parent.

use std::collections::{BTreeMap, BTreeSet};

use rtnetlink::LinkUnspec;

use crate::bpf::attach::Hook;
use crate::error::Error;
use crate::host::datapath::Datapath;
use crate::port::provider;
use crate::sys::links::set_ipv6;
use crate::sys::netlink::Link;
use crate::sys::vlan_veth::{self, Tag, VlanVeth};

impl Datapath {
    pub(super) async fn sync_gateway_veths(&mut self) -> Result<(), Error> {
        let gateways = self
            .edges
            .domains
            .values()
            .flat_map(|edge| edge.local.edge.gateways.values());
        let specs = gateways
            .filter(|gateway| gateway.position().is_some())
            .map(|gateway| &gateway.spec);
        let mut missing = BTreeMap::from_iter(specs.filter_map(|spec| {
            let tag = Tag {
                vlan: spec.vlan?.get(),
                parent: spec.interface.clone()?,
            };
            Some((spec.device()?, tag))
        }));
        let alias = vlan_veth::alias(self.node);
        for veth in VlanVeth::all(&self.links, self.node)
            .into_iter()
            .filter(|veth| veth.near.alias == alias)
        {
            if missing.remove(&veth.near.name).is_some() || !self.knows_all_gateways() {
                self.follow_parent(&veth).await?;
            } else {
                self.links.remove(&veth.near.ifindex);
                self.netlink.delete(&veth.near).await?;
            }
        }
        for (name, tag) in missing {
            let veth = VlanVeth::ensure(&self.netlink, self.node, &name, &alias, tag).await?;
            self.follow_parent(&veth).await?;
        }
        Ok(())
    }

    /// False after a restart, until the domains have been applied.
    fn knows_all_gateways(&self) -> bool {
        let applied = BTreeSet::from_iter(self.edges.domains.values().map(|edge| edge.local.ids.domain));
        !self.upgrade.is_pending() && self.state.installed.tables().gateway_domains().is_subset(&applied)
    }

    async fn follow_parent(&mut self, VlanVeth { near, far, tag }: &VlanVeth) -> Result<(), Error> {
        let parent = provider::parent(&tag.parent, &self.links).ok();
        let (mtu, has_carrier) = parent.map_or((near.mtu, false), |parent| (parent.mtu, parent.operational));
        let is_set_up = |link: &Link| link.mtu == mtu && link.no_arp;
        if is_set_up(near)
            && is_set_up(far)
            && near.up
            && far.up == has_carrier
            && self.stubs.attached.contains(&(far.ifindex, Hook::FromEndpoint))
        {
            return Ok(());
        }
        self.stubs.attach(far, Hook::FromEndpoint)?;
        self.netlink.disable_host_stack(far, mtu).await?;
        // The host gets no address here, but IPv6 stays on for the gateway's MLD reports.
        set_ipv6(&near.name, "accept_ra", "0")?;
        self.netlink.disable_link_local(near).await?;
        let settings = LinkUnspec::new_with_ifindex(near.ifindex)
            .arp(false)
            .mtu(mtu)
            .up()
            .build();
        self.netlink.change(settings, format!("set up {}", near.name)).await?;
        match has_carrier {
            true => self.netlink.up(far).await?,
            false => self.netlink.down(far).await?,
        }
        self.refresh_link(&near.name).await
    }
}
