//! Unknown unicast, non-IP unicast, and ARP and ND for addresses that the datapath does not know.

use datapath_common::{Reason, mapped};
use etherparse::ArpOperation;

use crate::fixtures::{
    self, ALL_NODES, ALL_NODES_MAC, API, BROADCAST, DB, DENIED, DENIED_DOMAIN, HOST_B, MARK, RED, RED_DOMAIN,
    UNASSIGNED, UNSPECIFIED, WEB, Workload, link_local,
};
use crate::floods::{
    ALL, ONLY_B, Outcome, decapsulate_for_b, enable_flooding, expect, expect_from_tunnel, flood_harness, non_ip_frame,
    send,
};
use crate::frames::{Tunnel, arp, icmp6, link_option, neighbour, solicitation, udp4};
use crate::harness::{Harness, peer_b6};
use crate::rules::{ALLOW, DENY, set_rules};

#[test]
fn unknown_unicast_is_flooded_only_if_enabled() {
    let mut harness = flood_harness();
    let unknown = Outcome::Dropped(Reason::UnknownDestination);
    expect(&harness, "IPv4", &udp4(&WEB, &UNASSIGNED), unknown);
    expect(
        &harness,
        "not IP",
        &non_ip_frame(&WEB, UNASSIGNED.mac),
        Outcome::Dropped(Reason::UnknownDestination),
    );
    enable_flooding(&mut harness);
    expect(
        &harness,
        "IPv4, flooded",
        &udp4(&WEB, &UNASSIGNED),
        Outcome::Copies(ALL),
    );
    expect(
        &harness,
        "not IP, flooded",
        &non_ip_frame(&WEB, UNASSIGNED.mac),
        Outcome::Copies(ALL),
    );
    let own = Workload {
        mac: WEB.mac,
        ..UNASSIGNED
    };
    expect(
        &harness,
        "to its own MAC",
        &udp4(&WEB, &own),
        Outcome::Dropped(Reason::UnknownDestination),
    );
    set_rules(&mut harness, &[ALLOW], &[DENY]);
    let (outcome, ..) = send(&harness, "from_endpoint", "rules apply", &udp4(&WEB, &UNASSIGNED));
    assert_eq!(outcome, Outcome::Copies(ONLY_B));
}

#[test]
fn non_ip_unicast_is_switched() {
    let mut harness = flood_harness();
    let near = non_ip_frame(&WEB, API.mac);
    expect(
        &harness,
        "to a workload here",
        &near,
        Outcome::Unicast(near.clone(), MARK),
    );
    let far = non_ip_frame(&WEB, DB.mac);
    let (outcome, out, _) = send(&harness, "from_endpoint", "to another host", &far);
    assert!(matches!(outcome, Outcome::Unicast(_, 0)), "{outcome:?}");
    assert_eq!(decapsulate_for_b(&out), far);
    harness.peer(HOST_B, peer_b6());
    let (_, out, _) = send(&harness, "from_endpoint", "to another host over IPv6", &far);
    assert_eq!(out[70..], far);
    let back = non_ip_frame(&DB, WEB.mac);
    for packet in [Tunnel::inbound(RED).by_b(&back), Tunnel::inbound(RED).by_b6(&back)] {
        let (outcome, ..) = send(&harness, "from_underlay", "from a tunnel", &packet);
        assert_eq!(outcome, Outcome::Unicast(back.clone(), MARK));
    }
    harness.port(Some(fixtures::port(DENIED, DENIED_DOMAIN)));
    expect(
        &harness,
        "where the default is to deny",
        &near,
        Outcome::Dropped(Reason::EtherType),
    );
    harness.port(Some(fixtures::port(RED, RED_DOMAIN)));
    harness.router();
    let router = non_ip_frame(&WEB, fixtures::ROUTER_MAC);
    expect(&harness, "to the router", &router, Outcome::Dropped(Reason::RouterPort));
}

/// An extra address that `DB` or `WEB` is allowed to use. The datapath does not answer ARP for it.
const EXTRA: [u8; 4] = [10, 0, 0, 200];

fn extra(harness: &mut Harness, owner: &Workload) {
    let owner = datapath_common::Neighbour {
        mac: owner.mac,
        flags: 0,
    };
    harness.prefix(RED, 4, mapped(EXTRA), 96 + 32, owner);
}

