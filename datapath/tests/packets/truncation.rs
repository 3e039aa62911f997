//! Truncates valid frames at every length and checks that none is forwarded.

use datapath_common::Reason;

use crate::fate::{Fate, dropped};
use crate::fixtures::{API, BROADCAST, DB, RED, WEB};
use crate::frames::{Tunnel, arp, solicitation, tcp4, udp4, udp6};
use crate::harness::{Context, Harness};

/// The minimum frame size that `BPF_PROG_TEST_RUN` accepts for the frame's EtherType.
fn min_frame_size(frame: &[u8]) -> usize {
    match frame[12..14] {
        [0x08, 0x00] => 34,
        [0x86, 0xdd] => 54,
        _ => 14,
    }
}

#[test]
fn truncated_workload_frames_are_dropped() {
    let harness = Harness::new();
    let who_has = arp(
        (WEB.mac, BROADCAST),
        etherparse::ArpOperation::REQUEST,
        (WEB.mac, WEB.v4),
        ([0; 6], DB.v4),
    );
    for (what, frame) in [
        ("UDP over IPv4", udp4(&WEB, &API)),
        ("UDP over IPv6 to another host", udp6(&WEB, &DB)),
        ("TCP over IPv4 to another host", tcp4(&WEB, &DB, b"GET /")),
        ("ARP", who_has),
        ("a neighbour solicitation", solicitation(&WEB, WEB.v6, DB.v6)),
    ] {
        for length in 14..frame.len() {
            let what = format!("{length} bytes of {what}");
            if length < min_frame_size(&frame) {
                harness
                    .run("from_endpoint", &frame[..length], Context::default())
                    .expect_err(&what);
                continue;
            }
            let outcome = harness.fate("from_endpoint", &what, &frame[..length], Context::default());
            assert_eq!(outcome, dropped(Reason::Truncated), "{what}");
        }
    }
}

#[test]
fn truncated_tunnel_packets_are_never_delivered() {
    let harness = Harness::new();
    let tunnel = Tunnel::inbound(RED);
    for (what, frame, udp) in [
        ("IPv4 in IPv4", tunnel.by_b(&udp4(&DB, &API)), 34),
        ("IPv6 in IPv4", tunnel.by_b(&udp6(&DB, &API)), 34),
        ("IPv4 in IPv6", tunnel.by_b6(&udp4(&DB, &API)), 54),
        ("IPv6 in IPv6", tunnel.by_b6(&udp6(&DB, &API)), 54),
    ] {
        for length in 14..frame.len() {
            let what = format!("{length} bytes of {what}");
            if length < min_frame_size(&frame) {
                harness
                    .run("from_underlay", &frame[..length], Context::default())
                    .expect_err(&what);
                continue;
            }
            let outcome = harness.fate("from_underlay", &what, &frame[..length], Context::default());
            let expected = match length - udp {
                // Without a complete UDP header, the packet is not recognized as a tunnel packet.
                ..8 => Fate::Passed,
                // The frame is shorter than the outer IP header's length.
                _ => Fate::Dropped(Reason::Truncated, 0, 0),
            };
            assert_eq!(outcome, expected, "{what}");
        }
    }
}
