//! Generates a random domain's objects and facts: networks, a router, policies, and local and remote endpoints. All
//! domains use the same MAC and IP addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use membership::hlc::Stamp;
use membership::id::NodeId;
use overlay::address;
use overlay::fact::{Attachment, Binding, Vtep};
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName, Mac, Mtu, NetworkName, PolicyName, RouterName, Vni};
use overlay::object::domain::{DefaultPolicy, Description, Encapsulation};
use overlay::object::endpoint::{AllowedAddresses, AllowedHosts, Labels, Source};
use overlay::object::network::UnknownUnicast;
use overlay::object::router::StaticRoute;
use overlay::object::{DomainSpec, EndpointSpec, NetworkSpec, RouterSpec};
use overlay::prefix::Prefix;
use overlay::subnet::Subnet;
use overlay::view::workload::Learned;
use overlay::view::{EndpointView, NetworkView, PolicyVersion, RouterView, View};

use super::hosts::{B, C, D, HERE, node};
use super::rng::Rng;
use super::{routes, rules};

/// Endpoints use the labels `0..LABELS`.
pub(crate) const LABELS: usize = 4;
/// The last octets of an address and a MAC address that endpoints of the first network may share.
pub(crate) const SHARED: u8 = 100;
pub(crate) const VIRTUAL_MAC: u8 = 99;

/// A compact description of a domain's objects and facts.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) number: usize,
    pub(crate) encapsulation: Encapsulation,
    pub(crate) default_policy: DefaultPolicy,
    pub(crate) networks: Vec<Net>,
    pub(crate) router: bool,
    pub(crate) endpoints: Vec<Endpoint>,
    /// Static routes, in addition to the connected subnets.
    pub(crate) routes: Vec<StaticRoute>,
    pub(crate) policies: BTreeMap<PolicyName, Vec<PolicyVersion>>,
    /// Whether the domain has the test function from `functions.rs`.
    pub(crate) functions: bool,
    /// Treats all endpoints as detached, which removes the domain from this host.
    pub(crate) removed: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Net {
    pub(crate) vni: u32,
    pub(crate) mtu: u16,
    /// Whether the network is attached to the router.
    pub(crate) joined: bool,
    /// Whether unknown unicast is flooded.
    pub(crate) flood: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) network: usize,
    pub(crate) number: u8,
    /// The last octet of its MAC address. `last` is that of its IP addresses.
    pub(crate) mac: u8,
    pub(crate) last: u8,
    /// The endpoint's host, if it is attached.
    pub(crate) host: Option<u8>,
    pub(crate) labels: BTreeSet<usize>,
    /// Whether it may send from its routed prefixes (see `behind`).
    pub(crate) routes_prefixes: bool,
    /// Whether it may use [`VIRTUAL_MAC`] and a prefix that contains [`SHARED`].
    pub(crate) shares: bool,
    pub(crate) learned: Learned,
    /// Whether it migrated from another host.
    pub(crate) moved: bool,
}

impl Plan {
    pub(crate) fn random(rng: &mut Rng, number: usize) -> Self {
        let networks: Vec<Net> = (0..rng.between(1, 3))
            .map(|network| Net {
                vni: (100 * (number + 1) + network) as u32,
                mtu: *rng.pick(&MTUS),
                joined: rng.percent(85),
                flood: rng.percent(40),
            })
            .collect();
        let mut endpoints = Vec::new();
        for network in 0..networks.len() {
            for number in 0..rng.between(3, 6) {
                endpoints.push(Endpoint::random(rng, network, number as u8));
            }
        }
        // At least one endpoint is local.
        endpoints[0].host = Some(HERE);
        let mut plan = Self {
            number,
            encapsulation: *rng.pick(&[Encapsulation::Vxlan, Encapsulation::Geneve]),
            default_policy: if rng.percent(90) {
                DefaultPolicy::Allow
            } else {
                DefaultPolicy::Deny
            },
            networks,
            router: rng.percent(85),
            endpoints,
            routes: Vec::new(),
            policies: rules::random(rng),
            functions: rng.percent(35),
            removed: false,
        };
        if rng.percent(20) {
            plan.policies = rules::one_way();
            plan.default_policy = DefaultPolicy::Deny;
        }
        plan.routes = routes::random(rng, &plan);
        plan
    }

