//! Tests of the order of map operations and of the generations that they increment.

pub(crate) mod generators;
pub(crate) mod intermediate_states;

use datapath_common::{
    Address, Domain, FloodTarget, Hop, IndexedRule, MemberKey, PEER_RESOLVED, Peer, ROUTE_CONNECTED, RuleKey, slot,
};

use super::*;
use crate::table::tables::{family, trie_length};

const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const STATION: StationKey = StationKey {
    vni: 10,
    mac: MAC,
    zero: [0; 2],
};
const NEIGHBOUR: NeighbourKey = NeighbourKey {
    vni: 10,
    address: [9; 16],
};
const OWNER: Neighbour = Neighbour { mac: MAC, flags: 0 };
const VTEP: Address = [4; 16];
const RULE: IndexedRule = IndexedRule::ZERO;
const SET: RuleKey = RuleKey {
    set: 30,
    ..RuleKey::ZERO
};
const HOPS: MemberKey = MemberKey { set: 31, index: 0 };

fn route_key() -> Prefix<RouteKey> {
    let ip = std::net::IpAddr::from([10, 0, 0, 0]);
    let data = RouteKey {
        router: 32_u32.to_be_bytes(),
        family: family(ip),
        address: [0; 16],
    };
    Prefix {
        data,
        length: trie_length(ip, 8),
    }
}

fn prefix_key(vni: u32) -> Prefix<PrefixKey> {
    let ip = std::net::IpAddr::from([10, 0, 0, 0]);
    let data = PrefixKey {
        vni: vni.to_be_bytes(),
        family: family(ip),
        address: crate::table::tables::address(ip),
    };
    Prefix {
        data,
        length: trie_length(ip, 8),
    }
}

fn port(endpoint: u32) -> Port {
    Port {
        domain: 1,
        endpoint,
        vni: 10,
        flags: 0,
        slot: slot::station(10, MAC),
        mac: MAC,
        host_mac: [0; 6],
    }
}

fn peer(ifindex: u32) -> Peer {
    Peer {
        local: [1; 16],
        remote: VTEP,
        next_hop: VTEP,
        ifindex,
        mtu: 1500,
        flags: PEER_RESOLVED,
        source_mac: [0; 6],
        next_hop_mac: [0; 6],
    }
}

fn segment(domain: u32) -> Segment {
    Segment {
        domain,
        flags: 1,
        mtu: 1400,
        router: 32,
        router_mac: [8; 6],
        zero: [0; 2],
        gateway4: [0; 16],
        gateway6: [0; 16],
        flood: 0,
        flood_targets: 0,
        zone: 0,
    }
}

fn full() -> Tables {
    let station = Station {
        peer: 7,
        ifindex: 0,
        endpoint: 0,
        flags: 0,
        slot: slot::station(10, MAC),
        zero: 0,
        groups: [0; 4],
    };
    let domain = Domain {
        flags: 0,
        slot: slot::domain(1),
        egress: SET.set,
        egress_rules: 1,
        ingress: 0,
        ingress_rules: 0,
        chain_flow: 0,
        chain_packet: 0,
        connections: 0,
    };
    let route = Route {
        kind: ROUTE_CONNECTED,
        vni: 10,
        set: 0,
        hops: 0,
    };
    let hop = Hop {
        vni: 10,
        address: [9; 16],
    };
    Tables {
        ports: [(3, port(5))].into(),
        stations: [(STATION, station)].into(),
        neighbours: [(NEIGHBOUR, OWNER)].into(),
        prefixes: [(prefix_key(10), OWNER)].into(),
        segments: [(10, segment(1))].into(),
        domains: [(1, domain)].into(),
        rules: [(SET, RULE)].into(),
        routes: [(route_key(), route)].into(),
        hops: [(HOPS, hop)].into(),
        floods: [].into(),
        peers: [(7, peer(2))].into(),
        vteps: [(VTEP, 7)].into(),
        ..Tables::default()
    }
}

fn bumps(operations: &[Operation]) -> BTreeSet<u32> {
    let bumps = operations.iter().filter_map(|operation| match operation {
        Operation::Bump(slot) => Some(*slot),
        _ => None,
    });
    bumps.collect()
}

#[test]
fn vteps_and_ports_are_added_last() {
    use Operation::{Bump, Put};
    let operations = diff(&Tables::default(), &full());
    assert!(
        matches!(
            operations[..],
            [
                Put(Entry::Rule(..)),
                Put(Entry::Hop(..)),
                Put(Entry::Route(..)),
                Put(Entry::Domain(..)),
                Put(Entry::Peer(..)),
                Put(Entry::Segment(..)),
                Put(Entry::Station(..)),
                Put(Entry::Neighbour(..)),
                Put(Entry::Prefix(..)),
                Put(Entry::Vtep(..)),
                Put(Entry::Port(..)),
                Bump(_),
                Bump(_),
            ]
        ),
        "{operations:?}"
    );
    assert_eq!(bumps(&operations), [slot::station(10, MAC), slot::domain(1)].into());
}

#[test]
fn ports_and_vteps_are_removed_first_and_unreferenced_entries_last() {
    use Operation::Remove;
    let operations = diff(&full(), &Tables::default());
    let (bumps, removals): (Vec<_>, Vec<_>) = operations.into_iter().partition(|o| matches!(o, Operation::Bump(_)));
    assert_eq!(
        removals,
        [
            Remove(Key::Port(3)),
            Remove(Key::Vtep(VTEP)),
            Remove(Key::Segment(10)),
            Remove(Key::Station(STATION)),
            Remove(Key::Neighbour(NEIGHBOUR)),
            Remove(Key::Prefix(prefix_key(10))),
            Remove(Key::Route(route_key())),
            Remove(Key::Domain(1)),
            Remove(Key::Hop(HOPS)),
            Remove(Key::Rule(SET)),
            Remove(Key::Peer(7)),
        ]
    );
    assert_eq!(bumps.len(), 2);
}

