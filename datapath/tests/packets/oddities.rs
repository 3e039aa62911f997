//! Invalid addresses, TCP flags and headers, and the handling of fragments.

use datapath_common::{FragmentState, Neighbour, Reason, mapped};

use crate::fate::{Fate, dropped, to_namespace};
use crate::fixtures::{API, BROADCAST, DB, RED, RED_DOMAIN, WEB, Workload};
use crate::frames::{Tunnel, echo6, icmp_error, ip4, ip6, tcp4, tcp4_flags, tcp6, udp4, udp4_ports, udp6};
use crate::harness::{Context, Harness};

/// An IPv4 fragment. `more` is the More Fragments flag, and `at` the offset in bytes.
pub(crate) fn fragment4(from: &Workload, to: &Workload, protocol: u8, more: bool, at: u16, payload: &[u8]) -> Vec<u8> {
    let mut frame = ip4(from, to, protocol, 0, payload);
    let word = (u16::from(more) << 13) | (at / 8);
    frame[20..22].copy_from_slice(&word.to_be_bytes());
    frame
}

/// An IPv6 fragment from `WEB`, like [`fragment4`].
fn fragment6(to: &Workload, protocol: u8, more: bool, at: u16, identification: u32, payload: &[u8]) -> Vec<u8> {
    let word = (at | u16::from(more)).to_be_bytes();
    let header = [&[protocol, 0][..], &word, &identification.to_be_bytes()].concat();
    ip6(&WEB, to, 44, 0, &[&header[..], payload].concat())
}

#[test]
fn martian_destinations_are_dropped() {
    let harness = Harness::on_devices();
    let v4 = |address| udp4(&WEB, &Workload { v4: address, ..API });
    let v6 = |address| udp6(&WEB, &Workload { v6: address, ..API });
    let last = |last| {
        let mut address = [0; 16];
        address[15] = last;
        address
    };
    let refused = |frame: Vec<u8>| ("a martian", frame, dropped(Reason::Martian));
    let mut rows: Vec<_> = [
        [0, 0, 0, 0],
        [0, 1, 2, 3],
        [127, 0, 0, 1],
        [127, 255, 255, 255],
        [224, 0, 0, 1],
        [239, 1, 1, 1],
        [240, 0, 0, 1],
        [255, 255, 255, 255],
        WEB.v4,
    ]
    .into_iter()
    .map(|address| refused(v4(address)))
    .collect();
    rows.extend(
        [
            last(0),
            last(1),
            [0xff; 16],
            crate::fixtures::ALL_NODES,
            mapped(API.v4),
            WEB.v6,
        ]
        .map(|address| refused(v6(address))),
    );
    harness.table("from_endpoint", rows);
    let good = |address| ("no martian", v4(address), to_namespace(&v4(address)));
    harness.table(
        "from_endpoint",
        vec![
            good([1, 0, 0, 1]),
            good([126, 255, 255, 255]),
            good([128, 0, 0, 1]),
            good([223, 255, 255, 255]),
            ("the address after loopback", v6(last(2)), to_namespace(&v6(last(2)))),
        ],
    );
    let inner = udp4(
        &DB,
        &Workload {
            v4: [127, 0, 0, 1],
            ..API
        },
    );
    harness.table(
        "from_underlay",
        vec![(
            "to loopback, from a tunnel",
            Tunnel::inbound(RED).by_b(&inner),
            Fate::Dropped(Reason::Martian, RED_DOMAIN, 0),
        )],
    );
}

/// Allows a workload to use any source address.
fn any_source(harness: &mut Harness, owner: &Workload) {
    let owner = Neighbour {
        mac: owner.mac,
        flags: 0,
    };
    harness.prefix(RED, 4, mapped([0; 4]), 96, owner);
    harness.prefix(RED, 6, [0; 16], 0, owner);
}

