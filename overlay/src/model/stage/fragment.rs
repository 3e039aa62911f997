//! Tracks IP fragments (checks F).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::model::Reason;
use crate::model::parse::ip::{Fragment, Ip};
use crate::model::parse::transport::{Content, Transport};
use crate::types::name::{DomainName, EndpointName, Vni};

/// The lifetime of a fragment entry.
const LIFETIME: Duration = Duration::from_secs(30);

/// The lowest offset at which a fragment may arrive before its first fragment.
const EARLY_OFFSET_MIN: usize = 512;

/// Where a packet entered the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EntryPoint {
    /// From a workload.
    Port(EndpointName),
    /// Through a tunnel, in this segment.
    Tunnel(Vni),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    domain: DomainName,
    entrance: EntryPoint,
    source: IpAddr,
    destination: IpAddr,
    identification: u32,
    /// The IPv4 protocol; 0 for IPv6.
    protocol: u8,
}

/// The state recorded from a first fragment.
#[derive(Debug, Clone, Copy)]
struct FirstFragment {
    transport: Transport,
    /// The offset at which the upper-layer header ends, within the fragmentable part.
    header_end: usize,
    seen: Duration,
}

/// A host's fragment table.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fragments(BTreeMap<Key, FirstFragment>);

impl Fragments {
    /// The upper-layer header of a packet, or that of its first fragment.
    pub(crate) fn transport(
        &self,
        domain: &DomainName,
        entry_point: &EntryPoint,
        ip: &Ip<'_>,
        now: Duration,
    ) -> Result<Transport, Reason> {
        if let Some(transport) = ip.transport() {
            return Ok(transport);
        }
        let Fragment::Later { identification, offset } = ip.fragment else {
            return Err(Reason::FragmentState);
        };
        let first = self.0.get(&key(domain, entry_point, ip, identification));
        match first.filter(|first| now.saturating_sub(first.seen) < LIFETIME) {
            Some(first) if offset < first.header_end => Err(Reason::TinyFragment),
            Some(first) => Ok(first.transport),
            None if offset >= EARLY_OFFSET_MIN => Ok(Transport {
                protocol: ip.protocol,
                content: Content::Unknown,
            }),
            None => Err(Reason::FragmentState),
        }
    }

    /// Keeps only the entries for which `is_here` is true.
    pub(crate) fn retain(&mut self, is_here: impl Fn(&DomainName, &EntryPoint) -> bool) {
        self.0.retain(|key, _| is_here(&key.domain, &key.entrance));
    }

    /// Records a packet if it is a first fragment.
    pub(crate) fn record(
        &mut self,
        domain: &DomainName,
        entry_point: &EntryPoint,
        ip: &Ip<'_>,
        transport: Transport,
        now: Duration,
    ) {
        if let Fragment::First(identification) = ip.fragment {
            let key = key(domain, entry_point, ip, identification);
            let before = self
                .0
                .get(&key)
                .filter(|first| now.saturating_sub(first.seen) < LIFETIME);
            let before = before.map_or(0, |first| first.header_end);
            let first = FirstFragment {
                transport,
                header_end: before.max(ip.extensions_after_fragment + ip.min_first_fragment_len()),
                seen: now,
            };
            self.0.insert(key, first);
        }
    }
}

fn key(domain: &DomainName, entry_point: &EntryPoint, ip: &Ip<'_>, identification: u32) -> Key {
    Key {
        domain: domain.clone(),
        entrance: entry_point.clone(),
        source: ip.source,
        destination: ip.destination,
        identification,
        protocol: if ip.source.is_ipv4() { ip.protocol } else { 0 },
    }
}
