//! Path probes: eBPF answers requests, records replies for the daemon, and drops invalid probes with a specific reason.

use aya::maps::{Array, HashMap, MapData};
use datapath_common::probe::{ANSWER_BURST, ECHOES, PROBE_PAYLOAD, PROBE_REPLY, PROBE_VNI, Probed, echoed, request};
use datapath_common::{Address, Reason, mapped};
use nix::sys::time::TimeValLike as _;

use crate::fate::Fate;
use crate::fixtures::{
    BROADCAST, GENEVE, HERE_MAC, HERE_V4, HERE_V6, HOST_B_V4, HOST_B_V6, HOST_C, HOST_C_V4, NEXT_HOP_MAC, STRANGER_V4,
    UNUSED_VNI,
};
use crate::frames::{CE, Tunnel, ethernet};
use crate::harness::{Context, Harness};
use crate::outer::with_valid_checksum;

const NONCE: u64 = 0x0123_4567_89ab_cdef;
/// The size of the VXLAN header, which `Tunnel` adds.
const VXLAN: usize = 8;
/// The offset of the probe's kind in the inner frame.
const KIND: usize = 14 + 3;
/// `TC_ACT_SHOT`, which also consumes a valid reply without counting a drop.
const DROPPED: u32 = 2;

/// A harness without probe targets and with full reply quotas.
fn probe_harness() -> Harness {
    let mut harness = Harness::new();
    harness.clear_map::<Address, Probed>("PROBES");
    reset_reply_quotas(&mut harness);
    harness
}

/// Resets each peer's reply quota to `ANSWER_BURST`.
fn reset_reply_quotas(harness: &mut Harness) {
    let mut probers = Array::<&mut MapData, u64>::try_from(harness.map("PROBERS")).unwrap();
    for host in 0..=HOST_C {
        probers.set(host, 0, 0).unwrap();
    }
}

/// Registers a host as a probe target.
fn probe(harness: &mut Harness, host: Address, probed: Probed) {
    let map = harness.map("PROBES");
    let mut map = HashMap::<&mut MapData, Address, Probed>::try_from(map).unwrap();
    map.insert(host, probed, 0).unwrap();
}

/// A host's `PROBES` entry.
fn probed(harness: &mut Harness, host: Address) -> Option<Probed> {
    let map = harness.map("PROBES");
    let map = HashMap::<&mut MapData, Address, Probed>::try_from(map).unwrap();
    map.get(&host, 0).ok()
}

fn tunnel() -> Tunnel {
    Tunnel::inbound(PROBE_VNI)
}

/// The inner frame of a probe request, with `padding` zero bytes appended.
fn inner(sequence: u32, nonce: u64, sent: u64, padding: usize) -> Vec<u8> {
    [&request(sequence, nonce, sent)[VXLAN..], &vec![0; padding]].concat()
}

fn request_frame(padding: usize) -> Vec<u8> {
    inner(7, NONCE, 99, padding)
}

fn kind(mut inner: Vec<u8>, kind: u8) -> Vec<u8> {
    inner[KIND] = kind;
    inner
}

fn reply(sequence: u32, nonce: u64, sent: u64) -> Vec<u8> {
    kind(inner(sequence, nonce, sent, 0), PROBE_REPLY)
}

/// The outer headers of a reply, with source and destination swapped.
fn back() -> Tunnel {
    Tunnel {
        link: (HERE_MAC, NEXT_HOP_MAC),
        ..tunnel()
    }
}

fn malformed() -> Fate {
    Fate::Dropped(Reason::ProbeMalformed, 0, 0)
}

fn unexpected() -> Fate {
    Fate::Dropped(Reason::ProbeUnexpected, 0, 0)
}

#[test]
fn probe_request_is_answered_by_ebpf() {
    let mut harness = Harness::on_devices();
    for padding in [0, 1, 1000, 3000] {
        reset_reply_quotas(&mut harness);
        let (request, reply) = (request_frame(padding), kind(request_frame(padding), PROBE_REPLY));
        let label = Tunnel {
            flow_label: 0xabcde,
            ..tunnel()
        };
        let back6 = Tunnel {
            flow_label: 0xabcde,
            ..back()
        };
        harness.table(
            "from_underlay",
            vec![
                (
                    "over IPv4",
                    tunnel().by_b(&request),
                    Fate::Redirected(back().over4(HERE_V4, HOST_B_V4, &reply), 0),
                ),
                (
                    "over IPv6",
                    label.by_b6(&request),
                    Fate::Redirected(back6.over6(HERE_V6, HOST_B_V6, &reply), 0),
                ),
            ],
        );
    }
}

