//! Connection tracking: how connections open, which packets they admit, and how they end.

use datapath_common::connection::State;
use datapath_common::{ConnectionKey, Reason, mapped};

use crate::fate::{Fate, dropped, to_namespace};
use crate::fixtures::{API, APP, DB, RED, RED_DOMAIN, WEB, Workload};
use crate::frames::{Tunnel, echo4, echo6, icmp_error, tcp4_back, tcp4_flags, udp4, udp4_ports, udp6, with_ttl};
use crate::harness::{Context, Harness};
use crate::routes::with_router;
use crate::rules::{ALLOW, DENY, is_forwarded, set_rules};

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// Encapsulates a frame as host B sends it in red.
fn tunnelled(inner: &[u8]) -> Vec<u8> {
    Tunnel::inbound(RED).by_b(inner)
}

pub(crate) fn key(protocol: u32, from: &Workload, to: &Workload, ports: (u16, u16)) -> ConnectionKey {
    ConnectionKey {
        domain: RED_DOMAIN,
        ports: u32::from(ports.0) << 16 | u32::from(ports.1),
        protocol,
        source: mapped(from.v4),
        destination: mapped(to.v4),
    }
}

fn refused() -> Fate {
    Fate::Dropped(Reason::Policy, RED_DOMAIN, WEB.endpoint)
}

#[test]
fn reply_passes_without_rule_only_after_request() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[ALLOW], &[]);
    let (question, answer) = (
        udp4_ports(&WEB, &DB, (5000, 53), b"?"),
        udp4_ports(&DB, &WEB, (53, 5000), b"!"),
    );
    let unasked = Fate::Dropped(Reason::Policy, RED_DOMAIN, WEB.endpoint);
    harness.table(
        "from_underlay",
        vec![("an unsolicited reply", tunnelled(&answer), unasked.clone())],
    );
    assert!(is_forwarded(&harness, "the question", &question));
    assert_eq!(
        harness.connection(key(17, &WEB, &DB, (5000, 53))).unwrap().state,
        State::OneWay as u32
    );
    harness.table_cached(
        "from_underlay",
        vec![("the answer", tunnelled(&answer), to_namespace(&answer))],
    );
    let tuple = key(17, &WEB, &DB, (5000, 53));
    assert_eq!(harness.connection(tuple).unwrap().state, State::TwoWay as u32);
    assert!(harness.is_in_connections(tuple));
    let other = udp4_ports(&DB, &WEB, (53, 5001), b"!");
    harness.table("from_underlay", vec![("to another port", tunnelled(&other), unasked)]);
    assert!(is_forwarded(&harness, "the question again", &question));
    assert_eq!(harness.trace().fast, 1);
}

#[test]
fn rule_changes_apply_to_open_connections() {
    let mut harness = Harness::on_devices();
    set_rules(&mut harness, &[ALLOW], &[ALLOW]);
    let frame = udp4(&WEB, &API);
    harness.table_cached("from_endpoint", vec![("allowed", frame.clone(), to_namespace(&frame))]);
    let tuple = key(17, &WEB, &API, (40_000, 53));
    assert!(harness.connection(tuple).is_some());
    set_rules(&mut harness, &[DENY], &[ALLOW]);
    harness.table("from_endpoint", vec![("denied", frame.clone(), refused())]);
    assert!(
        harness.connection(tuple).is_some(),
        "the entry stays, so that a reply cannot open a reversed connection"
    );
    set_rules(&mut harness, &[ALLOW], &[DENY]);
    harness.table(
        "from_endpoint",
        vec![("denied by the receiver's rules", frame.clone(), refused())],
    );
    harness.table(
        "from_underlay",
        vec![(
            "denied by the receiver's rules, from a tunnel",
            tunnelled(&udp4(&DB, &WEB)),
            refused(),
        )],
    );
    set_rules(&mut harness, &[DENY], &[ALLOW]);
    let inward = udp4(&DB, &WEB);
    harness.table_cached(
        "from_underlay",
        vec![(
            "egress rules are enforced only on the sender's host",
            tunnelled(&inward),
            to_namespace(&inward),
        )],
    );
    assert!(is_forwarded(
        &harness,
        "the answer",
        &udp4_ports(&WEB, &DB, (53, 40_000), b"!")
    ));
    set_rules(&mut harness, &[DENY], &[DENY]);
    assert!(!is_forwarded(
        &harness,
        "the answer, denied",
        &udp4_ports(&WEB, &DB, (53, 40_000), b"!")
    ));
}