#[test]
fn martian_sources_are_dropped() {
    let mut harness = Harness::on_devices();
    any_source(&mut harness, &WEB);
    let v4 = |address| udp4(&Workload { v4: address, ..WEB }, &API);
    let v6 = |address| udp6(&Workload { v6: address, ..WEB }, &API);
    let refused = |frame: Vec<u8>| ("a martian", frame, dropped(Reason::Martian));
    let mut rows: Vec<_> = [
        [0; 4],
        [0, 1, 2, 3],
        [127, 0, 0, 1],
        [224, 0, 0, 1],
        [239, 255, 255, 255],
        [240, 0, 0, 1],
        [255; 4],
    ]
    .map(|address| refused(v4(address)))
    .into();
    let mut loopback = [0; 16];
    loopback[15] = 1;
    rows.extend([[0; 16], loopback, crate::fixtures::ALL_NODES].map(|address| refused(v6(address))));
    let broadcast_dst = Workload {
        mac: BROADCAST,
        v4: [255; 4],
        ..API
    };
    let broadcast = |source| udp4(&Workload { v4: source, ..WEB }, &broadcast_dst);
    let group = Workload {
        mac: [1, 0, 0x5e, 0, 0, 251],
        v4: [224, 0, 0, 251],
        ..API
    };
    let good = [8, 8, 8, 8];
    rows.extend([
        ("an ordinary source", v4(good), to_namespace(&v4(good))),
        (
            "loopback to everybody",
            broadcast([127, 0, 0, 1]),
            dropped(Reason::Martian),
        ),
        (
            "a group to a group",
            udp4(
                &Workload {
                    v4: [224, 0, 0, 1],
                    ..WEB
                },
                &group,
            ),
            dropped(Reason::Martian),
        ),
        (
            "a broadcast from 0.0.0.0, without flood targets",
            broadcast([0; 4]),
            dropped(Reason::Multicast),
        ),
    ]);
    harness.table("from_endpoint", rows);
    any_source(&mut harness, &DB);
    let inner = udp4(
        &Workload {
            v4: [127, 0, 0, 1],
            ..DB
        },
        &API,
    );
    harness.table(
        "from_underlay",
        vec![(
            "of loopback, from a tunnel",
            Tunnel::inbound(RED).by_b(&inner),
            Fate::Dropped(Reason::Martian, RED_DOMAIN, 0),
        )],
    );
}

#[test]
fn invalid_tcp_flags_are_dropped() {
    let mut harness = Harness::on_devices();
    const FREE: u8 = 0xe8;
    const RST: u8 = 0x04;
    for flags in 0..=u8::MAX {
        harness.clear_connections();
        let frame = tcp4_flags(&WEB, &API, flags);
        let expected = match flags & !FREE {
            0x02 | 0x12 | 0x10 | 0x11 => to_namespace(&frame),
            // Valid flags, but there is no connection to reset.
            RST | 0x14 => dropped(Reason::Unrelated),
            _ => dropped(Reason::TcpFlags),
        };
        let outcome = harness.fate("from_endpoint", "TCP", &frame, Context::default());
        assert_eq!(outcome, expected, "{flags:#04x}");
    }
    let remembered = tcp4(&WEB, &API, b"");
    harness.establish((mapped(WEB.v4), mapped(API.v4)), (40_001, 80));
    harness.table_cached(
        "from_endpoint",
        vec![("data", remembered.clone(), to_namespace(&remembered))],
    );
    harness.table(
        "from_endpoint",
        vec![(
            "invalid flags on a cached flow",
            tcp4_flags(&WEB, &API, 0x03),
            dropped(Reason::TcpFlags),
        )],
    );
    let inner = {
        let mut frame = tcp4(&DB, &API, b"");
        frame[47] = 0;
        frame
    };
    harness.table(
        "from_underlay",
        vec![(
            "no flags, from a tunnel",
            Tunnel::inbound(RED).by_b(&inner),
            Fate::Dropped(Reason::TcpFlags, RED_DOMAIN, 0),
        )],
    );
}

#[test]
fn truncated_transport_headers_are_dropped() {
    let harness = Harness::on_devices();
    let mut rows = Vec::new();
    for (protocol, whole) in [(6, 20), (17, 8), (132, 12), (1, 8)] {
        let short = vec![0; whole - 1];
        rows.push((
            "cut short",
            ip4(&WEB, &API, protocol, 0, &short),
            dropped(Reason::Truncated),
        ));
        let first = fragment4(&WEB, &API, protocol, true, 0, &short);
        rows.push(("in a first fragment", first, dropped(Reason::TinyFragment)));
    }
    for kind in [1, 4, 128, 129] {
        let frame = ip6(&WEB, &API, 58, 0, &[kind, 0, 0, 0, 0, 0, 0]);
        rows.push((
            "an ICMPv6 error or echo of seven bytes",
            frame,
            dropped(Reason::Truncated),
        ));
    }
    let first = fragment6(&API, 58, true, 0, 1, &[128, 0, 0, 0, 0, 0, 0]);
    rows.push((
        "seven bytes of ICMPv6 in a first fragment",
        first,
        dropped(Reason::TinyFragment),
    ));
    harness.table("from_endpoint", rows);
}

