//! Packets that the router generates: echo replies, ARP and ND replies, and ICMP errors.

use std::collections::BTreeMap;

use datapath_common::{Peer, Port, ROUTE_BLACKHOLE, Reason, Route, Segment, mapped, slot};

use crate::fate::{DROPPED, Fate, REDIRECTED, dropped, to_host_side, to_namespace};
use crate::fixtures::{
    self, API, APP, FAR_GATEWAY, GATEWAY, GREEN, HOST_B, RED, RED_DOMAIN, ROUTER_MAC, STORE, UNASSIGNED, VACANT, WEB,
    Workload,
};
use crate::frames::{
    arp, echo4, echo6, icmp_error, ip4, ip6, link_option, neighbour, routed, solicitation, udp4, udp4_ports, udp6,
    udp6_ports, with_ttl,
};
use crate::harness::{Context, Harness, peer_b4};
use crate::routes::{router_harness, with_router};

/// The outcome in which the router answers a frame from `WEB` with an ICMP error of the given type and code.
pub(crate) fn router_error(reason: Reason, frame: &[u8], v4: (u8, u8), v6: (u8, u8), rest: u32) -> Fate {
    let (router, kind) = if frame[12..14] == [0x08, 0] {
        (mapped(GATEWAY.v4), v4)
    } else {
        (GATEWAY.v6, v6)
    };
    Fate::Answered(reason, icmp_error(frame, Some(router), kind, rest))
}

#[test]
fn router_answers_pings_to_all_its_addresses() {
    let harness = router_harness();
    let answered = |to: Workload| {
        let request = with_ttl(&echo4(&WEB, &to, 8, 9), 1);
        let reply = echo4(&to, &WEB, 0, 9);
        let request6 = with_ttl(&echo6(&WEB, &to, 128, 9), 1);
        let reply6 = echo6(&to, &WEB, 129, 9);
        harness.table(
            "from_endpoint",
            vec![
                ("an echo", request, to_host_side(&reply)),
                ("an echo over IPv6", request6, to_host_side(&reply6)),
            ],
        );
    };
    answered(GATEWAY);
    answered(FAR_GATEWAY);
    let own = Workload {
        v6: fixtures::link_local(ROUTER_MAC),
        ..GATEWAY
    };
    let me = Workload {
        v6: fixtures::link_local(WEB.mac),
        ..WEB
    };
    harness.table(
        "from_endpoint",
        vec![
            (
                "its link-local address",
                echo6(&me, &own, 128, 9),
                to_host_side(&echo6(&own, &me, 129, 9)),
            ),
            ("anything else", udp4(&WEB, &GATEWAY), dropped(Reason::RouterPort)),
            (
                "anything else over IPv6",
                udp6(&WEB, &FAR_GATEWAY),
                dropped(Reason::RouterPort),
            ),
            (
                "an echo reply",
                echo4(&WEB, &GATEWAY, 0, 9),
                dropped(Reason::RouterPort),
            ),
        ],
    );
}

#[test]
fn router_answers_arp_and_nd() {
    let harness = router_harness();
    let who_has = arp(
        (WEB.mac, fixtures::BROADCAST),
        etherparse::ArpOperation::REQUEST,
        (WEB.mac, WEB.v4),
        ([0; 6], GATEWAY.v4),
    );
    let is_at = arp(
        (ROUTER_MAC, WEB.mac),
        etherparse::ArpOperation::REPLY,
        (ROUTER_MAC, GATEWAY.v4),
        (WEB.mac, WEB.v4),
    );
    let body = neighbour(0xe0, GATEWAY.v6, &[&link_option(2, ROUTER_MAC)]);
    let advertisement = crate::frames::icmp6((ROUTER_MAC, WEB.mac), (GATEWAY.v6, WEB.v6), 136, &body);
    harness.table(
        "from_endpoint",
        vec![
            ("ARP", who_has, to_host_side(&is_at)),
            (
                "a solicitation is answered with the Router flag",
                solicitation(&WEB, WEB.v6, GATEWAY.v6),
                to_host_side(&advertisement),
            ),
            (
                "spoofing the router's address",
                udp4(&WEB.with(GATEWAY.v4, GATEWAY.v6), &API),
                dropped(Reason::SourceAddress),
            ),
            (
                "spoofing its address in another segment",
                udp4(&WEB.with(FAR_GATEWAY.v4, FAR_GATEWAY.v6), &API),
                dropped(Reason::SourceAddress),
            ),
        ],
    );
}

