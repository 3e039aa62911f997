//! Flow cache fairness: a token bucket limits each sender's new `FLOWS` entries, even if two workloads cooperate. Flows
//! above the quota stay on the slow path.

use aya::maps::Map;
use datapath_common::{Bucket, LIMIT_FLOWS, LimitKey, RATE_CONNECTIONS, RATE_FLOWS, Rate};

use crate::fate::{Fate, REDIRECTED, to_host_side, to_namespace};
use crate::fixtures::{API, DB, RED, VM, WEB, Workload};
use crate::frames::{Tunnel, tcp4_flags, udp4_ports};
use crate::harness::{Context, Harness};
use crate::rules::is_forwarded;

const SYN: u8 = 0x02;
/// The offset of the ports in an IPv4 frame.
const PORTS: usize = 14 + 20;
/// Another workload on host B.
const NEIGHBOUR: Workload = Workload {
    mac: [0x02, 0xaa, 0, 0, 0, 0x2f],
    v4: [10, 0, 0, 0x2f],
    ..DB
};
/// The number of connections that a flooding workload opens.
const MANY: u16 = 30_000;

/// Sends UDP packets with distinct ports. `inner` is the inner frame's offset, and `back` swaps the ports.
fn spray(harness: &Harness, program: &str, frame: &[u8], inner: usize, packets: u16, back: bool) {
    let mut frame = frame.to_vec();
    for number in 0..packets {
        let (mine, his) = ((number >> 8) | 0x4000, (number & 0xff) | 0x2000);
        let ports = if back { [his, mine] } else { [mine, his] };
        let at = inner + PORTS;
        frame[at..at + 2].copy_from_slice(&ports[0].to_be_bytes());
        frame[at + 2..at + 4].copy_from_slice(&ports[1].to_be_bytes());
        let (verdict, ..) = harness.run(program, &frame, Context::default()).unwrap();
        assert_eq!(verdict, REDIRECTED, "every packet is forwarded");
    }
}

/// An upper bound on the tokens spent from a bucket that held `had` at the time `begun`, in seconds.
fn max_tokens(harness: &Harness, rate: Rate, had: u64, begun: u32) -> u64 {
    had + rate.second * u64::from(harness.seconds() - begun + 2)
}

fn flow_quota_key(endpoint: u32) -> LimitKey {
    LimitKey {
        endpoint,
        kind: LIMIT_FLOWS,
    }
}

#[test]
fn unanswered_flows_are_limited_by_connection_rate() {
    let mut harness = Harness::new();
    let begun = harness.seconds();
    let frame = udp4_ports(&WEB, &API, (1, 1), b"?");
    spray(&harness, "from_endpoint", &frame, 0, MANY, false);
    let fair = max_tokens(&harness, RATE_CONNECTIONS, RATE_CONNECTIONS.burst, begun);
    let flows = harness.flows() as u64;
    assert!(
        (RATE_CONNECTIONS.burst..=fair).contains(&flows),
        "{flows}, not up to {fair}"
    );
}

#[test]
fn tcp_syns_are_not_cached() {
    let mut harness = Harness::new();
    let mut frame = tcp4_flags(&WEB, &API, SYN);
    for port in 1000..3000_u16 {
        frame[PORTS..PORTS + 2].copy_from_slice(&port.to_be_bytes());
        harness.run("from_endpoint", &frame, Context::default()).unwrap();
    }
    assert_eq!(harness.flows(), 0);
}

