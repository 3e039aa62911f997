//! The `from_underlay` program: decapsulation and validation of tunnel packets.

use datapath_common::{Reason, Settings};

use crate::fate::{Fate, other_family, to_host_side, to_namespace};
use crate::fixtures::{
    self, ALL_NODES_MAC, API, BLUE, BLUE_DOMAIN, BROADCAST, DB, DENIED, DENIED_DOMAIN, HERE_V4, HERE_V6, HOST_B_V6,
    HOST_C_V4, RED, RED_DOMAIN, STRANGER_V4, STRANGER_V6, UNASSIGNED, UNREACHABLE, UNUSED_VNI, VM, WEB, Workload,
};
use crate::frames::{
    CE, ECT_0, ECT_1, NOT_ECT, Tunnel, ethernet, icmp6, ip4, ip6, neighbour, solicitation, udp4, udp4_ports, udp6,
    udp6_ports, vlan,
};
use crate::harness::Harness;

const IN: fn(u32) -> Tunnel = Tunnel::inbound;

fn red(reason: Reason) -> Fate {
    Fate::Dropped(reason, RED_DOMAIN, 0)
}

fn unattributed(reason: Reason) -> Fate {
    Fate::Dropped(reason, 0, 0)
}

#[test]
fn tunnel_packets_reach_local_workloads() {
    let harness = Harness::on_devices();
    let families = [
        (
            "IPv4",
            udp4 as fn(&Workload, &Workload) -> Vec<u8>,
            to_namespace as fn(&[u8]) -> Fate,
            other_family as _,
        ),
        ("IPv6", udp6, other_family, to_namespace as fn(&[u8]) -> Fate),
    ];
    for (family, inner, over4, over6) in families {
        let (namespace, tap) = (inner(&DB, &API), inner(&DB, &VM));
        let padded = [inner(&DB, &API), vec![0; 9]].concat();
        println!("{family} inside");
        harness.table(
            "from_underlay",
            vec![
                ("over IPv4 to a namespace", IN(RED).by_b(&namespace), over4(&namespace)),
                ("over IPv6 to a namespace", IN(RED).by_b6(&namespace), over6(&namespace)),
                ("over IPv4 to a tap", IN(RED).by_b(&tap), to_host_side(&tap)),
                ("over IPv6 to a tap", IN(RED).by_b6(&tap), to_host_side(&tap)),
                ("padded inside", IN(RED).by_b(&padded), over4(&padded)),
                ("the same address in blue", IN(BLUE).by_b(&namespace), over4(&namespace)),
                (
                    "reserved bits",
                    Tunnel { flags: 0xff, ..IN(RED) }.by_b(&namespace),
                    over4(&namespace),
                ),
            ],
        );
    }
}

#[test]
fn mixed_ip_versions_work_without_decap_l3() {
    let mut harness = Harness::on_devices();
    harness.settings(Settings {
        kernel: 0,
        ..fixtures::settings()
    });
    let (four, six) = (udp4(&DB, &API), udp6(&DB, &API));
    let short = udp4_ports(&DB, &API, (1, 2), b"x");
    let short_padded = [short.clone(), vec![0; 60 - short.len()]].concat();
    harness.table(
        "from_underlay",
        vec![
            ("IPv4 in IPv4", IN(RED).by_b(&four), to_namespace(&four)),
            ("IPv6 in IPv6", IN(RED).by_b6(&six), to_namespace(&six)),
            (
                "IPv6 in IPv4 goes by the host side",
                IN(RED).by_b(&six),
                to_host_side(&six),
            ),
            (
                "IPv4 in IPv6 goes by the host side",
                IN(RED).by_b6(&four),
                to_host_side(&four),
            ),
            (
                "a short one of these is padded",
                IN(RED).by_b6(&short),
                to_host_side(&short_padded),
            ),
        ],
    );
}

