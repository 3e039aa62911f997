//! The flow cache: what is cached, when an entry is used, and what invalidates it.

use datapath_common::{ConnectionKey, FLOW_ENCAPSULATE, Flow, Peer, Reason, Station, StationKey, TELL, mapped, slot};

use crate::fate::{Fate, dropped, other_family, to_host_side, to_namespace, too_big};
use crate::fixtures::{self, API, DB, HERE_V4, HOST_C_V4, MTU, RED, RED_DOMAIN, UNREACHABLE, VM, WEB, Workload};
use crate::frames::{CE, ECT_0, Tunnel, echo4, echo6, ip4, sctp4, tcp4, tcp4_flags, tcp6, udp4, udp4_ports, udp6};
use crate::harness::{Context, Harness, peer_b4, peer_b6};

const IN: fn(u32) -> Tunnel = Tunnel::inbound;

#[test]
fn second_local_packet_takes_fast_path() {
    let mut harness = Harness::new();
    for ends in [(mapped(WEB.v4), mapped(API.v4)), (WEB.v6, API.v6)] {
        harness.establish(ends, (40_001, 80));
    }
    harness.table_cached(
        "from_endpoint",
        vec![
            ("UDP", udp4(&WEB, &API), to_namespace(&udp4(&WEB, &API))),
            ("UDP over IPv6", udp6(&WEB, &API), to_namespace(&udp6(&WEB, &API))),
            ("UDP to a tap", udp4(&WEB, &VM), to_host_side(&udp4(&WEB, &VM))),
            ("TCP", tcp4(&WEB, &API, b"x"), to_namespace(&tcp4(&WEB, &API, b"x"))),
            (
                "TCP over IPv6",
                tcp6(&WEB, &API, b"x"),
                to_namespace(&tcp6(&WEB, &API, b"x")),
            ),
            ("SCTP", sctp4(&WEB, &API), to_namespace(&sctp4(&WEB, &API))),
            (
                "an echo",
                echo4(&WEB, &API, 8, 7),
                to_namespace(&echo4(&WEB, &API, 8, 7)),
            ),
            (
                "an echo over IPv6",
                echo6(&WEB, &API, 128, 7),
                to_namespace(&echo6(&WEB, &API, 128, 7)),
            ),
            (
                "GRE",
                ip4(&WEB, &API, 47, 0, &[0; 8]),
                to_namespace(&ip4(&WEB, &API, 47, 0, &[0; 8])),
            ),
        ],
    );
}

#[test]
fn second_packet_from_tunnel_takes_fast_path() {
    let harness = Harness::on_devices();
    let ecn = |ecn| ip4(&DB, &API, 17, ecn, &udp4(&DB, &API)[34..]);
    harness.table_cached(
        "from_underlay",
        vec![
            (
                "IPv4 in IPv4",
                IN(RED).by_b(&udp4(&DB, &API)),
                to_namespace(&udp4(&DB, &API)),
            ),
            ("to a tap", IN(RED).by_b(&udp4(&DB, &VM)), to_host_side(&udp4(&DB, &VM))),
            (
                "IPv6 in IPv4",
                IN(RED).by_b(&udp6(&DB, &API)),
                other_family(&udp6(&DB, &API)),
            ),
        ],
    );
    harness.table(
        "from_underlay",
        vec![
            (
                "congestion is copied from each packet of a flow",
                Tunnel { ecn: CE, ..IN(RED) }.by_b(&ecn(ECT_0)),
                to_namespace(&ecn(CE)),
            ),
            (
                "CE on a not-ECT packet",
                Tunnel { ecn: CE, ..IN(RED) }.by_b(&udp4(&DB, &API)),
                Fate::Dropped(Reason::Ecn, RED_DOMAIN, API.endpoint),
            ),
        ],
    );
}

#[test]
fn second_packet_into_tunnel_takes_fast_path() {
    let mut harness = Harness::on_devices();
    for (what, peer, overhead) in [("over IPv4", peer_b4(), 50), ("over IPv6", peer_b6(), 70)] {
        harness.clear_flows();
        harness.peer(fixtures::HOST_B, peer);
        let mut sent = Vec::new();
        for fast in [0, 1] {
            let outcome = harness.fate("from_endpoint", what, &udp4(&WEB, &DB), Context::default());
            let Fate::Redirected(frame, 0) = outcome else {
                panic!("{what}: {outcome:?}");
            };
            let trace = harness.trace();
            assert_eq!(
                (trace.fast, trace.flags & FLOW_ENCAPSULATE, trace.peer, trace.vni),
                (fast, FLOW_ENCAPSULATE, fixtures::HOST_B, RED),
                "{what}"
            );
            assert_eq!(frame.len(), udp4(&WEB, &DB).len() + overhead);
            sent.push(frame);
        }
        assert_eq!(sent[0], sent[1], "{what}: both paths produce the same frame");
        harness.peer(fixtures::HOST_B, Peer { ifindex: 0, ..peer });
        harness.table(
            "from_endpoint",
            vec![("the route is gone", udp4(&WEB, &DB), dropped(Reason::NoRoute))],
        );
    }
}

