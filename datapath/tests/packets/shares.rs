//! Quotas on shared maps: connections per responder and per domain, and fragment state. Also the rate limit cost of
//! flooded GSO packets.

use datapath_common::connection::State;
use datapath_common::{
    AUDIT_CONNECTIONS_FULL, CONNECTIONS_FLOOR, CONNECTIONS_MAX, CONNECTIONS_RESERVE, ConnectionKey, ESTABLISHED_DOMAIN,
    ESTABLISHED_MAX, FragmentKey, FragmentState, LIMIT_BROADCAST, LIMIT_FRAGMENTS, LIMIT_REMOTE, LimitKey,
    RATE_BROADCAST, Reason, mapped,
};

use crate::connections::key;
use crate::fate::{DROPPED, dropped, to_namespace};
use crate::fixtures::{self, API, BROADCAST, DB, RED, RED_DOMAIN, WEB, Workload, member};
use crate::frames::{Tunnel, tcp4_back, tcp4_flags, udp4, udp4_ports};
use crate::harness::{Context, Harness};
use crate::oddities::fragment4;
use crate::rules::is_forwarded;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// A reduced size for the fragment maps. `OVERFILL` exceeds it.
const SMALL_MAP: u32 = 4096;
const OVERFILL: u16 = 6000;

fn arrives(harness: &Harness, what: &str, frame: &[u8]) {
    let inside = Tunnel::inbound(RED).by_b(frame);
    harness.table("from_underlay", vec![(what, inside, to_namespace(frame))]);
}

/// Establishes a UDP connection from a remote workload to `WEB`.
fn opened_to_us(harness: &mut Harness, port: u16) -> ConnectionKey {
    arrives(harness, "a question", &udp4_ports(&DB, &WEB, (port, 8), b"?"));
    assert!(is_forwarded(
        harness,
        "its answer",
        &udp4_ports(&WEB, &DB, (8, port), b"!")
    ));
    let tuple = key(17, &DB, &WEB, (port, 8));
    harness.continue_flow(tuple, "from_endpoint", &udp4_ports(&WEB, &DB, (8, port), b"!"));
    tuple
}

/// Establishes a UDP connection from `WEB` to a remote workload.
fn opened_by_us(harness: &mut Harness, port: u16) -> ConnectionKey {
    let tuple = exchanged(harness, port);
    harness.continue_flow(tuple, "from_endpoint", &udp4_ports(&WEB, &DB, (port, 53), b"?"));
    tuple
}

/// Sends one query from `WEB` and its reply.
fn exchanged(harness: &Harness, port: u16) -> ConnectionKey {
    assert!(is_forwarded(
        harness,
        "a question",
        &udp4_ports(&WEB, &DB, (port, 53), b"?")
    ));
    arrives(harness, "its answer", &udp4_ports(&DB, &WEB, (53, port), b"!"));
    key(17, &WEB, &DB, (port, 53))
}

fn is_permanent(harness: &mut Harness, open: fn(&mut Harness, u16) -> ConnectionKey, port: u16) -> bool {
    let tuple = open(harness, port);
    harness.is_in_connections(tuple)
}

fn table_full_count(harness: &Harness) -> u64 {
    let full = (AUDIT_CONNECTIONS_FULL.set, AUDIT_CONNECTIONS_FULL.index);
    harness.audits().get(&full).copied().unwrap_or(0)
}

