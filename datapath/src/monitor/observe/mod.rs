//! Reads connections, drop samples, live traces and flow log events, independently of the task that owns the datapath.

mod events;
mod record;
mod route;
mod trace;

use std::collections::HashMap;
use std::time::Duration;

use aya::Ebpf;
use aya::maps::lpm_trie::Key;
use datapath_common::connection::{State, elapsed};
use datapath_common::gateway::HostRoute;
use datapath_common::nat::{TRANSLATION_REPLY, Translation};
use datapath_common::observe::{BlockedName, Sample, SampleKey};
use datapath_common::{Connection, ConnectionKey, FLOW_EDGE, FLOW_REPLY, Flow, FlowKey, Peer, RouteKey, Settings};
use overlay::model::trace::Tuple;

pub use self::events::FlowEvents;
use self::record::{Clock, tuple};
pub use self::record::{Observed, Outcome, RuleMatch, StepDrop};
pub use self::trace::LiveTrace;
use super::conntrack_gc::is_expired;
use super::nat_gc::{connection_of, zone_of};
use crate::bpf::resizable::ResizableMaps;
use crate::error::Error;
use crate::sys::clock::seconds;
use crate::sys::map_handle::MapHandle;

/// Handles of the maps.
#[derive(Debug)]
pub struct Observer {
    /// The conntrack maps, in the order in which the datapath promotes entries, so that a scan misses none.
    conntrack: [MapHandle<ConnectionKey, Connection>; 3],
    translations: [MapHandle<ConnectionKey, Translation>; 3],
    flows: MapHandle<FlowKey, Flow>,
    drops: MapHandle<SampleKey, Sample>,
    blocked_names: MapHandle<SampleKey, BlockedName>,
    filters: MapHandle<ConnectionKey, u32>,
    traced: MapHandle<SampleKey, Sample>,
    peers: MapHandle<u32, Peer>,
    host_routes: MapHandle<Key<RouteKey>, HostRoute>,
    settings: MapHandle<u32, Settings>,
}

/// By domain, zone and tuple.
type Connections = HashMap<(u32, u32, Tuple), Observed>;

impl Observer {
    pub(crate) fn open(ebpf: &Ebpf, maps: &ResizableMaps) -> Result<Self, Error> {
        Ok(Self {
            conntrack: [
                maps.handle(ebpf, "CROWDED")?,
                maps.handle(ebpf, "HALF_OPEN")?,
                maps.handle(ebpf, "CONNECTIONS")?,
            ],
            translations: [
                maps.handle(ebpf, "NAT_CROWDED")?,
                maps.handle(ebpf, "NAT_HALF_OPEN")?,
                maps.handle(ebpf, "TRANSLATIONS")?,
            ],
            flows: maps.handle(ebpf, "FLOWS")?,
            drops: maps.handle(ebpf, "DROP_SAMPLES")?,
            blocked_names: maps.handle(ebpf, "BLOCKED_NAMES")?,
            filters: maps.handle(ebpf, "TRACE_FILTERS")?,
            traced: maps.handle(ebpf, "TRACED")?,
            peers: maps.handle(ebpf, "PEERS")?,
            host_routes: maps.handle(ebpf, "HOST_ROUTES")?,
            settings: maps.handle(ebpf, "SETTINGS")?,
        })
    }

    /// The recent drops of the domain with this local ID, or of all.
    pub fn drops(&self, domain: Option<u32>) -> Result<Vec<Observed>, Error> {
        let (all, clock) = (self.drops.read_all()?.into_iter(), Clock::read());
        let own = all.filter(|(key, sample)| sample.time != 0 && domain.is_none_or(|it| it == key.tuple.domain));
        own.map(|(key, sample)| {
            let mut seen = Observed::sampled(&key, &sample, clock);
            if let Some(step) = &mut seen.step {
                let name = self.blocked_names.get(&key)?;
                let text = name.as_ref().and_then(|it| it.split(|byte| *byte == 0).next());
                // The SDK stores names backwards.
                let text = Vec::from_iter(text.into_iter().flatten().rev().copied());
                step.blocked_name = (!text.is_empty()).then(|| text.escape_ascii().to_string());
            }
            Ok(seen)
        })
        .collect()
    }

