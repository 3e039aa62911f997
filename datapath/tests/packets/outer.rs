//! Validation of the outer headers of tunnel packets: which anomalies are dropped, and which are ignored.

use aya::maps::{MapData, PerCpuHashMap};
use datapath_common::{AUDIT_VXLAN_RESERVED, Count, KERNEL_STRICT, MemberKey, Reason, Settings};

use crate::fate::{Fate, other_family, to_namespace};
use crate::fixtures::{self, API, DB, HERE_V4, HERE_V6, RED, RED_DOMAIN};
use crate::frames::{Tunnel, udp4, udp6, with_ttl};
use crate::harness::{Context, Harness};

/// Field offsets in tunnel packets over IPv4 without options, and over IPv6.
const TOTAL_LENGTH: usize = 16;
const TTL: usize = 22;
const CHECKSUM: usize = 24;
const UDP_LENGTH4: usize = 38;
const PAYLOAD_LENGTH: usize = 18;
const HOP_LIMIT: usize = 21;
const UDP_LENGTH6: usize = 58;
const VXLAN4: usize = 42;
const VXLAN6: usize = 62;

fn unattributed(reason: Reason) -> Fate {
    Fate::Dropped(reason, 0, 0)
}

fn over4() -> Vec<u8> {
    Tunnel::inbound(RED).by_b(&udp4(&DB, &API))
}

fn over6() -> Vec<u8> {
    Tunnel::inbound(RED).by_b6(&udp6(&DB, &API))
}

/// Recomputes the IPv4 header checksum.
pub(crate) fn with_valid_checksum(packet: Vec<u8>) -> Vec<u8> {
    with_ttl(&packet, packet[TTL])
}

/// Modifies the 16-bit field at offset `at`.
fn with(mut packet: Vec<u8>, at: usize, change: impl Fn(u16) -> u16) -> Vec<u8> {
    let field = &mut packet[at..at + 2];
    let number = change(u16::from_be_bytes([field[0], field[1]]));
    field.copy_from_slice(&number.to_be_bytes());
    packet
}

fn with_byte(mut packet: Vec<u8>, at: usize, byte: u8) -> Vec<u8> {
    packet[at] = byte;
    packet
}

/// Packets with valid inner frames and invalid outer headers, each with its expected drop.
fn invalid_packets() -> Vec<(&'static str, Vec<u8>, Fate)> {
    let ttl = with_valid_checksum(with_byte(over4(), TTL, 0));
    let shorter = with_valid_checksum(with(over4(), TOTAL_LENGTH, |length| length - 1));
    let none = with_valid_checksum(with(over4(), TOTAL_LENGTH, |_| 10));
    let beyond = with_valid_checksum(with(
        with(over4(), TOTAL_LENGTH, |length| length + 1),
        UDP_LENGTH4,
        |length| length + 1,
    ));
    let beyond6 = with(
        with(over6(), PAYLOAD_LENGTH, |length| length + 1),
        UDP_LENGTH6,
        |length| length + 1,
    );
    vec![
        ("TTL 0", ttl, unattributed(Reason::OuterTtl)),
        (
            "hop limit 0",
            with_byte(over6(), HOP_LIMIT, 0),
            unattributed(Reason::OuterTtl),
        ),
        (
            "a wrong checksum",
            with(over4(), CHECKSUM, |sum| sum ^ 0x100),
            unattributed(Reason::OuterChecksum),
        ),
        (
            "a flipped bit without a checksum update",
            with_byte(over4(), 15, 1),
            unattributed(Reason::OuterChecksum),
        ),
        (
            "UDP longer than IP",
            with(over4(), UDP_LENGTH4, |length| length + 1),
            unattributed(Reason::OuterLength),
        ),
        (
            "UDP shorter than IP",
            with(over4(), UDP_LENGTH4, |length| length - 1),
            unattributed(Reason::OuterLength),
        ),
        ("IP shorter than UDP", shorter, unattributed(Reason::OuterLength)),
        ("IP shorter than its header", none, unattributed(Reason::OuterLength)),
        (
            "UDP longer than IPv6",
            with(over6(), UDP_LENGTH6, |length| length + 1),
            unattributed(Reason::OuterLength),
        ),
        (
            "IPv6 shorter than UDP",
            with(over6(), PAYLOAD_LENGTH, |length| length - 1),
            unattributed(Reason::OuterLength),
        ),
        ("IP that ends behind the frame", beyond, unattributed(Reason::Truncated)),
        (
            "IPv6 that ends behind the frame",
            beyond6,
            unattributed(Reason::Truncated),
        ),
    ]
}

