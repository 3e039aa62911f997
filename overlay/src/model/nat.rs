//! The reference model of gateways, NAT and load balancers, from sender to receiver.
//!
//! It does not model hosts, because the result must not depend on placement. The datapath is free to choose ports and
//! backends, so the model lists the permitted [`outcomes`] of a connection's first packet. [`Connections`] checks the
//! choice and predicts all further packets.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::stage::owner::{NO_GROUPS, Owner, longest_match};
use super::stage::policy::{self, End, MatchFields};
use crate::forwarding::edge::Gateway;
use crate::forwarding::targets::Targets;
use crate::forwarding::{Direction, FdbEntry, Forwarding, Route};
use crate::object::gateway::GatewayMode;
use crate::types::name::{DomainName, EndpointName};

pub(super) const UDP: u8 = 17;
pub(super) const TUNNEL_PORTS: [u16; 2] = [4789, 6081];

/// An endpoint, or `None` for the outside.
pub type Party = Option<(DomainName, EndpointName)>;
/// Consecutive ports of an address.
pub type Ports = RangeInclusive<SocketAddr>;
/// The name of a drop reason.
pub type Dropped = &'static str;

/// A packet's tuple as one party sends or receives it. An echo has its identifier as the initiator's port, and 0 as the
/// other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    /// The sender or receiver.
    pub party: Party,
    pub protocol: u8,
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// One permitted way for a connection's first packet to arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The tuple that the receiver sees. The source port changes if another connection has this tuple.
    pub flow: Flow,
    /// With SNAT, the source may be any free address and port in these ranges instead.
    pub snat: Option<Vec<Ports>>,
}

impl Flow {
    /// The same party's packets in the other direction.
    #[must_use]
    pub fn reversed(&self) -> Self {
        Self {
            source: self.destination,
            destination: self.source,
            ..self.clone()
        }
    }
}

/// The permitted outcomes of a connection's first packet, in a domain with one router. `host` is the sending host's
/// address and port range for gateway mode `host`.
#[must_use]
pub fn outcomes(domain: &Forwarding, host: &Ports, sent: &Flow) -> Vec<Result<Outcome, Dropped>> {
    let (gateway, to) = (domain.edge.gateways.values().next(), sent.destination.ip());
    let is_outside = |ip| {
        gateway.and_then(|it| longest_match(&domain.routers.get(&it.spec.router)?.routes, ip)) == Some(&Route::Gateway)
    };
    if sent.party.is_none() && !is_outside(sent.source.ip()) {
        return vec![Err("gateway_source")];
    }
    match (backends(domain, sent), gateway) {
        (Some(Err(reason)), _) => vec![Err(reason)],
        (Some(Ok(backends)), _) => backends
            .into_iter()
            .map(|destination| match gateway {
                Some(gateway) if is_outside(destination.ip()) => outbound(
                    domain,
                    gateway,
                    host,
                    &Flow {
                        destination,
                        ..sent.clone()
                    },
                )
                .map(below_ephemeral_ports),
                _ => deliver(domain, sent, destination),
            })
            .collect(),
        (None, Some(gateway)) if sent.party.is_none() => vec![inbound(domain, gateway, sent)],
        (None, Some(gateway)) if is_outside(to) => vec![outbound(domain, gateway, host, sent)],
        (None, _) => vec![deliver(domain, sent, sent.destination)],
    }
}

/// A connection to an external backend must not share its tuple with a direct one.
fn below_ephemeral_ports(mut outcome: Outcome) -> Outcome {
    let source = outcome.flow.source;
    if source.port() > 32_767 {
        outcome
            .snat
            .get_or_insert_with(|| vec![(source.ip(), 1024).into()..=(source.ip(), 32_767).into()]);
    }
    outcome
}

/// The backends, if the packet is addressed to a load balancer.
fn backends(domain: &Forwarding, sent: &Flow) -> Option<Result<Vec<SocketAddr>, Dropped>> {
    domain.edge.balancers.iter().find_map(|(name, it)| {
        let frontend = it.frontends.iter().find(|it| it.address == sent.destination.ip())?;
        let port = it
            .spec
            .ports
            .iter()
            .find(|it| (it.protocol as u8, it.port.get()) == (sent.protocol, sent.destination.port()))?;
        Some(match Targets::new(&domain.edge).destinations(name, frontend, port) {
            _ if !it.spec.admits(sent.source.ip()) => Err("source_range"),
            backends if backends.is_empty() => Err("no_backend"),
            backends => Ok(backends),
        })
    })
}

fn inbound(domain: &Forwarding, gateway: &Gateway, sent: &Flow) -> Result<Outcome, Dropped> {
    let to = sent.destination.ip();
    let floating = domain
        .edge
        .members
        .values()
        .flat_map(|it| &it.floating)
        .find(|(_, external)| **external == to);
    let inner = floating
        .map(|(inner, _)| *inner)
        .or(is_routed(gateway, to).then_some(to))
        .ok_or("no_translation")?;
    deliver(domain, sent, (inner, sent.destination.port()).into())
}