#[test]
fn probe_reply_has_normal_outer_headers() {
    let harness = probe_harness();
    let mut frame = Tunnel { ecn: CE, ..tunnel() }.by_b(&request_frame(10));
    frame[22] = 1;
    frame[15] |= 0xb8;
    frame[40] = 0xab;
    let frame = with_valid_checksum(frame);
    let expected = back().over4(HERE_V4, HOST_B_V4, &kind(request_frame(10), PROBE_REPLY));
    harness.table(
        "from_underlay",
        vec![(
            "hops, service class, congestion and checksum are not echoed",
            frame,
            Fate::Redirected(expected, 0),
        )],
    );
}

#[test]
fn invalid_probes_are_dropped() {
    let harness = probe_harness();
    let changed = |at: usize, byte: u8| {
        let mut inner = request_frame(0);
        inner[at] ^= byte;
        tunnel().by_b(&inner)
    };
    let mut lies = tunnel().by_b(&request_frame(0));
    lies[39] += 1;
    let mut short = tunnel().by_b(&request_frame(8));
    short[39] -= 9;
    short[17] -= 9;
    let short = with_valid_checksum(short);
    let mut options = tunnel().by_b(&request_frame(0));
    options[14] = 0x46;
    options.splice(34..34, [1; 4]);
    options[17] += 4;
    let options = with_valid_checksum(options);
    let group = |link| Tunnel { link, ..tunnel() }.by_b(&request_frame(0));
    harness.table(
        "from_underlay",
        vec![
            ("another ethertype", changed(13, 1), malformed()),
            ("another magic", changed(14, 1), malformed()),
            ("another version", changed(16, 1), malformed()),
            ("kind 0", changed(KIND, 1), malformed()),
            ("a later kind", changed(KIND, 8), malformed()),
            ("nothing inside", tunnel().by_b(&[]), malformed()),
            (
                "a byte too short",
                tunnel().by_b(&request_frame(0)[..PROBE_PAYLOAD - VXLAN - 1]),
                malformed(),
            ),
            (
                "a UDP length beyond the packet",
                lies,
                Fate::Dropped(Reason::OuterLength, 0, 0),
            ),
            ("a UDP length that ends in the probe", short, malformed()),
            ("IPv4 options", options, malformed()),
            ("to a group", group((NEXT_HOP_MAC, BROADCAST)), malformed()),
            ("from a group", group((BROADCAST, HERE_MAC)), malformed()),
        ],
    );
    let frame = tunnel().by_b(&request_frame(1000));
    let context = Context {
        segment: 500,
        ..Context::default()
    };
    let outcome = harness.fate("from_underlay", "a GSO packet", &frame, context);
    assert_eq!(outcome, malformed());
}

#[test]
fn only_peers_get_probe_replies() {
    let mut harness = probe_harness();
    let request = request_frame(0);
    let refused = |reason| Fate::Dropped(reason, 0, 0);
    harness.table(
        "from_underlay",
        vec![
            (
                "a stranger",
                tunnel().over4(STRANGER_V4, HERE_V4, &request),
                refused(Reason::UnknownVtep),
            ),
            (
                "on another VNI",
                Tunnel::inbound(UNUSED_VNI).by_b(&request),
                refused(Reason::UnknownVni),
            ),
            (
                "in Geneve",
                Tunnel {
                    destination_port: GENEVE,
                    ..tunnel()
                }
                .with([0, 0, 0x65, 0x58], &[])
                .by_b(&request),
                refused(Reason::UnknownVni),
            ),
            (
                "on the last VNI",
                Tunnel::inbound(PROBE_VNI + 1).by_b(&request),
                refused(Reason::UnknownVni),
            ),
            (
                "in fragments",
                Tunnel {
                    more_fragments: true,
                    ..tunnel()
                }
                .by_b(&request),
                refused(Reason::OuterFragment),
            ),
            (
                "without the I flag",
                Tunnel { flags: 0, ..tunnel() }.by_b(&request),
                refused(Reason::VxlanFlags),
            ),
        ],
    );
    harness.remove_vtep(mapped(HOST_B_V4));
    let outcome = harness.fate(
        "from_underlay",
        "a removed peer",
        &tunnel().by_b(&request),
        Context::default(),
    );
    assert_eq!(outcome, refused(Reason::UnknownVtep));
}