#[test]
fn arp_for_unknown_addresses_is_flooded_if_enabled() {
    let mut harness = flood_harness();
    let ask = |from: &Workload, target| {
        arp(
            (from.mac, BROADCAST),
            ArpOperation::REQUEST,
            (from.mac, from.v4),
            ([0; 6], target),
        )
    };
    let tell = |from: &Workload, to: [u8; 6]| {
        arp(
            (from.mac, to),
            ArpOperation::REPLY,
            (from.mac, EXTRA),
            (WEB.mac, WEB.v4),
        )
    };
    expect(
        &harness,
        "unknown",
        &ask(&WEB, EXTRA),
        Outcome::Dropped(Reason::UnknownNeighbour),
    );
    extra(&mut harness, &WEB);
    let (outcome, ..) = send(
        &harness,
        "from_endpoint",
        "the holder of an allowed address answers",
        &tell(&WEB, API.mac),
    );
    assert!(matches!(outcome, Outcome::Unicast(frame, _) if frame == tell(&WEB, API.mac)));
    enable_flooding(&mut harness);
    let question = ask(&WEB, EXTRA);
    let (outcome, out, _) = send(&harness, "from_endpoint", "unknown, flooded", &question);
    assert_eq!(outcome, Outcome::Copies(ALL));
    assert_eq!(decapsulate_for_b(&out), question);
    let own = arp(
        (WEB.mac, BROADCAST),
        ArpOperation::REQUEST,
        (WEB.mac, EXTRA),
        ([0; 6], EXTRA),
    );
    expect(
        &harness,
        "an announcement of an extra address",
        &own,
        Outcome::Copies(ALL),
    );
    let answer = tell(&WEB, DB.mac);
    let (outcome, out, _) = send(&harness, "from_endpoint", "an answer", &answer);
    assert!(matches!(outcome, Outcome::Unicast(_, 0)), "{outcome:?}");
    assert_eq!(decapsulate_for_b(&out), answer);
    extra(&mut harness, &DB);
    expect(
        &harness,
        "another's address",
        &tell(&WEB, DB.mac),
        Outcome::Dropped(Reason::NeighbourSpoof),
    );

    let padded = |frame: Vec<u8>| [frame, vec![0; 18]].concat();
    let answer = tell(&DB, WEB.mac);
    expect_from_tunnel(
        &harness,
        "a remote reply",
        &answer,
        Outcome::Unicast(padded(answer.clone()), MARK),
    );
    expect_from_tunnel(
        &harness,
        "a remote request",
        &ask(&DB, UNASSIGNED.v4),
        Outcome::Copies(0b111),
    );
    let probe = arp(
        (DB.mac, BROADCAST),
        ArpOperation::REQUEST,
        (DB.mac, [0; 4]),
        ([0; 6], UNASSIGNED.v4),
    );
    expect_from_tunnel(&harness, "a remote probe", &probe, Outcome::Copies(0b111));
    let wrong = Outcome::Dropped(Reason::WrongVtep);
    expect_from_tunnel(
        &harness,
        "of another's address",
        &ask(&Workload { v4: WEB.v4, ..DB }, UNASSIGNED.v4),
        wrong,
    );
    let forged = arp(
        (DB.mac, BROADCAST),
        ArpOperation::REQUEST,
        (API.mac, DB.v4),
        ([0; 6], UNASSIGNED.v4),
    );
    expect_from_tunnel(
        &harness,
        "of another's MAC",
        &forged,
        Outcome::Dropped(Reason::WrongVtep),
    );
    let reply = arp(
        (DB.mac, WEB.mac),
        ArpOperation::REPLY,
        (DB.mac, DB.v4),
        (WEB.mac, WEB.v4),
    );
    expect_from_tunnel(
        &harness,
        "a reply for a known address",
        &reply,
        Outcome::Dropped(Reason::Gratuitous),
    );
    expect_from_tunnel(&harness, "cut off", &answer[..41], Outcome::Dropped(Reason::Truncated));
}