#[test]
fn unroutable_packets_cause_icmp_errors() {
    // Do not use real interfaces: the repeats would exceed the endpoint's ICMP error rate limit.
    let mut harness = with_router(Harness::new());
    let blackhole = Route {
        kind: ROUTE_BLACKHOLE,
        vni: 0,
        set: 0,
        hops: 0,
    };
    let black = VACANT.routed().with(
        [198, 51, 100, 7],
        [0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7],
    );
    harness.route(4, mapped([198, 51, 100, 0]), 96 + 24, blackhole);
    harness.route(6, black.v6, 64, blackhole);
    let nowhere = VACANT
        .routed()
        .with([203, 0, 113, 7], [0x20, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7]);
    let local = VACANT.routed().with([169, 254, 0, 7], fixtures::link_local(APP.mac));
    let me = Workload {
        v6: fixtures::link_local(WEB.mac),
        ..WEB
    };
    let exceeded = |frame: &[u8]| router_error(Reason::TtlExceeded, frame, (11, 0), (3, 0), 0);
    let unroutable = |frame: &[u8]| router_error(Reason::Unroutable, frame, (3, 0), (1, 0), 0);
    let unknown = |frame: &[u8]| router_error(Reason::UnknownNeighbour, frame, (3, 1), (1, 3), 0);
    let old4 = with_ttl(&udp4(&WEB, &APP.routed()), 1);
    let old6 = with_ttl(&udp6(&WEB, &APP.routed()), 0);
    let (nowhere4, nowhere6) = (udp4(&WEB, &nowhere), udp6(&WEB, &nowhere));
    let (vacant4, vacant6) = (udp4(&WEB, &VACANT.routed()), udp6(&WEB, &VACANT.routed()));
    let large = udp4_ports(&WEB, &nowhere, (1, 2), &[7; 1200]);
    let short = udp4_ports(&WEB, &nowhere, (1, 2), b"");
    harness.table(
        "from_endpoint",
        vec![
            ("TTL 1", old4.clone(), exceeded(&old4)),
            ("hop limit 0", old6.clone(), exceeded(&old6)),
            ("no route", nowhere4.clone(), unroutable(&nowhere4)),
            ("no route over IPv6", nowhere6.clone(), unroutable(&nowhere6)),
            ("nobody there", vacant4.clone(), unknown(&vacant4)),
            ("nobody there over IPv6", vacant6.clone(), unknown(&vacant6)),
            ("no route, large", large.clone(), unroutable(&large)),
            ("no route, short", short.clone(), unroutable(&short)),
            ("a blackhole", udp4(&WEB, &black), dropped(Reason::Blackhole)),
            ("a blackhole over IPv6", udp6(&WEB, &black), dropped(Reason::Blackhole)),
            (
                "a link-local destination",
                udp4(&WEB, &local),
                dropped(Reason::Unroutable),
            ),
            (
                "a link-local destination over IPv6",
                udp6(&WEB, &local),
                dropped(Reason::Unroutable),
            ),
            (
                "a link-local source",
                udp6(&me, &APP.routed()),
                dropped(Reason::Unroutable),
            ),
            (
                "back to oneself",
                udp4(&WEB, &VACANT.routed().with([10, 0, 0, 77], UNASSIGNED.v6)),
                unknown(&udp4(&WEB, &VACANT.routed().with([10, 0, 0, 77], UNASSIGNED.v6))),
            ),
        ],
    );
}

#[test]
fn icmp_errors_do_not_trigger_icmp_errors() {
    let harness = router_harness();
    let nowhere = VACANT
        .routed()
        .with([203, 0, 113, 7], [0x20, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7]);
    let mut rows = Vec::new();
    for kind in [3, 4, 5, 11, 12] {
        rows.push((
            "an ICMP error",
            echo4(&WEB, &nowhere, kind, 0),
            dropped(Reason::Unroutable),
        ));
    }
    for kind in [1, 4, 127, 137] {
        rows.push((
            "an ICMPv6 error",
            echo6(&WEB, &nowhere, kind, 0),
            dropped(Reason::Unroutable),
        ));
    }
    harness.table("from_endpoint", rows);
}

