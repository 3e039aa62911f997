//! Keeps provider networks, trunks and the gateways' VLANs connected to their interfaces.

mod announcer;
mod gateways;
pub(super) mod promiscuous;

use std::collections::{BTreeMap, BTreeSet};

use membership::id::Label;
use overlay::forwarding::Segment;

use self::announcer::Announcer;
use super::datapath::Datapath;
use crate::diff::edge::diff;
use crate::error::Error;
use crate::lower::vlans::base_id;
use crate::port::binding::Waiting;
use crate::port::provider;
use crate::sys::netlink::Link;
use crate::sys::vlan_veth::{self, VlanVeth};
use crate::table::registry::Tables;

#[derive(Debug, Default)]
pub(crate) struct Vlans {
    pub(super) announcer: Announcer,
    /// The interfaces that carry VLANs, and those below them, as they were when they were last set up.
    interfaces: Vec<Link>,
    /// The IDs of the providers that have an interface.
    usable: BTreeSet<u32>,
}

impl Datapath {
    /// Why this host cannot attach endpoints to a network, with a remedy.
    #[must_use]
    pub fn check_network(&self, segment: &Segment) -> Option<String> {
        let Waiting(why) = self.ports.providers.check(segment, &self.links).err()?;
        Some(why)
    }

    /// Returns the number of map operations.
    pub(super) async fn sync_vlans(&mut self) -> Result<usize, Error> {
        let gateways = self.sync_gateway_veths().await;
        let (wanted, all) = (self.wanted_vlans(), self.state.installed.tables());
        let installed = Tables {
            vlans: all.vlans.clone(),
            vlan_exits: all.vlan_exits.clone(),
            ..Tables::default()
        };
        let operations = diff(&installed, &wanted, []);
        self.state.apply(&operations)?;
        let carriers = BTreeSet::from_iter(wanted.vlan_interfaces());
        let interfaces = with_lower_links(&carriers, &self.links);
        if interfaces != self.vlans.interfaces || carriers != installed.vlan_interfaces().collect() {
            self.attach_outside()?;
            promiscuous::set(&self.netlink, &self.stubs.pins, &self.links, &carriers, &interfaces).await?;
            self.vlans.interfaces = interfaces;
            self.announce_again(None);
        }
        gateways.map(|()| operations.len())
    }

    /// Announces all local endpoints, if the interface that has changed carries VLANs. A bond may have failed over.
    pub(super) fn announce_again(&mut self, changed: Option<u32>) {
        if self
            .vlans
            .interfaces
            .iter()
            .any(|link| changed.is_none_or(|ifindex| link.ifindex == ifindex))
        {
            self.vlans.announcer.add_all(self.state.installed.tables(), &self.links);
        }
    }

    fn wanted_vlans(&mut self) -> Tables {
        let (installed, mut wanted) = (self.state.installed.tables(), Tables::default());
        let is_external = |link: &&Link| !installed.ports.contains_key(&link.ifindex);
        let providers = &self.ports.providers;
        let interface = |name: &Label| {
            Some((
                base_id(name),
                providers.interface(name, &self.links).ok().filter(is_external)?,
            ))
        };
        let interfaces = BTreeMap::from_iter(providers.0.keys().filter_map(interface));
        // Ports may be waiting for a provider.
        self.refresh.changed |= !interfaces.keys().eq(&self.vlans.usable);
        self.vlans.usable = interfaces.keys().copied().collect();
        wanted.add_providers(installed, &interfaces);
        for veth in VlanVeth::all(&self.links, self.node) {
            let Ok(parent) = provider::parent(&veth.tag.parent, &self.links) else {
                continue;
            };
            match [parent, &veth.near].map(|link| installed.ports.get(&link.ifindex)) {
                [Some(trunk), Some(subport)] if trunk.domain == subport.domain => {
                    wanted.add_veth(&veth, parent, trunk.endpoint)
                }
                [None, None] if veth.near.alias == vlan_veth::alias(self.node) => wanted.add_veth(&veth, parent, 0),
                _ => {}
            }
        }
        wanted
    }
}

/// The interfaces, and the members of those that are bonds or bridges.
fn with_lower_links(interfaces: &BTreeSet<u32>, links: &BTreeMap<u32, Link>) -> Vec<Link> {
    let is_below = |link: &&Link| {
        std::iter::successors(Some(*link), |link| links.get(&link.master?))
            .take(4)
            .any(|upper| interfaces.contains(&upper.ifindex))
    };
    links.values().filter(is_below).cloned().collect()
}
