//! The stub programs and `to_endpoint`.

use datapath_common::{Reason, SLOT_FROM_ENDPOINT, SLOT_FROM_UNDERLAY, SLOT_TO_ENDPOINT, Settings};

use crate::fate::{Fate, dropped, to_namespace};
use crate::fixtures::{self, API, DB, MARK, RED, WEB};
use crate::frames::{Tunnel, udp4};
use crate::harness::{Context, Harness};

#[test]
fn stub_without_program_drops_only_workload_packets() {
    let mut harness = Harness::new();
    for slot in [SLOT_FROM_ENDPOINT, SLOT_TO_ENDPOINT, SLOT_FROM_UNDERLAY] {
        harness.clear_slot(slot);
    }
    let frame = udp4(&WEB, &API);
    harness.table(
        "stub_from_endpoint",
        vec![("from a workload", frame.clone(), dropped(Reason::NoProgram))],
    );
    harness.table(
        "stub_to_endpoint",
        vec![("to a workload", frame.clone(), dropped(Reason::NoProgram))],
    );
    let tunnel = Tunnel::inbound(RED).by_b(&udp4(&DB, &WEB));
    harness.table("stub_from_underlay", vec![("a tunnel packet", tunnel, Fate::Passed)]);
    harness.port(None);
    let no_program = Fate::Dropped(Reason::NoProgram, 0, 0);
    harness.table(
        "stub_from_endpoint",
        vec![("from an unknown interface", frame, no_program)],
    );
}

#[test]
fn stub_calls_its_program() {
    let harness = Harness::new();
    let frame = udp4(&WEB, &API);
    harness.table(
        "stub_from_endpoint",
        vec![("from a workload", frame.clone(), to_namespace(&frame))],
    );
    harness.table(
        "stub_to_endpoint",
        vec![("to a workload, unmarked", frame, dropped(Reason::NotForwarded))],
    );
    let inner = udp4(&DB, &WEB);
    let tunnel = Tunnel::inbound(RED).by_b(&inner);
    harness.table(
        "stub_from_underlay",
        vec![("a tunnel packet", tunnel, to_namespace(&inner))],
    );
}

#[test]
fn only_marked_packets_reach_a_workload() {
    let mut harness = Harness::new();
    let frame = udp4(&API, &WEB);
    let marked = |mark| Context {
        mark,
        ..Context::default()
    };
    let (verdict, out, mark) = harness.run("to_endpoint", &frame, marked(MARK)).unwrap();
    assert_eq!((verdict, mark), (u32::MAX, 0), "passes, without the mark");
    assert_eq!(out, frame);
    assert!(harness.drops().is_empty());

    for mark in [0, 1, MARK + 1] {
        let outcome = harness.fate("to_endpoint", "another mark", &frame, marked(mark));
        assert_eq!(outcome, dropped(Reason::NotForwarded), "mark {mark:#x}");
    }
    harness.settings(Settings {
        mark: 0,
        ..fixtures::settings()
    });
    let outcome = harness.fate("to_endpoint", "no mark is set", &frame, marked(0));
    assert_eq!(outcome, dropped(Reason::NotForwarded), "a zero mark never matches");
}
