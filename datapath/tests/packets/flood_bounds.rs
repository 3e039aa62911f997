//! Limits on flooding: egress and ingress policy, the sender's rate limit, and split horizon.

use datapath_common::{LIMIT_BROADCAST, Reason, Rule};
use etherparse::ArpOperation;

use crate::fixtures::{
    self, ALL_NODES, API, BROADCAST, DB, HOST_B, HOST_C_V4, RED, RED_DOMAIN, UNASSIGNED, UNSPECIFIED, VM, WEB,
    Workload, member, member_host,
};
use crate::floods::{
    ALL, ALL_WORKLOADS, MDNS, NODES, ONLY_B, ONLY_VM, Outcome, enable_flooding, expect, expect_from_tunnel,
    flood_harness, non_ip_frame, send, to,
};
use crate::frames::{
    CE, Tunnel, arp, ethernet, icmp6, link_option, neighbour, solicitation, udp4, udp4_ports, udp6, vlan,
};
use crate::rules::{ALLOW, DENY, set_rules};

#[test]
fn flooding_applies_egress_and_ingress_rules() {
    let mut harness = flood_harness();
    let set = [
        member(&WEB),
        datapath_common::FloodTarget {
            groups: crate::state::identity(65),
            ..member(&API)
        },
        member(&VM),
        member_host(HOST_B),
    ];
    harness.set_flood_targets(RED, fixtures::segment(RED_DOMAIN), &set);
    set_rules(&mut harness, &[ALLOW], &[Rule { subject: 65, ..DENY }, ALLOW]);
    let (outcome, _, drops) = send(&harness, "from_endpoint", "one receiver denies", &udp4(&WEB, &MDNS));
    assert_eq!(
        (outcome, drops),
        (Outcome::Copies(ONLY_VM | ONLY_B), vec![(API.endpoint, Reason::Policy)])
    );
    let inside = Tunnel::inbound(RED).by_b(&udp4(&DB, &MDNS));
    let (outcome, _, drops) = send(&harness, "from_underlay", "from a tunnel", &inside);
    assert_eq!(
        (outcome, drops),
        (Outcome::Copies(0b101), vec![(API.endpoint, Reason::Policy)])
    );

    set_rules(
        &mut harness,
        &[ALLOW],
        &[Rule {
            port_low: 53,
            port_high: 53,
            protocol: 17,
            ..ALLOW
        }],
    );
    expect(&harness, "to the port", &udp4(&WEB, &MDNS), Outcome::Copies(ALL));
    let (outcome, _, drops) = send(
        &harness,
        "from_endpoint",
        "to another",
        &udp4_ports(&WEB, &MDNS, (1, 54), b""),
    );
    let closed = vec![(API.endpoint, Reason::Policy), (VM.endpoint, Reason::Policy)];
    assert_eq!((outcome, drops), (Outcome::Copies(ONLY_B), closed));

    set_rules(&mut harness, &[DENY], &[ALLOW]);
    expect(
        &harness,
        "the sender's rules deny",
        &udp4(&WEB, &MDNS),
        Outcome::Dropped(Reason::Policy),
    );
    let (outcome, ..) = send(
        &harness,
        "from_underlay",
        "egress rules are enforced only on the sender's host",
        &inside,
    );
    assert_eq!(outcome, Outcome::Copies(0b111));
    // A broadcast frame with an endpoint's unicast IP address must not reach the other endpoints.
    set_rules(&mut harness, &[ALLOW], &[ALLOW]);
    for (what, somebody) in [("a namespace", API), ("a virtual machine", VM)] {
        let all = to(BROADCAST, somebody.v4, somebody.v6);
        for frame in [udp4(&WEB, &all), udp6(&WEB, &all)] {
            expect(&harness, what, &frame, Outcome::Dropped(Reason::DestinationAddress));
        }
        for frame in [udp4(&DB, &all), udp6(&DB, &all)] {
            expect_from_tunnel(&harness, what, &frame, Outcome::Dropped(Reason::DestinationAddress));
        }
    }
    set_rules(&mut harness, &[], &[]);
    expect(
        &harness,
        "not IP, where the default is to deny",
        &non_ip_frame(&WEB, BROADCAST),
        Outcome::Dropped(Reason::EtherType),
    );
    expect_from_tunnel(
        &harness,
        "the same from a tunnel",
        &non_ip_frame(&DB, BROADCAST),
        Outcome::Dropped(Reason::EtherType),
    );
}

