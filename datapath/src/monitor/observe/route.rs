//! Tells a trace what this host does with a destination.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use datapath_common::gateway::{HOST_ROUTE_NODE, RULE_TABLES, traffic_key};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_indextoname;
use overlay::model::trace::{HostRouting, Tuple};

use super::Observer;
use crate::error::Error;
use crate::lower::rule_tables::key;
use crate::table::registry::MapKey as _;
use crate::table::tables::ip;

const UDP: u8 = 17;

impl Observer {
    /// Makes the lookups that the programs make for a packet to the outside.
    pub fn routing(&self, tuple: Tuple) -> Result<HostRouting, Error> {
        let (to, port) = (tuple.destination.ip(), tuple.destination.port());
        let lookup = |table, address: IpAddr| self.host_routes.get(&key(table, address.into()).into_raw());
        let table = lookup(RULE_TABLES, Ipv4Addr::from(traffic_key(tuple.protocol, port)).into())?;
        let route = lookup(table.map_or(0, |it| it.ifindex), to)?.filter(|it| it.ifindex != 0);
        let tunnel_ports = self.settings.get(&0)?.map(|it| [it.port, it.geneve_port]);
        Ok(HostRouting {
            is_own: is_own(to),
            is_protected: lookup(0, to)?.is_some_and(|it| it.flags & HOST_ROUTE_NODE != 0),
            is_tunnel_port: tuple.protocol == UDP && tunnel_ports.is_some_and(|it| it.contains(&port.into())),
            masquerading: route
                .and_then(|it| Some((if_indextoname(it.ifindex).ok()?.into_string().ok()?, ip(it.source)))),
            own_source: own_source(tuple.destination),
        })
    }
}

fn is_own(address: IpAddr) -> bool {
    let mut all = getifaddrs().into_iter().flatten().filter_map(|it| it.address);
    all.any(|it| match address {
        IpAddr::V4(v4) => it.as_sockaddr_in().is_some_and(|it| it.ip() == v4),
        IpAddr::V6(v6) => it.as_sockaddr_in6().is_some_and(|it| it.ip() == v6),
    })
}

/// Connecting a UDP socket sends nothing.
fn own_source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to.ip(), to.port().max(1))).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