#[test]
fn invalid_outer_headers_are_dropped_with_their_reason() {
    let harness = Harness::on_devices();
    harness.table("from_underlay", invalid_packets());
}

#[test]
fn cached_flow_does_not_bypass_outer_checks() {
    let harness = Harness::new();
    harness.table_cached(
        "from_underlay",
        vec![
            ("over IPv4", over4(), to_namespace(&udp4(&DB, &API))),
            ("over IPv6", over6(), to_namespace(&udp6(&DB, &API))),
        ],
    );
    harness.table("from_underlay", invalid_packets());
}

#[test]
fn outer_checksum_covers_ip_options() {
    let harness = Harness::on_devices();
    let inner = udp4(&DB, &API);
    let mut packet = over4();
    packet[14] = 0x47;
    packet.splice(34..34, [1, 1, 1, 1, 1, 1, 1, 0]);
    let right = with_valid_checksum(with(packet, TOTAL_LENGTH, |length| length + 8));
    let wrong = with_byte(right.clone(), 38, 0);
    harness.table(
        "from_underlay",
        vec![
            ("right", right, to_namespace(&inner)),
            ("wrong in the options", wrong, unattributed(Reason::OuterChecksum)),
        ],
    );
}

#[test]
fn martian_outer_source_is_unknown_vtep() {
    let harness = Harness::on_devices();
    let inner = udp4(&DB, &API);
    let four = [
        [0, 0, 0, 0],
        [127, 0, 0, 1],
        [224, 0, 0, 1],
        [240, 0, 0, 1],
        [255; 4],
        HERE_V4,
    ];
    let mut multicast = HERE_V6;
    multicast[..2].copy_from_slice(&[0xff, 2]);
    let mut loopback = [0; 16];
    loopback[15] = 1;
    let six = [
        [0; 16],
        loopback,
        multicast,
        datapath_common::mapped(fixtures::HOST_B_V4),
        HERE_V6,
    ];
    let tunnel = Tunnel::inbound(RED);
    let four = four.map(|source| ("over IPv4", tunnel.over4(source, HERE_V4, &inner)));
    let six = six.map(|source| ("over IPv6", tunnel.over6(source, HERE_V6, &inner)));
    for (what, packet) in four.into_iter().chain(six) {
        let source = format!("{what}: {:?}", &packet[26..42]);
        let outcome = harness.fate("from_underlay", &source, &packet, Context::default());
        assert_eq!(outcome, unattributed(Reason::UnknownVtep), "{source}");
    }
}

/// Reserved VXLAN bits (RFC 7348 section 5), as byte offset and mask.
const RESERVED: [(usize, u8); 6] = [(0, 0x80), (0, 0x01), (1, 0x40), (2, 1), (3, 0x80), (7, 1)];

fn reserved() -> Vec<(Vec<u8>, Fate)> {
    let bit = |packet: Vec<u8>, header: usize, (byte, bit): (usize, u8)| {
        let before = packet[header + byte];
        with_byte(packet, header + byte, before | bit)
    };
    let four = RESERVED.map(|at| (bit(over4(), VXLAN4, at), to_namespace(&udp4(&DB, &API))));
    let six = RESERVED.map(|at| (bit(over6(), VXLAN6, at), to_namespace(&udp6(&DB, &API))));
    four.into_iter().chain(six).collect()
}