#[test]
fn cooperating_workloads_get_at_most_two_quotas() {
    let mut harness = Harness::new();
    // Start with both quotas almost used up.
    let left = 1000;
    let station = harness.remote_station(RED, DB.mac);
    for sender in [WEB.endpoint, station] {
        let bucket = Bucket {
            tokens: left * 1000,
            filled: u64::from(harness.seconds()) * 1_000_000_000,
        };
        harness.put("LIMITS", flow_quota_key(sender), bucket);
    }
    let begun = harness.seconds();
    // The remote workload answers the local one, so every connection is established.
    let question = udp4_ports(&WEB, &DB, (1, 1), b"?");
    let answer = Tunnel::inbound(RED).by_b(&udp4_ports(&DB, &WEB, (1, 1), b"!"));
    spray(&harness, "from_endpoint", &question, 0, MANY, false);
    spray(&harness, "from_underlay", &answer, 50, MANY, true);
    spray(&harness, "from_endpoint", &question, 0, MANY, false);
    let (flows, bound) = (harness.flows() as u64, max_tokens(&harness, RATE_FLOWS, left, begun));
    assert!(flows <= 2 * bound, "{flows} flows exceed two quotas of {bound}");
    assert!(flows >= 2 * left, "{flows}: the remaining quota is usable");

    // The sender continues on the slow path, while another sender's flow is cached immediately.
    harness.exhaust(WEB.endpoint, LIMIT_FLOWS);
    let frame = udp4_ports(&WEB, &DB, (7, 7), b"?");
    for what in ["the first", "the second"] {
        assert!(is_forwarded(&harness, what, &frame));
        assert_eq!(harness.trace().fast, 0, "{what}: not cached above the quota");
    }
    harness.exhaust(station, LIMIT_FLOWS);
    let mine = udp4_ports(&NEIGHBOUR, &VM, (9, 9), b"?");
    let other = Tunnel::inbound(RED).by_b(&mine);
    harness.station(RED, NEIGHBOUR);
    harness.table_cached("from_underlay", vec![("of another sender", other, to_host_side(&mine))]);
}

#[test]
fn flow_quota_burst_is_a_quarter_of_the_cache() {
    let harness = Harness::new();
    let frame = udp4_ports(&WEB, &API, (5, 5), b"?");
    harness.table_cached("from_endpoint", vec![("a flow", frame.clone(), to_namespace(&frame))]);
    let held = harness.limit(flow_quota_key(WEB.endpoint)).unwrap().tokens;
    assert_eq!(held, (RATE_FLOWS.burst - 1) * 1000, "one token is spent");
    let table = harness.loaded().map("FLOWS").map(|map| match map {
        Map::LruHashMap(map) => map.info().unwrap().max_entries(),
        other => panic!("{other:?}"),
    });
    assert_eq!(table.map(u64::from), Some(4 * RATE_FLOWS.burst));
}

#[test]
fn invalidated_flow_is_recached_without_a_token() {
    let mut harness = Harness::new();
    let frame = udp4_ports(&WEB, &API, (5, 5), b"?");
    let row = || vec![("a known flow", frame.clone(), to_namespace(&frame))];
    harness.table_cached("from_endpoint", row());
    harness.exhaust(WEB.endpoint, LIMIT_FLOWS);
    // A change invalidates the entry. The new one replaces it in place and evicts nothing.
    harness.bump_generation(datapath_common::slot::domain(crate::fixtures::RED_DOMAIN));
    harness.table_cached("from_endpoint", row());
    let other = udp4_ports(&WEB, &API, (6, 6), b"?");
    for what in ["another flow", "again"] {
        let outcome = harness.fate("from_endpoint", what, &other, Context::default());
        assert_eq!(outcome, Fate::Redirected(other.clone(), 0));
        assert_eq!(harness.trace().fast, 0, "{what}");
    }
    assert_eq!(harness.flows(), 1);
}

#[test]
fn remote_sender_has_its_own_flow_quota() {
    let mut harness = Harness::new();
    let inner = udp4_ports(&DB, &API, (5, 5), b"?");
    let packet = Tunnel::inbound(RED).by_b(&inner);
    let station = harness.remote_station(RED, DB.mac);
    harness.exhaust(station, LIMIT_FLOWS);
    for what in ["the first", "the second"] {
        let outcome = harness.fate("from_underlay", what, &packet, Context::default());
        assert_eq!(outcome, to_namespace(&inner));
        assert_eq!(harness.trace().fast, 0, "{what}");
    }
    assert_eq!(harness.flows(), 0);
    let mine = udp4_ports(&WEB, &API, (5, 5), b"?");
    harness.table_cached(
        "from_endpoint",
        vec![("of a workload here", mine.clone(), to_namespace(&mine))],
    );
}
