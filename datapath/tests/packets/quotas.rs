//! Per-endpoint quotas, and that an endpoint that exceeds them does not affect others.

use datapath_common::connection::State;
use datapath_common::{
    AUDIT_CONNECTIONS_FULL, Bucket, CROWD, Connection, ConnectionKey, ESTABLISHED_MAX, LIMIT_CONNECTIONS, LIMIT_SLOW,
    LimitKey, RATE_CONNECTIONS, Reason,
};

use crate::connections::key;
use crate::fate::{dropped, to_namespace};
use crate::fixtures::{API, DB, RED, WEB, Workload};
use crate::frames::{Tunnel, tcp4_back, tcp4_flags, udp4, udp4_ports};
use crate::harness::{Context, Harness};
use crate::rules::{ALLOW, DENY, is_forwarded, set_rules};

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// The offset of the ports in an IPv4 frame.
const PORTS: usize = 14 + 20;
/// More entries than `HALF_OPEN` and `FLOWS` hold.
const MANY: u32 = 140_000;
/// A reduced map size. `OVERFILL` exceeds it.
const SMALL_MAP: u32 = 4096;
const OVERFILL: u16 = 6000;

fn back(inner: &[u8]) -> Vec<u8> {
    Tunnel::inbound(RED).by_b(inner)
}

#[test]
fn slow_path_is_rate_limited() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("known", frame.clone(), to_namespace(&frame))]);
    harness.exhaust(WEB.endpoint, LIMIT_SLOW);
    harness.table(
        "from_endpoint",
        vec![
            ("a flow that is known", frame.clone(), to_namespace(&frame)),
            (
                "an uncached flow",
                udp4_ports(&WEB, &API, (1, 2), b""),
                dropped(Reason::RateLimit),
            ),
        ],
    );
}

#[test]
fn only_user_of_the_slow_path_is_not_limited() {
    let mut harness = Harness::new();
    let key = LimitKey {
        endpoint: WEB.endpoint,
        kind: LIMIT_SLOW,
    };
    harness.put(
        "LIMITS",
        key,
        Bucket {
            tokens: 0,
            filled: u64::MAX,
        },
    );
    for port in 100..200 {
        assert!(is_forwarded(
            &harness,
            "a new flow",
            &udp4_ports(&WEB, &DB, (port, 2), b"")
        ));
    }
}

#[test]
fn connections_above_rate_go_to_overflow_table() {
    let mut harness = Harness::new();
    harness.exhaust(WEB.endpoint, LIMIT_CONNECTIONS);
    let tuple = key(17, &WEB, &DB, (5000, 53));
    let question = udp4_ports(&WEB, &DB, (5000, 53), b"?");
    for what in ["the first", "the second"] {
        assert!(
            is_forwarded(&harness, what, &question),
            "{what}: the packet is still forwarded"
        );
        assert_eq!(harness.trace().fast, 0, "{what}: nothing is cached");
    }
    let crowded = harness.connection_in("CROWDED", tuple).unwrap();
    assert_eq!((crowded.state, crowded.endpoint), (State::OneWay as u32, CROWD));
    assert_eq!(harness.connection_in("HALF_OPEN", tuple), None);
    assert_eq!(harness.flows(), 0);

    let answer = udp4_ports(&DB, &WEB, (53, 5000), b"!");
    harness.table_cached(
        "from_underlay",
        vec![("the answer", back(&answer), to_namespace(&answer))],
    );
    assert!(harness.is_in_connections(tuple));
    assert_eq!(harness.connection_in("CROWDED", tuple), None);
    for fast in [0, 1] {
        assert!(is_forwarded(&harness, "the next question", &question));
        assert_eq!(harness.trace().fast, fast, "cached once the connection is established");
    }

    // A remote sender has its own quota.
    let inward = udp4_ports(&DB, &WEB, (7, 8), b"?");
    let station = harness.remote_station(RED, DB.mac);
    harness.exhaust(station, LIMIT_CONNECTIONS);
    harness.table(
        "from_underlay",
        vec![("from a remote sender", back(&inward), to_namespace(&inward))],
    );
    assert!(harness.connection_in("CROWDED", key(17, &DB, &WEB, (7, 8))).is_some());
}

