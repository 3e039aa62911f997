//! Tests of lowering whole domains.

pub(crate) mod incremental;

use std::collections::BTreeSet;

use overlay::object::domain::DefaultPolicy;

use super::*;
use crate::lower::sim::{
    LOCAL_MAC, REMOTE_MAC, ROUTER_MAC, SEGMENT, flooding, forwarding, grouped, interfaces, ip, local_station,
    lower_onto, lowered, mac, neighbour, routed, station, station_key, to_port, tunnels, vni,
};
use crate::table::registry::Prefix;
use crate::table::tables::{family, trie_length};

#[test]
fn simple_domain_lowers_to_expected_tables() {
    let port = map::Port {
        domain: 11,
        endpoint: 12,
        vni: 100,
        flags: map::PORT_NAMESPACE,
        slot: map::slot::station(100, LOCAL_MAC),
        mac: LOCAL_MAC,
        host_mac: [6; 6],
    };
    let domain = map::Domain {
        flags: map::DOMAIN_ALLOW,
        slot: map::slot::domain(11),
        egress: 0,
        egress_rules: 0,
        ingress: 0,
        ingress_rules: 0,
        chain_flow: 0,
        chain_packet: 0,
        connections: 0,
    };
    let expected = Tables {
        ports: [(33, port)].into(),
        stations: [local_station(), station(100, REMOTE_MAC, 5)].into(),
        neighbours: [
            neighbour(100, "10.0.0.1", LOCAL_MAC, 0),
            neighbour(100, "10.0.0.2", REMOTE_MAC, 0),
            neighbour(100, "fe80::2", REMOTE_MAC, 0),
        ]
        .into(),
        segments: [(100, flooding(71, 1))].into(),
        floods: [(map::MemberKey { set: 71, index: 0 }, to_port(33, 0))].into(),
        domains: [(11, domain)].into(),
        ..Tables::default()
    };
    assert_eq!(lower_onto(&Tables::default(), &forwarding("red")), expected);
}

#[test]
fn router_has_an_fdb_entry_in_each_segment() {
    let tables = lower_onto(&Tables::default(), &routed("red"));
    let router = map::NEIGHBOUR_ROUTER;
    assert_eq!(
        tables.stations,
        [
            grouped(local_station(), 1 << 1),
            grouped(station(100, REMOTE_MAC, 5), 1 << 3 | 1 << 9),
            station(100, ROUTER_MAC, map::ROUTER),
            station(200, ROUTER_MAC, map::ROUTER),
        ]
        .into()
    );
    assert_eq!(
        tables.neighbours,
        [
            neighbour(100, "10.0.0.1", LOCAL_MAC, 0),
            neighbour(100, "10.0.0.2", REMOTE_MAC, 0),
            neighbour(100, "fe80::2", REMOTE_MAC, 0),
            neighbour(100, "10.0.0.254", ROUTER_MAC, router),
            neighbour(100, "fe80::fe", ROUTER_MAC, router),
            neighbour(100, "fd00::1", ROUTER_MAC, router),
            neighbour(200, "10.1.0.254", ROUTER_MAC, router),
        ]
        .into(),
        "group 9 has no bit because no rule references it"
    );
    let number = tables.segments[&100].router;
    let segment = map::Segment {
        router: number,
        router_mac: ROUTER_MAC,
        ..SEGMENT
    };
    let flood = tables.segments[&100].flood;
    assert_eq!(tables.targets_of(flood), [to_port(33, 1 << 1)]);
    let near = map::Segment {
        flood,
        flood_targets: 1,
        gateway4: address(ip("10.0.0.254")),
        gateway6: address(ip("fd00::1")),
        ..segment
    };
    let far = map::Segment {
        mtu: 1400,
        gateway4: address(ip("10.1.0.254")),
        ..segment
    };
    assert_eq!(tables.segments, [(100, near), (200, far)].into());
}