#[test]
fn later_fragments_cannot_overwrite_headers() {
    let harness = Harness::on_devices();
    let first = fragment4(&WEB, &API, 6, true, 0, &tcp4(&WEB, &API, &[7; 12])[34..]);
    let four = |at| fragment4(&WEB, &API, 6, true, at, &[0; 64]);
    // Destination options start the fragmentable part, and a later fragment may name another next header.
    let options = [6, 0, 1, 4, 0, 0, 0, 0];
    let first6 = [&options[..], &tcp6(&WEB, &API, &[7; 12])[54..]].concat();
    let first6 = fragment6(&API, 60, true, 0, 1, &first6);
    let six = |protocol, at| fragment6(&API, protocol, true, at, 1, &[0; 64]);
    let (tiny, behind, behind6) = (dropped(Reason::TinyFragment), four(24), six(60, 32));
    harness.table(
        "from_endpoint",
        vec![
            ("a first one", first.clone(), to_namespace(&first)),
            ("over TCP's ports and flags", four(8), tiny.clone()),
            ("over the end of TCP's header", four(16), tiny.clone()),
            ("behind it", behind.clone(), to_namespace(&behind)),
            ("a first one with options", first6.clone(), to_namespace(&first6)),
            ("over TCP's ports", six(60, 8), tiny.clone()),
            ("the same, as TCP", six(6, 8), tiny.clone()),
            ("over the end of TCP's header behind options", six(60, 24), tiny),
            ("behind them", behind6.clone(), to_namespace(&behind6)),
        ],
    );
}

/// Regression: a second first fragment with shorter headers, which the receiver discards, let a later fragment
/// overwrite the real header.
#[test]
fn longest_header_of_duplicate_first_fragments_is_protected() {
    let mut harness = Harness::on_devices();
    let options = [6, 0, 1, 4, 0, 0, 0, 0];
    let header = &tcp6(&WEB, &API, &[7; 12])[54..];
    let far = fragment6(&API, 60, true, 0, 1, &[&options[..], header].concat());
    let near = fragment6(&API, 6, true, 0, 1, header);
    let over = fragment6(&API, 60, true, 24, 1, &[0; 64]);
    let tiny = dropped(Reason::TinyFragment);
    harness.table(
        "from_endpoint",
        vec![
            ("the far one", far.clone(), to_namespace(&far)),
            ("the near one", near.clone(), to_namespace(&near)),
            ("over the end of the far one", over.clone(), tiny.clone()),
            ("the far one again", far.clone(), to_namespace(&far)),
            ("over its end", over.clone(), tiny),
        ],
    );
    harness.change_fragments(|state: &mut FragmentState| state.header_end = 0);
    let unsaid = dropped(Reason::FragmentState);
    harness.table("from_endpoint", vec![("state from an older build", over, unsaid)]);
}

#[test]
fn nested_fragment_header_is_malformed() {
    let harness = Harness::on_devices();
    let inner = [
        &[6, 0, 0, 1][..],
        &7_u32.to_be_bytes(),
        &tcp6(&WEB, &API, &[7; 12])[54..],
    ]
    .concat();
    let frame = fragment6(&API, 44, true, 0, 1, &inner);
    harness.table(
        "from_endpoint",
        vec![("two headers", frame, dropped(Reason::Malformed))],
    );
}

