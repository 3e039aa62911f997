//! Live traces: installs filters on the hosts of a computed trace, and joins their results by source address and port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use datapath::Outcome;
use futures::future::join_all;
use membership::id::{Label, NodeId};
use overlay::forwarding::Direction;
use overlay::model::trace::{Path, Stage, Tracer, Tuple};
use overlay::object::Kind;
use tokio::time::{Instant, sleep};

use super::agent::{Agent, Call, Subject};
use super::record::Record;
use super::remote::SessionGuard;
use crate::api::types::error::ApiError;
use crate::api::types::observe::Coverage;
use crate::display::node_names;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A packet that takes longer than this to reach the next host counts as lost.
const IN_FLIGHT: Duration = Duration::from_millis(250);
const CONNECTIONS_MAX: usize = 5;

/// The packets that the hosts observed.
pub(super) struct Observations {
    /// The first packets, by the host at which they entered.
    first: BTreeMap<NodeId, Vec<Record>>,
    all: BTreeMap<NodeId, Vec<Record>>,
}

pub(super) async fn watch(
    agent: &Arc<Agent>,
    tracer: &Tracer,
    expected: &[Path],
    hosts: BTreeSet<NodeId>,
    timeout: Duration,
    coverage: &mut Coverage,
) -> Result<Observations, ApiError> {
    let session = SessionGuard::new(agent, hosts.clone());
    let tuples = expected.iter().flat_map(|it| &it.tuples).copied().collect();
    let (start, poll) = (
        Call::Start(session.id, tracer.view.domain.clone(), Subject::Trace(tuples)),
        Call::Poll(session.id),
    );
    let entry = expected
        .first()
        .and_then(|it| it.hosts.first())
        .filter(|it| hosts.contains(it));
    let entry = entry.map_or_else(|| hosts.clone(), |it| [*it].into());
    // The entry host starts last, so that the others see every packet that it sees.
    for group in [&hosts - &entry, entry.clone()] {
        let answers = join_all(group.iter().map(|it| agent.call::<()>(*it, &start))).await;
        answers
            .into_iter()
            .flatten()
            .collect::<Result<(), _>>()
            .map_err(ApiError::try_again)?;
    }
    let (deadline, mut first) = (Instant::now() + timeout, BTreeMap::new());
    while first.values().all(Vec::is_empty) && !hosts.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        first = agent.call_all(&entry, &poll, coverage).await;
    }
    sleep(IN_FLIGHT).await;
    let all = agent.call_all(&hosts, &poll, coverage).await;
    // The same trace may be repeated as soon as this one has returned.
    agent
        .call_all::<()>(&all.keys().copied().collect(), &Call::Stop(session.id), coverage)
        .await;
    Ok(Observations { first, all })
}

impl Observations {
    /// Builds a path for each of the first few connections.
    pub(super) fn paths(
        &self,
        tracer: &Tracer,
        tuple: Tuple,
        expected: &[Path],
        names: &BTreeMap<NodeId, Label>,
    ) -> Vec<Path> {
        let all = self
            .first
            .iter()
            .flat_map(|(host, all)| all.iter().map(|it| (it.seen.time, it.seen.tuple.source, *host)));
        let mut sources = BTreeSet::new();
        let own = BTreeSet::from_iter(all)
            .into_iter()
            .filter(|(_, it, _)| it.ip() == tuple.source.ip() && sources.insert(*it));
        let paths = own.take(CONNECTIONS_MAX).map(|(_, source, host)| {
            let mut journey = PathBuilder {
                source: source.ip(),
                path: Path::new(Tuple { source, ..tuple }, None),
                tracer,
                expected,
                names,
            };
            let sender = tracer.names.get(&source.ip()).map(|it| (Kind::Endpoint, it));
            journey.path.arrive(host);
            journey
                .path
                .step(Stage::Source, sender, format!("packets from {source}"));
            journey.follow(self, host);
            journey.path
        });
        paths.collect()
    }

    /// The record of the furthest stage that a connection's packets reached on a host. A drop takes precedence.
    fn furthest(&self, host: NodeId, source: SocketAddr) -> Option<&Record> {
        self.all
            .get(&host)?
            .iter()
            .filter(|it| it.seen.tuple.source == source)
            .max_by_key(|it| it.seen.outcome)
    }
}

struct PathBuilder<'a> {
    path: Path,
    source: IpAddr,
    tracer: &'a Tracer,
    expected: &'a [Path],
    names: &'a BTreeMap<NodeId, Label>,
}