#[test]
fn tcp_state_follows_handshake_close_and_reset() {
    let mut harness = Harness::on_devices();
    set_rules(&mut harness, &[ALLOW], &[]);
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    for (what, reply, flags, state, permanent, fast) in [
        ("SYN", false, SYN, State::Opening, false, 0),
        ("SYN ACK", true, SYN | ACK, State::Opened, false, 0),
        ("data before its ACK", true, ACK, State::Opened, false, 1),
        ("ACK", false, ACK, State::Established, true, 0),
        ("data", true, ACK, State::Established, true, 1),
        ("FIN", true, FIN | ACK, State::ClosingByResponder, true, 1),
        ("FIN again", true, FIN | ACK, State::ClosingByResponder, true, 1),
        ("ACK of the FIN", false, ACK, State::ClosingByResponder, true, 1),
        ("the other FIN", false, FIN | ACK, State::Closed, false, 0),
        ("the last ACK", true, ACK, State::Closed, false, 1),
        ("SYN of another connection", false, SYN, State::Opening, false, 0),
        (
            "an ACK that establishes the connection",
            true,
            ACK,
            State::Established,
            true,
            0,
        ),
        ("a reset", true, RST | ACK, State::Reset, false, 0),
    ] {
        let outcome = if reply {
            harness.fate(
                "from_underlay",
                what,
                &tunnelled(&tcp4_back(&DB, &WEB, flags)),
                Context::default(),
            )
        } else {
            harness.fate("from_endpoint", what, &tcp4_flags(&WEB, &DB, flags), Context::default())
        };
        assert!(matches!(outcome, Fate::Redirected(..)), "{what}: {outcome:?}");
        assert_eq!(harness.trace().fast, fast, "{what}");
        let connection = harness.connection(tuple).unwrap();
        assert_eq!(State::from_number(connection.state), Some(state), "{what}");
        assert_eq!(harness.is_in_connections(tuple), permanent, "{what}");
    }
    let syn = tunnelled(&tcp4_back(&DB, &WEB, SYN));
    harness.table(
        "from_underlay",
        vec![("the responder opens one of its own, denied", syn.clone(), refused())],
    );
    set_rules(&mut harness, &[ALLOW], &[ALLOW]);
    let outcome = harness.fate("from_underlay", "allowed", &syn, Context::default());
    assert_eq!(outcome, to_namespace(&tcp4_back(&DB, &WEB, SYN)));
    let own = key(6, &DB, &WEB, (80, 40_001));
    assert_eq!(harness.connection(own).unwrap().state, State::Opening as u32);
    assert!(harness.connection(tuple).is_none(), "the old connection is replaced");
}

#[test]
fn evicted_connection_restarts_from_opening() {
    let mut harness = Harness::new();
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    let back = |flags| tunnelled(&tcp4_back(&DB, &WEB, flags));
    assert!(is_forwarded(&harness, "SYN", &tcp4_flags(&WEB, &DB, SYN)));
    harness.fate("from_underlay", "SYN|ACK", &back(SYN | ACK), Context::default());
    harness.remove_connection(tuple);
    assert!(is_forwarded(&harness, "picked up", &tcp4_flags(&WEB, &DB, ACK)));
    assert_eq!(harness.connection(tuple).unwrap().state, State::Opening as u32);
    harness.fate("from_underlay", "its answer", &back(ACK), Context::default());
    assert_eq!(harness.connection(tuple).unwrap().state, State::Established as u32);
}