#[test]
fn later_fragments_need_their_first_fragment() {
    let mut harness = Harness::on_devices();
    let whole = udp4_ports(&WEB, &API, (4000, 53), &[7; 64]);
    let first = fragment4(&WEB, &API, 17, true, 0, &whole[34..34 + 40]);
    let later = fragment4(&WEB, &API, 17, false, 40, &whole[34 + 40..]);
    let lost = dropped(Reason::FragmentState);
    let mut other = later.clone();
    other[19] = 1;
    harness.table("from_endpoint", vec![("before its first", later.clone(), lost.clone())]);
    harness.table(
        "from_endpoint",
        vec![
            ("the first", first.clone(), to_namespace(&first)),
            ("the later", later.clone(), to_namespace(&later)),
            ("of another packet", other, lost.clone()),
            (
                "of another protocol",
                fragment4(&WEB, &API, 47, false, 40, &[0; 8]),
                lost.clone(),
            ),
        ],
    );
    let six = [
        fragment6(&API, 17, true, 0, 77, &udp6(&WEB, &API)[54..54 + 16]),
        fragment6(&API, 17, false, 16, 77, &[7; 14]),
    ];
    harness.table(
        "from_endpoint",
        vec![
            ("the later over IPv6 alone", six[1].clone(), lost.clone()),
            ("the first over IPv6", six[0].clone(), to_namespace(&six[0])),
            ("the later over IPv6", six[1].clone(), to_namespace(&six[1])),
        ],
    );
    let inner = [
        fragment4(&DB, &API, 17, true, 0, &udp4(&DB, &API)[34..34 + 16]),
        fragment4(&DB, &API, 17, false, 16, &[7; 8]),
    ];
    let tunnel = |frame: &[u8]| Tunnel::inbound(RED).by_b(frame);
    harness.table(
        "from_underlay",
        vec![
            (
                "the later alone",
                tunnel(&inner[1]),
                Fate::Dropped(Reason::FragmentState, RED_DOMAIN, 0),
            ),
            ("the first", tunnel(&inner[0]), to_namespace(&inner[0])),
            ("the later", tunnel(&inner[1]), to_namespace(&inner[1])),
        ],
    );
    harness.change_fragments(|state: &mut FragmentState| state.seen = state.seen.wrapping_sub(30));
    harness.table("from_endpoint", vec![("half a minute later", later, lost)]);
    assert_eq!(harness.flows(), 0, "fragments are not cached");
}

#[test]
fn denied_first_fragment_admits_no_later_ones() {
    let mut harness = Harness::on_devices();
    harness.domain(RED_DOMAIN, crate::harness::domain_without_rules(RED_DOMAIN));
    let first = fragment4(&WEB, &API, 17, true, 0, &udp4(&WEB, &API)[34..34 + 16]);
    let later = fragment4(&WEB, &API, 17, false, 16, &[7; 8]);
    harness.table(
        "from_endpoint",
        vec![
            ("the first", first, dropped(Reason::Policy)),
            ("the later", later, dropped(Reason::FragmentState)),
        ],
    );
}

#[test]
fn atomic_fragment_is_treated_as_whole_packet() {
    let mut harness = Harness::on_devices();
    let echo = echo6(&WEB, &API, 128, 7);
    let atomic = fragment6(&API, 58, false, 0, 5, &echo[54..]);
    let udp = fragment6(&API, 17, false, 0, 5, &udp6(&WEB, &API)[54..]);
    let short = fragment6(&API, 17, false, 0, 5, &[0; 7]);
    harness.table(
        "from_endpoint",
        vec![
            ("an echo", atomic.clone(), to_namespace(&atomic)),
            ("UDP", udp.clone(), to_namespace(&udp)),
            ("too short for UDP", short, dropped(Reason::Truncated)),
        ],
    );
    assert_eq!(harness.flows(), 0);
}

#[test]
fn icmp_errors_with_unusable_quotes_are_dropped() {
    let harness = Harness::on_devices();
    let sent = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("a packet", sent.clone(), to_namespace(&sent))]);
    let answer = udp4_ports(&API, &WEB, (53, 40_000), b"");
    let error = icmp_error(&answer, None, (3, 3), 0);
    let mut error = error;
    error[..6].copy_from_slice(&API.mac);
    harness.table(
        "from_endpoint",
        vec![
            ("about its answer", error.clone(), to_namespace(&error)),
            (
                "that quotes a later fragment",
                {
                    let mut frame = error.clone();
                    frame[14 + 20 + 8 + 7] = 1;
                    frame
                },
                dropped(Reason::Unrelated),
            ),
            (
                "that quotes options",
                {
                    let mut frame = error.clone();
                    frame[14 + 20 + 8] = 0x46;
                    frame
                },
                dropped(Reason::Unrelated),
            ),
            (
                "that quotes too little",
                ip4(&WEB, &API, 1, 0, &error[34..34 + 8 + 27]),
                dropped(Reason::Unrelated),
            ),
            (
                "not addressed to the quoted packet's sender",
                {
                    let mut frame = error;
                    frame[14 + 20 + 8 + 15] ^= 1;
                    frame
                },
                dropped(Reason::Unrelated),
            ),
        ],
    );
}