#[test]
fn broadcast_storm_is_rate_limited() {
    let mut harness = flood_harness();
    enable_flooding(&mut harness);
    harness.exhaust(WEB.endpoint, LIMIT_BROADCAST);
    let unknown = arp(
        (WEB.mac, BROADCAST),
        ArpOperation::REQUEST,
        (WEB.mac, WEB.v4),
        ([0; 6], UNASSIGNED.v4),
    );
    let answer = arp(
        (WEB.mac, DB.mac),
        ArpOperation::REPLY,
        (WEB.mac, WEB.v4),
        (DB.mac, DB.v4),
    );
    let body = neighbour(0x60, WEB.v6, &[&link_option(2, WEB.mac)]);
    let advertised = icmp6((WEB.mac, DB.mac), (WEB.v6, DB.v6), 136, &body);
    for (what, frame) in [
        ("broadcast", udp4(&WEB, &ALL_WORKLOADS)),
        ("not IP", non_ip_frame(&WEB, BROADCAST)),
        ("unknown unicast", udp4(&WEB, &UNASSIGNED)),
        ("an ARP request", unknown),
        ("a neighbour solicitation", solicitation(&WEB, WEB.v6, UNASSIGNED.v6)),
        ("an ARP reply to a known endpoint", answer),
        ("a neighbour advertisement to a known endpoint", advertised),
    ] {
        expect(&harness, what, &frame, Outcome::Dropped(Reason::RateLimit));
    }
    let (outcome, ..) = send(&harness, "from_endpoint", "unicast", &udp4(&WEB, &API));
    assert!(matches!(outcome, Outcome::Unicast(..)), "{outcome:?}");
    let (outcome, ..) = send(
        &harness,
        "from_endpoint",
        "non-IP unicast",
        &non_ip_frame(&WEB, API.mac),
    );
    assert!(matches!(outcome, Outcome::Unicast(..)), "{outcome:?}");
    expect_from_tunnel(
        &harness,
        "other senders are not limited",
        &udp4(&DB, &ALL_WORKLOADS),
        Outcome::Copies(0b111),
    );
}

#[test]
fn tunnelled_bum_frames_reach_only_local_workloads() {
    let mut harness = flood_harness();
    let all_here = Outcome::Copies(0b111);
    for (what, frame) in [
        ("IPv4", udp4(&DB, &MDNS)),
        ("IPv6", udp6(&DB, &NODES)),
        ("not IP", non_ip_frame(&DB, BROADCAST)),
        (
            "without an address",
            icmp6((DB.mac, NODES.mac), (UNSPECIFIED, ALL_NODES), 143, &[0; 8]),
        ),
    ] {
        for (over, packet) in [
            ("IPv4", Tunnel::inbound(RED).by_b(&frame)),
            ("IPv6", Tunnel::inbound(RED).by_b6(&frame)),
        ] {
            let (outcome, out, drops) = send(&harness, "from_underlay", what, &packet);
            assert_eq!((&outcome, drops), (&all_here, vec![]), "{what} over {over}");
            assert_eq!(out[..frame.len()], frame, "{what} over {over}: as it was sent");
            assert!(
                out[frame.len()..].iter().all(|byte| *byte == 0),
                "{what} over {over}: padding"
            );
        }
    }
    let short = ethernet(DB.mac, BROADCAST, 0x8863, &[7; 2]);
    let (outcome, out, _) = send(&harness, "from_underlay", "short", &Tunnel::inbound(RED).by_b6(&short));
    assert_eq!((outcome, out), (all_here, [short, vec![0; 44]].concat()));
    let marked = Tunnel {
        ecn: CE,
        ..Tunnel::inbound(RED)
    };
    for (what, packet, reason) in [
        ("congested", marked.by_b(&udp4(&DB, &MDNS)), Reason::Ecn),
        (
            "from another host's MAC address",
            Tunnel::inbound(RED).over4(HOST_C_V4, fixtures::HERE_V4, &udp4(&DB, &MDNS)),
            Reason::WrongVtep,
        ),
        (
            "from another host's IP address",
            Tunnel::inbound(RED).by_b(&udp4(&Workload { v4: API.v4, ..DB }, &MDNS)),
            Reason::WrongVtep,
        ),
        (
            "a spanning tree BPDU",
            Tunnel::inbound(RED).by_b(&non_ip_frame(&DB, [1, 0x80, 0xc2, 0, 0, 0])),
            Reason::Multicast,
        ),
        (
            "with a tag",
            Tunnel::inbound(RED).by_b(&vlan(&DB, &ALL_WORKLOADS)),
            Reason::EtherType,
        ),
    ] {
        let (outcome, ..) = send(&harness, "from_underlay", what, &packet);
        assert_eq!(outcome, Outcome::Dropped(reason), "{what}");
    }
    expect_from_tunnel(
        &harness,
        "unknown unicast",
        &udp4(&DB, &UNASSIGNED),
        Outcome::Dropped(Reason::UnknownDestination),
    );
    enable_flooding(&mut harness);
    expect_from_tunnel(
        &harness,
        "unknown unicast, flooded",
        &udp4(&DB, &UNASSIGNED),
        Outcome::Copies(0b111),
    );
    expect_from_tunnel(
        &harness,
        "to an endpoint on another host",
        &udp4(&DB, &fixtures::UNREACHABLE),
        Outcome::Dropped(Reason::NotHere),
    );
}