    pub(crate) fn domain(&self) -> DomainName {
        format!("domain-{}", self.number).parse().unwrap()
    }

    /// Compiles the domain for this host.
    pub(crate) fn forwarding(&self, hosts: &BTreeMap<NodeId, Vtep>) -> Forwarding {
        overlay::compile(&self.view(hosts), node(HERE))
    }

    pub(super) fn view(&self, hosts: &BTreeMap<NodeId, Vtep>) -> View {
        let stamp = Stamp::default();
        let networks = self.networks.iter().enumerate();
        let endpoints = self.endpoints.iter();
        let joined: Vec<NetworkName> = self.joined().map(name).collect();
        let router = (!joined.is_empty()).then(|| RouterView {
            spec: RouterSpec {
                description: Default::default(),
                networks: joined.try_into().unwrap(),
                routes: self.routes.clone().try_into().unwrap(),
                owner: None,
            },
            stamp,
            versions: 1,
        });
        View {
            address_sets: Default::default(),
            evpn: BTreeMap::new(),
            domain: self.domain(),
            spec: DomainSpec {
                description: Description::default(),
                default_policy: self.default_policy,
                encapsulation: self.encapsulation,
                ..DomainSpec::default()
            },
            stamp,
            networks: networks
                .map(|(number, net)| (name(number), self.seen(net, number)))
                .collect(),
            endpoints: endpoints
                .map(|endpoint| (endpoint.name(), endpoint.seen(self.removed)))
                .collect(),
            routers: router.map(|router| (router_name(), router)).into_iter().collect(),
            policies: self.policies.clone(),
            hosts: hosts.clone(),
            unreadable: BTreeMap::new(),
            edge: Default::default(),
            chains: Default::default(),
            functions: Default::default(),
        }
    }

    /// Disables flooding in domains with functions, because they drop a flooded frame before each copy's policy check.
    fn seen(&self, net: &Net, number: usize) -> NetworkView {
        net.seen(number, net.flood && !self.functions)
    }

    pub(crate) fn joined(&self) -> impl Iterator<Item = usize> {
        (0..self.networks.len()).filter(|network| self.router && self.networks[*network].joined)
    }

    /// The MAC address of the domain's router.
    pub(crate) fn router_mac(&self) -> [u8; 6] {
        address::router_mac(&self.domain(), &router_name()).octets()
    }
}

impl Net {
    fn seen(&self, number: usize, flood: bool) -> NetworkView {
        let subnets: Vec<Subnet> = subnets(number).map(|net| net.try_into().unwrap()).into();
        NetworkView {
            vlan_taken_by: None,
            spec: NetworkSpec {
                provider: None,
                description: Default::default(),
                subnets: subnets.try_into().unwrap(),
                vni: Some(Vni::try_from(u64::from(self.vni)).unwrap()),
                mtu: Some(Mtu::try_from(u64::from(self.mtu)).unwrap()),
                unknown_unicast: if flood {
                    UnknownUnicast::Flood
                } else {
                    UnknownUnicast::Drop
                },
                dhcp: None,
                dns: None,
                multicast_rate: None,
                intercept_dns: false,
                router_addresses: Default::default(),
                allocation_ranges: Default::default(),
                allocate_addresses: true,
                unrouted_subnets: Default::default(),
                evpn: None,
                metadata: None,
                owner: None,
            },
            stamp: Stamp::default(),
            vni_taken_by: None,
        }
    }
}

/// The network MTUs to choose from, smallest first.
pub(crate) const MTUS: [u16; 4] = [1280, 1400, 1430, 1500];

impl Endpoint {
    fn random(rng: &mut Rng, network: usize, number: u8) -> Self {
        Self {
            network,
            number,
            mac: 10 + number,
            last: 10 + number,
            host: Some(*rng.pick(&[HERE, HERE, HERE, HERE, HERE, B, B, B, B, C, C, C, D])),
            labels: (0..LABELS).filter(|_| rng.percent(40)).collect(),
            routes_prefixes: rng.percent(30),
            shares: false,
            learned: Learned::default(),
            moved: number == 4,
        }
    }

