//! ARP and neighbour discovery from a workload (tables A and N in the `overlay::model` docs).

use std::net::Ipv6Addr;

use overlay::model::{Ingress, Reason, Verdict};

use crate::fabric::{DB, HOST_SIDE, LINK_LOCAL, WEB, drop, fabric, mac, sent, web};
use crate::frames::{BROADCAST, advertisement, arp, lan_ipv4, patched, solicitation, with_extension_headers};

#[test]
fn workload_arp_is_validated_and_answered() {
    let request = arp(BROADCAST, 1, (WEB, lan_ipv4(5)), lan_ipv4(6));
    let table = [
        ("A1", request[..41].to_vec(), drop(Reason::Truncated)),
        ("A2 hardware", patched(&request, &[(15, 6)]), drop(Reason::Malformed)),
        ("A2 protocol", patched(&request, &[(16, 0x86)]), drop(Reason::Malformed)),
        (
            "A2 hardware length",
            patched(&request, &[(18, 255)]),
            drop(Reason::Malformed),
        ),
        (
            "A2 protocol length",
            patched(&request, &[(19, 2)]),
            drop(Reason::Malformed),
        ),
        ("A2 operation", patched(&request, &[(21, 3)]), drop(Reason::Malformed)),
        (
            "A3",
            arp(BROADCAST, 1, (DB, lan_ipv4(5)), lan_ipv4(6)),
            drop(Reason::NeighbourSpoof),
        ),
        (
            "A4",
            arp(BROADCAST, 1, (WEB, lan_ipv4(6)), lan_ipv4(7)),
            drop(Reason::NeighbourSpoof),
        ),
        (
            "A4 answer",
            arp(mac(DB).octets(), 2, (WEB, lan_ipv4(7)), lan_ipv4(6)),
            drop(Reason::NeighbourSpoof),
        ),
        (
            "A4 answer for nobody",
            arp(BROADCAST, 2, (WEB, [0; 4]), lan_ipv4(6)),
            drop(Reason::NeighbourSpoof),
        ),
        (
            "A5 answer",
            arp(BROADCAST, 2, (WEB, lan_ipv4(5)), lan_ipv4(6)),
            drop(Reason::Gratuitous),
        ),
        (
            "A5 announcement",
            arp(BROADCAST, 1, (WEB, lan_ipv4(5)), lan_ipv4(5)),
            drop(Reason::Gratuitous),
        ),
        (
            "A6 probe",
            arp(BROADCAST, 1, (WEB, [0; 4]), lan_ipv4(5)),
            drop(Reason::DadProbe),
        ),
        (
            "A7 nobody",
            arp(BROADCAST, 1, (WEB, lan_ipv4(5)), lan_ipv4(77)),
            drop(Reason::UnknownNeighbour),
        ),
        (
            "A7 the gateway",
            arp(BROADCAST, 1, (WEB, lan_ipv4(5)), lan_ipv4(1)),
            drop(Reason::UnknownNeighbour),
        ),
        (
            "P4 to the host",
            arp(mac(HOST_SIDE).octets(), 1, (WEB, lan_ipv4(5)), lan_ipv4(6)),
            drop(Reason::HostLink),
        ),
    ];
    let model = fabric();
    for (row, frame, expected) in table {
        assert_eq!(sent(&model, &web("red"), &frame), expected, "{row}");
    }
    for (requester, to) in [
        (lan_ipv4(5), BROADCAST),
        ([0; 4], BROADCAST),
        (lan_ipv4(5), mac(DB).octets()),
    ] {
        let frame = arp(to, 1, (WEB, requester), lan_ipv4(6));
        let Verdict::Reply(reply) = sent(&model, &web("red"), &frame) else {
            panic!("{requester:?}")
        };
        let seen = etherparse::SlicedPacket::from_ethernet(&reply).unwrap();
        let Some(etherparse::NetSlice::Arp(seen)) = seen.net else {
            panic!("{seen:?}")
        };
        assert_eq!(
            (&reply[..6], &reply[6..12]),
            (&mac(WEB).octets()[..], &mac(DB).octets()[..])
        );
        assert_eq!(seen.operation(), etherparse::ArpOperation::REPLY);
        assert_eq!(
            (seen.sender_hw_addr(), seen.sender_protocol_addr()),
            (&mac(DB).octets()[..], &lan_ipv4(6)[..])
        );
        assert_eq!(
            (seen.target_hw_addr(), seen.target_protocol_addr()),
            (&mac(WEB).octets()[..], &requester[..])
        );
        assert_eq!(reply.len(), 42);
    }
}