#[test]
fn special_and_dropped_packets_are_not_cached() {
    let mut harness = Harness::on_devices();
    let mut first = udp4_ports(&WEB, &API, (9, 9), &[7; 64]);
    first[20] = 0x20;
    let mut options = ip4(&WEB, &API, 47, 0, &[1; 12]);
    options[14] = 0x46;
    let (mut coded, mut coded6) = (echo4(&WEB, &API, 8, 7), echo6(&WEB, &API, 128, 7));
    coded[14 + 20 + 1] = 9;
    coded6[14 + 40 + 1] = 9;
    let any_local = Workload {
        v6: [0xfe, 0x80, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8],
        ..WEB
    };
    for (what, frame) in [
        ("a SYN", tcp4_flags(&WEB, &API, 0x02)),
        ("a FIN", tcp4_flags(&WEB, &API, 0x11)),
        ("a first fragment", first),
        ("IPv4 options", options),
        ("an ICMP timestamp", echo4(&WEB, &API, 13, 7)),
        ("an echo with a code", coded),
        ("an ICMPv6 echo with a code", coded6),
        ("an unregistered link-local source", udp6(&any_local, &API)),
        (
            "an unassigned destination address",
            udp4(
                &WEB,
                &Workload {
                    v4: [9, 9, 9, 9],
                    ..API
                },
            ),
        ),
    ] {
        for _ in 0..2 {
            let outcome = harness.fate("from_endpoint", what, &frame, Context::default());
            assert_eq!(outcome, to_namespace(&frame), "{what}");
            assert_eq!(harness.trace().fast, 0, "{what}");
        }
        assert_eq!(harness.flows(), 0, "{what}");
    }
    harness.table(
        "from_endpoint",
        vec![
            (
                "a drop",
                udp4(&WEB, &fixtures::UNASSIGNED),
                dropped(Reason::UnknownDestination),
            ),
            (
                "a reset without a connection",
                tcp4_flags(&WEB, &VM, 0x04),
                dropped(Reason::Unrelated),
            ),
        ],
    );
    assert_eq!(harness.flows(), 0);
}

#[test]
fn generation_bump_invalidates_flow() {
    let mut harness = Harness::new();
    let (out, inward) = (udp4(&WEB, &API), IN(RED).by_b(&udp4(&DB, &API)));
    let red = |workload: Workload| slot::station(RED, workload.mac);
    for (program, frame, source) in [("from_endpoint", &out, red(WEB)), ("from_underlay", &inward, red(DB))] {
        let fast = |harness: &Harness| {
            let outcome = harness.fate(program, "a packet", frame, Context::default());
            assert!(matches!(outcome, Fate::Redirected(..)), "{outcome:?}");
            harness.trace().fast
        };
        fast(&harness);
        for (what, slot) in [
            ("sender", source),
            ("receiver", red(API)),
            ("domain", slot::domain(RED_DOMAIN)),
        ] {
            assert_eq!(fast(&harness), 1, "{program}: before the {what}'s change");
            harness.bump_generation(slot);
            assert_eq!(fast(&harness), 0, "{program}: after the {what}'s change");
        }
        assert_eq!(fast(&harness), 1);
        harness.bump_generation(red(VM));
        assert_eq!(fast(&harness), 1, "{program}: an unrelated endpoint's change");
    }
}

#[test]
fn similar_packet_does_not_match_cached_flow() {
    let harness = Harness::on_devices();
    let frame = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("the flow", frame.clone(), to_namespace(&frame))]);
    let other = |workload: Workload| Workload {
        mac: workload.mac,
        ..API
    };
    harness.table(
        "from_endpoint",
        vec![
            (
                "to another MAC",
                udp4(&WEB, &other(VM)),
                dropped(Reason::DestinationAddress),
            ),
            (
                "to nobody's MAC",
                udp4(&WEB, &other(fixtures::UNASSIGNED)),
                dropped(Reason::UnknownDestination),
            ),
            (
                "from another MAC",
                udp4(&Workload { mac: VM.mac, ..WEB }, &API),
                dropped(Reason::SourceMac),
            ),
        ],
    );
    let inner = udp4(&DB, &API);
    harness.table_cached(
        "from_underlay",
        vec![("the flow", IN(RED).by_b(&inner), to_namespace(&inner))],
    );
    let red = |reason| Fate::Dropped(reason, RED_DOMAIN, 0);
    harness.table(
        "from_underlay",
        vec![
            (
                "from another host",
                IN(RED).over4(HOST_C_V4, HERE_V4, &inner),
                red(Reason::WrongVtep),
            ),
            (
                "from an unknown host",
                IN(RED).over4(fixtures::STRANGER_V4, HERE_V4, &inner),
                Fate::Dropped(Reason::UnknownVtep, 0, 0),
            ),
            (
                "from another MAC",
                IN(RED).by_b(&udp4(
                    &Workload {
                        mac: UNREACHABLE.mac,
                        ..DB
                    },
                    &API,
                )),
                red(Reason::WrongVtep),
            ),
            (
                "without the I flag",
                Tunnel { flags: 0, ..IN(RED) }.by_b(&inner),
                Fate::Dropped(Reason::VxlanFlags, 0, 0),
            ),
        ],
    );
}