    fn seen(&self, gone: bool) -> EndpointView {
        let addresses: Vec<IpAddr> = addresses(self.network, self.last).into();
        let behind = routed_prefixes(self.network, self.number)
            .into_iter()
            .filter(|_| self.routes_prefixes);
        let shared = ["10.0.0.96/28", "fd00::60/124"]
            .map(|text| text.parse().unwrap())
            .into_iter()
            .filter(|_| self.shares);
        let virtual_mac = self
            .shares
            .then(|| Mac::try_from([2, 0xaa, 0, 0, 0, VIRTUAL_MAC]).unwrap());
        let sources: Vec<Source> = behind
            .chain(shared)
            .map(|net| Source(Prefix::try_from(net).unwrap()))
            .collect();
        let labels = self
            .labels
            .iter()
            .map(|label| (format!("label-{label}"), "yes".to_owned()));
        let attachment = Attachment {
            counter: 1,
            moves: Vec::from_iter(self.moved.then(Stamp::default)),
            binding: Binding::Interface {
                name: format!("tap{}", self.number),
            },
        };
        EndpointView {
            leased: None,
            spec: EndpointSpec {
                trunk: None,
                hostname: None,
                dhcp: None,
                description: Default::default(),
                network: name(self.network),
                mac: Some(self.mac()),
                addresses: addresses.try_into().unwrap(),
                labels: Labels::try_from(labels.collect::<BTreeMap<_, _>>()).unwrap(),
                allowed_addresses: AllowedAddresses::try_from(sources).unwrap(),
                allowed_hosts: AllowedHosts::default(),
                allowed_macs: Vec::from_iter(virtual_mac).try_into().unwrap(),
                port_security: true,
                container: None,
                aliases: Default::default(),
                binding: None,
                metadata: None,
                owner: None,
            },
            stamp: Stamp::default(),
            claimed: vec![],
            attachment: self.host.filter(|_| !gone).map(|host| (node(host), attachment)),
            detached: None,
            refused: BTreeSet::new(),
            standby: Default::default(),
            learned: self.learned.clone(),
        }
    }

    pub(crate) fn name(&self) -> EndpointName {
        format!("endpoint-{}-{}", self.network, self.number).parse().unwrap()
    }

    pub(crate) fn mac(&self) -> Mac {
        Mac::try_from([2, 0xaa, 0, 0, self.network as u8, self.mac]).unwrap()
    }

    /// The MAC address of the link's host side. Odd-numbered endpoints are taps and have none.
    pub(crate) fn host_mac(&self) -> Option<Mac> {
        let mac = Mac::try_from([2, 0xfa, 0, 0, self.network as u8, 10 + self.number]).unwrap();
        self.number.is_multiple_of(2).then_some(mac)
    }
}

/// The prefixes that an endpoint routes for. Each endpoint of a network has different ones.
pub(crate) fn routed_prefixes(network: usize, number: u8) -> BTreeSet<IpNet> {
    let mut prefixes: BTreeSet<IpNet> = [
        format!("10.{}.{}.0/24", 100 + network, number),
        format!("fd64:{network}:{number}::/48"),
        format!("10.{network}.0.{}/32", 200 + number),
    ]
    .map(|text| text.parse().unwrap())
    .into();
    if number == 1 {
        prefixes.extend(["0.0.0.0/0", "::/0"].map(|text| text.parse::<IpNet>().unwrap()));
    }
    prefixes
}

pub(crate) fn name(network: usize) -> NetworkName {
    format!("network-{network}").parse().unwrap()
}

fn router_name() -> RouterName {
    "router".parse().unwrap()
}

/// A network's IPv4 and IPv6 address with the given last octet.
pub(crate) fn addresses(network: usize, last: u8) -> [IpAddr; 2] {
    let v6 = format!("fd00:{network}::{last:x}").parse().unwrap();
    [[10, network as u8, 0, last].into(), v6]
}

fn subnets(network: usize) -> [IpNet; 2] {
    [format!("10.{network}.0.0/24"), format!("fd00:{network}::/64")].map(|text| text.parse().unwrap())
}