#[test]
fn incoming_connections_count_against_responder_quota() {
    let mut harness = Harness::new();
    let theirs = WEB.endpoint | LIMIT_REMOTE;
    let first = opened_to_us(&mut harness, 1000);
    assert_eq!(harness.connection_in("CONNECTIONS", first).unwrap().endpoint, theirs);
    assert_eq!((harness.established(theirs), harness.established(WEB.endpoint)), (1, 0));

    harness.set_established(theirs, u64::from(ESTABLISHED_MAX));
    let before = table_full_count(&harness);
    let beyond = opened_to_us(&mut harness, 1001);
    assert_eq!(
        harness.connection_in("HALF_OPEN", beyond).unwrap().state,
        State::TwoWay as u32,
        "over quota, the connection continues in HALF_OPEN"
    );
    assert!(!harness.is_in_connections(beyond) && table_full_count(&harness) > before);
    assert!(
        is_permanent(&mut harness, opened_by_us, 1002),
        "outgoing connections have a separate quota"
    );

    harness.set_established(theirs, u64::from(ESTABLISHED_MAX - 1));
    assert!(is_permanent(&mut harness, opened_to_us, 1003));
    assert_eq!(harness.established(theirs), u64::from(ESTABLISHED_MAX));
}

#[test]
fn closing_incoming_connection_releases_quota() {
    let harness = Harness::new();
    let counted = |harness: &Harness| {
        [
            WEB.endpoint | LIMIT_REMOTE,
            ESTABLISHED_DOMAIN | RED_DOMAIN,
            ESTABLISHED_DOMAIN,
        ]
        .map(|whose| harness.established(whose))
    };
    let tuple = key(6, &DB, &WEB, (40_001, 80));
    arrives(&harness, "SYN", &tcp4_flags(&DB, &WEB, SYN));
    assert!(is_forwarded(&harness, "SYN|ACK", &tcp4_back(&WEB, &DB, SYN | ACK)));
    assert_eq!(counted(&harness), [0; 3]);
    arrives(&harness, "ACK", &tcp4_flags(&DB, &WEB, ACK));
    assert!(harness.is_in_connections(tuple));
    assert_eq!(counted(&harness), [1; 3]);
    arrives(&harness, "FIN|ACK", &tcp4_flags(&DB, &WEB, FIN | ACK));
    assert_eq!(
        harness.connection_in("CONNECTIONS", tuple).unwrap().state,
        State::ClosingByInitiator as u32
    );
    assert_eq!(counted(&harness), [1; 3]);
    assert!(is_forwarded(&harness, "FIN|ACK", &tcp4_back(&WEB, &DB, FIN | ACK)));
    assert!(!harness.is_in_connections(tuple));
    assert_eq!(counted(&harness), [0; 3]);
}

#[test]
fn finished_udp_exchanges_leave_the_quota_to_connections() {
    let mut harness = Harness::new();
    harness.set_established(WEB.endpoint, u64::from(ESTABLISHED_MAX / 8 - 1));
    assert!(harness.is_in_connections(exchanged(&harness, 1000)));
    assert!(!harness.is_in_connections(exchanged(&harness, 1001)));
    assert_eq!(table_full_count(&harness), 0, "this does not count as a full table");
    let lasting = opened_by_us(&mut harness, 1002);
    assert!(harness.is_in_connections(lasting));
}

#[test]
fn domain_holds_no_more_connections_than_are_free() {
    let mut harness = Harness::new();
    let (domain, all) = (ESTABLISHED_DOMAIN | RED_DOMAIN, ESTABLISHED_DOMAIN);
    let held = |harness: &mut Harness, of_domain: u32, free: u32| {
        harness.set_established(domain, u64::from(of_domain));
        harness.set_established(all, u64::from(CONNECTIONS_MAX - free));
    };
    let open = 5000 + CONNECTIONS_RESERVE;
    held(&mut harness, 5000, open);
    let before = table_full_count(&harness);
    assert!(!is_permanent(&mut harness, opened_by_us, 1000));
    assert!(!is_permanent(&mut harness, opened_to_us, 1001));
    assert!(table_full_count(&harness) > before);
    held(&mut harness, 4999, open);
    assert!(is_permanent(&mut harness, opened_by_us, 1002));
    assert_eq!(
        (harness.established(domain), harness.established(all)),
        (5000, u64::from(CONNECTIONS_MAX - open + 1))
    );
    assert!(!is_permanent(&mut harness, opened_by_us, 1003));
}

