//! Geneve (RFC 8926) encapsulation and decapsulation.

use datapath_common::{Peer, Reason, SEGMENT_GENEVE, Segment, slot};

use crate::fate::{Fate, other_family, to_namespace};
use crate::fixtures::{
    self, API, DB, GENEVE, HERE_MAC, HERE_V4, HERE_V6, HOST_B, HOST_B_V4, HOST_B_V6, NEXT_HOP_MAC, RED, RED_DOMAIN, WEB,
};
use crate::frames::{CE, ECT_0, Tunnel, ip4, udp4, udp6};
use crate::harness::{Context, Harness, peer_b6};
use crate::outer::with_valid_checksum;

/// Switches red to Geneve.
fn geneve_harness(mut harness: Harness) -> Harness {
    let segment = Segment {
        flags: SEGMENT_GENEVE,
        ..fixtures::segment(RED_DOMAIN)
    };
    harness.segment(RED, segment);
    harness.bump_generation(slot::domain(RED_DOMAIN));
    harness
}

const HEADER: [u8; 4] = [0, 0, 0x65, 0x58];

/// A Geneve packet from host B, with the given first header word, options and inner frame.
fn geneve(header: [u8; 4], options: &[u8], inner: &[u8]) -> Vec<u8> {
    Tunnel {
        destination_port: GENEVE,
        ..Tunnel::inbound(RED)
    }
    .with(header, options)
    .by_b(inner)
}

/// The header's first word with this many bytes of options.
fn with_options(bytes: usize) -> [u8; 4] {
    [u8::try_from(bytes / 4).unwrap(), 0, 0x65, 0x58]
}

#[test]
fn encapsulates_without_options() {
    let mut harness = geneve_harness(Harness::new());
    for (what, frame) in [("IPv4", udp4(&WEB, &DB)), ("IPv6", udp6(&WEB, &DB))] {
        for fast in [0, 1] {
            let outcome = harness.fate("from_endpoint", what, &frame, Context::default());
            let Fate::Redirected(sent, 0) = outcome else {
                panic!("{what}: {outcome:?}")
            };
            let tunnel = Tunnel {
                link: (HERE_MAC, NEXT_HOP_MAC),
                port: u16::from_be_bytes([sent[34], sent[35]]),
                destination_port: GENEVE,
                ..Tunnel::inbound(RED)
            };
            assert_eq!(
                sent,
                tunnel.with(HEADER, &[]).over4(HERE_V4, HOST_B_V4, &frame),
                "{what}"
            );
            assert_eq!(harness.trace().fast, fast, "{what}");
        }
    }
    harness.peer(HOST_B, peer_b6());
    let frame = udp6(&WEB, &DB);
    let outcome = harness.fate("from_endpoint", "over IPv6", &frame, Context::default());
    let Fate::Redirected(sent, 0) = outcome else {
        panic!("{outcome:?}")
    };
    let tunnel = Tunnel {
        link: (HERE_MAC, NEXT_HOP_MAC),
        port: u16::from_be_bytes([sent[54], sent[55]]),
        flow_label: u32::from_be_bytes([0, sent[15] & 0xf, sent[16], sent[17]]),
        destination_port: GENEVE,
        ..Tunnel::inbound(RED)
    };
    assert_eq!(sent, tunnel.with(HEADER, &[]).over6(HERE_V6, HOST_B_V6, &frame));
    let Peer { mtu, .. } = peer_b6();
    assert!(sent.len() <= mtu as usize);
}

#[test]
fn decapsulates_and_skips_non_critical_options() {
    let harness = geneve_harness(Harness::on_devices());
    let (four, six) = (udp4(&DB, &API), udp6(&DB, &API));
    harness.table_cached(
        "from_underlay",
        vec![
            ("IPv4", geneve(HEADER, &[], &four), to_namespace(&four)),
            ("IPv6", geneve(HEADER, &[], &six), other_family(&six)),
        ],
    );
    let unknown = [&[1, 2, 3, 1, 9, 9, 9, 9][..], &[1, 2, 4, 0]].concat();
    let long: Vec<u8> = (0..63).flat_map(|_| [0, 1, 0x7f, 0]).collect();
    let longest = [&[0, 1, 2, 31][..], &[7; 124], &[0, 1, 2, 30], &[7; 120]].concat();
    harness.table(
        "from_underlay",
        vec![
            (
                "options that are not critical",
                geneve(with_options(12), &unknown, &four),
                to_namespace(&four),
            ),
            (
                "63 options",
                geneve(with_options(252), &long, &four),
                to_namespace(&four),
            ),
            (
                "two long options",
                geneve(with_options(252), &longest, &four),
                to_namespace(&four),
            ),
            (
                "reserved bits",
                geneve([0, 0x3f, 0x65, 0x58], &[], &four),
                to_namespace(&four),
            ),
            (
                "congestion",
                Tunnel {
                    ecn: CE,
                    destination_port: GENEVE,
                    ..Tunnel::inbound(RED)
                }
                .with(with_options(12), &unknown)
                .by_b(&ip4(&DB, &API, 17, ECT_0, &four[34..])),
                to_namespace(&ip4(&DB, &API, 17, CE, &four[34..])),
            ),
        ],
    );
}