#[test]
fn routes_become_a_trie_and_sets_of_hops() {
    let tables = lower_onto(&Tables::default(), &routed("red"));
    let router = tables.segments[&100].router;
    let key = |text: &str, length| Prefix {
        data: map::RouteKey {
            router: router.to_be_bytes(),
            family: family(ip(text)),
            address: address(ip(text)),
        },
        length: trie_length(ip(text), length),
    };
    let route = |kind, vni, set, hops| map::Route { kind, vni, set, hops };
    let via = tables.routes[&key("0.0.0.0", 0)].set;
    assert_eq!(
        tables.routes,
        [
            (key("10.0.0.0", 24), route(map::ROUTE_CONNECTED, 100, 0, 0)),
            (key("10.1.0.0", 24), route(map::ROUTE_CONNECTED, 200, 0, 0)),
            (key("0.0.0.0", 0), route(map::ROUTE_VIA, 0, via, 2)),
            (key("10.9.0.0", 16), route(map::ROUTE_BLACKHOLE, 0, 0, 0)),
            (key("fd00:9::", 32), route(map::ROUTE_VIA, 0, 0, 0)),
        ]
        .into()
    );
    let hop = |index, text| {
        let hop = map::Hop {
            vni: 100,
            address: address(ip(text)),
        };
        (map::MemberKey { set: via, index }, hop)
    };
    assert_eq!(tables.hops, [hop(0, "10.0.0.1"), hop(1, "10.0.0.2")].into());
    assert_eq!(key("10.0.0.0", 24).length, 32 + 32 + 96 + 24);
    assert_eq!(key("fd00:9::", 32).length, 32 + 32 + 32);
}

#[test]
fn each_direction_has_a_set_of_rules() {
    let tables = lower_onto(&Tables::default(), &routed("red"));
    let domain = tables.domains[&11];
    assert_eq!((domain.egress_rules, domain.ingress_rules), (1, 1));
    let rules = Vec::from_iter(
        tables
            .rules
            .iter()
            .map(|(key, it)| (key.set, key.subject, key.peer, it.rule.port_low)),
    );
    assert_eq!(
        rules,
        [(domain.ingress, 0, 1, 80)],
        "the egress rule applies only to a remote endpoint"
    );
    let mut numbers = vec![domain.egress, domain.ingress, tables.segments[&100].router];
    numbers.extend(tables.hops.keys().map(|key| key.set).collect::<BTreeSet<_>>());
    let distinct: BTreeSet<u32> = numbers.iter().copied().collect();
    assert!(
        distinct.len() == 4 && numbers.iter().all(|number| *number > 70),
        "{numbers:?}"
    );
}

#[test]
fn extra_prefixes_become_allowed_sources() {
    let mut wanted = routed("red");
    let web = wanted
        .stations
        .get_mut(&(vni(100), mac(LOCAL_MAC)))
        .expect("endpoint exists");
    web.prefixes = ["10.5.0.0/16", "fd05::/16"]
        .map(|text| text.parse().expect("a prefix"))
        .into();
    let tables = lower_onto(&Tables::default(), &wanted);
    let owner = neighbour(100, "10.0.0.1", LOCAL_MAC, 0).1;
    let key = |text: &str, length| Prefix {
        data: map::PrefixKey {
            vni: 100_u32.to_be_bytes(),
            family: family(ip(text)),
            address: address(ip(text)),
        },
        length,
    };
    assert_eq!(
        tables.prefixes,
        [(key("10.5.0.0", 64 + 96 + 16), owner), (key("fd05::", 64 + 16), owner)].into()
    );
}

#[test]
fn port_without_interface_is_omitted() {
    let tables = lowered(&forwarding("red"), &Interfaces::new(), &tunnels(), &Tables::default());
    assert!(tables.ports.is_empty());
    assert_eq!(
        tables.stations.keys().copied().collect::<Vec<_>>(),
        [station_key(100, REMOTE_MAC)]
    );
    assert_eq!(tables.neighbours.len(), 3);
}

#[test]
fn fdb_entry_without_tunnel_is_unreachable() {
    let tables = lowered(
        &forwarding("red"),
        &interfaces(),
        &Tunnels::default(),
        &Tables::default(),
    );
    assert_eq!(tables.stations[&station_key(100, REMOTE_MAC)].peer, NO_TUNNEL);
}

#[test]
fn default_deny_clears_the_allow_flag() {
    let wanted = Forwarding {
        default_policy: DefaultPolicy::Deny,
        ..forwarding("red")
    };
    assert_eq!(lower_onto(&Tables::default(), &wanted).domains[&11].flags, 0);
}

#[test]
fn empty_domain_lowers_to_empty_tables() {
    let wanted = Forwarding {
        networks: BTreeMap::new(),
        routers: BTreeMap::new(),
        ports: BTreeMap::new(),
        stations: BTreeMap::new(),
        hosts: BTreeMap::new(),
        ..routed("red")
    };
    let tables = lowered(&wanted, &Interfaces::new(), &Tunnels::default(), &Tables::default());
    assert_eq!(tables, Tables::default());
}