#[test]
fn handshake_completes_from_overflow_table() {
    let mut harness = Harness::new();
    harness.exhaust(WEB.endpoint, LIMIT_CONNECTIONS);
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    assert!(is_forwarded(&harness, "SYN", &tcp4_flags(&WEB, &DB, SYN)));
    let both = tcp4_back(&DB, &WEB, SYN | ACK);
    harness.table("from_underlay", vec![("SYN|ACK", back(&both), to_namespace(&both))]);
    assert_eq!(
        harness.connection_in("CROWDED", tuple).unwrap().state,
        State::Opened as u32
    );
    assert!(is_forwarded(&harness, "ACK", &tcp4_flags(&WEB, &DB, ACK)));
    assert_eq!(
        harness.connection_in("CONNECTIONS", tuple).unwrap().state,
        State::Established as u32
    );
    assert_eq!(harness.connection_in("CROWDED", tuple), None);
    assert_eq!(harness.established(WEB.endpoint), 1);
}

#[test]
fn overflow_connection_replaces_expired_one_with_same_tuple() {
    let mut harness = Harness::new();
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    let ended = Connection {
        seen: harness.seconds().saturating_sub(State::Closed.timeout() + 5),
        state: State::Closed as u32,
        endpoint: 0,
    };
    harness.put_half_open(tuple, ended);
    harness.exhaust(WEB.endpoint, LIMIT_CONNECTIONS);
    assert!(is_forwarded(&harness, "SYN", &tcp4_flags(&WEB, &DB, SYN)));
    let both = tcp4_back(&DB, &WEB, SYN | ACK);
    harness.table("from_underlay", vec![("SYN|ACK", back(&both), to_namespace(&both))]);
    assert!(is_forwarded(&harness, "ACK", &tcp4_flags(&WEB, &DB, ACK)));
    assert_eq!(
        harness.connection_in("CONNECTIONS", tuple).unwrap().state,
        State::Established as u32
    );
}

#[test]
fn closed_connection_is_not_cached_again() {
    let mut harness = Harness::new();
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    assert!(is_forwarded(&harness, "SYN", &tcp4_flags(&WEB, &DB, SYN)));
    for (what, flags) in [("SYN|ACK", SYN | ACK), ("FIN|ACK", FIN | ACK)] {
        let answer = tcp4_back(&DB, &WEB, flags);
        harness.table("from_underlay", vec![(what, back(&answer), to_namespace(&answer))]);
        assert!(is_forwarded(&harness, what, &tcp4_flags(&WEB, &DB, ACK)));
    }
    assert_eq!(harness.flows(), 2, "both ways");
    assert!(is_forwarded(&harness, "FIN|ACK", &tcp4_flags(&WEB, &DB, FIN | ACK)));
    assert_eq!(
        harness.connection_in("CROWDED", tuple).unwrap().state,
        State::Closed as u32
    );
    assert_eq!(harness.flows(), 1, "the last FIN removes its sender's flow");
    harness.clear_flows();
    let last = tcp4_back(&DB, &WEB, ACK);
    harness.table(
        "from_underlay",
        vec![("the last ACK", back(&last), to_namespace(&last))],
    );
    assert_eq!(harness.flows(), 0);
}

/// Opens a connection from `opener` between `WEB` and `DB`, and half-closes it with a FIN from `first`.
fn half_closed(harness: &Harness, opener: &Workload, first: &Workload) {
    let web = |what: &str, flags: u8| {
        let frame = if opener.endpoint == WEB.endpoint {
            tcp4_flags(&WEB, &DB, flags)
        } else {
            tcp4_back(&WEB, &DB, flags)
        };
        assert!(is_forwarded(harness, what, &frame));
    };
    let db = |what: &str, flags: u8| {
        let frame = if opener.endpoint == WEB.endpoint {
            tcp4_back(&DB, &WEB, flags)
        } else {
            tcp4_flags(&DB, &WEB, flags)
        };
        harness.table("from_underlay", vec![(what, back(&frame), to_namespace(&frame))]);
    };
    if opener.endpoint == WEB.endpoint {
        web("SYN", SYN);
        db("SYN|ACK", SYN | ACK);
        web("ACK", ACK);
    } else {
        db("SYN", SYN);
        web("SYN|ACK", SYN | ACK);
        db("ACK", ACK);
    }
    if first.endpoint == WEB.endpoint {
        web("FIN|ACK", FIN | ACK);
    } else {
        db("FIN|ACK", FIN | ACK);
    }
}

