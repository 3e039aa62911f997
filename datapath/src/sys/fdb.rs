//! Reads and writes the kernel's FDB and neighbour entries.

use std::net::IpAddr;

use overlay::name::Mac;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

use super::netlink::Netlink;
use super::nexthops;
use crate::error::Error;

/// An FDB or neighbour entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KernelEntry {
    pub(crate) ifindex: u32,
    pub(crate) mac: [u8; 6],
    /// A neighbour's address, or the VTEP of a VXLAN device's entry.
    pub(crate) address: Option<IpAddr>,
    /// The group of VTEPs of a multihomed machine.
    pub(crate) nexthop_id: Option<u32>,
    pub(crate) state: NeighbourState,
    pub(crate) flags: NeighbourFlags,
}

/// A static entry of a bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StaticEntry {
    /// The port of an FDB entry, or the bridge of a neighbour.
    pub(crate) ifindex: u32,
    pub(crate) mac: Mac,
    /// `None` for an FDB entry.
    pub(crate) address: Option<IpAddr>,
}

impl Netlink {
    /// The FDB entries of all interfaces, and their IP neighbours.
    pub(crate) async fn kernel_entries(&self) -> Result<Vec<KernelEntry>, Error> {
        let mut entries = Vec::new();
        for family in [AddressFamily::Bridge, AddressFamily::Unspec] {
            let mut query = NeighbourMessage::default();
            query.header.family = family;
            let messages = self.dump(RouteNetlinkMessage::GetNeighbour(query)).await;
            let messages = messages.map_err(Error::netlink("list FDB entries and neighbours"))?;
            entries.extend(messages.iter().filter_map(parse));
        }
        Ok(entries)
    }

    /// Adds or replaces an entry.
    pub(crate) async fn put_static(&self, entry: StaticEntry) -> Result<(), Error> {
        let added = self.handle.neighbour().replace(message(entry)).execute().await;
        added.map_err(Error::netlink(format!("add an entry for {}", entry.mac)))
    }

    /// Succeeds if the entry does not exist.
    pub(crate) async fn remove_static(&self, entry: StaticEntry) -> Result<(), Error> {
        let removed = self.handle.neighbour().del(message(entry)).execute().await;
        match removed.map_err(Error::netlink(format!("remove an entry of {}", entry.mac))) {
            Err(e) if e.errno() == Some(nix::libc::ENOENT) => Ok(()),
            other => other,
        }
    }
}

/// FDB entries are static: FRR ignores permanent ones, and sticky ones cannot migrate. Neighbours are permanent, because the
/// kernel garbage-collects others.
fn message(entry: StaticEntry) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    let header = &mut message.header;
    header.ifindex = entry.ifindex;
    (header.family, header.state, header.flags) = match entry.address {
        None => (AddressFamily::Bridge, NeighbourState::NoArp, NeighbourFlags::Controller),
        Some(IpAddr::V4(_)) => (AddressFamily::Inet, NeighbourState::Permanent, NeighbourFlags::empty()),
        Some(IpAddr::V6(_)) => (AddressFamily::Inet6, NeighbourState::Permanent, NeighbourFlags::empty()),
    };
    let (mac, address) = (entry.mac.octets().into(), entry.address.map(NeighbourAddress::from));
    message.attributes.push(NeighbourAttribute::LinkLayerAddress(mac));
    message.attributes.extend(address.map(NeighbourAttribute::Destination));
    message
}

fn parse(message: &RouteNetlinkMessage) -> Option<KernelEntry> {
    let RouteNetlinkMessage::NewNeighbour(message) = message else {
        return None;
    };
    let (mut mac, mut address, mut nexthop_id) = (None, None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => address = Some((*v4).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => address = Some((*v6).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => address = nexthops::address(bytes),
            NeighbourAttribute::NhId(id) => nexthop_id = Some(*id),
            _ => {}
        }
    }
    Some(KernelEntry {
        ifindex: message.header.ifindex,
        mac: mac?,
        address,
        nexthop_id,
        state: message.header.state,
        flags: message.header.flags,
    })
}
