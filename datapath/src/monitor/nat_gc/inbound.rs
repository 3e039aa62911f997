//! Lists the load-balanced connections from outside that end on this host, and records those of other hosts.
//!
//! A gateway node resets the clients of a lost backend, if it knows their connections. It learns them from packets, so it
//! misses those that are idle or pass another node. The backend's host therefore reports them to all gateway nodes. This also lets
//! a UDP session keep its backend when it moves to another node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{
    Choice, StationChoice, TRANSLATION_INBOUND, TRANSLATION_REPLY, TRANSLATION_SERVICE, TRANSLATION_TFTP, Translation,
};
use datapath_common::{Address, ConnectionKey, StationKey};
use overlay::name::{Mac, Vni};
use serde::{Deserialize, Serialize};

use super::{NatTables, TCP, zone_of};
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::sys::clock::{milliseconds, seconds};
use crate::sys::map_handle::MapHandle;
use crate::table::tables::{address, ip};

/// An established connection from outside to a load balancer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InboundConnection {
    /// The FDB key of the backend.
    pub backend: (Vni, Mac),
    client: SocketAddr,
    frontend: SocketAddr,
    /// The conntrack zone, as in a key's protocol field.
    zone: u32,
    /// `None` for TCP.
    udp: Option<UdpSession>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct UdpSession {
    backend: IpAddr,
    /// It changes often enough for the session to be reported again before the gateway nodes forget it.
    period: u32,
}

/// The result of a search for one domain's inbound connections.
#[derive(Debug, Default)]
pub struct InboundScan {
    /// The FDB keys of the endpoints that had a port here. The scan says nothing about the connections of others.
    pub backends: BTreeSet<(Vni, Mac)>,
    /// Their open connections.
    pub open: BTreeSet<InboundConnection>,
}

impl InboundConnection {
    fn key(&self, domain: u32, protocol: u32) -> ConnectionKey {
        ConnectionKey {
            domain,
            ports: u32::from(self.client.port()) << 16 | u32::from(self.frontend.port()),
            protocol: self.zone | protocol,
            source: address(self.client.ip()),
            destination: address(self.frontend.ip()),
        }
    }
}

impl NatTables {
    /// The connections to this host's backends that are at least a second old, by the domain's local ID.
    pub fn inbound_connections(&self) -> Result<BTreeMap<u32, InboundScan>, Error> {
        const FROM_OUTSIDE: u32 = TRANSLATION_INBOUND | TRANSLATION_SERVICE;
        let (edges, now) = (self.edges.current(), seconds());
        let backends: HashMap<_, _> = edges.values().flat_map(|edge| local_endpoints(&edge.local)).collect();
        let is_wanted = |_: &ConnectionKey, entry: &Translation| {
            entry.flags & (FROM_OUTSIDE | TRANSLATION_REPLY) == FROM_OUTSIDE
                && entry.flags & TRANSLATION_TFTP == 0
                && elapsed(entry.created, now) > 1
        };
        let mut scans = BTreeMap::<_, InboundScan>::new();
        for ((domain, ..), backend) in &backends {
            scans.entry(*domain).or_default().backends.insert(*backend);
        }
        for (key, entry) in self.translations.read_matching(is_wanted)? {
            if let Some(backend) = backends.get(&(entry.domain, zone_of(&key, &entry), entry.opposite.source)) {
                scans.entry(entry.domain).or_default().open.insert(InboundConnection {
                    backend: *backend,
                    client: SocketAddr::new(ip(key.source), (key.ports >> 16) as u16),
                    frontend: SocketAddr::new(ip(key.destination), key.ports as u16),
                    zone: key.zone(),
                    udp: (key.ip_protocol() != TCP).then(|| UdpSession {
                        backend: ip(entry.opposite.source),
                        period: now / (State::TwoWay.timeout() / 2),
                    }),
                });
            }
        }
        Ok(scans)
    }
}

/// The FDB keys of the local endpoints, by domain, zone and address.
fn local_endpoints(local: &LocalEdge) -> impl Iterator<Item = ((u32, u32, Address), (Vni, Mac))> {
    let members = local
        .ids
        .endpoints
        .keys()
        .filter_map(|name| local.edge.members.get(name));
    members.flat_map(|member| {
        let key = |inner| (local.ids.domain, local.zone(&member.network), address(inner));
        member.addresses.iter().map(move |inner| (key(*inner), member.station))
    })
}

/// Writes another host's report into `STATION_CHOICES`, as if this node had seen the connections' packets.
pub(crate) fn record(
    choices: &MapHandle<ConnectionKey, StationChoice>,
    domain: u32,
    connections: &[InboundConnection],
    are_closed: bool,
) -> Result<(), Error> {
    let mut changed = Vec::new();
    for connection in connections.iter().filter(|connection| connection.udp.is_none()) {
        let key = connection.key(domain, TCP);
        let choice = StationChoice {
            station: StationKey {
                vni: connection.backend.0.get(),
                mac: connection.backend.1.octets(),
                zero: [0; 2],
            },
            seen: milliseconds(),
            failures: 0,
            closed: are_closed.into(),
        };
        let known = choices.get(&key)?.filter(|known| known.station == choice.station);
        // A closed connection's tuple may already belong to another backend.
        if known.map_or(!are_closed, |known| known.closed != choice.closed) {
            changed.push((key, choice));
        }
    }
    choices.put(&changed).map_err(|stopped| stopped.error)
}

/// Writes the report's open UDP sessions into `CHOICES`. A choice that is in use here stays.
pub(crate) fn record_sessions(
    choices: &MapHandle<ConnectionKey, Choice>,
    domain: u32,
    connections: &[InboundConnection],
) -> Result<(), Error> {
    let (mut changed, seen) = (Vec::new(), seconds());
    for connection in connections {
        let Some(session) = connection.udp else { continue };
        let (key, backend) = (
            connection.key(domain, nix::libc::IPPROTO_UDP as u32),
            address(session.backend),
        );
        if choices
            .get(&key)?
            .is_none_or(|known| known.backend == backend || elapsed(known.seen, seen) >= State::TwoWay.timeout())
        {
            changed.push((
                key,
                Choice {
                    backend,
                    seen,
                    ..Choice::ZERO
                },
            ));
        }
    }
    choices.put(&changed).map_err(|stopped| stopped.error)
}
