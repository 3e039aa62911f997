//! The steps of a trace to and from machines behind external VTEPs.

use std::net::IpAddr;

use super::{Path, Stage, Tracer, Workload};
use crate::forwarding::{Direction, Location};
use crate::model::stage::owner::longest_match;
use crate::object::Kind;
use crate::types::name::NetworkName;

impl Tracer {
    /// Whether an address of a network is left to external machines. The longest prefix wins, and a tie goes to endpoints.
    pub(super) fn is_machine(&self, network: &NetworkName, address: IpAddr) -> bool {
        let segment = self.domain.networks.get(network);
        let Some((segment, stretch)) = segment.and_then(|it| Some((it, it.stretch.as_ref()?))) else {
            return false;
        };
        if stretch.reserved.values().flatten().any(|it| *it == address) {
            return false;
        }
        let accepted = stretch.spec.accept.iter().filter(|it| it.contains(address));
        let held = self.workload(address, Some(segment.vni)).and_then(|it| {
            let prefixes = it.station.prefixes.iter().map(|it| (it, it.prefix_len()));
            longest_match(prefixes, address)
                .filter(|_| !it.station.addresses.contains(&address))
                .or(Some(u8::MAX))
        });
        let mut routers = self.domain.routers.values().filter_map(|it| it.addresses.get(network));
        accepted.map(|it| it.net().prefix_len()).max() > held && !routers.any(|it| it.contains_key(&address))
    }

    /// Returns `None` unless the source is an external machine's.
    pub(super) fn receive_from_machine(&self, path: &Path) -> Option<Vec<Path>> {
        let (source, destination) = (path.tuple.source.ip(), path.tuple.destination.ip());
        let mut networks = self.machines.keys().filter(|it| self.is_machine(it, source));
        let endpoint_in = |network| self.workload(destination, Some(self.domain.networks[network].vni));
        let is_on_link = |network: &&NetworkName| {
            let subnets = &self.domain.networks[*network].services.subnets;
            subnets.iter().any(|it| it.contains(source))
        };
        let is_outside = self.workload(source, None).is_none();
        let network = networks.find(|it| is_on_link(it) || is_outside && endpoint_in(*it).is_some())?;
        let (mut path, object) = (path.clone(), Some((Kind::Network, network)));
        let Some(to) = endpoint_in(network) else {
            let why = format!("external machines reach only the attached endpoints of network {network}");
            return Some(path.dropped("unknown_neighbour", object, why));
        };
        path.step(Stage::Source, object, self.locate_machine(network, source));
        path.arrive(to.host);
        let (name, station) = (&to.station.endpoint, &self.machines[network]);
        path.step(
            Stage::Switch,
            object,
            format!("{destination} is at {name}, VNI {}", to.segment.vni),
        );
        self.filter(&mut path, Direction::Ingress, to, Some(Workload { station, ..to }));
        Some(path.end(Some((Kind::Endpoint, name)), format!("delivered to {name}")))
    }

    pub(super) fn send_to_machine(
        &self,
        mut path: Path,
        from: Option<Workload<'_>>,
        network: &NetworkName,
        address: IpAddr,
    ) -> Vec<Path> {
        let object = Some((Kind::Network, network));
        let Some(from) = from.filter(|it| it.network == network) else {
            return path.dropped(
                "unknown_neighbour",
                object,
                "Fabric does not route to external machines".into(),
            );
        };
        path.step(Stage::Switch, object, self.locate_machine(network, address));
        let station = &self.machines[network];
        self.filter(&mut path, Direction::Egress, from, Some(Workload { station, ..from }));
        if from.segment.stretch.as_ref().is_some_and(|it| it.vteps.is_empty()) {
            return path.dropped(
                "unknown_neighbour",
                object,
                "no trusted VTEP has announced this VNI".into(),
            );
        }
        path.end(object, "sent to the external VTEP".into())
    }

    fn locate_machine(&self, network: &NetworkName, address: IpAddr) -> String {
        let vni = self.domain.networks[network].vni;
        let learned = self.domain.stations.iter().find_map(|(key, it)| match it.place {
            Location::External(vtep) if key.0 == vni && it.addresses.contains(&address) => Some((key.1, vtep)),
            _ => None,
        });
        match learned {
            Some((mac, vtep)) => format!("{address} is at {mac} behind the VTEP {vtep}, learned by EVPN"),
            None => format!("{address} is external; no EVPN route has it, so ARP or ND must find it"),
        }
    }
}