#[test]
fn invalid_headers_are_dropped() {
    let harness = geneve_harness(Harness::on_devices());
    let inner = udp4(&DB, &API);
    let refused =
        |what, reason, header, options: &[u8]| (what, geneve(header, options, &inner), Fate::Dropped(reason, 0, 0));
    let critical = [1, 2, 0x83, 1, 9, 9, 9, 9];
    let beyond = [1, 2, 3, 2, 9, 9, 9, 9];
    let cut = geneve([63, 0, 0x65, 0x58], &[], &inner[..20]);
    harness.table(
        "from_underlay",
        vec![
            refused("version 1", Reason::GeneveVersion, [0x40, 0, 0x65, 0x58], &[]),
            refused(
                "version 1 comes before O",
                Reason::GeneveVersion,
                [0x40, 0x80, 0x65, 0x58],
                &[],
            ),
            refused("O", Reason::GeneveControl, [0, 0x80, 0x65, 0x58], &[]),
            refused("C", Reason::GeneveOption, [0, 0x40, 0x65, 0x58], &[]),
            refused("a critical option", Reason::GeneveOption, with_options(8), &critical),
            refused(
                "a critical option behind another",
                Reason::GeneveOption,
                with_options(12),
                &[&[1, 2, 3, 0][..], &critical].concat(),
            ),
            refused(
                "an option longer than the options area",
                Reason::GeneveOption,
                with_options(8),
                &beyond,
            ),
            refused("another protocol", Reason::GeneveProtocol, [0, 0, 0x08, 0], &[]),
            refused(
                "options come before the protocol",
                Reason::GeneveOption,
                [2, 0, 0x08, 0],
                &critical,
            ),
            (
                "options beyond the packet",
                cut,
                Fate::Dropped(Reason::GeneveOption, 0, 0),
            ),
        ],
    );
}

#[test]
fn segment_accepts_only_its_own_encapsulation() {
    let mut harness = geneve_harness(Harness::on_devices());
    let inner = udp4(&DB, &API);
    let unknown_vni = Fate::Dropped(Reason::UnknownVni, 0, 0);
    let (vxlan, geneve) = (Tunnel::inbound(RED).by_b(&inner), geneve(HEADER, &[], &inner));
    harness.table_cached("from_underlay", vec![("Geneve", geneve.clone(), to_namespace(&inner))]);
    harness.table(
        "from_underlay",
        vec![("VXLAN of the same flow", vxlan.clone(), unknown_vni.clone())],
    );
    harness.segment(RED, fixtures::segment(RED_DOMAIN));
    harness.bump_generation(slot::domain(RED_DOMAIN));
    harness.table_cached("from_underlay", vec![("VXLAN", vxlan, to_namespace(&inner))]);
    harness.table("from_underlay", vec![("Geneve of the same flow", geneve, unknown_vni)]);
}

/// Truncates an IPv4 tunnel packet and adjusts its outer length fields to match.
fn shortened(packet: &[u8], length: usize) -> Vec<u8> {
    let mut packet = packet[..length].to_vec();
    for (field, before) in [(16, 14), (38, 34)] {
        packet[field..field + 2].copy_from_slice(&u16::try_from(length - before).unwrap().to_be_bytes());
    }
    with_valid_checksum(packet)
}

#[test]
fn truncated_packets_are_never_forwarded() {
    let harness = geneve_harness(Harness::new());
    let inner = udp4(&DB, &API);
    let frame = geneve(with_options(8), &[1, 2, 3, 1, 9, 9, 9, 9], &inner);
    for length in 34..frame.len() {
        let what = format!("{length} bytes");
        let outcome = harness.fate("from_underlay", &what, &frame[..length], Context::default());
        let expected = match length - 34 {
            ..8 => Fate::Passed,
            _ => Fate::Dropped(Reason::Truncated, 0, 0),
        };
        assert_eq!(outcome, expected, "{what}");
    }
    for length in 42..frame.len() {
        let what = format!("{length} bytes, with matching outer lengths");
        let outcome = harness.fate("from_underlay", &what, &shortened(&frame, length), Context::default());
        let expected = match length - 42 {
            ..8 => Fate::Dropped(Reason::Truncated, 0, 0),
            8..16 => Fate::Dropped(Reason::GeneveOption, 0, 0),
            _ => Fate::Dropped(Reason::Truncated, RED_DOMAIN, 0),
        };
        assert_eq!(outcome, expected, "{what}");
    }
}