fn outbound(domain: &Forwarding, gateway: &Gateway, host: &Ports, sent: &Flow) -> Result<Outcome, Dropped> {
    let (from, masquerades) = (sent.source.ip(), gateway.spec.mode == GatewayMode::Host);
    authorize(domain, sent, sent.destination)?;
    if domain.edge.node_addresses.contains(&sent.destination.ip())
        || masquerades && sent.protocol == UDP && TUNNEL_PORTS.contains(&sent.destination.port())
    {
        return Err("gateway_destination");
    }
    let member = sent
        .party
        .as_ref()
        .and_then(|(_, name)| domain.edge.members.get(name))
        .ok_or("gateway_source")?;
    let blocks = member
        .blocks
        .iter()
        .filter(|it| !it.retiring && it.address.is_ipv4() == from.is_ipv4());
    let (source, snat) = match member.floating.get(&from) {
        _ if masquerades => (host.start().ip(), Some(vec![host.clone()])),
        _ if is_routed(gateway, from) => (from, None),
        Some(floating) => (*floating, None),
        None => (
            blocks.clone().next().ok_or("ports_exhausted")?.address,
            Some(blocks.map(|it| it.ports()).collect()),
        ),
    };
    let flow = Flow {
        party: None,
        source: (source, sent.source.port()).into(),
        ..sent.clone()
    };
    if !domain.edge.announced(&gateway.spec).contains(&sent.destination.ip()) {
        return Ok(Outcome { flow, snat });
    }
    // Hairpinning: the packet comes back from outside.
    outcomes(domain, host, &flow)
        .swap_remove(0)
        .map(|it| Outcome { snat, ..it })
}

fn deliver(domain: &Forwarding, sent: &Flow, to: SocketAddr) -> Result<Outcome, Dropped> {
    let party = Some((
        domain.domain.clone(),
        station(domain, to.ip()).ok_or("unknown_neighbour")?.endpoint.clone(),
    ));
    authorize(domain, sent, to)?;
    // A backend that connects to itself sees the frontend address as the source.
    let source = if party == sent.party {
        (sent.destination.ip(), sent.source.port()).into()
    } else {
        sent.source
    };
    Ok(Outcome {
        flow: Flow {
            party,
            source,
            destination: to,
            protocol: sent.protocol,
        },
        snat: None,
    })
}

/// Policy sees the source before its translation, and the destination after it.
fn authorize(domain: &Forwarding, sent: &Flow, to: SocketAddr) -> Result<(), Dropped> {
    let [source, destination] = [sent.source.ip(), to.ip()].map(|address| {
        let station = station(domain, address);
        End {
            address,
            groups: station.map_or(&NO_GROUPS, |it| &it.groups),
            evaluated: station.is_some(),
        }
    });
    let what = MatchFields::for_destination(sent.protocol, to);
    let sides = [
        (Direction::Egress, (source, destination)),
        (Direction::Ingress, (destination, source)),
    ];
    sides
        .into_iter()
        .all(|(direction, ends)| !ends.0.evaluated || policy::allows(domain, direction, ends, what, &mut Vec::new()))
        .then_some(())
        .ok_or("policy")
}

fn station(domain: &Forwarding, address: IpAddr) -> Option<&FdbEntry> {
    domain
        .networks
        .values()
        .find_map(|it| Some(Owner::exact(domain, it.vni, address)?.station()?.1))
}

pub(super) fn is_routed(gateway: &Gateway, address: IpAddr) -> bool {
    gateway.spec.routed_prefixes.iter().any(|it| it.contains(address))
}

/// The open connections of all domains. Maps each sent tuple to the received one, in both directions.
#[derive(Debug, Default)]
pub struct Connections(BTreeMap<Flow, Flow>);

impl Connections {
    /// The tuple with which an open connection's packet arrives. Fragments and ICMP errors follow the same translation.
    #[must_use]
    pub fn translate(&self, sent: &Flow) -> Option<&Flow> {
        self.0.get(sent)
    }

    /// Records a connection, and returns whether the actual `result` of its first packet is among the permitted
    /// outcomes.
    pub fn open(&mut self, sent: &Flow, outcomes: &[Result<Outcome, Dropped>], result: &Result<Flow, Dropped>) -> bool {
        let permitted = outcomes.iter().any(|outcome| match outcome {
            Ok(outcome) => self.permits(outcome, result),
            Err(reason) => *result == Err(reason),
        });
        if let Ok(received) = result {
            self.0
                .extend([(sent.clone(), received.clone()), (received.reversed(), sent.reversed())]);
        }
        permitted
    }

    fn permits(&self, Outcome { flow, snat }: &Outcome, result: &Result<Flow, Dropped>) -> bool {
        let from = |source| Flow { source, ..flow.clone() };
        let is_free = |source| !self.0.contains_key(&from(source).reversed());
        match (result, snat) {
            (Ok(it), _) if *it != from(it.source) || !is_free(it.source) => false,
            (Ok(it), Some(ranges)) => ranges.iter().any(|ports| ports.contains(&it.source)),
            (Ok(it), None) => it == flow || it.source.ip() == flow.source.ip() && !is_free(flow.source),
            (Err("ports_exhausted"), Some(ranges)) => !ranges
                .iter()
                .any(|it| (it.start().port()..=it.end().port()).any(|port| is_free((it.start().ip(), port).into()))),
            (Err(_), _) => false,
        }
    }
}