#[test]
fn closing_a_connection_costs_no_token() {
    let mut harness = Harness::new();
    half_closed(&harness, &DB, &DB);
    let tuple = key(6, &DB, &WEB, (40_001, 80));
    assert!(harness.is_in_connections(tuple));
    harness.exhaust(WEB.endpoint, LIMIT_CONNECTIONS);
    assert!(is_forwarded(&harness, "FIN|ACK", &tcp4_back(&WEB, &DB, FIN | ACK)));
    let closed = harness.connection_in("CROWDED", tuple).unwrap();
    assert_eq!((closed.state, closed.endpoint), (State::Closed as u32, CROWD));
    assert_eq!(harness.connection_in("HALF_OPEN", tuple), None);

    let theirs = LimitKey {
        endpoint: harness.remote_station(RED, DB.mac),
        kind: LIMIT_CONNECTIONS,
    };
    let held = Bucket {
        tokens: 5000,
        filled: u64::MAX,
    };
    harness.put("LIMITS", theirs, held);
    let ours = LimitKey {
        endpoint: WEB.endpoint,
        ..theirs
    };
    harness.put("LIMITS", ours, held);
    half_closed(&harness, &WEB, &WEB);
    let finish = tcp4_back(&DB, &WEB, FIN | ACK);
    harness.table(
        "from_underlay",
        vec![("their FIN|ACK", back(&finish), to_namespace(&finish))],
    );
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    assert_eq!(
        harness.connection_in("CROWDED", tuple).unwrap().state,
        State::Closed as u32
    );
    assert_eq!(harness.connection_in("HALF_OPEN", tuple), None);
    assert_eq!(
        harness.limit(theirs).unwrap().tokens,
        5000,
        "the closing end pays nothing"
    );
    assert_eq!(harness.limit(ours).unwrap().tokens, 4000, "the opening end pays once");
}

#[test]
fn closed_connections_do_not_evict_half_open_ones() {
    let mut harness = Harness::sized(&[("HALF_OPEN", SMALL_MAP), ("CROWDED", SMALL_MAP)]);
    let theirs = udp4_ports(&DB, &WEB, (7, 8), b"?");
    harness.table("from_underlay", vec![("before", back(&theirs), to_namespace(&theirs))]);
    let halfway = Connection {
        seen: harness.seconds(),
        state: State::ClosingByResponder as u32,
        endpoint: WEB.endpoint,
    };
    let mut finish = tcp4_flags(&WEB, &DB, FIN | ACK);
    for port in 0..OVERFILL {
        let tuple = key(6, &WEB, &DB, (port, 80));
        harness.put("CONNECTIONS", tuple, halfway);
        finish[PORTS..PORTS + 2].copy_from_slice(&port.to_be_bytes());
        let (verdict, ..) = harness.run("from_endpoint", &finish, Context::default()).unwrap();
        assert_eq!(verdict, 7, "it can be closed: {port}");
        assert!(!harness.is_in_connections(tuple), "it is closed: {port}");
    }
    assert!(
        harness.connection_in("HALF_OPEN", key(17, &DB, &WEB, (7, 8))).is_some(),
        "the other sender's half-open connection survives"
    );
}

#[test]
fn closed_connections_tuple_can_be_reused() {
    let harness = Harness::new();
    half_closed(&harness, &WEB, &WEB);
    let finish = tcp4_back(&DB, &WEB, FIN | ACK);
    harness.table(
        "from_underlay",
        vec![("their FIN|ACK", back(&finish), to_namespace(&finish))],
    );
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    assert!(!harness.is_in_connections(tuple));
    assert_eq!(harness.established(WEB.endpoint), 0);
    half_closed(&harness, &WEB, &DB);
    assert_eq!(
        harness.connection_in("CONNECTIONS", tuple).unwrap().state,
        State::ClosingByResponder as u32
    );
    assert_eq!(harness.connection_in("CROWDED", tuple), None);
    assert_eq!(harness.established(WEB.endpoint), 1);
}

