//! Quotas on shared maps: connections per responder and per domain, and fragment state. Also the rate limit cost of
//! flooded GSO packets.

use datapath_common::connection::State;
use datapath_common::{
    AUDIT_CONNECTIONS_FULL, CONNECTIONS_FLOOR, CONNECTIONS_MAX, CONNECTIONS_RESERVE, ConnectionKey, ESTABLISHED_DOMAIN,
    ESTABLISHED_MAX, FragmentKey, FragmentState, LIMIT_BROADCAST, LIMIT_FRAGMENTS, LIMIT_REMOTE, LimitKey,
    RATE_BROADCAST, Reason, mapped,
};

use crate::bench::{Bench, Context};
use crate::book::{self, API, BROADCAST, DB, RED, RED_DOMAIN, WEB, Workload, member};
use crate::connections::key;
use crate::fate::{DROPPED, dropped, to_namespace};
use crate::frames::{Tunnel, tcp4_back, tcp4_flags, udp4, udp4_ports};
use crate::oddities::fragment4;
use crate::rules::leaves;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// A reduced size for the fragment maps. `MORE` exceeds it.
const FEW: u32 = 4096;
const MORE: u16 = 6000;

fn arrives(bench: &Bench, what: &str, frame: &[u8]) {
    let inside = Tunnel::inbound(RED).by_b(frame);
    bench.table("from_underlay", vec![(what, inside, to_namespace(frame))]);
}

/// Establishes a UDP connection from a remote workload to `WEB`.
fn opened_to_us(bench: &mut Bench, port: u16) -> ConnectionKey {
    arrives(bench, "a question", &udp4_ports(&DB, &WEB, (port, 8), b"?"));
    assert!(leaves(bench, "its answer", &udp4_ports(&WEB, &DB, (8, port), b"!")));
    let tuple = key(17, &DB, &WEB, (port, 8));
    bench.continue_flow(tuple, "from_endpoint", &udp4_ports(&WEB, &DB, (8, port), b"!"));
    tuple
}

/// Establishes a UDP connection from `WEB` to a remote workload.
fn opened_by_us(bench: &mut Bench, port: u16) -> ConnectionKey {
    let tuple = exchanged(bench, port);
    bench.continue_flow(tuple, "from_endpoint", &udp4_ports(&WEB, &DB, (port, 53), b"?"));
    tuple
}

/// Sends one query from `WEB` and its reply.
fn exchanged(bench: &Bench, port: u16) -> ConnectionKey {
    assert!(leaves(bench, "a question", &udp4_ports(&WEB, &DB, (port, 53), b"?")));
    arrives(bench, "its answer", &udp4_ports(&DB, &WEB, (53, port), b"!"));
    key(17, &WEB, &DB, (port, 53))
}

fn is_permanent(bench: &mut Bench, open: fn(&mut Bench, u16) -> ConnectionKey, port: u16) -> bool {
    let tuple = open(bench, port);
    bench.permanent(tuple)
}

fn refused(bench: &Bench) -> u64 {
    let full = (AUDIT_CONNECTIONS_FULL.set, AUDIT_CONNECTIONS_FULL.index);
    bench.audits().get(&full).copied().unwrap_or(0)
}

#[test]
fn incoming_connections_count_against_responder_quota() {
    let Some(mut bench) = Bench::new() else { return };
    let theirs = WEB.endpoint | LIMIT_REMOTE;
    let first = opened_to_us(&mut bench, 1000);
    assert_eq!(bench.connection_in("CONNECTIONS", first).unwrap().endpoint, theirs);
    assert_eq!((bench.established(theirs), bench.established(WEB.endpoint)), (1, 0));

    bench.put("ESTABLISHED", theirs, u64::from(ESTABLISHED_MAX));
    let before = refused(&bench);
    let beyond = opened_to_us(&mut bench, 1001);
    assert_eq!(
        bench.connection_in("HALF_OPEN", beyond).unwrap().state,
        State::TwoWay as u32,
        "over quota, the connection continues in HALF_OPEN"
    );
    assert!(!bench.permanent(beyond) && refused(&bench) > before);
    assert!(
        is_permanent(&mut bench, opened_by_us, 1002),
        "outgoing connections have a separate quota"
    );

    bench.put("ESTABLISHED", theirs, u64::from(ESTABLISHED_MAX - 1));
    assert!(is_permanent(&mut bench, opened_to_us, 1003));
    assert_eq!(bench.established(theirs), u64::from(ESTABLISHED_MAX));
}