#[test]
fn domain_below_its_floor_may_use_the_reserve() {
    let mut harness = Harness::new();
    let (domain, all) = (ESTABLISHED_DOMAIN | RED_DOMAIN, ESTABLISHED_DOMAIN);
    for (port, of_domain, free, fits) in [
        (1000, 0, 1, true),
        (1001, CONNECTIONS_FLOOR - 1, 1, true),
        (1002, CONNECTIONS_FLOOR, 1, false),
        (1003, CONNECTIONS_FLOOR, CONNECTIONS_RESERVE, false),
        (1004, 0, 0, false),
    ] {
        harness.set_established(domain, u64::from(of_domain));
        harness.set_established(all, u64::from(CONNECTIONS_MAX - free));
        let opened = opened_by_us(&mut harness, port);
        assert_eq!(
            harness.is_in_connections(opened),
            fits,
            "{of_domain} of it, {free} free"
        );
    }
}

/// Simulates `domains` domains that add connections round-robin until all reach their quota. Returns their connection
/// counts, and the count that one more domain can reach afterwards.
fn fill_in_turn(domains: usize) -> (Vec<u64>, u64) {
    let most = u64::from(CONNECTIONS_MAX);
    let mut held = vec![0_u64; domains + 1];
    let mut takes = |those: std::ops::Range<usize>| loop {
        let before: u64 = held.iter().sum();
        for one in those.clone() {
            let free = most - held.iter().sum::<u64>();
            held[one] += u64::from(datapath_common::shares(held[one], free));
        }
        if held.iter().sum::<u64>() == before {
            return held.clone();
        }
    };
    takes(0..domains);
    let mut all = takes(domains..domains + 1);
    let late = all.pop().unwrap_or_default();
    (all, late)
}

#[test]
fn domain_quotas_match_the_documentation() {
    assert_eq!(fill_in_turn(1).0, [98_304], "three eighths");
    assert_eq!(fill_in_turn(2).0, [65_536, 65_536], "a quarter each");
    for domains in [3, 16, 64] {
        let (held, late) = fill_in_turn(domains);
        assert!(late >= CONNECTIONS_FLOOR.into(), "{domains}: {late} beside {held:?}");
    }
}

/// The key of a datagram's fragment state.
fn fragment_key(ingress: u32, from: &Workload, to: &Workload, identification: u16) -> FragmentKey {
    FragmentKey {
        domain: RED_DOMAIN,
        ingress,
        identification: identification.into(),
        protocol: 17,
        source: mapped(from.v4),
        destination: mapped(to.v4),
    }
}

fn with_identification(mut frame: Vec<u8>, identification: u16) -> Vec<u8> {
    frame[18..20].copy_from_slice(&identification.to_be_bytes());
    // The header checksum is stale, but nothing verifies it.
    frame
}

#[test]
fn fragment_flood_does_not_evict_other_senders() {
    let mut harness = Harness::sized(&[("FRAGMENTS", SMALL_MAP), ("CROWDED_FRAGMENTS", SMALL_MAP)]);
    let whole = udp4_ports(&DB, &WEB, (53, 4000), &[7; 64]);
    let first = with_identification(fragment4(&DB, &WEB, 17, true, 0, &whole[34..34 + 40]), 7);
    let later = with_identification(fragment4(&DB, &WEB, 17, false, 40, &whole[34 + 40..]), 7);
    arrives(&harness, "their first", &first);

    harness.exhaust(WEB.endpoint, LIMIT_FRAGMENTS);
    let many = udp4_ports(&WEB, &API, (1, 2), &[7; 64]);
    let fragment = fragment4(&WEB, &API, 17, true, 0, &many[34..34 + 40]);
    for number in 0..OVERFILL {
        let frame = with_identification(fragment.clone(), number);
        let (verdict, ..) = harness.run("from_endpoint", &frame, Context::default()).unwrap();
        assert_eq!(verdict, 7, "fragment {number} is forwarded");
    }
    arrives(&harness, "their later one", &later);
    let rest = fragment4(&WEB, &API, 17, false, 40, &many[34 + 40..]);
    let last = with_identification(rest, OVERFILL - 1);
    harness.table(
        "from_endpoint",
        vec![("the last of many", last.clone(), to_namespace(&last))],
    );
}

