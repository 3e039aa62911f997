//! Routing of packets that are sent to the router's MAC address.

use std::collections::BTreeMap;

use datapath_common::{FLOW_ROUTED, Hop, MemberKey, Neighbour, ROUTE_VIA, Reason, Route, mapped, slot};

use crate::fate::{Fate, to_namespace};
use crate::fixtures::{self, APP, BLUE_DOMAIN, GREEN, RED_DOMAIN, SHOP, STORE, VACANT, WEB};
use crate::frames::{echo4, routed, tcp4, udp4, udp4_ports, udp6, with_ttl};
use crate::harness::{Context, Harness};
use crate::router::router_error;

/// A harness with real interfaces and red's router.
pub(crate) fn router_harness() -> Harness {
    with_router(Harness::on_devices())
}

/// Adds red's router to an existing harness.
pub(crate) fn with_router(mut harness: Harness) -> Harness {
    harness.router();
    harness
}

#[test]
fn routes_to_local_workload() {
    let mut harness = router_harness();
    harness.establish((mapped(WEB.v4), mapped(APP.v4)), (40_001, 80));
    let frames = [
        ("UDP", udp4(&WEB, &APP.routed())),
        ("UDP over IPv6", udp6(&WEB, &APP.routed())),
        ("TCP", tcp4(&WEB, &APP.routed(), b"GET /")),
        ("an echo", echo4(&WEB, &APP.routed(), 8, 3)),
        ("with TTL 2", with_ttl(&udp4(&WEB, &APP.routed()), 2)),
        ("with hop limit 2", with_ttl(&udp6(&WEB, &APP.routed()), 2)),
    ];
    for (what, frame) in frames {
        for _ in 0..2 {
            let outcome = harness.fate("from_endpoint", what, &frame, Context::default());
            assert_eq!(outcome, to_namespace(&routed(&frame, &APP)), "{what}");
            let trace = harness.trace();
            assert_eq!(
                (trace.vni, trace.endpoint, trace.flags & FLOW_ROUTED),
                (GREEN, APP.endpoint, FLOW_ROUTED)
            );
        }
        assert_eq!(harness.trace().fast, 1, "{what}");
    }
}

#[test]
fn routes_to_remote_workload() {
    let harness = router_harness();
    for (what, frame) in [
        ("IPv4", udp4(&WEB, &STORE.routed())),
        ("IPv6", udp6(&WEB, &STORE.routed())),
    ] {
        for fast in [0, 1] {
            let outcome = harness.fate("from_endpoint", what, &frame, Context::default());
            let Fate::Redirected(sent, 0) = outcome else {
                panic!("{what}: {outcome:?}")
            };
            assert_eq!(&sent[50..], routed(&frame, &STORE), "{what}");
            assert_eq!(
                sent[46..49],
                GREEN.to_be_bytes()[1..],
                "{what}: the VNI of the segment it leaves in"
            );
            assert_eq!(harness.trace().fast, fast, "{what}");
        }
    }
}

#[test]
fn ecmp_route_spreads_flows_over_next_hops() {
    let mut harness = router_harness();
    let outside = VACANT.routed().with(
        [192, 0, 2, 200],
        [0x20, 1, 0xd, 0xb8, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7],
    );
    let via = Route {
        kind: ROUTE_VIA,
        vni: 0,
        set: 70,
        hops: 2,
    };
    for (index, hop) in (0..).zip([STORE, SHOP]) {
        let hop = Hop {
            vni: GREEN,
            address: mapped(hop.v4),
        };
        harness.put("HOPS", MemberKey { set: 70, index }, hop);
    }
    harness.route(4, [0; 16], 0, via);
    harness.route(6, [0; 16], 0, via);
    let mut hops = BTreeMap::new();
    for port in 0..200 {
        let frame = udp4_ports(&WEB, &outside, (port, 53), b"x");
        let mut ends = Vec::new();
        for _ in 0..2 {
            let outcome = harness.fate("from_endpoint", "by a route", &frame, Context::default());
            let Fate::Redirected(sent, 0) = outcome else {
                panic!("{outcome:?}")
            };
            ends.push(sent[50..56].to_vec());
        }
        assert_eq!(ends[0], ends[1], "a flow keeps its hop");
        *hops.entry(ends.remove(0)).or_insert(0) += 1;
    }
    assert_eq!(hops.len(), 2, "{hops:?}");
    assert!(hops.values().all(|flows| *flows > 60), "{hops:?}");
    assert_eq!(
        harness.flows(),
        200,
        "flows to any address are cached, since the next hop is known"
    );

    let owner = Neighbour {
        mac: STORE.mac,
        flags: 0,
    };
    harness.prefix(GREEN, 4, [0; 16], 0, owner);
    harness.put(
        "HOPS",
        MemberKey { set: 71, index: 0 },
        Hop {
            vni: GREEN,
            address: mapped(STORE.v4),
        },
    );
    harness.route(
        4,
        [0; 16],
        0,
        Route {
            set: 71,
            hops: 1,
            ..via
        },
    );
    let frame = udp4(&WEB, &outside);
    for fast in [0, 1] {
        let outcome = harness.fate(
            "from_endpoint",
            "by the owner of the prefix",
            &frame,
            Context::default(),
        );
        assert!(matches!(outcome, Fate::Redirected(..)), "{outcome:?}");
        assert_eq!(harness.trace().fast, fast);
    }
    let unknown = router_error(Reason::UnknownNeighbour, &frame, (3, 1), (1, 3), 0);
    harness.route(4, [0; 16], 0, Route { set: 0, hops: 0, ..via });
    harness.table(
        "from_endpoint",
        vec![("no hop is left", frame.clone(), unknown.clone())],
    );
    harness.put(
        "HOPS",
        MemberKey { set: 72, index: 0 },
        Hop {
            vni: GREEN,
            address: mapped(VACANT.v4),
        },
    );
    harness.route(
        4,
        [0; 16],
        0,
        Route {
            set: 72,
            hops: 1,
            ..via
        },
    );
    harness.table("from_endpoint", vec![("an unassigned next hop", frame, unknown)]);
}

#[test]
fn allowed_prefix_in_subnet_is_routed_to_its_owner() {
    let mut harness = router_harness();
    let inside = APP.with([10, 0, 1, 130], VACANT.v6);
    let owner = Neighbour { mac: APP.mac, flags: 0 };
    harness.prefix(GREEN, 4, mapped([10, 0, 1, 128]), 96 + 25, owner);
    let frame = udp4(&WEB, &inside.routed());
    harness.table_cached(
        "from_endpoint",
        vec![("behind it", frame.clone(), to_namespace(&routed(&frame, &APP)))],
    );
}

#[test]
fn half_applied_change_never_routes_into_another_domain() {
    let mut harness = router_harness();
    harness.segment(GREEN, fixtures::segment(BLUE_DOMAIN));
    harness.bump_generation(slot::domain(RED_DOMAIN));
    let frame = udp4(&WEB, &APP.routed());
    harness.table(
        "from_endpoint",
        vec![(
            "a foreign segment",
            frame.clone(),
            router_error(Reason::Unroutable, &frame, (3, 0), (1, 0), 0),
        )],
    );
}