#[test]
fn fin_of_uncounted_half_open_entry_takes_slow_path() {
    let mut harness = Harness::new();
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    harness.establish((mapped(WEB.v4), mapped(DB.v4)), (40_001, 80));
    let ack = tcp4_flags(&WEB, &DB, ACK);
    assert!(is_forwarded(&harness, "ACK", &ack) && is_forwarded(&harness, "ACK", &ack));
    assert_eq!(harness.trace().fast, 1);
    let connection = harness.connection(tuple).unwrap();
    harness.remove_connection(tuple);
    harness.put_half_open(
        tuple,
        datapath_common::Connection {
            endpoint: 0,
            ..connection
        },
    );
    assert!(is_forwarded(&harness, "FIN", &tcp4_flags(&WEB, &DB, FIN | ACK)));
    assert_eq!(harness.trace().fast, 0);
    assert_eq!(
        harness.connection(tuple).unwrap().state,
        State::ClosingByInitiator as u32
    );
    assert!(harness.is_in_connections(tuple), "the connection moves to CONNECTIONS");
}

#[test]
fn dropped_fin_does_not_close_connection() {
    let mut harness = with_router(Harness::on_devices());
    let app = APP.routed();
    let tuple = key(6, &WEB, &APP, (40_001, 80));
    let established = datapath_common::Connection {
        seen: harness.seconds(),
        state: State::Established as u32,
        endpoint: WEB.endpoint,
    };
    harness.put("CONNECTIONS", tuple, established);
    let ack = tcp4_flags(&WEB, &app, ACK);
    assert!(is_forwarded(&harness, "ACK", &ack) && is_forwarded(&harness, "ACK", &ack));
    assert_eq!(harness.trace().fast, 1);
    let fin = with_ttl(&tcp4_flags(&WEB, &app, FIN | ACK), 1);
    let outcome = harness.fate("from_endpoint", "a FIN whose TTL expires", &fin, Context::default());
    assert!(matches!(outcome, Fate::Answered(Reason::TtlExceeded, _)), "{outcome:?}");
    assert_eq!(harness.connection(tuple).unwrap().state, State::Established as u32);
    assert!(is_forwarded(&harness, "FIN", &tcp4_flags(&WEB, &app, FIN | ACK)));
    assert_eq!(harness.trace().fast, 1);
    assert_eq!(
        harness.connection(tuple).unwrap().state,
        State::ClosingByInitiator as u32
    );
}

#[test]
fn early_ack_does_not_block_handshake() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[ALLOW], &[]);
    let tuple = key(6, &WEB, &DB, (40_001, 80));
    let ack = tcp4_flags(&WEB, &DB, ACK);
    for frame in [&tcp4_flags(&WEB, &DB, SYN), &ack, &ack] {
        assert!(is_forwarded(&harness, "opening", frame));
        assert_eq!(
            harness.trace().fast,
            0,
            "not cached, since a later ACK may change the state"
        );
    }
    harness.fate(
        "from_underlay",
        "opened",
        &tunnelled(&tcp4_back(&DB, &WEB, SYN | ACK)),
        Context::default(),
    );
    for fast in [0, 1] {
        assert!(is_forwarded(&harness, "the handshake's end", &ack));
        assert_eq!(harness.trace().fast, fast);
        assert_eq!(harness.connection(tuple).unwrap().state, State::Established as u32);
    }
}