    /// The open and the recently closed connections of a domain, or of all.
    pub fn connections(&self, domain: Option<u32>) -> Result<Vec<Observed>, Error> {
        self.matching_connections(|key, _| domain.is_none_or(|it| it == key.domain))
    }

    /// The open connections of all domains that had a packet within `period`.
    pub fn active_connections(&self, period: Duration) -> Result<Vec<Observed>, Error> {
        let now = seconds();
        self.matching_connections(|_, entry| {
            Outcome::Tracked(entry.state).is_open() && u64::from(elapsed(entry.seen, now)) <= period.as_secs()
        })
    }

    fn matching_connections(
        &self,
        is_wanted: impl Fn(&ConnectionKey, &Connection) -> bool,
    ) -> Result<Vec<Observed>, Error> {
        let (mut found, now, clock) = (Connections::new(), seconds(), Clock::read());
        for map in &self.conntrack {
            for (key, entry) in map.read_matching(&is_wanted)? {
                let long_reset =
                    entry.state == State::Reset as u32 && elapsed(entry.seen, now) > State::Closed.timeout();
                let is_expectation = key.destination == [0; 16];
                if !is_expired(entry, now) && !long_reset && !is_expectation {
                    let time =
                        clock.millis(u64::from(now) * 1_000_000_000) - u64::from(elapsed(entry.seen, now)) * 1000;
                    found.insert(
                        (key.domain, key.zone(), tuple(&key)),
                        Observed::new(&key, Outcome::Tracked(entry.state), time),
                    );
                }
            }
        }
        if !found.is_empty() {
            self.add_cached(&mut found)?;
            self.add_translations(&mut found)?;
        }
        Ok(found.into_values().collect())
    }

    /// Adds the data that only the flow cache has: traffic counters and stateless translations.
    fn add_cached(&self, found: &mut Connections) -> Result<(), Error> {
        let clients = ClientPorts::of(found);
        for (
            FlowKey {
                ports,
                protocol,
                source,
                destination,
                ..
            },
            flow,
        ) in self
            .flows
            .read_matching(|key, flow| clients.may_match(key.ports) || clients.may_match(flow.actions.ports))?
        {
            let arrived = ConnectionKey {
                domain: flow.domain,
                ports,
                protocol,
                source,
                destination,
            };
            let (actions, reply) = (flow.actions, flow.flags & FLOW_REPLY != 0);
            let leaves = match flow.flags & FLOW_EDGE {
                0 => arrived,
                _ => ConnectionKey {
                    ports: actions.ports,
                    source: actions.source,
                    destination: actions.destination,
                    ..arrived
                },
            };
            let (before, after) = record::as_initiated(&arrived, &leaves, reply);
            if let Some(it) = found.get_mut(&(
                flow.domain,
                flow.zone,
                Tuple {
                    source: before.source,
                    ..after
                },
            )) {
                it.translate((before, after));
                // Closing removes the cache entry of at least one direction.
                if it.outcome.is_open() {
                    let count = &mut it.counts[usize::from(reply)];
                    *count = Some((flow.count.packets, flow.count.bytes)).max(*count);
                }
            }
        }
        Ok(())
    }

    fn add_translations(&self, found: &mut Connections) -> Result<(), Error> {
        for map in &self.translations {
            for (key, entry) in map
                .read_all()?
                .iter()
                .filter(|(_, it)| it.flags & TRANSLATION_REPLY == 0)
            {
                if let Some(it) = found.get_mut(&(entry.domain, zone_of(key, entry), tuple(&connection_of(key, entry))))
                {
                    it.translate((tuple(key), tuple(&entry.opposite.reversed())));
                }
            }
        }
        Ok(())
    }
}

/// The source ports of some connections. They spare a scan most of the flow cache, which may have millions of entries.
struct ClientPorts(Vec<bool>);

impl ClientPorts {
    fn of(connections: &Connections) -> Self {
        let mut ports = vec![false; 1 << 16];
        connections
            .keys()
            .for_each(|(_, _, tuple)| ports[usize::from(tuple.source.port())] = true);
        Self(ports)
    }

    /// Whether either half of `FlowKey::ports` is among them.
    fn may_match(&self, ports: u32) -> bool {
        self.0[ports as usize >> 16] || self.0[ports as usize & 0xffff]
    }
}