#[test]
fn probe_replies_are_rate_limited_per_peer() {
    let harness = probe_harness();
    let frame = tunnel().by_b(&request_frame(0));
    let fates: Vec<Fate> = (0..4 * ANSWER_BURST)
        .map(|_| harness.fate("from_underlay", "one of many", &frame, Context::default()))
        .collect();
    let answered = fates
        .iter()
        .filter(|outcome| matches!(outcome, Fate::Redirected(..)))
        .count();
    let burst = usize::try_from(ANSWER_BURST).unwrap();
    assert!(answered >= burst, "{answered} of {burst}");
    let refused = Fate::Dropped(Reason::ProbeRate, 0, 0);
    let others = fates.iter().filter(|outcome| !matches!(outcome, Fate::Redirected(..)));
    assert!(others.clone().count() > 0 && others.clone().all(|outcome| *outcome == refused));
    let other = tunnel().over4(HOST_C_V4, HERE_V4, &request_frame(0));
    let outcome = harness.fate("from_underlay", "another host", &other, Context::default());
    assert!(matches!(outcome, Fate::Redirected(..)), "{outcome:?}");
}

/// The replies recorded for a host, as sequence number and RTT in nanoseconds.
fn recorded_replies(harness: &mut Harness, host: Address) -> Vec<(u32, u32)> {
    let probed = probed(harness, host).expect("it is probed");
    assert_eq!(probed.nonce, NONCE, "eBPF must not change the nonce");
    let all = probed.echoes.into_iter().map(echoed);
    all.filter(|(sequence, _)| *sequence != 0).collect()
}

/// Sends a reply from host B and asserts that it is consumed, neither forwarded nor counted as a drop.
fn send_reply(harness: &Harness, sequence: u32, sent: u64) {
    let before = harness.drops();
    let frame = tunnel().by_b(&reply(sequence, NONCE, sent));
    let (verdict, out, _) = harness.run("from_underlay", &frame, Context::default()).unwrap();
    assert_eq!((verdict, out), (DROPPED, frame));
    assert_eq!(harness.drops(), before, "no drop");
}

#[test]
fn probe_reply_is_recorded_with_its_rtt() {
    let mut harness = probe_harness();
    let b = mapped(HOST_B_V4);
    probe(
        &mut harness,
        b,
        Probed {
            nonce: NONCE,
            echoes: [0; ECHOES],
        },
    );
    let clock = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC).unwrap();
    let sent = u64::try_from(clock.num_nanoseconds()).unwrap();
    send_reply(&harness, 1, sent);
    let [(1, rtt)] = recorded_replies(&mut harness, b)[..] else {
        panic!("one answer")
    };
    assert!(rtt > 0 && rtt < u32::MAX, "{rtt} ns by the clock of user space");

    send_reply(&harness, 1, 0);
    assert_eq!(
        recorded_replies(&mut harness, b),
        [(1, rtt)],
        "a second answer changes nothing"
    );
    send_reply(&harness, 2, u64::MAX);
    assert_eq!(recorded_replies(&mut harness, b), [(1, rtt), (2, 0)], "from the future");
    send_reply(&harness, 3, 0);
    assert_eq!(recorded_replies(&mut harness, b)[2], (3, u32::MAX), "from long ago");
    send_reply(&harness, 17, u64::MAX);
    send_reply(&harness, 1, sent);
    assert_eq!(
        recorded_replies(&mut harness, b)[0],
        (17, 0),
        "a late reply does not overwrite a newer one"
    );
}

#[test]
fn unsolicited_probe_replies_are_dropped() {
    let mut harness = probe_harness();
    let answer = |nonce| tunnel().by_b(&reply(1, nonce, 0));
    harness.table("from_underlay", vec![("nobody asked", answer(NONCE), unexpected())]);
    let b = mapped(HOST_B_V4);
    let empty = Probed {
        nonce: NONCE,
        echoes: [0; ECHOES],
    };
    probe(&mut harness, b, empty);
    harness.table(
        "from_underlay",
        vec![
            ("another nonce", answer(NONCE + 1), unexpected()),
            ("no nonce", answer(0), unexpected()),
            (
                "another host was asked",
                tunnel().over4(HOST_C_V4, HERE_V4, &reply(1, NONCE, 0)),
                unexpected(),
            ),
            (
                "its other address was asked",
                tunnel().by_b6(&reply(1, NONCE, 0)),
                unexpected(),
            ),
        ],
    );
    assert_eq!(probed(&mut harness, b), Some(empty));
}

#[test]
fn workload_cannot_send_on_probe_vni() {
    let harness = probe_harness();
    let frame = ethernet(
        crate::fixtures::WEB.mac,
        crate::fixtures::DB.mac,
        0x88b5,
        &request_frame(0)[14..],
    );
    let outcome = harness.fate(
        "from_endpoint",
        "a probe of a workload's own",
        &frame,
        Context::default(),
    );
    let Fate::Redirected(out, _) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!(
        out[42..50],
        [8, 0, 0, 0, 0, 0, crate::fixtures::RED as u8, 0],
        "it travels in its own segment"
    );
}