#[test]
fn unsolicited_resets_and_echo_replies_are_dropped() {
    let harness = Harness::on_devices();
    let unrelated = dropped(Reason::Unrelated);
    harness.table(
        "from_endpoint",
        vec![
            ("a reset", tcp4_flags(&WEB, &API, RST), unrelated.clone()),
            ("a reset with ACK", tcp4_flags(&WEB, &API, RST | ACK), unrelated.clone()),
            ("an echo reply", echo4(&WEB, &API, 0, 7), unrelated.clone()),
            ("an echo reply over IPv6", echo6(&WEB, &API, 129, 7), unrelated.clone()),
        ],
    );
    let asked = echo4(&WEB, &API, 8, 7);
    harness.table_cached(
        "from_endpoint",
        vec![("a request", asked.clone(), to_namespace(&asked))],
    );
    harness.table(
        "from_endpoint",
        vec![
            (
                "a reply to one's own request",
                echo4(&WEB, &API, 0, 7),
                unrelated.clone(),
            ),
            ("a reply of another identifier", echo4(&WEB, &API, 0, 8), unrelated),
        ],
    );
}

#[test]
fn echo_request_admits_reply_but_not_reverse_ping() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[ALLOW], &[]);
    assert!(is_forwarded(&harness, "a ping", &echo4(&WEB, &DB, 8, 7)));
    let reply = echo4(&DB, &WEB, 0, 7);
    harness.table_cached(
        "from_underlay",
        vec![("its reply", tunnelled(&reply), to_namespace(&reply))],
    );
    harness.table(
        "from_underlay",
        vec![("a ping back", tunnelled(&echo4(&DB, &WEB, 8, 7)), refused())],
    );
    assert!(is_forwarded(&harness, "the next ping", &echo4(&WEB, &DB, 8, 7)));
    assert_eq!(harness.trace().fast, 1);
}

#[test]
fn related_icmp_errors_pass_without_rule() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[ALLOW], &[]);
    let sent = udp4(&WEB, &DB);
    let error = icmp_error(&sent, None, (3, 3), 0);
    let unrelated = Fate::Dropped(Reason::Unrelated, RED_DOMAIN, WEB.endpoint);
    harness.table(
        "from_underlay",
        vec![("before it is open", tunnelled(&error), unrelated.clone())],
    );
    assert!(is_forwarded(&harness, "the quoted packet", &sent));
    let mut elsewhere = icmp_error(&udp4_ports(&WEB, &DB, (1, 2), b""), None, (3, 3), 0);
    elsewhere[26..30].copy_from_slice(&DB.v4);
    let kind = |kind: u8| {
        let mut frame = error.clone();
        frame[34] = kind;
        frame
    };
    let answer = udp4_ports(&DB, &WEB, (53, 40_000), b"");
    let reversed = icmp_error(&answer, None, (3, 3), 0);
    harness.table(
        "from_underlay",
        vec![
            ("port unreachable", tunnelled(&error), to_namespace(&error)),
            ("time exceeded", tunnelled(&kind(11)), to_namespace(&kind(11))),
            ("parameter problem", tunnelled(&kind(12)), to_namespace(&kind(12))),
            ("about something else", tunnelled(&elsewhere), unrelated.clone()),
            ("a source quench is not a related error", tunnelled(&kind(4)), refused()),
            (
                "cut short",
                tunnelled(&icmp_error(&sent, None, (3, 3), 0)[..14 + 20 + 8 + 20]),
                Fate::Dropped(Reason::Truncated, RED_DOMAIN, 0),
            ),
        ],
    );
    let outcome = harness.fate(
        "from_endpoint",
        "an error about a reply, to the responder",
        &reversed,
        Context::default(),
    );
    assert!(matches!(outcome, Fate::Redirected(..)), "{outcome:?}");
    let six = udp6(&WEB, &DB);
    assert!(is_forwarded(&harness, "IPv6", &six));
    let error6 = icmp_error(&six, None, (1, 4), 0);
    let inward = Tunnel::inbound(RED).by_b6(&error6);
    harness.table(
        "from_underlay",
        vec![("port unreachable over IPv6", inward, to_namespace(&error6))],
    );
    assert_eq!(harness.flows(), 2, "ICMP errors are not cached");
}