#[test]
fn equal_tables_need_no_operations() {
    assert_eq!(diff(&full(), &full()), []);
}

#[test]
fn reassigned_port_is_removed_then_added() {
    let mut wanted = full();
    wanted.ports.insert(3, port(6));
    assert_eq!(
        diff(&full(), &wanted),
        [
            Operation::Remove(Key::Port(3)),
            Operation::Put(Entry::Port(3, port(6))),
            Operation::Bump(slot::station(10, MAC))
        ]
    );
}

#[test]
fn tunnel_next_hop_change_is_one_write_without_invalidation() {
    let mut wanted = full();
    wanted.peers.insert(7, peer(4));
    assert_eq!(diff(&full(), &wanted), [Operation::Put(Entry::Peer(7, peer(4)))]);
}

#[test]
fn policy_change_switches_to_a_new_rule_set() {
    let mut wanted = full();
    let other = RuleKey { set: 40, ..SET };
    let rule = IndexedRule { index: 1, ..RULE };
    wanted.rules = [(other, rule)].into();
    let domain = Domain {
        egress: 40,
        ..wanted.domains[&1]
    };
    wanted.domains.insert(1, domain);
    assert_eq!(
        diff(&full(), &wanted),
        [
            Operation::Put(Entry::Rule(other, rule)),
            Operation::Put(Entry::Domain(1, domain)),
            Operation::Remove(Key::Rule(SET)),
            Operation::Bump(slot::domain(1)),
        ]
    );
}

#[test]
fn flooding_is_suspended_while_rules_and_targets_both_change() {
    let target = |groups| FloodTarget {
        kind: datapath_common::FLOOD_PORT,
        target: 3,
        endpoint: 5,
        zero: 0,
        groups: [groups, 0, 0, 0],
    };
    let with = |set, groups| {
        let mut tables = full();
        let flooding = Segment {
            flood: set,
            flood_targets: 1,
            ..segment(1)
        };
        tables.segments.insert(10, flooding);
        tables.floods = [(MemberKey { set, index: 0 }, target(groups))].into();
        tables
    };
    let (installed, wanted) = (with(50, 1), with(51, 2));
    let member = |set| MemberKey { set, index: 0 };
    let put_segment = |tables: &Tables| Operation::Put(Entry::Segment(10, tables.segments[&10]));
    let put_targets = Operation::Put(Entry::Flood(member(51), target(2)));
    let remove_targets = Operation::Remove(Key::Flood(member(50)));
    assert_eq!(
        diff(&installed, &wanted),
        [put_targets, put_segment(&wanted), remove_targets],
        "BUM frames are not cached, so no generation is incremented"
    );

    let mut turned = wanted;
    let domain = Domain {
        flags: 1,
        ..turned.domains[&1]
    };
    turned.domains.insert(1, domain);
    assert_eq!(
        diff(&installed, &turned),
        [
            Operation::Put(Entry::Segment(10, segment(1))),
            put_targets,
            Operation::Put(Entry::Domain(1, domain)),
            put_segment(&turned),
            remove_targets,
            Operation::Bump(slot::domain(1)),
        ]
    );
}

#[test]
fn segment_is_emptied_before_moving_to_another_domain() {
    let mut wanted = full();
    wanted.segments.insert(10, segment(2));
    let operations = diff(&full(), &wanted);
    let removed = |key| operations.iter().position(|o| *o == Operation::Remove(key));
    let comes = operations
        .iter()
        .position(|o| matches!(o, Operation::Put(Entry::Segment(10, _))));
    for key in [
        Key::Segment(10),
        Key::Station(STATION),
        Key::Neighbour(NEIGHBOUR),
        Key::Prefix(prefix_key(10)),
    ] {
        assert!(
            removed(key).is_some() && removed(key) < comes,
            "{key:?}: {operations:?}"
        );
    }
    assert!(operations.contains(&Operation::Put(Entry::Neighbour(NEIGHBOUR, OWNER))));
}

#[test]
fn address_change_invalidates_old_and_new_owner() {
    const OTHER: [u8; 6] = [2, 0, 0, 0, 0, 2];
    let mut installed = full();
    let wide = Neighbour { mac: OTHER, ..OWNER };
    installed.prefixes = [(prefix_key(10), wide)].into();
    let inside = NeighbourKey {
        vni: 10,
        address: crate::table::tables::address([10, 1, 1, 1].into()),
    };
    let mut wanted = installed.clone();
    wanted.neighbours.insert(inside, OWNER);
    let both = [slot::station(10, MAC), slot::station(10, OTHER)].into();
    assert_eq!(bumps(&diff(&installed, &wanted)), both);
    assert_eq!(bumps(&diff(&wanted, &installed)), both);

    let outside = NeighbourKey {
        vni: 10,
        address: crate::table::tables::address([11, 1, 1, 1].into()),
    };
    wanted.neighbours.remove(&inside);
    wanted.neighbours.insert(outside, OWNER);
    assert_eq!(bumps(&diff(&installed, &wanted)), [slot::station(10, MAC)].into());
}