#[test]
fn fast_path_enforces_mtu() {
    let harness = Harness::on_devices();
    let sized = |length: u32| udp4_ports(&WEB, &API, (1, 2), &vec![7; length as usize - 28]);
    harness.table_cached(
        "from_endpoint",
        vec![("it fits", sized(MTU), to_namespace(&sized(MTU)))],
    );
    harness.table(
        "from_endpoint",
        vec![
            (
                "of the same flow, one byte more",
                sized(MTU + 1),
                too_big(&sized(MTU + 1), MTU),
            ),
            ("it fits again", sized(MTU), to_namespace(&sized(MTU))),
        ],
    );
}

#[test]
fn cached_flow_refreshes_its_connection_and_ends_with_it() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("the flow", frame.clone(), to_namespace(&frame))]);
    let tuple = ConnectionKey {
        domain: RED_DOMAIN,
        ports: 40_000 << 16 | 53,
        protocol: 17,
        source: mapped(WEB.v4),
        destination: mapped(API.v4),
    };
    let mut connection = harness.connection(tuple).expect("it is half open");
    connection.seen = connection.seen.wrapping_sub(1);
    harness.put_half_open(tuple, connection);
    let age = |harness: &mut Harness| {
        harness.change_flows(|flow: &mut Flow| flow.told -= TELL);
    };
    age(&mut harness);
    let outcome = harness.fate("from_endpoint", "the refresh", &frame, Context::default());
    assert_eq!((outcome, harness.trace().fast), (to_namespace(&frame), 1));
    let refreshed = harness.connection(tuple).expect("it is still there");
    assert!(refreshed.seen > connection.seen, "{refreshed:?} after {connection:?}");

    let is_asked = |harness: &mut Harness| {
        harness.remove_connection(tuple);
        let outcome = harness.fate("from_endpoint", "before the next refresh", &frame, Context::default());
        assert_eq!(outcome, to_namespace(&frame));
        harness.trace().fast == 0
    };
    // A slow machine may need several tries to send a packet in the same clock tick as the last conntrack refresh.
    assert!(
        (0..20).any(|_| !is_asked(&mut harness)),
        "every packet looked up the connection"
    );
    age(&mut harness);
    let outcome = harness.fate(
        "from_endpoint",
        "after the connection is removed",
        &frame,
        Context::default(),
    );
    assert_eq!((outcome, harness.trace().fast), (to_namespace(&frame), 0));
    assert!(harness.connection(tuple).is_some(), "the packet opened another one");
}

#[test]
fn only_cached_flows_pass_without_slow_path() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("the flow", frame.clone(), to_namespace(&frame))]);
    harness.clear_slot(datapath_common::SLOT_SLOW_ENDPOINT);
    harness.clear_slot(datapath_common::SLOT_SLOW_UNDERLAY);
    harness.table(
        "from_endpoint",
        vec![
            ("a cached flow", frame.clone(), to_namespace(&frame)),
            ("an uncached flow", udp4(&WEB, &VM), dropped(Reason::NoProgram)),
        ],
    );
    harness.table(
        "from_underlay",
        vec![(
            "an uncached flow",
            IN(RED).by_b(&udp4(&DB, &API)),
            Fate::Dropped(Reason::NoProgram, 0, 0),
        )],
    );
}

#[test]
fn cached_flow_follows_moved_fdb_entry() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("the flow", frame.clone(), to_namespace(&frame))]);
    let key = StationKey {
        vni: RED,
        mac: API.mac,
        zero: [0; 2],
    };
    let slot = slot::station(RED, API.mac);
    let there = Station {
        peer: fixtures::HOST_B,
        ifindex: 0,
        endpoint: 0,
        flags: 0,
        slot,
        zero: 0,
        groups: [0; 4],
    };
    harness.put("STATIONS", key, there);
    harness.bump_generation(slot);
    let outcome = harness.fate("from_endpoint", "it moved", &frame, Context::default());
    let Fate::Redirected(sent, 0) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!(sent.len(), frame.len() + 50);
    assert_eq!((harness.trace().fast, harness.trace().peer), (0, fixtures::HOST_B));
}
