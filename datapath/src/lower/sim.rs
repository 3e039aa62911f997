//! A sample domain and its lowered tables.

use std::collections::BTreeSet;
use std::path::PathBuf;

use membership::id::NodeId;
use overlay::fact::{Binding, Vtep};
use overlay::forwarding::{
    Action, Direction, FdbEntry, Group, Location, Peer, Port, Protocol, Route, Router, Rule, Segment,
};
use overlay::name::{Mac, Vni};
use overlay::object::domain::DefaultPolicy;

use super::*;

pub(crate) const LOCAL_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
pub(crate) const REMOTE_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];
pub(crate) const ROUTER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 0xfe];

pub(crate) fn remote_node() -> NodeId {
    NodeId::of_key(&[2; 32])
}

pub(crate) fn vni(number: u64) -> Vni {
    Vni::try_from(number).expect("a VNI")
}

pub(crate) fn mac(octets: [u8; 6]) -> Mac {
    Mac::try_from(octets).expect("a MAC address")
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

pub(crate) fn label(text: &str) -> EndpointName {
    text.parse().expect("a label")
}

/// A domain with the local endpoint `web` (10.0.0.1) and the remote endpoint `db` (10.0.0.2).
pub(crate) fn forwarding(domain: &str) -> Forwarding {
    let vtep = Vtep {
        ipv4: Some([192, 0, 2, 2].into()),
        ipv6: None,
        port: 4789,
        underlay_mtu: 1500,
    };
    let segment = Segment {
        vni: vni(100),
        mtu: 1430,
        router: None,
        flood: false,
        members: [].into(),
        conntrack_zone: 0,
        stretch: None,
        services: Default::default(),
    };
    let port = Port {
        network: label("net"),
        vni: vni(100),
        mac: mac(LOCAL_MAC),
        addresses: [(ip("10.0.0.1"), 24)].into(),
        gateways: BTreeSet::new(),
        binding: Binding::Namespace {
            path: PathBuf::from("/run/netns/web"),
            interface: "eth0".into(),
        },
        options: Default::default(),
    };
    let station = |endpoint, place, addresses| FdbEntry {
        endpoint: label(endpoint),
        place,
        addresses,
        prefixes: BTreeSet::new(),
        identity: 0,
        groups: BTreeSet::new(),
        sharing: None,
    };
    let web = station("web", Location::Here, [ip("10.0.0.1")].into());
    let db = station(
        "db",
        Location::Host(remote_node()),
        [ip("10.0.0.2"), ip("fe80::2")].into(),
    );
    Forwarding {
        domain: label(domain),
        default_policy: DefaultPolicy::Allow,
        encapsulation: Encapsulation::default(),
        networks: [(label("net"), segment)].into(),
        routers: BTreeMap::new(),
        rules: Vec::new(),
        ports: [(label("web"), port)].into(),
        stations: [((vni(100), mac(LOCAL_MAC)), web), ((vni(100), mac(REMOTE_MAC)), db)].into(),
        hosts: [(remote_node(), vtep)].into(),
        conditions: BTreeMap::new(),
        names: Default::default(),
        zone: Default::default(),
        edge: Default::default(),
        chains: Default::default(),
        connection_quota: None,
        recording: None,
        dscp: None,
        encryption: Default::default(),
    }
}

/// The domain with a router between its network and `far` (10.1.0.0/24), a default route, and rules.
pub(crate) fn routed(domain: &str) -> Forwarding {
    let mut wanted = forwarding(domain);
    let far = Segment {
        vni: vni(200),
        mtu: 1400,
        router: Some(label("gw")),
        flood: false,
        members: [].into(),
        conntrack_zone: 0,
        stretch: None,
        services: Default::default(),
    };
    wanted.networks.insert(label("far"), far);
    wanted.networks.get_mut(&label("net")).expect("network exists").router = Some(label("gw"));
    let prefix = |text: &str| text.parse().expect("a prefix");
    let via = [(label("net"), ip("10.0.0.2")), (label("net"), ip("10.0.0.1"))];
    let router = Router {
        mac: mac(ROUTER_MAC),
        addresses: [
            (
                label("net"),
                [(ip("10.0.0.254"), 24), (ip("fe80::fe"), 128), (ip("fd00::1"), 64)].into(),
            ),
            (label("far"), [(ip("10.1.0.254"), 24)].into()),
        ]
        .into(),
        routes: [
            (prefix("10.0.0.0/24"), Route::Connected(label("net"))),
            (prefix("10.1.0.0/24"), Route::Connected(label("far"))),
            (prefix("0.0.0.0/0"), Route::Via(via.into())),
            (prefix("10.9.0.0/16"), Route::Blackhole),
            (prefix("fd00:9::/32"), Route::Via(BTreeSet::new())),
        ]
        .into(),
    };
    wanted.routers.insert(label("gw"), router);
    wanted.rules = vec![
        rule(Direction::Ingress, Some(1), Peer::Group(3), 80),
        rule(Direction::Egress, Some(3), Peer::Any, 53),
    ];
    group(&mut wanted, "web", [1]);
    group(&mut wanted, "db", [3, 9]);
    wanted
}

pub(crate) fn rule(direction: Direction, subject: Option<Group>, peer: Peer, port: u16) -> Rule {
    Rule {
        policy: label("policy"),
        number: 0,
        version: 0,
        versions: 1,
        direction,
        subject,
        peer,
        protocol: Protocol::Tcp(port..=port),
        action: Action::Allow,
    }
}

pub(crate) fn group<const N: usize>(wanted: &mut Forwarding, endpoint: &str, groups: [Group; N]) {
    let station = wanted
        .stations
        .values_mut()
        .find(|station| station.endpoint == label(endpoint));
    let station = station.expect("endpoint exists");
    station.identity = groups.iter().map(|group| 1 << group).sum();
    station.groups = groups.into();
}

pub(crate) fn peer(remote: &str) -> map::Peer {
    map::Peer {
        local: address(ip("192.0.2.1")),
        remote: address(ip(remote)),
        next_hop: address(ip(remote)),
        ifindex: 2,
        mtu: 1500,
        flags: 0,
        source_mac: [0; 6],
        next_hop_mac: [0; 6],
    }
}

pub(crate) fn numbers() -> DomainIds {
    DomainIds {
        domain: 11,
        endpoints: [(label("web"), 12)].into(),
    }
}

pub(crate) fn interfaces() -> Interfaces {
    let interface = Interface {
        ifindex: 33,
        mac: [6; 6],
        namespace: true,
    };
    [(label("web"), interface)].into()
}

pub(crate) fn tunnels() -> Tunnels {
    Tunnels {
        hosts: [(remote_node(), 5)].into(),
        external: BTreeMap::new(),
        peers: [(5, peer("192.0.2.2"))].into(),
    }
}

pub(crate) fn lowered(wanted: &Forwarding, interfaces: &Interfaces, tunnels: &Tunnels, installed: &Tables) -> Tables {
    let inputs = Inputs {
        edge: &wanted.edge,
        ids: &numbers(),
        interfaces,
        tunnels,
        installed,
        kept_ports: &Default::default(),
        rule_sets: installed,
        set_ids: &mut SetIds::above(installed.highest_set_id().max(70)),
    };
    lower(wanted, Extent::Whole(&BTreeMap::new()), inputs)
}

/// Lowers `wanted` on top of the `installed` tables.
pub(crate) fn lower_onto(installed: &Tables, wanted: &Forwarding) -> Tables {
    lowered(wanted, &interfaces(), &tunnels(), installed)
}

pub(crate) fn station_key(vni: u32, mac: [u8; 6]) -> map::StationKey {
    map::StationKey { vni, mac, zero: [0; 2] }
}

pub(crate) fn neighbour(vni: u32, text: &str, mac: [u8; 6], flags: u16) -> (map::NeighbourKey, map::Neighbour) {
    let key = map::NeighbourKey {
        vni,
        address: address(ip(text)),
    };
    (key, map::Neighbour { mac, flags })
}

pub(crate) fn station(vni: u32, mac: [u8; 6], peer: u32) -> (map::StationKey, map::Station) {
    let value = map::Station {
        peer,
        ifindex: 0,
        endpoint: 0,
        flags: 0,
        slot: map::slot::station(vni, mac),
        zero: 0,
        groups: [0; 4],
    };
    (station_key(vni, mac), value)
}

/// Sets the identity of an FDB entry.
pub(crate) fn grouped((key, value): (map::StationKey, map::Station), identity: u64) -> (map::StationKey, map::Station) {
    let groups = [identity, identity, 0, 0];
    (key, map::Station { groups, ..value })
}

pub(crate) fn local_station() -> (map::StationKey, map::Station) {
    let (key, value) = station(100, LOCAL_MAC, map::HERE);
    let value = map::Station {
        ifindex: 33,
        endpoint: 12,
        flags: map::PORT_NAMESPACE,
        ..value
    };
    (key, value)
}

pub(crate) const SEGMENT: map::Segment = map::Segment {
    domain: 11,
    flags: 0,
    mtu: 1430,
    router: 0,
    router_mac: [0; 6],
    zero: [0; 2],
    gateway4: [0; 16],
    gateway6: [0; 16],
    flood: 0,
    flood_targets: 0,
    zone: 0,
};

/// The sample segment with the given flood list.
pub(crate) fn flooding(flood: u32, flood_targets: u32) -> map::Segment {
    map::Segment {
        flood,
        flood_targets,
        ..SEGMENT
    }
}

pub(crate) fn to_port(ifindex: u32, groups: u64) -> map::FloodTarget {
    map::FloodTarget {
        kind: map::FLOOD_PORT,
        target: ifindex,
        endpoint: 12,
        zero: 0,
        groups: [groups, groups, 0, 0],
    }
}