/// The packet and byte counts of VXLAN packets whose reserved bits were ignored.
fn ignored(harness: &mut Harness) -> (u64, u64) {
    let map = harness.map("AUDITS");
    let map = PerCpuHashMap::<&mut MapData, MemberKey, Count>::try_from(map).unwrap();
    let Ok(counts) = map.get(&AUDIT_VXLAN_RESERVED, 0) else {
        return (0, 0);
    };
    let sum = |of: fn(&Count) -> u64| counts.iter().map(of).sum();
    (sum(|count| count.packets), sum(|count| count.bytes))
}

#[test]
fn reserved_bits_are_ignored_and_counted() {
    let mut harness = Harness::new();
    let plain = vec![
        ("over IPv4", over4(), to_namespace(&udp4(&DB, &API))),
        ("over IPv6", over6(), to_namespace(&udp6(&DB, &API))),
    ];
    harness.table_cached("from_underlay", plain);
    assert_eq!(
        ignored(&mut harness),
        (0, 0),
        "normal packets have no reserved bits set"
    );
    let mut expected = (0, 0);
    for (packet, outcome) in reserved() {
        for what in ["of a known flow", "again"] {
            assert_eq!(
                harness.fate("from_underlay", what, &packet, Context::default()),
                outcome
            );
            expected = (expected.0 + 1, expected.1 + packet.len() as u64);
            assert_eq!(ignored(&mut harness), expected, "{what}: {:02x?}", &packet[VXLAN4..]);
        }
    }
}

#[test]
fn strict_mode_drops_reserved_bits() {
    let mut harness = Harness::on_devices();
    let kernel = harness.kernel_flags() | KERNEL_STRICT;
    harness.settings(Settings {
        kernel,
        ..fixtures::settings()
    });
    let plain = vec![("nothing reserved", over4(), to_namespace(&udp4(&DB, &API)))];
    harness.table("from_underlay", plain);
    let rows = reserved();
    let rows = rows
        .into_iter()
        .map(|(packet, _)| ("reserved", packet, unattributed(Reason::VxlanReserved)));
    harness.table("from_underlay", rows.collect());
    assert_eq!(
        ignored(&mut harness),
        (0, 0),
        "dropped packets are not counted as ignored"
    );
}

#[test]
fn gso_packets_may_have_oversized_outer_lengths() {
    let harness = Harness::new();
    let context = Context {
        segment: 1000,
        ..Context::default()
    };
    // A length that does not fit in 16 bits is written as 0xffff, or as 0 in IPv6.
    let four = with_valid_checksum(with(with(over4(), TOTAL_LENGTH, |_| 0xffff), UDP_LENGTH4, |_| 0xffff));
    let six = with(with(over6(), PAYLOAD_LENGTH, |_| 0), UDP_LENGTH6, |_| 0xffff);
    for (what, packet) in [("IPv4", four), ("IPv6", six)] {
        let outcome = harness.fate("from_underlay", what, &packet, context);
        // Decapsulation may fail under `BPF_PROG_TEST_RUN`. It comes after the length checks, so they passed.
        let tried = Fate::Dropped(Reason::Kernel, RED_DOMAIN, API.endpoint);
        assert!(
            matches!(outcome, Fate::Redirected(..)) || outcome == tried,
            "{what}: {outcome:?}"
        );
    }
}

#[test]
fn padding_after_outer_packet_is_accepted() {
    let harness = Harness::on_devices();
    let inner = udp4(&DB, &API);
    let padded = |packet: Vec<u8>| [packet, vec![0; 4]].concat();
    let frame = padded(inner.clone());
    harness.table(
        "from_underlay",
        vec![
            ("over IPv4", padded(over4()), to_namespace(&frame)),
            (
                "over IPv6",
                padded(Tunnel::inbound(RED).by_b6(&inner)),
                other_family(&frame),
            ),
        ],
    );
}