#[test]
fn icmp_errors_are_rate_limited() {
    let harness = router_harness();
    let frame = with_ttl(&udp4(&WEB, &APP.routed()), 1);
    let mut fates = BTreeMap::new();
    // Allow many attempts, because under emulation the bucket refills during the loop.
    for _ in 0..4000 {
        if fates.get(&DROPPED) >= Some(&100) {
            break;
        }
        // `fate` reads all counters, which can be slower than the permitted rate.
        let (verdict, ..) = harness
            .run("from_endpoint", &frame, Context::default())
            .expect("it runs");
        *fates.entry(verdict).or_insert(0) += 1;
    }
    let expired = harness
        .drops()
        .into_iter()
        .filter(|((.., reason), _)| *reason == Reason::TtlExceeded as u32);
    assert_eq!(
        expired.map(|(_, (packets, _))| packets).sum::<u64>(),
        fates.values().sum::<u64>()
    );
    assert!(fates[&REDIRECTED] >= 100, "the burst: {fates:?}");
    assert!(
        fates.get(&DROPPED) >= Some(&100),
        "above the burst, packets are dropped silently: {fates:?}"
    );
}

#[test]
fn router_enforces_egress_segment_mtu() {
    let mut harness = router_harness();
    let segment = Segment {
        mtu: 1300,
        ..fixtures::segment(RED_DOMAIN)
    };
    harness.segment(GREEN, segment);
    harness.bump_generation(slot::domain(RED_DOMAIN));
    let (app, store) = (APP.routed(), STORE.routed());
    let sized = |to: &Workload, length: usize| udp4_ports(&WEB, to, (1, 2), &vec![7; length - 28]);
    let sized6 = |to: &Workload, length: usize| udp6_ports(&WEB, to, (1, 2), &vec![7; length - 48]);
    let too_big = |frame: &[u8], mtu| router_error(Reason::Mtu, frame, (3, 4), (2, 0), mtu);
    harness.table_cached(
        "from_endpoint",
        vec![(
            "it fits",
            sized(&app, 1300),
            to_namespace(&routed(&sized(&app, 1300), &APP)),
        )],
    );
    harness.table(
        "from_endpoint",
        vec![
            ("one byte more", sized(&app, 1301), too_big(&sized(&app, 1301), 1300)),
            (
                "one byte more over IPv6",
                sized6(&app, 1301),
                too_big(&sized6(&app, 1301), 1300),
            ),
        ],
    );
    harness.peer(HOST_B, Peer { mtu: 1200, ..peer_b4() });
    harness.table(
        "from_endpoint",
        vec![
            (
                "the path is smaller",
                sized(&store, 1151),
                too_big(&sized(&store, 1151), 1150),
            ),
            (
                "for IPv6, too",
                sized6(&store, 1151),
                too_big(&sized6(&store, 1151), 1150),
            ),
        ],
    );
    assert!(matches!(
        harness.fate(
            "from_endpoint",
            "it fits the path",
            &sized(&store, 1150),
            Context::default()
        ),
        Fate::Redirected(..)
    ));
    let mut may_be_cut = sized(&app, 1301);
    assert_eq!(may_be_cut[20], 0x40, "DF");
    may_be_cut[20] = 0;
    let may_be_cut = with_ttl(&may_be_cut, may_be_cut[22]);
    // Fragments re-enter the port, and a test run shows only the last: 21 bytes, at offset 160 × 8.
    let mut last_fragment = [&may_be_cut[..34], &may_be_cut[34 + 1280..]].concat();
    last_fragment[16..22].copy_from_slice(&[0, 21, 0, 0, 0, 160]);
    assert_eq!(
        harness.fate("from_endpoint", "without DF", &may_be_cut, Default::default()),
        Fate::Redirected(with_ttl(&last_fragment, last_fragment[22]), 0)
    );
}

#[test]
fn missing_router_and_echoes_with_options_get_no_reply() {
    let mut harness = Harness::on_devices();
    harness.table(
        "from_endpoint",
        vec![(
            "the router's MAC address is unknown",
            udp4(&WEB, &APP.routed()),
            dropped(Reason::UnknownDestination),
        )],
    );
    harness.router();
    harness.port(Some(Port {
        host_mac: [0; 6],
        ..fixtures::port(RED, RED_DOMAIN)
    }));
    let exotic = ip6(
        &WEB,
        &GATEWAY,
        0,
        0,
        &[&[58, 0, 1, 4, 0, 0, 0, 0][..], &echo6(&WEB, &GATEWAY, 128, 1)[54..]].concat(),
    );
    let mut options = ip4(
        &WEB,
        &GATEWAY,
        1,
        0,
        &[&[1, 1, 1, 1][..], &echo4(&WEB, &GATEWAY, 8, 1)[34..]].concat(),
    );
    options[14] = 0x46;
    harness.table(
        "from_endpoint",
        vec![
            (
                "an echo behind an extension header",
                exotic,
                dropped(Reason::RouterPort),
            ),
            ("an echo behind options", options, dropped(Reason::RouterPort)),
        ],
    );
}