#[test]
fn newer_first_fragment_replaces_older_state() {
    let mut harness = Harness::new();
    let name = fragment_key(WEB.endpoint, &WEB, &API, 0);
    let ports = |harness: &Harness| {
        ["FRAGMENTS", "CROWDED_FRAGMENTS"]
            .map(|map| harness.value::<_, FragmentState>(map, &name).map(|state| state.ports))
    };
    let first = |ports| {
        let whole = udp4_ports(&WEB, &API, ports, &[7; 64]);
        fragment4(&WEB, &API, 17, true, 0, &whole[34..34 + 40])
    };
    assert!(is_forwarded(&harness, "within the quota", &first((1, 2))));
    assert_eq!(ports(&harness), [Some(1 << 16 | 2), None]);
    let limit = LimitKey {
        endpoint: WEB.endpoint,
        kind: LIMIT_FRAGMENTS,
    };
    let bucket = harness.limit(limit).expect("the bucket exists");
    harness.exhaust(WEB.endpoint, LIMIT_FRAGMENTS);
    assert!(is_forwarded(&harness, "above the quota", &first((3, 4))));
    assert_eq!(ports(&harness), [None, Some(3 << 16 | 4)]);
    harness.put("LIMITS", limit, bucket);
    assert!(is_forwarded(&harness, "within the quota again", &first((5, 6))));
    assert_eq!(ports(&harness), [Some(5 << 16 | 6), None]);
}

#[test]
fn flooded_gso_packet_costs_one_token_per_segment() {
    let mut harness = Harness::new();
    harness.set_flood_targets(RED, fixtures::segment(RED_DOMAIN), &[member(&WEB), member(&API)]);
    let broadcast = Workload {
        mac: BROADCAST,
        v4: [10, 0, 0, 255],
        ..API
    };
    let limit = LimitKey {
        endpoint: WEB.endpoint,
        kind: LIMIT_BROADCAST,
    };
    let left = |harness: &Harness| harness.limit(limit).expect("the bucket exists").tokens / 1000;
    let frame = udp4_ports(&WEB, &broadcast, (1, 2), &[7; 1200]);
    let sent = |harness: &Harness, segment| {
        let context = Context {
            segment,
            ..Context::default()
        };
        harness.run("from_endpoint", &frame, context).unwrap().0
    };
    // Flooding sends copies and then drops the original.
    assert_eq!(sent(&harness, 100), DROPPED);
    let length = u64::try_from(frame.len()).unwrap();
    assert_eq!(left(&harness), RATE_BROADCAST.burst - length.div_ceil(100));
    let cut = (RED_DOMAIN, WEB.endpoint, Reason::RateLimit as u32);
    assert_eq!(harness.drops().get(&cut), None);

    harness.exhaust(WEB.endpoint, LIMIT_BROADCAST);
    let mut bucket = harness.limit(limit).unwrap();
    bucket.tokens = 12_000;
    harness.put("LIMITS", limit, bucket);
    assert_eq!(sent(&harness, 100), DROPPED);
    assert_eq!(harness.drops()[&cut].0, 1, "13 segments exceed 12 tokens");
    assert_eq!(left(&harness), 12, "a dropped packet costs no tokens");
    harness.table(
        "from_endpoint",
        vec![("to one", udp4(&WEB, &API), to_namespace(&udp4(&WEB, &API)))],
    );
    assert_eq!(left(&harness), 12);
    harness.exhaust(WEB.endpoint, LIMIT_BROADCAST);
    harness.table(
        "from_endpoint",
        vec![("one frame", udp4(&WEB, &broadcast), dropped(Reason::RateLimit))],
    );
}
