//! The megaflow cache: which packets skip the pipeline. The differential tests check their outcomes.

use datapath_common::connection::State;
use datapath_common::nat::{NatKey, Service};
use datapath_common::{Reason, SEGMENT_NAT, SLOT_FORWARD, Segment, mapped};

use crate::connections::key;
use crate::fate::Fate;
use crate::fixtures::{self, DB, RED, RED_DOMAIN, WEB};
use crate::frames::{Tunnel, tcp4_flags};
use crate::harness::{Context, Harness};
use crate::rules::{ALLOW, AUDIT, DENY, set_rules};

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// Runs a TCP segment between a port of `WEB` and port 80 of `DB`. Returns the reason if it is dropped.
fn send(harness: &Harness, port: u16, from_server: bool, flags: u8) -> Option<Reason> {
    let (program, from, to, ports) = match from_server {
        false => ("from_endpoint", &WEB, &DB, [port, 80]),
        true => ("from_underlay", &DB, &WEB, [80, port]),
    };
    let mut frame = tcp4_flags(from, to, flags);
    frame[34..38].copy_from_slice(ports.map(u16::to_be_bytes).as_flattened());
    if from_server {
        frame = Tunnel::inbound(RED).by_b(&frame);
    }
    match harness.fate(program, "a segment", &frame, Context::default()) {
        Fate::Redirected(..) => None,
        Fate::Dropped(reason, ..) => Some(reason),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn open_and_close(harness: &Harness, port: u16) {
    for (from_server, flags, state) in [
        (false, SYN, State::Opening),
        (true, SYN | ACK, State::Opened),
        (false, ACK, State::Established),
        (true, FIN | ACK, State::ClosingByResponder),
        (false, FIN | ACK, State::Closed),
        (true, ACK, State::Closed),
    ] {
        assert_eq!(send(harness, port, from_server, flags), None, "to {state:?}");
        let connection = harness.connection(key(6, &WEB, &DB, (port, 80)));
        assert_eq!(connection.map(|it| it.state), Some(state as u32));
    }
}

#[test]
fn later_connections_skip_the_pipeline_until_the_policy_changes() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[ALLOW], &[]);
    open_and_close(&harness, 40_000);
    harness.clear_slot(SLOT_FORWARD);
    open_and_close(&harness, 40_001);
    harness.slot(SLOT_FORWARD, "forward");
    for flags in [SYN, SYN | ACK, ACK] {
        let unsolicited = send(&harness, 40_002, true, flags);
        assert_eq!(unsolicited, Some(Reason::Policy), "flags {flags:#x}");
    }
    set_rules(&mut harness, &[DENY], &[]);
    assert_eq!(send(&harness, 40_003, false, SYN), Some(Reason::Policy));
}

#[test]
fn audit_rules_count_every_connection() {
    let mut harness = Harness::new();
    set_rules(&mut harness, &[AUDIT, ALLOW], &[]);
    for port in 40_000..40_005 {
        assert_eq!(send(&harness, port, false, SYN), None);
    }
    assert_eq!(harness.audits().into_values().sum::<u64>(), 5);
}

#[test]
fn new_load_balancer_takes_the_next_connection() {
    let mut harness = Harness::sized(&[]);
    let segment = fixtures::segment(RED_DOMAIN);
    let flags = segment.flags | SEGMENT_NAT;
    harness.segment(RED, Segment { flags, ..segment });
    open_and_close(&harness, 40_000);
    harness.clear_slot(SLOT_FORWARD);
    open_and_close(&harness, 40_001);
    let service = NatKey {
        domain: RED_DOMAIN,
        number: 6 << 16 | 80,
        address: mapped(DB.v4),
    };
    harness.put("SERVICES", service, Service::ZERO);
    assert_eq!(send(&harness, 40_002, false, SYN), Some(Reason::NoProgram));
}
