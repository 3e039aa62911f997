//! Asks the endpoints' hosts what they have looked up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures::future::join_all;
use membership::id::{Label, NodeId};
use overlay::model::trace::{Tracer, Tuple};
use overlay::object::services::DnsName;

use super::agent::{Agent, Call};
use super::remote::CALL_TIMEOUT;
use crate::context::Context;
use crate::rpc::Client;

/// The names of so many addresses fit one response.
const ADDRESSES_PER_CALL: usize = 100;

/// An endpoint and an address that it connects to.
pub(super) type Destination = (Label, IpAddr);

/// Fills [`Tracer::dns_names`] for connections, each with its conntrack zone. It leaves the tracer in the last zone.
pub(super) async fn add(agent: &Agent, tracer: &mut Tracer, connections: BTreeSet<(u32, Tuple)>) {
    let mut wanted = BTreeMap::<NodeId, BTreeSet<Destination>>::new();
    for (zone, tuple) in connections {
        tracer.enter_zone(zone);
        if let Some(destination) = destination(tracer, tuple)
            && let Some(host) = resolving_host(tracer, &destination.0)
        {
            wanted.entry(host).or_default().insert(destination);
        }
    }
    let domain = &tracer.view.domain;
    let answers = join_all(wanted.into_iter().map(|(host, wanted)| async move {
        let mut names = Vec::new();
        for chunk in Vec::from_iter(wanted).chunks(ADDRESSES_PER_CALL) {
            match agent
                .call::<Vec<Vec<String>>>(host, &Call::DnsNames(domain.clone(), chunk.to_vec()))
                .await
            {
                Some(Ok(found)) => names.extend(chunk.iter().cloned().zip(found)),
                _ => break,
            }
        }
        names
    }));
    tracer.dns_names = answers.await.into_iter().flatten().collect();
}

/// The names that [`add`] has found for a connection.
pub(super) fn of(tracer: &Tracer, tuple: Tuple) -> Vec<String> {
    destination(tracer, tuple)
        .and_then(|it| tracer.dns_names.get(&it).cloned())
        .unwrap_or_default()
}

/// The addresses that an endpoint has got for an outside name, the latest first. `None` if it could not have asked.
pub(super) async fn addresses(context: &Context, tracer: &Tracer, source: IpAddr, text: &str) -> Option<Vec<IpAddr>> {
    let (domain, endpoint) = (&tracer.view.domain, tracer.names.get(&source)?);
    let name = text.parse::<DnsName>().ok()?.qualified(domain.as_str());
    let host = resolving_host(tracer, endpoint).filter(|_| !name.ends_with(&format!(".{domain}.internal")))?;
    let mut answers = Client::new(context, host, CALL_TIMEOUT)
        .dns_answers(domain, endpoint)
        .await
        .ok()?;
    // Multicast addresses stand for the targets of CNAMEs.
    answers.retain(|answer| answer.name == name && !answer.address.is_multicast());
    answers.sort_by_key(|answer| answer.ttl);
    Some(answers.iter().rev().map(|answer| answer.address).collect())
}

/// Answers [`Call::DnsNames`].
pub(super) fn local(agent: &Agent, domain: &Label, destinations: &[Destination]) -> Vec<Vec<String>> {
    let reconcile = &agent.node.reconcile;
    let names = |(endpoint, address): &Destination| {
        Some(
            reconcile
                .dns
                .names(reconcile.directory.find(domain, endpoint)?.id, *address),
        )
    };
    destinations.iter().map(|it| names(it).unwrap_or_default()).collect()
}

fn destination(tracer: &Tracer, tuple: Tuple) -> Option<Destination> {
    Some((tracer.names.get(&tuple.source.ip())?.clone(), tuple.destination.ip()))
}

fn resolving_host(tracer: &Tracer, endpoint: &Label) -> Option<NodeId> {
    let endpoint = tracer.view.endpoints.get(endpoint)?;
    tracer.view.networks.get(&endpoint.spec.network)?.spec.dns.as_ref()?;
    endpoint.attachment.as_ref().map(|(host, _)| *host)
}
