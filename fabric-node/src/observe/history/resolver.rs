//! Turns what the datapath has seen into records with endpoints, labels and DNS names.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher as _;
use std::net::SocketAddr;
use std::sync::Mutex;

use datapath::{Observer, SightedEnd, Sighting, Sightings, may_be_swapped};
use membership::id::Label;
use overlay::model::trace::Tuple;
use overlay::traffic::{Builder, Connection, End, Evidence, Record};

use super::HOUR;
use crate::locks::lock;
use crate::reconcile::Handle;
use crate::reconcile::roster::Roster;

const TCP: u8 = 6;

pub(super) struct Resolver<'a> {
    pub(super) reconcile: &'a Handle,
    pub(super) roster: &'a Mutex<Roster>,
}

impl Resolver<'_> {
    /// Leaves out those whose hashes are in `written`, and adds the others' hashes.
    pub(super) fn records(&self, sightings: &mut Sightings, written: &mut HashSet<u64>, now: u32) -> Builder {
        let mut builder = Builder::default();
        for sighting in sightings.connections.drain(..).filter(needs_rule) {
            let mut names = self.dns_names(&sighting);
            names.retain(|name| written.insert(written.hasher().hash_one((sighting, name))));
            for name in names {
                let Some([client, server]) = self.ends(&sighting, &mut builder) else {
                    sightings.is_incomplete = true;
                    continue;
                };
                let Sighting {
                    protocol,
                    port,
                    evidence,
                    ..
                } = sighting;
                let connection = Connection {
                    protocol,
                    port,
                    dns_name: name.map(|name| builder.dns_name(name)),
                    client,
                    server,
                };
                builder.records.push(Record {
                    connection,
                    evidence,
                    first_seen: now,
                    last_seen: now,
                });
            }
        }
        builder
    }

    /// The established TCP connections, with which a history begins. An idle one would otherwise leave no record.
    pub(super) fn open_connections(&self, maps: &Observer, domain: &Label) -> Option<Vec<Sighting>> {
        let id = self.reconcile.local_ids.read().get(domain)?.domain;
        let connections = maps.connections(Some(id)).ok()?;
        let workloads = Vec::from_iter(self.reconcile.directory.read().workloads.values().cloned());
        let ports = BTreeMap::from_iter(
            workloads
                .iter()
                .filter(|it| it.domain == *domain)
                .map(|it| (&it.name, it.id)),
        );
        let roster = lock(self.roster);
        let owners = roster.by_address();
        let end = |at: SocketAddr| {
            let (port, identity) = match owners.get(&at.ip()) {
                Some(owner) => owner.map(|(name, identity)| (ports.get(name).copied(), identity))?,
                None => (None, 0),
            };
            Some(SightedEnd {
                address: at.ip(),
                identity,
                port,
            })
        };
        let established = connections
            .into_iter()
            .filter(|it| it.tuple.protocol == TCP && it.outcome.state() == Some("established"));
        let sightings = established.map(|it| it.tuple).filter_map(
            |Tuple {
                 protocol,
                 source,
                 destination,
             }| {
                let (client, server, port) = (end(source)?, end(destination)?, destination.port());
                let evidence = if may_be_swapped(true, source.port(), port) {
                    Evidence::Midstream
                } else {
                    Evidence::Confirmed
                };
                client.port.or(server.port).and(Some(Sighting {
                    client,
                    server,
                    protocol,
                    port,
                    evidence,
                }))
            },
        );
        Some(sightings.collect())
    }

    /// One item for each record to write.
    fn dns_names(&self, sighting: &Sighting) -> Vec<Option<String>> {
        let (answers, address) = (&self.reconcile.dns, sighting.server.address);
        let names = sighting.client.port.map(|port| (port, answers.names(port, address)));
        let Some((port, names)) = names.filter(|(_, names)| !names.is_empty()) else {
            return vec![None];
        };
        // A client that never looks the name up again must still have it in the next hour's record. If this fails, that
        // record has only the address.
        let _ = answers.learn(port, [(names[0].as_str(), address, 2 * HOUR)]);
        names.into_iter().map(Some).collect()
    }

    /// Returns `None` if an identity is unknown, as after an endpoint was deleted while the daemon was down.
    fn ends(&self, sighting: &Sighting, builder: &mut Builder) -> Option<[End; 2]> {
        let both = [sighting.client, sighting.server].map(|end| (end, lock(self.roster).workload(end)));
        // The hosts of two endpoints see the same, so either one's record stands for both.
        let is_between_endpoints = both
            .iter()
            .all(|(_, found)| found.as_ref().is_some_and(|(workload, _)| workload.endpoint.is_some()));
        let [client, server] = both.map(
            |(
                SightedEnd {
                    address,
                    identity,
                    port,
                },
                found,
            )| {
                let local_name = || {
                    Some(
                        self.reconcile
                            .directory
                            .read()
                            .workloads
                            .get(&port?.endpoint)?
                            .name
                            .clone(),
                    )
                };
                (identity == 0 || found.is_some()).then(|| End {
                    address,
                    is_filtered: port.is_some() || is_between_endpoints,
                    owns_address: matches!(found, Some((_, true))),
                    workload: found.map(|(mut workload, _)| {
                        workload.endpoint = workload.endpoint.or_else(local_name);
                        builder.workload(workload)
                    }),
                })
            },
        );
        Some([client?, server?])
    }
}

/// Multicast is flooded, so nothing depends on IGMP and MLD. Nor can a rule name port 0, or the other family's ICMP.
fn needs_rule(sighting: &Sighting) -> bool {
    const ROUTER_SOLICITATION: u16 = 133;
    match (sighting.protocol, sighting.server.address.is_ipv4()) {
        (2, _) | (1, false) | (58, true) => false,
        (58, false) => !matches!(sighting.port >> 8, 130..=132 | 143 | ROUTER_SOLICITATION),
        (6 | 17 | 132, _) => sighting.port != 0,
        _ => true,
    }
}
