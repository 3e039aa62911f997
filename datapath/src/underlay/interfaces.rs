//! Finds the underlay interfaces and their MTU.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use datapath_common::Peer;

use super::device::Devices;
use super::uplink::Uplinks;
use crate::error::Error;
use crate::lower::LocalVtep;
use crate::sys::netlink::{InterfaceAddress, Kind, Link, Netlink};

/// The underlay as it was last seen.
#[derive(Debug)]
pub(crate) struct Underlay {
    pub(crate) interfaces: BTreeSet<u32>,
    /// The interfaces on which each tunnel may arrive.
    pub(crate) uplinks: Uplinks,
    pub(crate) mtu: MtuResult,
    pub(crate) devices: Devices,
    /// The installed tunnels match the kernel's routes.
    pub(crate) routes_in_sync: bool,
}

impl Default for Underlay {
    fn default() -> Self {
        Self {
            interfaces: BTreeSet::new(),
            uplinks: Uplinks::new(),
            mtu: Ok(UnderlayMtu::Nowhere),
            devices: Devices::default(),
            routes_in_sync: false,
        }
    }
}

/// The underlay interfaces: those that have a tunnel address, and those that tunnels leave or may arrive on.
pub(crate) fn interfaces(
    local: &LocalVtep,
    links: &BTreeMap<u32, Link>,
    addresses: &[InterfaceAddress],
    peers: &BTreeMap<u32, Peer>,
    uplinks: &Uplinks,
) -> BTreeSet<u32> {
    with_tunnel_address(local, addresses)
        .chain(peers.values().map(|peer| peer.ifindex))
        .chain(uplinks.values().flatten().copied())
        .filter(|ifindex| links.get(ifindex).is_some_and(|link| link.kind != Kind::Loopback))
        .collect()
}

/// The smallest MTU of the underlay interfaces, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnderlayMtu {
    /// Taken from the interfaces that route to other hosts.
    Known(u32),
    /// No peer is known yet, so it is taken from the interfaces with a tunnel address, or else from those with a
    /// default route.
    Guessed(u32),
    /// No interface has a usable route.
    Nowhere,
}

/// The underlay MTU, or the tunnel address that is missing from all interfaces.
pub(crate) type MtuResult = Result<UnderlayMtu, IpAddr>;

impl Netlink {
    /// Determines the underlay MTU. The loopback interface is ignored.
    pub(crate) async fn underlay_mtu(
        &self,
        local: &LocalVtep,
        links: &BTreeMap<u32, Link>,
        addresses: &[InterfaceAddress],
        uplinks: &Uplinks,
    ) -> Result<MtuResult, Error> {
        let carries = |ip: &IpAddr| addresses.iter().any(|owned| owned.ip == *ip);
        if let Some(missing) = local.addresses().find(|ip| !carries(ip)) {
            return Ok(Err(missing));
        }
        if let Some(known) = min_mtu(links, uplinks.values().flatten().copied()) {
            return Ok(Ok(UnderlayMtu::Known(known)));
        }
        if let Some(guessed) = min_mtu(links, with_tunnel_address(local, addresses)) {
            return Ok(Ok(UnderlayMtu::Guessed(guessed)));
        }
        let mut defaults = BTreeSet::new();
        for ip in local.addresses() {
            defaults.extend(self.peer_route((ip, documentation_address(ip)), links).await?.uplinks);
        }
        Ok(Ok(
            min_mtu(links, defaults).map_or(UnderlayMtu::Nowhere, UnderlayMtu::Guessed)
        ))
    }
}

/// The interfaces that have a local tunnel address.
fn with_tunnel_address(local: &LocalVtep, addresses: &[InterfaceAddress]) -> impl Iterator<Item = u32> {
    let ours = addresses
        .iter()
        .filter(|owned| local.addresses().any(|ip| ip == owned.ip));
    ours.map(|owned| owned.ifindex)
}

fn min_mtu(links: &BTreeMap<u32, Link>, interfaces: impl IntoIterator<Item = u32>) -> Option<u32> {
    let links = interfaces.into_iter().filter_map(|ifindex| links.get(&ifindex));
    links
        .filter(|link| link.kind != Kind::Loopback)
        .map(|link| link.mtu)
        .min()
}

/// A documentation address (RFC 5737, RFC 9637), which only the default route should match.
fn documentation_address(local: IpAddr) -> IpAddr {
    match local {
        IpAddr::V4(_) => Ipv4Addr::new(203, 0, 113, 1).into(),
        IpAddr::V6(_) => Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn underlay_includes_address_and_route_interfaces() {
        let link = |ifindex, kind| {
            (
                ifindex,
                Link {
                    ifindex,
                    kind,
                    ..Link::default()
                },
            )
        };
        let links = [
            link(1, Kind::Loopback),
            link(2, Kind::Other),
            link(3, Kind::Other),
            link(4, Kind::Other),
            link(5, Kind::Other),
        ]
        .into();
        let owned = |ifindex, ip: [u8; 4]| InterfaceAddress {
            tentative: false,
            deprecated: false,
            ifindex,
            ip: ip.into(),
            prefix: 24,
            ours: false,
        };
        let addresses = [
            owned(1, [192, 0, 2, 1]),
            owned(2, [192, 0, 2, 1]),
            owned(4, [192, 0, 2, 9]),
        ];
        let peer = |ifindex| Peer {
            local: [0; 16],
            remote: [0; 16],
            next_hop: [0; 16],
            ifindex,
            mtu: 1500,
            flags: 0,
            source_mac: [0; 6],
            next_hop_mac: [0; 6],
        };
        let peers = [(1, peer(3)), (2, peer(0))].into();
        let local = LocalVtep {
            ipv4: Some([192, 0, 2, 1].into()),
            ipv6: None,
            port: 4789,
            geneve_port: 6081,
            strict_vxlan: false,
        };
        let uplinks = [(1, [1, 3, 5].into())].into();
        assert_eq!(
            interfaces(&local, &links, &addresses, &peers, &uplinks),
            [2, 3, 5].into()
        );
    }
}