#[test]
fn closing_incoming_connection_releases_quota() {
    let Some(bench) = Bench::new() else { return };
    let counted = |bench: &Bench| {
        [
            WEB.endpoint | LIMIT_REMOTE,
            ESTABLISHED_DOMAIN | RED_DOMAIN,
            ESTABLISHED_DOMAIN,
        ]
        .map(|whose| bench.established(whose))
    };
    let tuple = key(6, &DB, &WEB, (40_001, 80));
    arrives(&bench, "SYN", &tcp4_flags(&DB, &WEB, SYN));
    assert!(leaves(&bench, "SYN|ACK", &tcp4_back(&WEB, &DB, SYN | ACK)));
    assert_eq!(counted(&bench), [0; 3]);
    arrives(&bench, "ACK", &tcp4_flags(&DB, &WEB, ACK));
    assert!(bench.permanent(tuple));
    assert_eq!(counted(&bench), [1; 3]);
    arrives(&bench, "FIN|ACK", &tcp4_flags(&DB, &WEB, FIN | ACK));
    assert_eq!(
        bench.connection_in("CONNECTIONS", tuple).unwrap().state,
        State::ClosingByInitiator as u32
    );
    assert_eq!(counted(&bench), [1; 3]);
    assert!(leaves(&bench, "FIN|ACK", &tcp4_back(&WEB, &DB, FIN | ACK)));
    assert!(!bench.permanent(tuple));
    assert_eq!(counted(&bench), [0; 3]);
}

#[test]
fn finished_udp_exchanges_leave_the_quota_to_connections() {
    let Some(mut bench) = Bench::new() else { return };
    bench.put("ESTABLISHED", WEB.endpoint, u64::from(ESTABLISHED_MAX / 8 - 1));
    assert!(bench.permanent(exchanged(&bench, 1000)));
    assert!(!bench.permanent(exchanged(&bench, 1001)));
    assert_eq!(refused(&bench), 0, "this does not count as a full table");
    let lasting = opened_by_us(&mut bench, 1002);
    assert!(bench.permanent(lasting));
}

#[test]
fn domain_holds_no_more_connections_than_are_free() {
    let Some(mut bench) = Bench::new() else { return };
    let (domain, all) = (ESTABLISHED_DOMAIN | RED_DOMAIN, ESTABLISHED_DOMAIN);
    let held = |bench: &mut Bench, of_domain: u32, free: u32| {
        bench.put("ESTABLISHED", domain, u64::from(of_domain));
        bench.put("ESTABLISHED", all, u64::from(CONNECTIONS_MAX - free));
    };
    let open = 5000 + CONNECTIONS_RESERVE;
    held(&mut bench, 5000, open);
    let before = refused(&bench);
    assert!(!is_permanent(&mut bench, opened_by_us, 1000));
    assert!(!is_permanent(&mut bench, opened_to_us, 1001));
    assert!(refused(&bench) > before);
    held(&mut bench, 4999, open);
    assert!(is_permanent(&mut bench, opened_by_us, 1002));
    assert_eq!(
        (bench.established(domain), bench.established(all)),
        (5000, u64::from(CONNECTIONS_MAX - open + 1))
    );
    assert!(!is_permanent(&mut bench, opened_by_us, 1003));
}

#[test]
fn domain_below_its_floor_may_use_the_reserve() {
    let Some(mut bench) = Bench::new() else { return };
    let (domain, all) = (ESTABLISHED_DOMAIN | RED_DOMAIN, ESTABLISHED_DOMAIN);
    for (port, of_domain, free, fits) in [
        (1000, 0, 1, true),
        (1001, CONNECTIONS_FLOOR - 1, 1, true),
        (1002, CONNECTIONS_FLOOR, 1, false),
        (1003, CONNECTIONS_FLOOR, CONNECTIONS_RESERVE, false),
        (1004, 0, 0, false),
    ] {
        bench.put("ESTABLISHED", domain, u64::from(of_domain));
        bench.put("ESTABLISHED", all, u64::from(CONNECTIONS_MAX - free));
        let opened = opened_by_us(&mut bench, port);
        assert_eq!(bench.permanent(opened), fits, "{of_domain} of it, {free} free");
    }
}

/// Simulates `domains` domains that add connections round-robin until all reach their quota. Returns their connection
/// counts, and the count that one more domain can reach afterwards.
fn taken(domains: usize) -> (Vec<u64>, u64) {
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
    assert_eq!(taken(1).0, [98_304], "three eighths");
    assert_eq!(taken(2).0, [65_536, 65_536], "a quarter each");
    for domains in [3, 16, 64] {
        let (held, late) = taken(domains);
        assert!(late >= CONNECTIONS_FLOOR.into(), "{domains}: {late} beside {held:?}");
    }
}

/// The key of a datagram's fragment state.
fn named(ingress: u32, from: &Workload, to: &Workload, identification: u16) -> FragmentKey {
    FragmentKey {
        domain: RED_DOMAIN,
        ingress,
        identification: identification.into(),
        protocol: 17,
        source: mapped(from.v4),
        destination: mapped(to.v4),
    }
}

fn identified(mut frame: Vec<u8>, identification: u16) -> Vec<u8> {
    frame[18..20].copy_from_slice(&identification.to_be_bytes());
    // The header checksum is stale, but nothing verifies it.
    frame
}

