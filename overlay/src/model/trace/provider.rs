//! The steps of a trace on a provider network.

use super::{Path, Stage, Tracer, Workload};
use crate::forwarding::Direction;
use crate::object::Kind;
use crate::object::vlan::Provider;

impl Tracer {
    /// Returns `None` unless the packet goes to an endpoint on a provider network, from an address that no endpoint has.
    pub(super) fn receive_from_vlan(&self, path: &Path) -> Option<Vec<Path>> {
        let source = path.tuple.source.ip();
        let to = self
            .workload(path.tuple.destination.ip(), None)
            .filter(|_| !self.names.contains_key(&source))?;
        let vlan = to.segment.services.provider.as_ref()?.key();
        let mut path = path.clone();
        path.step(
            Stage::Source,
            Some((Kind::Network, to.network)),
            format!("{source} is on or beyond {vlan}"),
        );
        Some(self.deliver_from_vlan(path, Some(self.machine(to)), to))
    }

    pub(super) fn send_on_vlan(&self, mut path: Path, from: Workload<'_>, provider: &Provider) -> Vec<Path> {
        let (source, address) = (path.tuple.source.ip(), path.tuple.destination.ip());
        let (object, vlan) = (Some((Kind::Network, from.network)), provider.key());
        let subnet = from
            .segment
            .services
            .subnets
            .iter()
            .find(|subnet| subnet.contains(source));
        let is_on_link = subnet.is_none_or(|subnet| subnet.contains(address));
        // An endpoint without port security holds the default prefixes, but ARP finds the real owner.
        let owner = |vni| {
            self.workload(address, vni)
                .filter(|_| self.names.contains_key(&address))
        };
        let neighbour = owner(Some(from.segment.vni));
        let peer = match neighbour {
            Some(to) => is_on_link.then_some(to),
            None => Some(self.machine(from)),
        };
        let place = if is_on_link {
            "on"
        } else {
            "behind the site's router on"
        };
        path.step(Stage::Switch, object, format!("{address} is {place} {vlan}"));
        self.filter(&mut path, Direction::Egress, from, peer);
        match (neighbour, owner(None)) {
            (Some(to), _) => self.deliver_from_vlan(path, is_on_link.then_some(from), to),
            (None, Some(to)) if !is_on_link && to.segment.services.provider.is_some() => {
                self.deliver_from_vlan(path, Some(self.machine(to)), to)
            }
            (None, _) => path.end(object, format!("sent on {vlan}")),
        }
    }

    fn deliver_from_vlan(&self, mut path: Path, from: Option<Workload<'_>>, to: Workload<'_>) -> Vec<Path> {
        let name = &to.station.endpoint;
        path.arrive(to.host);
        self.filter(&mut path, Direction::Ingress, to, from);
        path.end(Some((Kind::Endpoint, name)), format!("delivered to {name}"))
    }

    /// Any other machine on a workload's VLAN.
    fn machine<'a>(&'a self, workload: Workload<'a>) -> Workload<'a> {
        Workload {
            station: &self.machines[workload.network],
            ..workload
        }
    }
}
