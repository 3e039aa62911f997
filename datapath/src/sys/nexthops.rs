//! Reads the kernel's nexthop objects, for which `rtnetlink` has no message type.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use nix::libc::NETLINK_ROUTE;
use rtnetlink::packet_core::NlasIterator;

use super::dump::raw_dump;
use crate::error::Error;

const RTM_NEWNEXTHOP: u16 = 104;
const RTM_GETNEXTHOP: u16 = 106;
/// The size of `struct nhmsg`, and of `struct nexthop_grp`.
const STRUCT_SIZE: usize = 8;
const NHA_ID: u16 = 1;
const NHA_GROUP: u16 = 2;
const NHA_OIF: u16 = 5;
const NHA_GATEWAY: u16 = 6;

/// A next hop of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct NextHop {
    pub(crate) ifindex: u32,
    /// `None` if the destination is on the link.
    pub(crate) gateway: Option<IpAddr>,
}

#[derive(Debug, Default)]
struct Object {
    hop: NextHop,
    members: Vec<u32>,
}

/// The next hops of each object and group, by ID.
pub(crate) fn read() -> Result<BTreeMap<u32, Vec<NextHop>>, Error> {
    let objects = dump().map_err(|source| Error::Netlink {
        action: "list nexthop objects".into(),
        source,
    })?;
    let hops = |object: &Object| match &object.members[..] {
        [] => vec![object.hop],
        members => members.iter().filter_map(|id| Some(objects.get(id)?.hop)).collect(),
    };
    Ok(objects.iter().map(|(id, object)| (*id, hops(object))).collect())
}

fn dump() -> io::Result<BTreeMap<u32, Object>> {
    let messages = raw_dump(NETLINK_ROUTE, (RTM_GETNEXTHOP, STRUCT_SIZE), RTM_NEWNEXTHOP)?;
    Ok(messages.iter().filter_map(|it| parse(it.get(STRUCT_SIZE..)?)).collect())
}

fn parse(attributes: &[u8]) -> Option<(u32, Object)> {
    let number = |bytes: &[u8]| bytes.first_chunk().copied().map(u32::from_ne_bytes);
    let (mut id, mut object) = (None, Object::default());
    for attribute in NlasIterator::new(attributes).ok()? {
        let value = attribute.value();
        match attribute.kind_bare() {
            NHA_ID => id = number(value),
            NHA_GROUP => object.members = value.chunks(STRUCT_SIZE).filter_map(number).collect(),
            NHA_OIF => object.hop.ifindex = number(value)?,
            NHA_GATEWAY => object.hop.gateway = address(value),
            _ => {}
        }
    }
    Some((id?, object))
}

/// Decodes an address of either family.
pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
