//! Collects the connections that the programs have recorded for the traffic history.

use std::collections::BTreeMap;
use std::net::IpAddr;

use datapath_common::history::{COUNTER, MIDSTREAM, QUOTA, UNANSWERED};
use overlay::forwarding::Identity;
use overlay::name::DomainName;
use overlay::traffic::Evidence;

use crate::bpf::maps::Handles;
use crate::bpf::service::PortId;
use crate::error::Error;
use crate::table::tables::ip;

/// One domain's new records.
#[derive(Debug, Default)]
pub struct Sightings {
    pub connections: Vec<Sighting>,
    /// Others have exceeded the domain's quota or the map.
    pub is_incomplete: bool,
}

/// A connection as the policy stage saw it.
#[derive(Debug, Clone, Copy, Hash)]
pub struct Sighting {
    pub client: SightedEnd,
    pub server: SightedEnd,
    pub protocol: u8,
    /// For ICMP, type << 8 | code.
    pub port: u16,
    pub evidence: Evidence,
}

/// A client or a server.
#[derive(Debug, Clone, Copy, Hash)]
pub struct SightedEnd {
    pub address: IpAddr,
    pub identity: Identity,
    /// Set if this host has evaluated its rules. It has no interface index.
    pub port: Option<PortId>,
}

pub(crate) fn drain(maps: &Handles) -> Result<BTreeMap<DomainName, Sightings>, Error> {
    let (entries, mut domains) = (maps.history.drain()?, BTreeMap::<_, Sightings>::new());
    for (key, count) in &entries {
        let sightings = domains.entry(key.domain).or_default();
        if key.flags & COUNTER != 0 {
            sightings.is_incomplete |= *count > QUOTA || entries.len() >= maps.history.capacity;
            continue;
        }
        let end = |address, side: usize| SightedEnd {
            address: ip(address),
            identity: key.identities[side],
            port: (key.endpoints[side] != 0).then_some(PortId {
                domain: key.domain,
                endpoint: key.endpoints[side],
                ifindex: 0,
            }),
        };
        sightings.connections.push(Sighting {
            client: end(key.client, 0),
            server: end(key.server, 1),
            protocol: key.protocol,
            port: key.port,
            evidence: match key.flags & (UNANSWERED | MIDSTREAM) {
                0 => Evidence::Confirmed,
                MIDSTREAM => Evidence::Midstream,
                _ => Evidence::Unanswered,
            },
        });
    }
    Ok(domains
        .into_iter()
        .filter_map(|(id, sightings)| Some((maps.name(id)?.domain, sightings)))
        .collect())
}
