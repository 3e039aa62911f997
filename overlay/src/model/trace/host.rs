//! The steps of a trace in a host's own stack, behind its host port.

use std::net::{IpAddr, SocketAddr};

use membership::id::NodeId;
use serde::{Deserialize, Serialize};

use super::{Path, Stage, Tracer, Tuple, Workload};
use crate::object::Kind;
use crate::types::name::EndpointName;
use crate::view::View;
use crate::view::fact::Binding;

/// What a host reports about the destination of a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRouting {
    /// The host has this address.
    pub is_own: bool,
    /// Gateways on this host never send to the address.
    pub is_protected: bool,
    /// It is the UDP port of VXLAN or Geneve.
    pub is_tunnel_port: bool,
    /// The interface and source address of mode `host`; `None` without a route.
    pub masquerading: Option<(String, IpAddr)>,
    /// The source address of the host's own connections; `None` without a route.
    pub own_source: Option<IpAddr>,
}

impl Tracer {
    /// The hosts that would translate this port, if the address is theirs.
    pub fn node_port_hosts(&self, tuple: Tuple) -> impl Iterator<Item = NodeId> {
        let ports = self.host_ports().filter(move |it| self.node_port(*it, tuple).is_some());
        ports.map(|it| it.host)
    }

    /// A packet from outside to a host's own address, which passes no gateway.
    pub(super) fn reach_host(&self, path: &Path) -> Option<Vec<Path>> {
        let to = path.tuple.destination.ip();
        let holds = |port: &Workload<'_>| match self.routing_at(port.host, to) {
            Some(routing) => routing.is_own && !port.station.addresses.contains(&to),
            None => port.station.prefixes.contains(&to.into()),
        };
        let mut path = path.clone();
        if let Some(port) = self.host_ports().find(holds) {
            path.arrive(port.host);
            return Some(self.translate_node_port(&path, port).unwrap_or_else(|| for_host(path)));
        }
        self.view.edge.node_addresses.contains(&to).then(|| for_host(path))
    }

    /// A host's own packet, unless its routes lead to the host port.
    pub(super) fn bypass_host_port(&self, path: &Path, from: Workload<'_>) -> Option<Vec<Path>> {
        let routing = self
            .routing_at(from.host, path.tuple.destination.ip())
            .filter(|_| is_host_port(&self.view, &from.station.endpoint))?;
        let (object, to) = (
            Some((Kind::Endpoint, &from.station.endpoint)),
            path.tuple.destination.ip(),
        );
        Some(match routing.own_source {
            _ if routing.is_own => self
                .translate_node_port(path, from)
                .unwrap_or_else(|| for_host(path.clone())),
            Some(source) if from.station.addresses.contains(&source) => return None,
            None => path
                .clone()
                .dropped("unroutable", object, format!("the host has no route to {to}")),
            Some(source) => {
                let mut path = path.clone();
                path.step(
                    Stage::Route,
                    object,
                    format!("the host has its own route to {to}, from {source}"),
                );
                path.translate(|it| it.source.set_ip(source));
                match self.reach_host(&path) {
                    Some(paths) => paths,
                    None if self.gateway_for(to).is_some() => self.inbound(path),
                    None => path.end(object, "sent without entering the domain".into()),
                }
            }
        })
    }

    /// A packet that the host's firewall drops or translates behind the host port.
    pub(super) fn filter_in_host(&self, path: &Path, port: Workload<'_>) -> Option<Vec<Path>> {
        let (object, to) = (
            Some((Kind::Endpoint, &port.station.endpoint)),
            path.tuple.destination.ip(),
        );
        let why = match self.routing_at(port.host, to) {
            _ if !is_host_port(&self.view, &port.station.endpoint) => return None,
            Some(routing) if !routing.is_own => {
                format!("the host does not have {to}, and forwards nothing for the domain")
            }
            Some(routing) if routing.is_tunnel_port => "the host accepts no tunnel packets from the domain".into(),
            _ => return self.translate_node_port(path, port),
        };
        Some(path.clone().dropped("host_port", object, why))
    }

    /// Continues as the host's connection to the load balancer. That one passes no node port again.
    fn translate_node_port(&self, path: &Path, port: Workload<'_>) -> Option<Vec<Path>> {
        let is_translated = path.tuples.iter().any(|it| it.destination != path.tuple.destination);
        let target = self.node_port(port, path.tuple).filter(|_| !is_translated)?;
        let held = port
            .station
            .prefixes
            .iter()
            .filter(|it| it.prefix_len() == it.max_prefix_len());
        let mut sources = held.map(|it| it.addr()).chain(port.station.addresses.iter().copied());
        let (source, mut path) = (sources.find(|it| it.is_ipv4() == target.is_ipv4())?, path.clone());
        let message = format!("node port {} to {target}, from {source}", path.tuple.destination.port());
        path.step(Stage::Nat, Some((Kind::Endpoint, &port.station.endpoint)), message);
        path.translate(|it| (it.source, it.destination) = ((source, it.source.port()).into(), target));
        Some(self.balance(path, Some(port), &|path| self.forward(path, port)))
    }

    /// The load balancer behind a node port. A real connection, which has a source port, is listed in two parts instead.
    fn node_port(&self, port: Workload<'_>, tuple: Tuple) -> Option<SocketAddr> {
        let to = tuple.destination;
        self.domain
            .edge
            .balancers
            .values()
            .filter(|_| tuple.source.port() == 0)
            .find_map(|balancer| {
                let mut ports = balancer
                    .spec
                    .ports
                    .iter()
                    .filter(|it| it.protocol as u8 == tuple.protocol);
                let service = ports.find(|it| it.node_port.is_some_and(|it| it.get() == to.port()))?;
                let frontend = balancer.own_frontends().find(|it| it.reaches(port.network, to.ip()))?;
                Some((frontend.address, service.port.get()).into())
            })
    }

    pub(super) fn routing_at(&self, host: NodeId, address: IpAddr) -> Option<&HostRouting> {
        self.routing.get(&(host, address))
    }

    fn host_ports(&self) -> impl Iterator<Item = Workload<'_>> {
        self.host_port_keys.iter().filter_map(|key| self.workload_at(key))
    }
}

pub(super) fn is_host_port(view: &View, name: &EndpointName) -> bool {
    let attachment = view.endpoints.get(name).and_then(|it| it.attachment.as_ref());
    attachment.is_some_and(|(_, it)| it.binding == Binding::Host)
}

fn for_host(path: Path) -> Vec<Path> {
    path.end(None, "delivered to the host itself, without entering the domain".into())
}
