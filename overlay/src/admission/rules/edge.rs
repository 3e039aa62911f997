//! Rules for gateways, floating IPs and load balancers. A change is refused if it introduces a new fault in any.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use membership::id::Label;

use super::REFUSALS_MAX;
use super::edge_fault::EdgeFault as Fault;
use super::refusal::{Refusal, Rule};
use super::{affected, balancer_fields, gateway_fields};
use crate::admission::state::contents::Contents;
use crate::admission::state::externals::Externals;
use crate::admission::state::holders::AssignedAddress;
use crate::admission::state::lookup::Lookup;
use crate::object::load_balancer::{PortNumber, ServiceProtocol};
use crate::object::{EndpointSpec, FloatingIPSpec, GatewaySpec, Kind, LoadBalancerSpec, Object};
use crate::types::name::DomainName;
use crate::types::prefix::overlap;
use crate::types::prefix_index::PrefixIndex;
use crate::types::subnet::{Subnet, unusable_address};

/// The node addresses and gateways of the whole cluster, which external addresses must not overlap.
pub(crate) struct Outside<'a> {
    pub(crate) nodes: &'a BTreeSet<IpAddr>,
    /// It has the stored gateways of the domain that is being checked.
    pub(crate) externals: &'a Externals,
}

/// The error is a field's path and its fault.
pub(super) type Checked = Result<(), (&'static str, Fault)>;

pub(crate) fn check(
    domain: &DomainName,
    before: &Contents,
    after: &Contents,
    part: &[(usize, &Object)],
    outside: &Outside<'_>,
) -> Vec<Refusal> {
    let affected = affected::balancers(before, after, part);
    let mut faults = Rules::faults(domain, (before, after), affected.as_ref(), outside);
    if !faults.is_empty() {
        let old = Rules::faults(domain, (before, before), affected.as_ref(), outside);
        faults.retain(|(kind, name), fault| {
            old.get(&(*kind, name)) != Some(fault) || before.get(*kind, name) != after.get(*kind, name)
        });
    }
    let changed = || {
        part.iter()
            .filter(|(_, it)| before.get(it.kind(), &it.name) != after.get(it.kind(), &it.name))
    };
    let refusals = faults
        .into_iter()
        .take(REFUSALS_MAX)
        .filter_map(|((kind, name), (path, fault))| {
            Some(match changed().find(|(_, it)| (it.kind(), &it.name) == (kind, name)) {
                Some((index, _)) => Refusal::new(*index, path, Rule::Edge(fault)),
                None => Refusal::new(
                    changed().next_back()?.0,
                    "",
                    Rule::BreaksEdge(kind, name.clone(), fault),
                ),
            })
        });
    refusals.collect()
}

struct Rules<'a> {
    domain: &'a DomainName,
    contents: &'a Contents,
    lookup: Lookup<'a>,
    nodes: &'a BTreeSet<IpAddr>,
    /// The gateways of other domains, and those in `contents`.
    externals: Externals,
    pools: PrefixIndex<()>,
    /// The first gateway of each router.
    gateway_of: BTreeMap<&'a Label, &'a Label>,
    /// The objects that have taken an external address.
    owners: BTreeMap<IpAddr, (Kind, &'a Label)>,
    ports: BTreeMap<(IpAddr, ServiceProtocol, PortNumber), &'a Label>,
    node_ports: BTreeMap<(ServiceProtocol, PortNumber), &'a Label>,
    /// Floating IPs by endpoint and family.
    assigned: BTreeMap<(&'a Label, bool), &'a Label>,
    /// Floating IPs by gateway and inner address.
    inner: BTreeMap<(&'a Label, IpAddr), &'a Label>,
}

impl<'a> Rules<'a> {
    /// The first fault of each object in `contents`. Load balancers can be limited to the `affected` ones.
    fn faults(
        domain: &'a DomainName,
        (stored, contents): (&Contents, &'a Contents),
        affected: Option<&BTreeSet<&Label>>,
        outside: &'a Outside<'a>,
    ) -> BTreeMap<(Kind, &'a Label), (&'static str, Fault)> {
        let (mut externals, gateways) = (outside.externals.clone(), contents.gateways.iter());
        if stored.gateways != contents.gateways {
            stored
                .gateways
                .iter()
                .for_each(|(name, it)| externals.set(domain, name, it, false));
            gateways
                .clone()
                .for_each(|(name, it)| externals.set(domain, name, it, true));
        }
        let is_affected = |(name, _): &(&Label, _)| affected.is_none_or(|it| it.contains(name));
        let balancers = Vec::from_iter(contents.balancers.iter().filter(is_affected));
        let pools = gateways.clone().flat_map(|(_, it)| it.pool());
        let mut rules = Self {
            domain,
            contents,
            lookup: Lookup::new(contents),
            nodes: outside.nodes,
            externals,
            pools: pools.map(|it| (it, ())).collect(),
            gateway_of: gateways.rev().map(|(name, it)| (&it.router, name)).collect(),
            owners: BTreeMap::new(),
            ports: BTreeMap::new(),
            node_ports: BTreeMap::new(),
            assigned: BTreeMap::new(),
            inner: BTreeMap::new(),
        };
        let mut faults = BTreeMap::new();
        faults.extend(
            contents
                .gateways
                .iter()
                .filter_map(|(name, it)| Some(((Kind::Gateway, name), rules.gateway(name, it).err()?))),
        );
        faults.extend(
            contents
                .floating_ips
                .iter()
                .filter_map(|(name, it)| Some(((Kind::FloatingIP, name), rules.floating_ip(name, it).err()?))),
        );
        faults.extend(
            balancers
                .into_iter()
                .filter_map(|(name, it)| Some(((Kind::LoadBalancer, name), rules.balancer(name, it).err()?))),
        );
        faults
    }

    /// An endpoint that has the address, in one network or in any.
    fn endpoint_with(&self, address: IpAddr, network: Option<&Label>) -> Option<&'a Label> {
        let Contents {
            endpoints,
            holders,
            claimed,
            ..
        } = self.contents;
        let subnets = self.lookup.subnets(address);
        let claimants = subnets.filter_map(|(network, _)| claimed.get(&(network.clone(), address)));
        let mut all = claimants
            .chain(holders.of(AssignedAddress::Address(address)))
            .chain(holders.of(AssignedAddress::Allowed(address)));
        all.find(|name| {
            endpoints
                .get(*name)
                .is_some_and(|spec| network.is_none_or(|only| spec.network == *only))
        })
    }

    fn subnets_of(&self, network: &Label) -> impl Iterator<Item = IpNet> + use<'a> {
        let spec = self.contents.networks.get(network).into_iter();
        spec.flat_map(|(it, _)| it.subnets.iter().map(|subnet| subnet.net()))
    }

    fn gateway(&mut self, name: &'a Label, spec: &GatewaySpec) -> Checked {
        gateway_fields::check(spec)?;
        let router = self
            .contents
            .routers
            .get(&spec.router)
            .ok_or(("spec.router", Fault::Missing(Kind::Router, spec.router.clone())))?;
        if let Some(&other) = self.gateway_of.get(&spec.router).filter(|other| **other != name) {
            return Err(("spec.router", Fault::RouterTaken(other.clone())));
        }
        let joined = router.networks.iter().flat_map(|it| self.subnets_of(it));
        let inner: Vec<_> = joined.chain(router.routes.keys().map(|it| it.net())).collect();
        if let Some(prefix) = spec
            .routed_prefixes
            .iter()
            .find(|it| !inner.iter().any(|inner| overlap(*inner, it.net())))
        {
            return Err(("spec.routedPrefixes", Fault::NotInner(prefix.net())));
        }
        for (path, prefix) in spec.external_prefixes() {
            self.external(name, spec, prefix, path == "spec.routedPrefixes")
                .map_err(|fault| (path, fault))?;
        }
        for (path, addresses) in [
            ("spec.snatAddresses", &*spec.snat_addresses),
            ("spec.virtualAddresses", &spec.virtual_addresses),
        ] {
            addresses
                .iter()
                .try_for_each(|it| self.take(*it, Kind::Gateway, name))
                .map_err(|fault| (path, fault))?;
        }
        Ok(())
    }

    fn external(&self, name: &Label, spec: &GatewaySpec, prefix: IpNet, routed: bool) -> Result<(), Fault> {
        if let Some(why) = unusable_address(prefix.network()).or_else(|| unusable_address(prefix.broadcast())) {
            return Err(Fault::Unusable(prefix, why));
        }
        if !spec.supports_family(prefix.addr()) {
            return Err(Fault::NoNextHop(prefix));
        }
        let node = self.nodes.range(prefix.network()..=prefix.broadcast()).next();
        let is_tunnelled = |network: &Label| self.contents.networks[network].0.provider.is_none();
        let subnet = || {
            self.lookup
                .subnets(prefix)
                .find(|(network, _)| is_tunnelled(network))
                .filter(|_| !routed)
        };
        let other = node
            .map(|it| format!("the node address {it}"))
            .or_else(|| subnet().map(|(network, it)| format!("{it} of Network {network}")))
            .or_else(|| self.externals.clash((self.domain, name), prefix));
        other.map_or(Ok(()), |other| Err(Fault::Overlap(prefix, other)))
    }

    fn floating_ip(&mut self, name: &'a Label, spec: &'a FloatingIPSpec) -> Checked {
        let gateway = self
            .contents
            .gateways
            .get(&spec.gateway)
            .ok_or(("spec.gateway", Fault::Missing(Kind::Gateway, spec.gateway.clone())))?;
        require(
            !spec.address.is_unspecified(),
            "spec.address",
            Fault::PoolExhausted(spec.gateway.clone()),
        )?;
        require(
            gateway.pool_contains(spec.address),
            "spec.address",
            Fault::NotInPool(spec.address, spec.gateway.clone()),
        )?;
        self.take(spec.address, Kind::FloatingIP, name)
            .map_err(|fault| ("spec.address", fault))?;
        if let Some(inner) = spec.inner_address {
            return self
                .inner_address(name, spec, inner, gateway)
                .map_err(|fault| ("spec.innerAddress", fault));
        }
        let (Some(endpoint), v4) = (&spec.endpoint, spec.address.is_ipv4()) else {
            return Ok(());
        };
        if let Some(other) = self.assigned.insert((endpoint, v4), name) {
            return Err((
                "spec.endpoint",
                Fault::SecondFloatingIP(endpoint.clone(), other.clone()),
            ));
        }
        let Some(EndpointSpec { network, addresses, .. }) = self.contents.endpoints.get(endpoint) else {
            return Ok(());
        };
        if let Some(&first) = addresses.iter().find(|it| it.is_ipv4() == v4) {
            self.take_inner((&spec.gateway, first), name)
                .map_err(|fault| ("spec.endpoint", fault))?;
        }
        let has_family = self.subnets_of(network).any(|it| it.addr().is_ipv4() == v4);
        require(
            self.is_behind(gateway, network) && has_family,
            "spec.endpoint",
            Fault::EndpointUnreachable(endpoint.clone()),
        )
    }

    fn inner_address(
        &mut self,
        name: &'a Label,
        spec: &'a FloatingIPSpec,
        inner: IpAddr,
        gateway: &GatewaySpec,
    ) -> Result<(), Fault> {
        if spec.endpoint.is_some() {
            return Err(Fault::Field("specify either `endpoint` or `innerAddress`"));
        }
        let (network, subnet) = self
            .lookup
            .subnets(inner)
            .find(|(network, _)| self.is_behind(gateway, network))
            .filter(|_| inner.is_ipv4() == spec.address.is_ipv4())
            .ok_or(Fault::InnerUnreachable(inner))?;
        self.assignable(network, subnet, inner)?;
        self.take_inner((&spec.gateway, inner), name)
    }

    fn assignable(&self, network: &Label, subnet: Subnet, address: IpAddr) -> Result<(), Fault> {
        let (spec, _) = &self.contents.networks[network];
        if spec.provider.is_some() {
            return Err(Fault::Field("the address lies in a provider network"));
        }
        if spec.unrouted_subnets.contains(&subnet) {
            return Err(Fault::Field("the address lies in an unrouted subnet"));
        }
        spec.check_assignable(subnet, address)
            .map_err(|why| Fault::Reserved(address, why))
    }

    fn take_inner(&mut self, (gateway, inner): (&'a Label, IpAddr), name: &'a Label) -> Result<(), Fault> {
        let other = self.inner.insert((gateway, inner), name);
        other.map_or(Ok(()), |other| Err(Fault::InnerTaken(inner, other.clone())))
    }

    fn is_behind(&self, gateway: &GatewaySpec, network: &Label) -> bool {
        let router = self.contents.routers.get(&gateway.router);
        router.is_some_and(|it| it.networks.contains(network))
    }

    fn balancer(&mut self, name: &'a Label, spec: &LoadBalancerSpec) -> Checked {
        balancer_fields::check(spec)?;
        let base = match &spec.extends {
            Some(other) => {
                let base = self.contents.balancers.get(other);
                let base = base.ok_or_else(|| ("spec.extends", Fault::Missing(Kind::LoadBalancer, other.clone())))?;
                balancer_fields::check_extension(spec, base)?;
                base
            }
            None => spec,
        };
        let has_family = |backend: &IpAddr| base.all_addresses().any(|own| own.is_ipv4() == backend.is_ipv4());
        require(
            spec.backends.external.iter().all(has_family),
            "spec.backends.external",
            Fault::Field("the load balancer has no address of that family"),
        )?;
        if let Some(network) = spec
            .network
            .as_ref()
            .filter(|it| !self.contents.networks.contains_key(*it))
        {
            return Err(("spec.network", Fault::Missing(Kind::Network, network.clone())));
        }
        for &address in spec.addresses.iter() {
            self.frontend_address(spec, address)
                .map_err(|fault| ("spec.addresses", fault))?;
        }
        let intercepted = spec.intercept.iter().map(|address| ("spec.intercept", address));
        let external = spec
            .backends
            .external
            .iter()
            .map(|address| ("spec.backends.external", address));
        for (path, &address) in intercepted.chain(external) {
            let is_own =
                self.lookup.subnets(address).next().is_some() || self.pools.overlapping(address).next().is_some();
            let fault = Fault::Field("it takes unicast addresses outside the domain's subnets and pools");
            require(!is_own && unusable_address(address).is_none(), path, fault)?;
        }
        for address in spec.all_addresses() {
            for port in spec.ports.iter() {
                if let Some(other) = self.ports.insert((address, port.protocol, port.port), name) {
                    let fault = match other == name {
                        true => Fault::Field("an address or a port is listed twice"),
                        false => Fault::PortTaken((address, port.port.get()).into(), other.clone()),
                    };
                    return Err(("spec.ports", fault));
                }
            }
        }
        for (protocol, port) in spec.node_ports() {
            if let Some(other) = self.node_ports.insert((protocol, port), name) {
                return Err(("spec.ports", Fault::NodePortTaken(port.get(), other.clone())));
            }
        }
        let usable = |backend: &IpAddr| {
            has_family(backend)
                && (self.lookup.subnets(*backend).next().is_some() || self.free(*backend, None).is_err())
        };
        spec.backends
            .addresses
            .iter()
            .find(|it| !usable(it))
            .map_or(Ok(()), |it| Err(("spec.backends.addresses", Fault::Backend(*it))))
    }

    fn frontend_address(&self, spec: &LoadBalancerSpec, address: IpAddr) -> Result<(), Fault> {
        let mut candidates = self
            .lookup
            .subnets(address)
            .filter(|(network, _)| spec.may_use(network));
        let found = candidates.next();
        if candidates.next().is_some() {
            return Err(Fault::Field(
                "the address lies in several networks; choose one with `network`",
            ));
        }
        self.free(address, spec.network.as_ref())?;
        match found {
            Some((network, subnet)) => self.assignable(network, subnet, address),
            None if self.pools.overlapping(address).next().is_some() => Ok(()),
            None => Err(Fault::NoSubnetOrPool(address)),
        }
    }

    /// Checks that an address has no owner. With `network`, the endpoints of other networks do not count.
    fn free(&self, address: IpAddr, network: Option<&Label>) -> Result<(), Fault> {
        let endpoint = self
            .endpoint_with(address, network)
            .filter(|_| !self.contents.balancers.is_empty());
        let owner = self
            .owners
            .get(&address)
            .copied()
            .or(endpoint.map(|name| (Kind::Endpoint, name)));
        owner.map_or(Ok(()), |(kind, other)| Err(Fault::Taken(address, kind, other.clone())))
    }

    fn take(&mut self, address: IpAddr, kind: Kind, name: &'a Label) -> Result<(), Fault> {
        self.free(address, None)?;
        self.owners.insert(address, (kind, name));
        Ok(())
    }
}

pub(super) fn require(holds: bool, path: &'static str, fault: Fault) -> Checked {
    holds.ok_or((path, fault))
}