#[test]
fn non_tunnel_traffic_passes_to_the_host() {
    let mut harness = Harness::on_devices();
    let inner = udp4(&DB, &API);
    let host_b = Workload {
        v4: fixtures::HOST_B_V4,
        v6: HOST_B_V6,
        ..DB
    };
    let here = Workload {
        v4: HERE_V4,
        v6: HERE_V6,
        ..WEB
    };
    let mut later = IN(RED).by_b(&inner);
    later[20..22].copy_from_slice(&[0, 5]);
    let mut behind_options = vec![17, 0, 1, 4, 0, 0, 0, 0];
    behind_options.extend_from_slice(&IN(RED).by_b6(&inner)[54..]);
    harness.table(
        "from_underlay",
        vec![
            (
                "another port",
                Tunnel {
                    destination_port: 8472,
                    ..IN(RED)
                }
                .by_b(&inner),
                Fate::Passed,
            ),
            (
                "another port over IPv6",
                Tunnel {
                    destination_port: 8472,
                    ..IN(RED)
                }
                .by_b6(&inner),
                Fate::Passed,
            ),
            (
                "another address",
                IN(RED).over4(fixtures::HOST_B_V4, [192, 0, 2, 77], &inner),
                Fate::Passed,
            ),
            (
                "another address over IPv6",
                IN(RED).over6(HOST_B_V6, STRANGER_V6, &inner),
                Fate::Passed,
            ),
            (
                "TCP to that port",
                ip4(&host_b, &here, 6, 0, &[0x12, 0xb5].repeat(10)),
                Fate::Passed,
            ),
            ("a later fragment", later, Fate::Passed),
            (
                "behind an extension header",
                ip6(&host_b, &here, 60, 0, &behind_options),
                Fate::Passed,
            ),
            ("a tag", vlan(&host_b, &here), Fate::Passed),
            ("ARP", ethernet(DB.mac, BROADCAST, 0x0806, &[0; 28]), Fate::Passed),
            (
                "ICMP",
                ip4(&host_b, &here, 1, 0, &[8, 0, 0, 0, 0, 0, 0, 0]),
                Fate::Passed,
            ),
        ],
    );
    harness.settings(Settings {
        ipv4: [0; 16],
        ipv6: [0; 16],
        ..fixtures::settings()
    });
    harness.table(
        "from_underlay",
        vec![
            ("we have no IPv4 address", IN(RED).by_b(&inner), Fate::Passed),
            ("we have no IPv6 address", IN(RED).by_b6(&inner), Fate::Passed),
            (
                "we have no address, to none",
                IN(RED).over6(HOST_B_V6, [0; 16], &inner),
                Fate::Passed,
            ),
        ],
    );
}

#[test]
fn invalid_outer_headers_are_dropped() {
    let harness = Harness::on_devices();
    let inner = udp4(&DB, &API);
    let mut short = IN(RED).by_b(&inner);
    short[39] = 12;
    short[38] = 0;
    harness.table(
        "from_underlay",
        vec![
            (
                "from a stranger",
                IN(RED).over4(STRANGER_V4, HERE_V4, &inner),
                unattributed(Reason::UnknownVtep),
            ),
            (
                "from a stranger over IPv6",
                IN(RED).over6(STRANGER_V6, HERE_V6, &inner),
                unattributed(Reason::UnknownVtep),
            ),
            (
                "in fragments",
                Tunnel {
                    more_fragments: true,
                    ..IN(RED)
                }
                .by_b(&inner),
                unattributed(Reason::OuterFragment),
            ),
            (
                "without the I flag",
                Tunnel { flags: 0, ..IN(RED) }.by_b(&inner),
                unattributed(Reason::VxlanFlags),
            ),
            (
                "with other flags only",
                Tunnel { flags: 0xf7, ..IN(RED) }.by_b(&inner),
                unattributed(Reason::VxlanFlags),
            ),
            (
                "of a VNI not in use",
                IN(UNUSED_VNI).by_b(&inner),
                unattributed(Reason::UnknownVni),
            ),
            ("of VNI 0", IN(0).by_b(&inner), unattributed(Reason::UnknownVni)),
            (
                "a UDP length that ends in VXLAN",
                short,
                unattributed(Reason::Truncated),
            ),
            ("nothing inside", IN(RED).by_b(&[]), red(Reason::Truncated)),
            ("13 bytes inside", IN(RED).by_b(&inner[..13]), red(Reason::Truncated)),
        ],
    );
}