impl PathBuilder<'_> {
    fn follow(&mut self, sightings: &Observations, mut host: NodeId) {
        let mut visited = BTreeSet::new();
        while visited.insert((host, self.path.tuple.source))
            && let Some(record) = sightings.furthest(host, self.path.tuple.source)
        {
            self.path.arrive(host);
            self.explain(host, record);
            let Some(next) = self.output(host, record) else { return };
            host = next;
        }
        let (last, next) = (
            node_names(self.path.hosts.last().copied().as_slice(), self.names).concat(),
            node_names(&[host], self.names).concat(),
        );
        match sightings.all.contains_key(&host) {
            true => self.end("lost", format!("last seen leaving {last}; it never arrived at {next}")),
            false => self.end(
                "unobserved",
                format!("last seen leaving {last}; {next} is not being observed"),
            ),
        }
    }

    /// Adds translations and rules to the path. Flow cache hits evaluate no rules, so the allowing rules are taken from
    /// the computed path.
    fn explain(&mut self, host: NodeId, Record { seen, rules, .. }: &Record) {
        let path = &mut self.path;
        if path.tuple.destination != seen.tuple.destination {
            let balancer = self
                .tracer
                .names
                .get(&path.tuple.destination.ip())
                .map(|it| (Kind::LoadBalancer, it));
            let stage = if balancer.is_some() {
                Stage::LoadBalancer
            } else {
                Stage::Nat
            };
            path.step(
                stage,
                balancer,
                format!("DNAT {} to {}", path.tuple.destination, seen.tuple.destination),
            );
            path.tuple.destination = seen.tuple.destination;
        }
        if let Some(computed) = self
            .expected
            .iter()
            .find(|it| it.tuples.iter().any(|it| it.destination == seen.tuple.destination))
        {
            let by_function = seen.outcome.reason().is_some_and(|it| it.starts_with("function"));
            let passed = computed.steps.iter().filter(|step| {
                step.host == Some(host)
                    && match &step.decision {
                        Some(it) if it.direction == Direction::Egress => {
                            it.allows && seen.outcome.reason().is_none() && seen.tuple.source.ip() == self.source
                        }
                        Some(it) => it.allows && seen.outcome == Outcome::Deliver,
                        None => step.stage == Stage::Chain && (by_function || seen.outcome == Outcome::Appliance),
                    }
            });
            path.steps.extend(passed.cloned());
            path.checks = if computed.reason == seen.outcome.reason() {
                computed.checks.clone()
            } else {
                Vec::new()
            };
        }
        rules
            .iter()
            .for_each(|it| path.decide(&self.tracer.view.domain, it.clone()));
        if let Some(source) = seen.translated_source {
            let step = self
                .expected
                .iter()
                .flat_map(|it| &it.steps)
                .find(|it| it.stage == Stage::Nat);
            let object = step.and_then(|it| it.object.as_ref()).map(|(kind, name)| (*kind, name));
            path.step(Stage::Nat, object, format!("SNAT {} to {source}", seen.tuple.source));
            path.tuple.source = source;
        }
    }

    /// Adds what the host did with the packets, and returns the next host.
    fn output(&mut self, host: NodeId, Record { seen, .. }: &Record) -> Option<NodeId> {
        let packets = match seen.counts[0].unwrap_or_default().0 {
            1 => "1 packet".into(),
            count => format!("{count} packets"),
        };
        let receiver = self
            .tracer
            .names
            .get(&seen.tuple.destination.ip())
            .filter(|_| seen.outcome == Outcome::Deliver);
        let (stage, what, next) = match seen.outcome {
            Outcome::Tunnel(to) => {
                let mut hosts = self.tracer.view.hosts.iter();
                let next = hosts
                    .find(|(_, it)| [it.ipv4.map(Into::into), it.ipv6.map(Into::into)].contains(&to))
                    .map_or(host, |it| *it.0);
                (
                    Stage::Tunnel,
                    format!("sent to {}", node_names(&[next], self.names).concat()),
                    Some(next),
                )
            }
            Outcome::Hairpin => (Stage::Gateway, "looped back".into(), Some(host)),
            Outcome::Exit => (Stage::Verdict, "sent to the outside".into(), None),
            Outcome::Local => (Stage::Verdict, "answered on this host".into(), None),
            Outcome::Deliver | Outcome::Tracked(_) => (Stage::Verdict, "delivered".into(), None),
            Outcome::Appliance => {
                self.end("lost", format!("{packets} last seen on the way to an appliance"));
                return None;
            }
            Outcome::Drop(_) => {
                self.path.deny(seen.outcome.reason()?, None, packets);
                return None;
            }
        };
        self.path.step(
            stage,
            receiver.map(|it| (Kind::Endpoint, it)),
            format!("{packets} {what}"),
        );
        next
    }

    fn end(&mut self, reason: &'static str, message: String) {
        self.path.step(Stage::Verdict, None, format!("{reason}: {message}"));
        self.path.reason = Some(reason);
    }
}
