//! Lowers the VLANs of all domains. It reads only the installed tables and the host's interfaces, so the result is complete even
//! before a restarted daemon has applied any domain.

use std::collections::BTreeMap;

use datapath_common::vlan::{MACHINES_MAC, VLAN_MASK, Vlan, VlanExit, VlanKey, provider_id};
use datapath_common::{SEGMENT_PROVIDER, StationKey};
use membership::id::Label;
use overlay::forwarding::Segment;

use crate::sys::links::fnv1a;
use crate::sys::netlink::Link;
use crate::sys::vlan_veth::VlanVeth;
use crate::table::registry::Tables;

/// The ID of a provider's untagged VLAN.
pub(crate) fn base_id(name: &Label) -> u32 {
    provider_id(fnv1a(name.as_str().as_bytes()) as u32, 0)
}

pub(super) fn provider_of(segment: &Segment) -> Option<u32> {
    let vlan = segment.services.provider.as_ref()?.key();
    Some(base_id(&vlan.name) | u32::from(vlan.tag))
}

impl Tables {
    /// Adds the installed provider networks. `interfaces` is keyed by [`base_id`].
    pub(crate) fn add_providers(&mut self, installed: &Self, interfaces: &BTreeMap<u32, &Link>) {
        for (&vni, _) in installed
            .segments
            .iter()
            .filter(|(_, segment)| segment.flags & SEGMENT_PROVIDER != 0)
        {
            let Some(machines) = installed.stations.get(&StationKey {
                vni,
                mac: MACHINES_MAC,
                zero: [0; 2],
            }) else {
                continue;
            };
            let id = machines.ifindex;
            if let Some(link) = interfaces.get(&(id & !VLAN_MASK)) {
                let members = self.add_exit(id, link, id & VLAN_MASK, 0);
                (members.provider, members.vni) = (id, vni);
            }
        }
    }

    /// Connects a VLAN veth to its parent. `endpoint` is the parent's on a trunk, and otherwise 0. Call it after
    /// [`Self::add_providers`].
    pub(crate) fn add_veth(&mut self, veth: &VlanVeth, parent: &Link, endpoint: u32) {
        let members = self.add_exit(veth.far.ifindex, parent, veth.tag.vlan.into(), endpoint);
        (members.veth, members.veth_mac) = (veth.near.ifindex, veth.near.mac);
        let provider = members.provider;
        self.vlan_exits
            .entry(provider)
            .and_modify(|exit| exit.veth_mac = veth.near.mac);
    }

    fn add_exit(&mut self, id: u32, link: &Link, vlan: u32, parent: u32) -> &mut Vlan {
        let Link { ifindex, mtu, .. } = *link;
        self.vlan_exits.insert(
            id,
            VlanExit {
                ifindex,
                vlan,
                mtu,
                parent,
                host_mac: link.mac,
                veth_mac: [0; 6],
            },
        );
        self.vlans.entry(VlanKey { ifindex, vlan }).or_insert(Vlan {
            parent,
            host_mac: link.mac,
            ..Vlan::ZERO
        })
    }

    /// The external interfaces that carry VLANs.
    pub(crate) fn vlan_interfaces(&self) -> impl Iterator<Item = u32> {
        self.vlans
            .iter()
            .filter(|(_, members)| members.parent == 0)
            .map(|(key, _)| key.ifindex)
    }
}
