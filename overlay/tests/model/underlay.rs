//! Decapsulation of packets from the underlay (table T in the `overlay::model` docs).

use overlay::model::{Reason, Verdict};

use crate::fabric::{CACHE, DB, NOBODY, WEB, deliver, drop, fabric, mac, received};
use crate::frames::{BROADCAST, advertisement, arp, fix_checksum, icmp6, lan_ipv4, patched, tunnelled, udp4, udp6};
use crate::lab;

const BETA: &str = "192.0.2.2";
const ALPHA: &str = "192.0.2.1";

#[test]
fn vxlan_packets_from_the_underlay_are_validated() {
    let to_web = mac(WEB).octets();
    let inner = udp4(to_web, DB, lan_ipv4(6), 2000, 8);
    let from_beta = |inner: &[u8]| tunnelled(BETA, ALPHA, 8, 7, inner);
    let good = from_beta(&inner);
    let good6 = tunnelled("2001:db8::3", "2001:db8::1", 8, 7, &inner);
    let inner_of_cache = udp4(to_web, CACHE, lan_ipv4(7), 2000, 8);
    let ra = patched(&icmp6(to_web, "fd00::6", 134, &[0; 8]), &[(11, 6)]);
    let na = patched(
        &advertisement("fd00::6", "fd00::6"),
        &[(0, 2), (1, 0), (2, 0), (5, 5), (11, 6)],
    );
    let spoof = patched(
        &advertisement("fd00::6", "fd00::7"),
        &[(0, 2), (1, 0), (2, 0), (5, 5), (11, 6)],
    );
    let own_choice = patched(
        &advertisement("fd00::6", "fe80::77"),
        &[(0, 2), (1, 0), (2, 0), (5, 5), (11, 6)],
    );
    let inner6 = udp6(to_web, DB, "fd00::6", 2000, 8);
    let capable = patched(&inner, &[(15, 2), (25, inner[25] - 2)]);
    let marked = patched(&capable, &[(15, 3), (25, inner[25] - 3)]);
    let mut arp_inner = arp(to_web, 2, (DB, lan_ipv4(6)), lan_ipv4(5));
    arp_inner[11] = 6;
    let table = [
        (
            "T1 no host",
            tunnelled("192.0.2.9", ALPHA, 8, 7, &inner),
            drop(Reason::UnknownVtep),
        ),
        (
            "T1 a host without stations here",
            tunnelled("192.0.2.4", ALPHA, 8, 7, &inner),
            drop(Reason::UnknownVtep),
        ),
        (
            "T1 ourselves",
            tunnelled(ALPHA, ALPHA, 8, 7, &inner),
            drop(Reason::UnknownVtep),
        ),
        ("T2", patched(&good, &[(20, 0x20)]), drop(Reason::OuterFragment)),
        ("T2a", fix_checksum(patched(&good, &[(22, 0)])), drop(Reason::OuterTtl)),
        ("T2a over IPv6", patched(&good6, &[(21, 0)]), drop(Reason::OuterTtl)),
        ("T2b", patched(&good, &[(24, !good[24])]), drop(Reason::OuterChecksum)),
        (
            "T2b covers the reserved flag",
            patched(&good, &[(20, good[20] | 0x80)]),
            drop(Reason::OuterChecksum),
        ),
        (
            "T3 a partial VXLAN header",
            good[..14 + 20 + 8 + 7].to_vec(),
            drop(Reason::Truncated),
        ),
        (
            "T3 UDP length",
            patched(&good, &[(38, 0), (39, 15)]),
            drop(Reason::Truncated),
        ),
        ("T3 cut short", good[..good.len() - 1].to_vec(), drop(Reason::Truncated)),
        (
            "T3 IPv6 cut short",
            good6[..good6.len() - 1].to_vec(),
            drop(Reason::Truncated),
        ),
        (
            "T3a UDP is shorter",
            patched(&good, &[(39, good[39] - 1)]),
            drop(Reason::OuterLength),
        ),
        (
            "T3a UDP is longer",
            patched(&good, &[(39, good[39] + 1)]),
            drop(Reason::OuterLength),
        ),
        (
            "T3a IPv4 is shorter",
            fix_checksum(patched(&good, &[(17, good[17] - 1)])),
            drop(Reason::OuterLength),
        ),
        (
            "T3a IPv6 is shorter",
            patched(&good6, &[(19, good6[19] - 1)]),
            drop(Reason::OuterLength),
        ),
        (
            "trailing bytes after the IP packet",
            [&good[..], &[0; 3]].concat(),
            deliver("red", "web", &[&inner[..], &[0; 3]].concat()),
        ),
        ("T4", tunnelled(BETA, ALPHA, 0xf7, 7, &inner), drop(Reason::VxlanFlags)),
        (
            "T4 reserved bits",
            tunnelled(BETA, ALPHA, 0xff, 7, &inner),
            deliver("red", "web", &inner),
        ),
        (
            "T5 not in use",
            tunnelled(BETA, ALPHA, 8, 77, &inner),
            drop(Reason::UnknownVni),
        ),
        (
            "T5 zero",
            tunnelled(BETA, ALPHA, 8, 0, &inner),
            drop(Reason::UnknownVni),
        ),
        (
            "T5 reserved",
            tunnelled(BETA, ALPHA, 8, 0xff_ffff, &inner),
            drop(Reason::UnknownVni),
        ),
        ("T6", from_beta(&inner[..13]), drop(Reason::Truncated)),
        (
            "T7 nobody",
            from_beta(&udp4(to_web, NOBODY, lan_ipv4(6), 2000, 8)),
            drop(Reason::WrongVtep),
        ),
        (
            "T7 lives elsewhere",
            from_beta(&udp4(to_web, CACHE, lan_ipv4(7), 2000, 8)),
            drop(Reason::WrongVtep),
        ),
        (
            "T7 lives here",
            from_beta(&udp4(to_web, WEB, lan_ipv4(5), 2000, 8)),
            drop(Reason::WrongVtep),
        ),
        (
            "T7 in another domain",
            tunnelled(BETA, ALPHA, 8, 8, &inner),
            drop(Reason::WrongVtep),
        ),
        (
            "T7b an ARP reply for a known address",
            from_beta(&arp_inner),
            drop(Reason::Gratuitous),
        ),
        (
            "T7a VLAN",
            from_beta(&patched(&inner, &[(12, 0x81), (13, 0)])),
            drop(Reason::EtherType),
        ),
        ("T9", from_beta(&inner[..14 + 19]), drop(Reason::Truncated)),
        (
            "T9 version",
            from_beta(&patched(&inner, &[(14, 0x55)])),
            drop(Reason::Malformed),
        ),
        (
            "T10",
            from_beta(&udp4(to_web, DB, lan_ipv4(7), 2000, 8)),
            drop(Reason::WrongVtep),
        ),
        (
            "T10 ::",
            from_beta(&udp6(to_web, DB, "::", 2000, 8)),
            drop(Reason::WrongVtep),
        ),
        ("T11 RA", from_beta(&ra), drop(Reason::RogueServer)),
        (
            "T11 DHCP",
            from_beta(&udp4(to_web, DB, lan_ipv4(6), 68, 8)),
            drop(Reason::RogueServer),
        ),
        (
            "T12 for one",
            from_beta(&own_choice),
            deliver("red", "web", &own_choice),
        ),
        ("T12 for a known address", from_beta(&na), drop(Reason::Gratuitous)),
        (
            "T12 for another endpoint's address",
            from_beta(&spoof),
            drop(Reason::NeighbourSpoof),
        ),
        (
            "T16",
            from_beta(&udp4(mac(NOBODY).octets(), DB, lan_ipv4(6), 2000, 8)),
            drop(Reason::UnknownDestination),
        ),
        (
            "T17",
            from_beta(&udp4(mac(CACHE).octets(), DB, lan_ipv4(6), 2000, 8)),
            drop(Reason::NotHere),
        ),
        ("T19", tunnelled(BETA, ALPHA, 8, 9, &inner), drop(Reason::Policy)),
        ("T20", fix_checksum(patched(&good, &[(15, 3)])), drop(Reason::Ecn)),
        (
            "T20 capable",
            fix_checksum(patched(&from_beta(&capable), &[(15, 3)])),
            deliver("red", "web", &marked),
        ),
        ("T21", good.clone(), deliver("red", "web", &inner)),
        ("T21 IPv6", from_beta(&inner6), deliver("red", "web", &inner6)),
        (
            "T1 not the address family of the tunnel to that host",
            tunnelled("2001:db8::2", "2001:db8::1", 8, 7, &inner),
            drop(Reason::UnknownVtep),
        ),
        (
            "T21 over IPv6",
            tunnelled("2001:db8::3", "2001:db8::1", 8, 7, &inner_of_cache),
            deliver("red", "web", &inner_of_cache),
        ),
        ("not to us", tunnelled(BETA, "192.0.2.3", 8, 7, &inner), Verdict::Pass),
        ("another port", patched(&good, &[(37, 0)]), Verdict::Pass),
        ("not UDP", patched(&good, &[(23, 6)]), Verdict::Pass),
        ("a later fragment", patched(&good, &[(21, 1)]), Verdict::Pass),
        (
            "a VLAN",
            [&good[..12], &[0x81, 0, 0, 5], &good[12..]].concat(),
            Verdict::Pass,
        ),
        ("no UDP header", good[..14 + 20 + 7].to_vec(), Verdict::Pass),
        ("ARP", arp(BROADCAST, 1, (WEB, lan_ipv4(5)), lan_ipv4(6)), Verdict::Pass),
    ];
    let model = fabric();
    for (row, packet, expected) in table {
        assert_eq!(received(&model, lab::node("alpha"), &packet), expected, "{row}");
    }
    assert_eq!(received(&model, lab::node("zeta"), &good), Verdict::Pass);
}

#[test]
fn strict_host_drops_reserved_vxlan_bits() {
    let inner = udp4(mac(WEB).octets(), DB, lan_ipv4(6), 2000, 8);
    let good = tunnelled(BETA, ALPHA, 8, 7, &inner);
    let header = 14 + 20 + 8;
    for strict in [false, true] {
        let mut model = fabric();
        model.host_mut(lab::node("alpha")).unwrap().strict = strict;
        assert_eq!(
            received(&model, lab::node("alpha"), &good),
            deliver("red", "web", &inner),
            "a packet without reserved bits"
        );
        for (at, byte) in [(0, 0x88), (0, 0x09), (1, 1), (2, 1), (3, 0x80), (7, 1)] {
            let expected = if strict {
                drop(Reason::VxlanReserved)
            } else {
                deliver("red", "web", &inner)
            };
            let packet = patched(&good, &[(header + at, byte)]);
            assert_eq!(received(&model, lab::node("alpha"), &packet), expected, "byte {at}");
        }
    }
}