#[test]
fn workload_neighbour_discovery_is_validated() {
    let good = solicitation("fd00::5", "fd00::6");
    let host = mac(HOST_SIDE).link_local().to_string();
    let table = [
        ("N1 hop limit", patched(&good, &[(21, 254)]), drop(Reason::Malformed)),
        ("N1 code", patched(&good, &[(55, 1)]), drop(Reason::Malformed)),
        (
            "N1 behind options",
            with_extension_headers(&good, 60, 1),
            drop(Reason::Malformed),
        ),
        (
            "N1 in a fragment",
            patched(&with_extension_headers(&good, 44, 1), &[(56, 0), (57, 1)]),
            drop(Reason::Malformed),
        ),
        ("N2", patched(&good, &[(19, 23)]), drop(Reason::Truncated)),
        ("N3", solicitation("fd00::5", "ff02::1"), drop(Reason::Malformed)),
        ("N4", advertisement("fd00::5", "fd00::5"), drop(Reason::Gratuitous)),
        (
            "N4 link-local",
            advertisement(LINK_LOCAL, LINK_LOCAL),
            drop(Reason::Gratuitous),
        ),
        ("N5", advertisement("fd00::5", "fd00::6"), drop(Reason::NeighbourSpoof)),
        ("N6 probe", solicitation("::", "fd00::5"), drop(Reason::DadProbe)),
        (
            "N6 probe of the link-local one",
            solicitation("::", LINK_LOCAL),
            drop(Reason::DadProbe),
        ),
        ("N6 own", solicitation("fd00::5", LINK_LOCAL), drop(Reason::DadProbe)),
        ("N7", solicitation(LINK_LOCAL, &host), drop(Reason::HostLink)),
        (
            "N8",
            solicitation("fd00::5", "fd00::77"),
            drop(Reason::UnknownNeighbour),
        ),
        ("P9", solicitation("fd00::6", "fd00::7"), drop(Reason::SourceAddress)),
    ];
    let model = fabric();
    for (row, frame, expected) in table {
        assert_eq!(sent(&model, &web("red"), &frame), expected, "{row}");
    }
    let tap = Ingress {
        host_mac: None,
        ..web("red")
    };
    let asked = sent(&model, &tap, &solicitation(LINK_LOCAL, &host));
    assert!(
        matches!(asked, Verdict::Flood { .. }),
        "an unknown link-local target must be flooded: {asked:?}"
    );
}

#[test]
fn generated_neighbour_advertisements_are_correct() {
    let model = fabric();
    let all_nodes = ([0x33, 0x33, 0, 0, 0, 1], "ff02::1".parse::<Ipv6Addr>().unwrap(), 0x20);
    let to_requester = |address: &str| (mac(WEB).octets(), address.parse::<Ipv6Addr>().unwrap(), 0x60);
    let table = [
        ("fd00::5", "fd00::6", to_requester("fd00::5")),
        (LINK_LOCAL, "fe80::ff:fe00:6", to_requester(LINK_LOCAL)),
        ("::", "fd00::6", all_nodes),
    ];
    for (requester, target, (to_mac, to, flags)) in table {
        let verdict = sent(&model, &web("red"), &solicitation(requester, target));
        let Verdict::Reply(reply) = verdict else {
            panic!("{requester} {target}: {verdict:?}")
        };
        let seen = etherparse::SlicedPacket::from_ethernet(&reply).unwrap();
        let (Some(etherparse::NetSlice::Ipv6(ip)), Some(etherparse::TransportSlice::Icmpv6(icmp))) =
            (&seen.net, &seen.transport)
        else {
            panic!("{seen:?}")
        };
        let target: Ipv6Addr = target.parse().unwrap();
        let header = ip.header();
        assert_eq!((&reply[..6], &reply[6..12]), (&to_mac[..], &mac(DB).octets()[..]));
        assert_eq!(
            (header.source_addr(), header.destination_addr(), header.hop_limit()),
            (target, to, 255)
        );
        assert!(icmp.is_checksum_valid(header.source(), header.destination()));
        assert_eq!(
            (icmp.type_u8(), icmp.code_u8(), icmp.bytes5to8()),
            (136, 0, [flags, 0, 0, 0])
        );
        assert_eq!(
            icmp.payload(),
            [&target.octets()[..], &[2, 1], &mac(DB).octets()].concat()
        );
    }
}