#[test]
fn fragment_flood_does_not_evict_other_senders() {
    let Some(mut bench) = Bench::sized(&[("FRAGMENTS", FEW), ("CROWDED_FRAGMENTS", FEW)]) else {
        return;
    };
    let whole = udp4_ports(&DB, &WEB, (53, 4000), &[7; 64]);
    let first = identified(fragment4(&DB, &WEB, 17, true, 0, &whole[34..34 + 40]), 7);
    let later = identified(fragment4(&DB, &WEB, 17, false, 40, &whole[34 + 40..]), 7);
    arrives(&bench, "their first", &first);

    bench.exhaust(WEB.endpoint, LIMIT_FRAGMENTS);
    let many = udp4_ports(&WEB, &API, (1, 2), &[7; 64]);
    let fragment = fragment4(&WEB, &API, 17, true, 0, &many[34..34 + 40]);
    for number in 0..MORE {
        let frame = identified(fragment.clone(), number);
        let (verdict, ..) = bench.run("from_endpoint", &frame, Context::default()).unwrap();
        assert_eq!(verdict, 7, "fragment {number} is forwarded");
    }
    arrives(&bench, "their later one", &later);
    let rest = fragment4(&WEB, &API, 17, false, 40, &many[34 + 40..]);
    let last = identified(rest, MORE - 1);
    bench.table(
        "from_endpoint",
        vec![("the last of many", last.clone(), to_namespace(&last))],
    );
}

#[test]
fn newer_first_fragment_replaces_older_state() {
    let Some(mut bench) = Bench::new() else { return };
    let name = named(WEB.endpoint, &WEB, &API, 0);
    let ports = |bench: &Bench| {
        ["FRAGMENTS", "CROWDED_FRAGMENTS"]
            .map(|map| bench.value::<_, FragmentState>(map, &name).map(|state| state.ports))
    };
    let first = |ports| {
        let whole = udp4_ports(&WEB, &API, ports, &[7; 64]);
        fragment4(&WEB, &API, 17, true, 0, &whole[34..34 + 40])
    };
    assert!(leaves(&bench, "within the quota", &first((1, 2))));
    assert_eq!(ports(&bench), [Some(1 << 16 | 2), None]);
    let limit = LimitKey {
        endpoint: WEB.endpoint,
        kind: LIMIT_FRAGMENTS,
    };
    let bucket = bench.limit(limit).expect("the bucket exists");
    bench.exhaust(WEB.endpoint, LIMIT_FRAGMENTS);
    assert!(leaves(&bench, "above the quota", &first((3, 4))));
    assert_eq!(ports(&bench), [None, Some(3 << 16 | 4)]);
    bench.put("LIMITS", limit, bucket);
    assert!(leaves(&bench, "within the quota again", &first((5, 6))));
    assert_eq!(ports(&bench), [Some(5 << 16 | 6), None]);
}

#[test]
fn flooded_gso_packet_costs_one_token_per_segment() {
    let Some(mut bench) = Bench::new() else { return };
    bench.members(RED, book::segment(RED_DOMAIN), &[member(&WEB), member(&API)]);
    let everybody = Workload {
        mac: BROADCAST,
        v4: [10, 0, 0, 255],
        ..API
    };
    let limit = LimitKey {
        endpoint: WEB.endpoint,
        kind: LIMIT_BROADCAST,
    };
    let left = |bench: &Bench| bench.limit(limit).expect("the bucket exists").tokens / 1000;
    let frame = udp4_ports(&WEB, &everybody, (1, 2), &[7; 1200]);
    let sent = |bench: &Bench, segment| {
        let context = Context {
            segment,
            ..Context::default()
        };
        bench.run("from_endpoint", &frame, context).unwrap().0
    };
    // Flooding sends copies and then drops the original.
    assert_eq!(sent(&bench, 100), DROPPED);
    let length = u64::try_from(frame.len()).unwrap();
    assert_eq!(left(&bench), RATE_BROADCAST.burst - length.div_ceil(100));
    let cut = (RED_DOMAIN, WEB.endpoint, Reason::RateLimit as u32);
    assert_eq!(bench.drops().get(&cut), None);

    bench.exhaust(WEB.endpoint, LIMIT_BROADCAST);
    let mut bucket = bench.limit(limit).unwrap();
    bucket.tokens = 12_000;
    bench.put("LIMITS", limit, bucket);
    assert_eq!(sent(&bench, 100), DROPPED);
    assert_eq!(bench.drops()[&cut].0, 1, "13 segments exceed 12 tokens");
    assert_eq!(left(&bench), 12, "a dropped packet costs no tokens");
    bench.table(
        "from_endpoint",
        vec![("to one", udp4(&WEB, &API), to_namespace(&udp4(&WEB, &API)))],
    );
    assert_eq!(left(&bench), 12);
    bench.exhaust(WEB.endpoint, LIMIT_BROADCAST);
    bench.table(
        "from_endpoint",
        vec![("one frame", udp4(&WEB, &everybody), dropped(Reason::RateLimit))],
    );
}