#[test]
fn foreign_vtep_arp_and_nd_are_answered_by_workloads() {
    let harness = flood_harness();
    let question = arp(
        (DB.mac, BROADCAST),
        ArpOperation::REQUEST,
        (DB.mac, DB.v4),
        ([0; 6], WEB.v4),
    );
    expect_from_tunnel(&harness, "a remote request", &question, Outcome::Copies(0b111));
    let answer = |from: &Workload, to: &Workload| {
        arp(
            (from.mac, to.mac),
            ArpOperation::REPLY,
            (from.mac, from.v4),
            (to.mac, to.v4),
        )
    };
    let reply = answer(&WEB, &DB);
    let (outcome, out, _) = send(&harness, "from_endpoint", "the answer", &reply);
    assert!(matches!(outcome, Outcome::Unicast(_, 0)), "{outcome:?}");
    assert_eq!(decapsulate_for_b(&out), reply);
    let gratuitous = || Outcome::Dropped(Reason::Gratuitous);
    expect(&harness, "to one of this host", &answer(&WEB, &API), gratuitous());
    expect(
        &harness,
        "to nobody",
        &answer(
            &WEB,
            &Workload {
                mac: UNASSIGNED.mac,
                ..DB
            },
        ),
        gratuitous(),
    );
    let forged = answer(&Workload { v4: API.v4, ..WEB }, &DB);
    expect(
        &harness,
        "of another's address",
        &forged,
        Outcome::Dropped(Reason::NeighbourSpoof),
    );

    expect_from_tunnel(
        &harness,
        "a remote solicitation",
        &solicitation(&DB, DB.v6, WEB.v6),
        Outcome::Copies(0b111),
    );
    let advertised = |target, to: &Workload| {
        let body = neighbour(0x60, target, &[&link_option(2, WEB.mac)]);
        icmp6((WEB.mac, to.mac), (WEB.v6, to.v6), 136, &body)
    };
    let reply = advertised(WEB.v6, &DB);
    let (outcome, out, _) = send(&harness, "from_endpoint", "the advertisement", &reply);
    assert!(matches!(outcome, Outcome::Unicast(_, 0)), "{outcome:?}");
    assert_eq!(decapsulate_for_b(&out), reply);
    expect(&harness, "one to this host", &advertised(WEB.v6, &API), gratuitous());
    expect(
        &harness,
        "one of another's address",
        &advertised(API.v6, &DB),
        Outcome::Dropped(Reason::NeighbourSpoof),
    );
}

#[test]
fn nd_for_unknown_link_local_addresses_is_flooded() {
    let mut harness = flood_harness();
    let hidden = link_local([0x02, 0xff, 0xff, 0xff, 0xff, 0xff]);
    let question = solicitation(&WEB, WEB.v6, hidden);
    let (outcome, out, _) = send(&harness, "from_endpoint", "a link-local address", &question);
    assert_eq!(outcome, Outcome::Copies(ALL));
    assert_eq!(decapsulate_for_b(&out), question);
    expect(
        &harness,
        "duplicate address detection",
        &solicitation(&WEB, UNSPECIFIED, hidden),
        Outcome::Copies(ALL),
    );
    let unknown = solicitation(&WEB, WEB.v6, UNASSIGNED.v6);
    expect(
        &harness,
        "another address",
        &unknown,
        Outcome::Dropped(Reason::UnknownNeighbour),
    );
    let advertise = |from: &Workload, mac, to, target| {
        icmp6(
            (from.mac, mac),
            (from.v6, to),
            136,
            &neighbour(0x60, target, &[&link_option(2, from.mac)]),
        )
    };
    let answer = advertise(&WEB, DB.mac, DB.v6, hidden);
    let (outcome, out, _) = send(&harness, "from_endpoint", "an answer", &answer);
    assert!(matches!(outcome, Outcome::Unicast(_, 0)), "{outcome:?}");
    assert_eq!(decapsulate_for_b(&out), answer);
    let defence = advertise(&WEB, ALL_NODES_MAC, ALL_NODES, hidden);
    expect(&harness, "defending the address", &defence, Outcome::Copies(ALL));
    let here = advertise(&WEB, API.mac, API.v6, hidden);
    expect(
        &harness,
        "an answer to a workload here",
        &here,
        Outcome::Unicast(here.clone(), MARK),
    );
    let spoof = advertise(&WEB, API.mac, API.v6, link_local(DB.mac));
    expect(
        &harness,
        "of another's",
        &spoof,
        Outcome::Dropped(Reason::NeighbourSpoof),
    );

    let asked = solicitation(&DB, DB.v6, hidden);
    expect_from_tunnel(&harness, "a remote solicitation", &asked, Outcome::Copies(0b111));
    expect_from_tunnel(
        &harness,
        "remote duplicate address detection",
        &solicitation(&DB, UNSPECIFIED, hidden),
        Outcome::Copies(0b111),
    );
    let answer = advertise(&DB, WEB.mac, WEB.v6, hidden);
    let packet = Tunnel::inbound(RED).by_b(&answer);
    assert_eq!(
        send(&harness, "from_underlay", "a remote advertisement", &packet).0,
        Outcome::Unicast(answer, MARK)
    );
    let spoof = advertise(&DB, WEB.mac, WEB.v6, link_local(API.mac));
    expect_from_tunnel(
        &harness,
        "of another's address",
        &spoof,
        Outcome::Dropped(Reason::NeighbourSpoof),
    );
    let known = advertise(&DB, WEB.mac, WEB.v6, DB.v6);
    expect_from_tunnel(
        &harness,
        "an advertisement of a known address",
        &known,
        Outcome::Dropped(Reason::Gratuitous),
    );
    enable_flooding(&mut harness);
    expect(&harness, "another address, flooded", &unknown, Outcome::Copies(ALL));
}