#[test]
fn invalid_inner_frames_are_dropped() {
    let harness = Harness::on_devices();
    let unassigned_source = Workload {
        mac: DB.mac,
        ..UNASSIGNED
    };
    let as_lost = Workload {
        v4: UNREACHABLE.v4,
        v6: UNREACHABLE.v6,
        ..DB
    };
    let disguised = Workload {
        v6: datapath_common::mapped(DB.v4),
        ..DB
    };
    let group = Workload {
        mac: ALL_NODES_MAC,
        v6: fixtures::ALL_NODES,
        ..API
    };
    let to_api = |reason| Fate::Dropped(reason, RED_DOMAIN, API.endpoint);
    let denied = |reason| Fate::Dropped(reason, DENIED_DOMAIN, API.endpoint);
    let mut version = udp4(&DB, &API);
    version[14] = 0x65;
    let hello = neighbour(0x20, API.v6, &[]);
    harness.table(
        "from_underlay",
        vec![
            (
                "a MAC that lives elsewhere",
                IN(RED).by_b(&udp4(&UNREACHABLE, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "a MAC that lives here",
                IN(RED).by_b(&udp4(&WEB, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "a MAC nobody has",
                IN(RED).by_b(&udp4(&UNASSIGNED, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "host B's MAC, from host C",
                IN(RED).over4(HOST_C_V4, HERE_V4, &udp4(&DB, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "an address that lives elsewhere",
                IN(RED).by_b(&udp4(&as_lost, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "an address nobody has",
                IN(RED).by_b(&udp6(&unassigned_source, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "an IPv4-mapped IPv6 source",
                IN(RED).by_b(&udp6(&disguised, &API)),
                red(Reason::WrongVtep),
            ),
            (
                "blue's VNI with a destination that exists only in red",
                IN(BLUE).by_b(&udp4(&DB, &VM)),
                Fate::Dropped(Reason::UnknownDestination, BLUE_DOMAIN, 0),
            ),
            (
                "to an unknown MAC address",
                IN(RED).by_b(&udp4(&DB, &UNASSIGNED)),
                red(Reason::UnknownDestination),
            ),
            (
                "to an endpoint on another host (split horizon)",
                IN(RED).by_b(&udp4(&DB, &UNREACHABLE)),
                red(Reason::NotHere),
            ),
            ("to itself", IN(RED).by_b(&udp4(&DB, &DB)), red(Reason::Martian)),
            ("to a group", IN(RED).by_b(&udp6(&DB, &group)), red(Reason::Multicast)),
            (
                "ARP",
                IN(RED).by_b(&ethernet(DB.mac, API.mac, 0x0806, &[0; 28])),
                red(Reason::Malformed),
            ),
            ("a tag", IN(RED).by_b(&vlan(&DB, &API)), red(Reason::EtherType)),
            ("the wrong version", IN(RED).by_b(&version), red(Reason::Malformed)),
            (
                "a solicitation in a segment without flood targets",
                IN(RED).by_b(&solicitation(&DB, DB.v6, API.v6)),
                red(Reason::Multicast),
            ),
            (
                "an advertisement of somebody else's address",
                IN(RED).by_b(&icmp6((DB.mac, API.mac), (DB.v6, API.v6), 136, &hello)),
                red(Reason::NeighbourSpoof),
            ),
            (
                "a router advertisement",
                IN(RED).by_b(&icmp6((DB.mac, API.mac), (DB.v6, API.v6), 134, &[0; 12])),
                red(Reason::RogueServer),
            ),
            (
                "a DHCP server",
                IN(RED).by_b(&udp4_ports(&DB, &API, (67, 68), b"offer")),
                red(Reason::RogueServer),
            ),
            (
                "a DHCPv6 server",
                IN(RED).by_b6(&udp6_ports(&DB, &API, (547, 546), b"reply")),
                red(Reason::RogueServer),
            ),
            (
                "denied by default",
                IN(DENIED).by_b(&udp4(&DB, &API)),
                denied(Reason::Policy),
            ),
            (
                "CE on a not-ECT packet",
                Tunnel { ecn: CE, ..IN(RED) }.by_b(&udp4(&DB, &API)),
                to_api(Reason::Ecn),
            ),
            (
                "CE on a not-ECT packet, IPv6",
                Tunnel { ecn: CE, ..IN(RED) }.by_b6(&udp6(&DB, &API)),
                to_api(Reason::Ecn),
            ),
        ],
    );
}

#[test]
fn outer_ecn_is_copied_to_inner_header() {
    let harness = Harness::on_devices();
    let payload = udp4(&DB, &API)[34..].to_vec();
    let four = |ecn| ip4(&DB, &API, 17, ecn, &payload);
    let six = |ecn| ip6(&DB, &API, 17, ecn, &payload);
    for (inner, outer, expected) in [
        (NOT_ECT, ECT_0, NOT_ECT),
        (NOT_ECT, ECT_1, NOT_ECT),
        (ECT_0, NOT_ECT, ECT_0),
        (ECT_0, ECT_1, ECT_1),
        (ECT_0, CE, CE),
        (ECT_1, ECT_0, ECT_1),
        (ECT_1, CE, CE),
        (CE, NOT_ECT, CE),
        (CE, CE, CE),
    ] {
        println!("{inner:02b} inside, {outer:02b} outside");
        let tunnel = Tunnel { ecn: outer, ..IN(RED) };
        harness.table(
            "from_underlay",
            vec![
                ("IPv4 in IPv4", tunnel.by_b(&four(inner)), to_namespace(&four(expected))),
                (
                    "IPv4 in IPv6",
                    tunnel.by_b6(&four(inner)),
                    other_family(&four(expected)),
                ),
                ("IPv6 in IPv4", tunnel.by_b(&six(inner)), other_family(&six(expected))),
                ("IPv6 in IPv6", tunnel.by_b6(&six(inner)), to_namespace(&six(expected))),
            ],
        );
    }
}

#[test]
fn removed_vtep_address_is_rejected() {
    let mut harness = Harness::on_devices();
    harness.remove_vtep(datapath_common::mapped(fixtures::HOST_B_V4));
    let inner = udp4(&DB, &API);
    harness.table(
        "from_underlay",
        vec![
            (
                "from the removed address",
                IN(RED).by_b(&inner),
                unattributed(Reason::UnknownVtep),
            ),
            ("from its other address", IN(RED).by_b6(&inner), other_family(&inner)),
        ],
    );
}