#[test]
fn established_connections_count_against_quota() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[ALLOW], &[ALLOW]);
    let most = u64::from(ESTABLISHED_MAX);
    let open = |harness: &mut Harness, port: u16| -> ConnectionKey {
        assert!(is_forwarded(
            harness,
            "a question",
            &udp4_ports(&WEB, &DB, (port, 53), b"?")
        ));
        let answer = udp4_ports(&DB, &WEB, (53, port), b"!");
        harness.table(
            "from_underlay",
            vec![("its answer", back(&answer), to_namespace(&answer))],
        );
        let tuple = key(17, &WEB, &DB, (port, 53));
        harness.continue_flow(tuple, "from_endpoint", &udp4_ports(&WEB, &DB, (port, 53), b"?"));
        tuple
    };
    let first = open(&mut harness, 1000);
    assert_eq!(
        harness.connection_in("CONNECTIONS", first).unwrap().endpoint,
        WEB.endpoint
    );
    assert_eq!(harness.established(WEB.endpoint), 1);
    let inward = udp4_ports(&DB, &WEB, (7, 8), b"?");
    harness.table(
        "from_underlay",
        vec![("of another host", back(&inward), to_namespace(&inward))],
    );
    assert!(is_forwarded(
        &harness,
        "its answer",
        &udp4_ports(&WEB, &DB, (8, 7), b"!")
    ));
    assert!(harness.is_in_connections(key(17, &DB, &WEB, (7, 8))));
    assert_eq!(
        harness.established(WEB.endpoint),
        1,
        "incoming connections do not use the outgoing quota"
    );

    harness.set_established(WEB.endpoint, most);
    let beyond = open(&mut harness, 1001);
    assert!(
        !harness.is_in_connections(beyond),
        "over quota, the connection is forwarded but stays out of CONNECTIONS"
    );
    harness.clear_flows();
    assert!(is_forwarded(
        &harness,
        "on the slow path again",
        &udp4_ports(&WEB, &DB, (1001, 53), b"?")
    ));
    assert!(
        !harness.is_in_connections(beyond),
        "the connection stays out of CONNECTIONS"
    );
    assert_eq!(
        harness.connection_in("HALF_OPEN", beyond).unwrap().state,
        State::TwoWay as u32
    );
    let full = (AUDIT_CONNECTIONS_FULL.set, AUDIT_CONNECTIONS_FULL.index);
    assert!(harness.audits()[&full] > 0);
    harness.set_established(WEB.endpoint, most - 1);
    let last = open(&mut harness, 1002);
    assert!(harness.is_in_connections(last));
    assert_eq!(harness.established(WEB.endpoint), most);
    set_rules(&mut harness, &[DENY], &[ALLOW]);
    assert!(!is_forwarded(
        &harness,
        "denied",
        &udp4_ports(&WEB, &DB, (1002, 53), b"?")
    ));
    assert!(
        harness.is_in_connections(last),
        "the entry stays, so that a reply cannot open a reversed connection"
    );
    assert_eq!(harness.established(WEB.endpoint), most);
}

/// Unique source and destination ports for a packet number. The destination is never a well-known port.
fn ports(number: u32) -> [u8; 4] {
    ((number >> 15) << 16 | 0x8000 | number & 0x7fff).to_be_bytes()
}

#[test]
fn port_scan_does_not_evict_other_senders() {
    let mut harness = Harness::new();
    // Host B's workload has a half-open connection and a cached flow.
    let theirs = udp4_ports(&DB, &WEB, (7, 8), b"?");
    harness.table_cached("from_underlay", vec![("before", back(&theirs), to_namespace(&theirs))]);
    let mut frame = udp4_ports(&WEB, &API, (0, 0), b"");
    for number in 0..MANY {
        if u64::from(number) == RATE_CONNECTIONS.burst {
            // Under emulation, the bucket refills faster than the test can empty it.
            harness.exhaust(WEB.endpoint, LIMIT_CONNECTIONS);
        }
        frame[PORTS..PORTS + 4].copy_from_slice(&ports(number));
        let (verdict, ..) = harness.run("from_endpoint", &frame, Context::default()).unwrap();
        assert_eq!(verdict, 7, "packet {number} is forwarded");
    }
    let tuple = key(17, &DB, &WEB, (7, 8));
    assert!(
        harness.connection_in("HALF_OPEN", tuple).is_some(),
        "the other sender's connection survives"
    );
    harness.table("from_underlay", vec![("after", back(&theirs), to_namespace(&theirs))]);
    assert_eq!(harness.trace().fast, 1, "the other sender's flow stays cached");
    let [a, b, c, d] = ports(MANY - 1);
    let crowded = key(17, &WEB, &API, (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])));
    assert!(
        harness.connection_in("CROWDED", crowded).is_some(),
        "the last of {MANY} was beyond {RATE_CONNECTIONS:?}"
    );
}
