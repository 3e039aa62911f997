//! ABI 1 functions: which packets they see, in which order, and that no return value bypasses the datapath's checks.

use aya::maps::{Array, HashMap, Map, MapData, ProgramArray};
use aya::programs::SchedClassifier;
use aya::{Ebpf, EbpfLoader, Pod};
use datapath::object::{self, FUNCTIONS};
use datapath_common::{Domain, FUNCTION_OPEN, Function, Reason, mapped, slot};

use crate::fate::{Fate, dropped, other_family, to_host_side, to_namespace, too_big};
use crate::fixtures::{
    self, API, BLUE, BLUE_DOMAIN, BROADCAST, DB, DENIED, DENIED_DOMAIN, MTU, RED, RED_DOMAIN, VM, WEB, Workload,
};
use crate::frames::{Tunnel, echo4, ethernet, icmp_error, tcp4, tcp4_flags, udp4, udp4_ports, udp6};
use crate::harness::{Context, Harness, domain_without_rules};

const IN: fn(u32) -> Tunnel = Tunnel::inbound;
/// Fields of the context words, as documented in `datapath/sdk/README.md`.
pub(crate) const VERSION: u32 = 1 << 24;
const FLOW: u32 = 1 << 16;
pub(crate) const PACKET: u32 = 2 << 16;
pub(crate) const EGRESS: u32 = 1 << 8;
pub(crate) const INGRESS: u32 = 2 << 8;
const LOCAL: u32 = 3 << 8;

/// The state that the `count` function records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Seen {
    pub(crate) packets: u64,
    pub(crate) words: [u32; 5],
    to: [u8; 4],
}

// SAFETY: repr(C) of integers without padding.
unsafe impl Pod for Seen {}

/// A loaded function.
pub(crate) struct TestFunction(Ebpf);

impl TestFunction {
    pub(crate) fn new(name: &str) -> Self {
        let (_, bytes) = FUNCTIONS.iter().find(|(known, _)| *known == name).unwrap();
        Self::of(name, bytes)
    }

    /// Loads a function from an object file.
    pub(crate) fn of(name: &str, bytes: &[u8]) -> Self {
        let mut ebpf = EbpfLoader::new().load(bytes).unwrap();
        let (_, program) = ebpf.programs_mut().next().unwrap();
        let program: &mut SchedClassifier = program.try_into().unwrap();
        object::load(program).unwrap_or_else(|error| panic!("{name}: {error:?}"));
        Self(ebpf)
    }

    fn map<T: Pod>(&mut self, name: &str) -> Array<&mut MapData, T> {
        self.0.map_mut(name).unwrap().try_into().unwrap()
    }

    pub(crate) fn seen(&mut self) -> Seen {
        self.map("SEEN").get(&0, 0).unwrap()
    }

    fn set_return_value(&mut self, answer: u64) {
        self.map("ANSWER").set(0, answer, 0).unwrap();
    }
}

/// Installs functions in consecutive slots from `first`, and returns the chain as `Domain` encodes it.
pub(crate) fn install_chain(harness: &mut Harness, first: u32, functions: &[(&TestFunction, u32)]) -> u32 {
    for (slot, (function, flags)) in (first..).zip(functions) {
        let (_, program) = function.0.programs().next().unwrap();
        let program: &SchedClassifier = program.try_into().unwrap();
        let mut chain = ProgramArray::<&mut MapData>::try_from(harness.map("CHAIN")).unwrap();
        chain.set(slot, program.fd().unwrap(), 0).unwrap();
        let entry = Function {
            domain: RED_DOMAIN,
            flags: *flags,
            failures: 0,
            digest: [0; 16],
            name: [0; 64],
        };
        harness.put("FUNCTIONS", slot, entry);
    }
    first << 8 | u32::try_from(functions.len()).unwrap()
}

/// Sets a domain's flow and packet chains.
pub(crate) fn set_chains(harness: &mut Harness, number: u32, flags: u32, flow: u32, packet: u32) {
    let domain = Domain {
        flags,
        chain_flow: flow,
        chain_packet: packet,
        ..domain_without_rules(number)
    };
    harness.domain(number, domain);
    harness.bump_generation(slot::domain(number));
}

fn failures(harness: &mut Harness, slot: u32) -> u64 {
    let map: &mut Map = harness.map("FUNCTIONS");
    let map = HashMap::<&mut MapData, u32, Function>::try_from(map).unwrap();
    map.get(&slot, 0).unwrap().failures
}

/// Removes all functions before the harness returns to the pool.
pub(crate) fn remove_functions(mut harness: Harness) {
    harness.clear_map::<u32, Function>("FUNCTIONS");
    let mut chain = ProgramArray::<&mut MapData>::try_from(harness.map("CHAIN")).unwrap();
    for slot in 0..72 {
        // Clearing an empty slot fails, which is harmless.
        let _ = chain.clear_index(&slot);
    }
}

fn fate(harness: &Harness, program: &str, frame: &[u8]) -> Fate {
    harness.fate(program, "a packet", frame, Context::default())
}

/// Like [`fate`], but reads only the trace, because comparing all counters is slow under emulation.
fn reason(harness: &Harness, program: &str, frame: &[u8]) -> (Option<Reason>, u32, u32) {
    harness.clear_trace();
    let (verdict, ..) = harness.run(program, frame, Context::default()).unwrap();
    let trace = harness.trace();
    assert_eq!(trace.verdict, verdict);
    assert_eq!(verdict == 7, trace.reason == 0, "redirected, or dropped for a reason");
    (Reason::from_number(trace.reason), trace.domain, trace.endpoint)
}

#[test]
fn functions_run_in_order_with_the_right_context() {
    let mut harness = Harness::new();
    // Rust and C functions share the same ABI.
    let names = ["count", "count.o", "count", "count.o"];
    let mut counts = names.map(TestFunction::new);
    let pass = ["pass", "pass.o"].map(TestFunction::new);
    let flow = install_chain(&mut harness, 0, &[(&pass[0], 0), (&counts[0], 0), (&counts[1], 0)]);
    let packet = install_chain(&mut harness, 8, &[(&counts[2], 0), (&pass[1], 0), (&counts[3], 0)]);
    set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, flow, packet);
    let (mut flows, mut packets) = (0, 0);
    for (program, frame, inner, expected, direction, endpoint, at) in [
        (
            "from_endpoint",
            udp4(&WEB, &API),
            udp4(&WEB, &API),
            Some(to_namespace(&udp4(&WEB, &API))),
            LOCAL,
            WEB.endpoint,
            0,
        ),
        (
            "from_endpoint",
            udp4(&WEB, &DB),
            udp4(&WEB, &DB),
            None,
            EGRESS,
            WEB.endpoint,
            0,
        ),
        (
            "from_underlay",
            IN(RED).by_b(&udp4(&DB, &VM)),
            udp4(&DB, &VM),
            Some(to_host_side(&udp4(&DB, &VM))),
            INGRESS,
            VM.endpoint,
            50,
        ),
        (
            "from_underlay",
            IN(RED).by_b(&udp6(&DB, &API)),
            udp6(&DB, &API),
            Some(other_family(&udp6(&DB, &API))),
            INGRESS,
            API.endpoint,
            50,
        ),
    ] {
        flows += 1;
        for fast in [0, 1, 1] {
            packets += 1;
            let outcome = fate(&harness, program, &frame);
            match &expected {
                Some(expected) => assert_eq!(outcome, *expected),
                None => assert!(matches!(outcome, Fate::Redirected(_, 0)), "{outcome:?}"),
            }
            assert_eq!(harness.trace().fast, fast, "{program}");
            let seen = counts.each_mut().map(TestFunction::seen);
            let hash = seen[0].words[3];
            assert_ne!(hash, 0);
            let asked = |hook: u32, position: u32, packets: u64| Seen {
                packets,
                words: [VERSION | hook | direction | position, RED_DOMAIN, endpoint, hash, at],
                to: inner[..4].try_into().unwrap(),
            };
            let expected = [
                asked(FLOW, 1, flows),
                asked(FLOW, 2, flows),
                asked(PACKET, 0, packets),
                asked(PACKET, 2, packets),
            ];
            assert_eq!(seen, expected, "{program}, {fast}");
        }
    }
    remove_functions(harness);
}

#[test]
fn drop_verdict_ends_the_chain() {
    let mut harness = Harness::new();
    let (mut before, refuse, mut behind) = (
        TestFunction::new("count"),
        TestFunction::new("drop"),
        TestFunction::new("count.o"),
    );
    let chain = install_chain(&mut harness, 0, &[(&before, 0), (&refuse, FUNCTION_OPEN), (&behind, 0)]);
    let (frame, arrives) = (udp4(&WEB, &API), IN(RED).by_b(&udp4(&DB, &API)));
    let mut asked = 0;
    for (flow, packet) in [(chain, 0), (0, chain)] {
        set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, flow, packet);
        for _ in 0..2 {
            assert_eq!(fate(&harness, "from_endpoint", &frame), dropped(Reason::Function));
            let refused = Fate::Dropped(Reason::Function, RED_DOMAIN, API.endpoint);
            assert_eq!(fate(&harness, "from_underlay", &arrives), refused);
            asked += 2;
        }
        assert_eq!((before.seen().packets, behind.seen().packets), (asked, 0));
        assert_eq!(harness.flows(), 0, "dropped flows are not cached");
    }
    // A flow that was cached before the function was installed is dropped too.
    set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, 0, 0);
    harness.table_cached(
        "from_endpoint",
        vec![("without the function", frame.clone(), to_namespace(&frame))],
    );
    set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, 0, chain);
    assert_eq!(fate(&harness, "from_endpoint", &frame), dropped(Reason::Function));
    remove_functions(harness);
}

/// A sample of return values, each with the 32 bits that the datapath reads.
fn return_values() -> Vec<(u64, u32)> {
    let mut all: Vec<(u64, u32)> = (0..=255).map(|answer| (answer, answer as u32)).collect();
    for negative in [-1_i64, -2, -7, -16, i64::MIN, i32::MIN.into()] {
        all.push((negative.cast_unsigned(), negative as u32));
    }
    all.extend([0x8000_0000, 0x1_0000_0000, 0x1_0000_0001, 0x7_0000_0007].map(|wide: u64| (wide, wide as u32)));
    all
}

#[test]
fn any_return_value_means_next_drop_or_failure() {
    let mut harness = Harness::new();
    let (mut garbage, mut behind) = (TestFunction::new("garbage"), TestFunction::new("count"));
    // Delivery to a tap checks that the packet leaves with Fabric's mark, not the one that the function set.
    let (frame, arrives) = (udp4(&WEB, &VM), IN(RED).by_b(&udp4(&DB, &VM)));
    for flags in [0, FUNCTION_OPEN] {
        let chain = install_chain(&mut harness, 0, &[(&garbage, flags), (&behind, 0)]);
        for (flow, packet) in [(chain, 0), (0, chain)] {
            set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, flow, packet);
            for (answer, word) in return_values() {
                garbage.set_return_value(answer);
                // Invalidate the flows cached with the previous return value.
                harness.bump_generation(slot::domain(RED_DOMAIN));
                let before = (failures(&mut harness, 0), behind.seen().packets);
                let goes = match (word, flags) {
                    (0, _) => Ok(()),
                    (1, _) => Err(Reason::Function),
                    (_, FUNCTION_OPEN) => Ok(()),
                    _ => Err(Reason::FunctionFailed),
                };
                if answer < 3 {
                    let (sent, arrived) = match goes {
                        Ok(()) => (to_host_side(&frame), to_host_side(&udp4(&DB, &VM))),
                        Err(reason) => (dropped(reason), Fate::Dropped(reason, RED_DOMAIN, VM.endpoint)),
                    };
                    assert_eq!(fate(&harness, "from_endpoint", &frame), sent, "{answer:#x}");
                    assert_eq!(fate(&harness, "from_underlay", &arrives), arrived, "{answer:#x}");
                } else {
                    let sender = if goes.is_ok() { VM.endpoint } else { WEB.endpoint };
                    let sent = (goes.err(), RED_DOMAIN, sender);
                    assert_eq!(reason(&harness, "from_endpoint", &frame), sent, "{answer:#x}");
                    let arrived = (goes.err(), RED_DOMAIN, VM.endpoint);
                    assert_eq!(reason(&harness, "from_underlay", &arrives), arrived, "{answer:#x}");
                }
                let failed = if word > 1 { 2 } else { 0 };
                let passed = if goes.is_ok() { 2 } else { 0 };
                let after = (failures(&mut harness, 0), behind.seen().packets);
                assert_eq!(after, (before.0 + failed, before.1 + passed), "{answer:#x}");
                // The function's writes to its context must not reach the next function.
                let words = behind.seen().words;
                assert!(passed == 0 || (words[1], words[4]) == (RED_DOMAIN, 50), "{words:?}");
            }
        }
    }
    remove_functions(harness);
}

#[test]
fn no_return_value_bypasses_policy() {
    let mut harness = Harness::new();
    let (mut garbage, mut count) = (TestFunction::new("garbage"), TestFunction::new("count"));
    let chain = install_chain(&mut harness, 0, &[(&count, FUNCTION_OPEN), (&garbage, FUNCTION_OPEN)]);
    let (leaves, arrives) = (udp4(&WEB, &API), IN(DENIED).by_b(&udp4(&DB, &API)));
    harness.port(Some(fixtures::port(DENIED, DENIED_DOMAIN)));
    set_chains(&mut harness, DENIED_DOMAIN, 0, chain, chain);
    for (answer, _) in return_values() {
        garbage.set_return_value(answer);
        for frame in [
            &leaves,
            &udp6(&WEB, &API),
            &tcp4(&WEB, &API, b"x"),
            &echo4(&WEB, &API, 8, 7),
        ] {
            let denied = (Some(Reason::Policy), DENIED_DOMAIN, WEB.endpoint);
            assert_eq!(reason(&harness, "from_endpoint", frame), denied, "{answer:#x}");
        }
        let denied = (Some(Reason::Policy), DENIED_DOMAIN, API.endpoint);
        assert_eq!(reason(&harness, "from_underlay", &arrives), denied, "{answer:#x}");
    }
    assert_eq!(count.seen().packets, 0, "denied packets reach no function");
    // A cached flow is denied after a policy change.
    garbage.set_return_value(0);
    harness.port(Some(fixtures::port(RED, RED_DOMAIN)));
    set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, chain, chain);
    harness.table_cached(
        "from_endpoint",
        vec![("allowed", leaves.clone(), to_namespace(&leaves))],
    );
    set_chains(&mut harness, RED_DOMAIN, 0, chain, chain);
    assert_eq!(fate(&harness, "from_endpoint", &leaves), dropped(Reason::Policy));
    remove_functions(harness);
}

#[test]
fn missing_function_follows_its_fail_mode() {
    let mut harness = Harness::new();
    let pass = TestFunction::new("pass");
    let frame = udp4(&WEB, &API);
    // The last slot with a direct call, and the first without.
    for slot in [63, 64] {
        for (flags, expected) in [
            (FUNCTION_OPEN, to_namespace(&frame)),
            (0, dropped(Reason::FunctionFailed)),
        ] {
            let chain = install_chain(&mut harness, slot, &[(&pass, flags)]);
            set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, 0, chain);
            assert_eq!(fate(&harness, "from_endpoint", &frame), to_namespace(&frame));
            let mut programs = ProgramArray::<&mut MapData>::try_from(harness.map("CHAIN")).unwrap();
            programs.clear_index(&slot).unwrap();
            assert_eq!(fate(&harness, "from_endpoint", &frame), expected);
            assert_eq!((harness.trace().fast, failures(&mut harness, slot)), (flags, 1));
        }
    }
    // A slot without a `FUNCTIONS` entry fails closed.
    harness.clear_map::<u32, Function>("FUNCTIONS");
    assert_eq!(fate(&harness, "from_endpoint", &frame), dropped(Reason::FunctionFailed));
    remove_functions(harness);
}

#[test]
fn missing_domain_entry_fails_closed() {
    let mut harness = Harness::new();
    let about = udp4(&DB, &WEB);
    harness.table(
        "from_underlay",
        vec![("a connection", IN(RED).by_b(&about), to_namespace(&about))],
    );
    let mut error = icmp_error(&about, Some(mapped(WEB.v4)), (3, 1), 0);
    error[6..12].copy_from_slice(&WEB.mac);
    let goes = harness.fate("from_endpoint", "an error about it", &error, Context::default());
    assert!(matches!(goes, Fate::Redirected(..)), "{goes:?}");
    harness.clear_map::<u32, Domain>("DOMAINS");
    let outcome = harness.fate("from_endpoint", "an error about it", &error, Context::default());
    assert_eq!(outcome, dropped(Reason::FunctionFailed));
    remove_functions(harness);
}

#[test]
fn functions_do_not_see_other_domains_packets() {
    let mut harness = Harness::new();
    let mut count = TestFunction::new("count");
    let chain = install_chain(&mut harness, 0, &[(&count, 0)]);
    set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, chain, chain);
    let frame = udp4(&WEB, &API);
    harness.station(BLUE, WEB);
    harness.port(Some(fixtures::port(BLUE, BLUE_DOMAIN)));
    assert!(matches!(fate(&harness, "from_endpoint", &frame), Fate::Redirected(..)));
    assert_eq!(
        fate(&harness, "from_endpoint", &udp4(&API, &WEB)),
        Fate::Dropped(Reason::SourceMac, BLUE_DOMAIN, WEB.endpoint)
    );
    assert_eq!(count.seen().packets, 0);
    remove_functions(harness);
}

#[test]
fn flooded_frames_pass_each_hook_once() {
    let mut harness = Harness::new();
    let members = [&WEB, &API, &VM].map(fixtures::member);
    harness.set_flood_targets(RED, fixtures::segment(RED_DOMAIN), &members);
    let (mut count, refuse) = (TestFunction::new("count"), TestFunction::new("drop"));
    let counts = install_chain(&mut harness, 0, &[(&count, 0)]);
    let refuses = install_chain(&mut harness, 8, &[(&refuse, 0)]);
    let broadcast = Workload {
        mac: BROADCAST,
        v4: [255; 4],
        ..API
    };
    for (what, program, frame, direction, endpoint, at) in [
        ("sent", "from_endpoint", udp4(&WEB, &broadcast), EGRESS, WEB.endpoint, 0),
        (
            "sent, and not IP",
            "from_endpoint",
            ethernet(WEB.mac, BROADCAST, 0x8863, &[9; 46]),
            EGRESS,
            WEB.endpoint,
            0,
        ),
        (
            "received",
            "from_underlay",
            IN(RED).by_b(&udp4(&DB, &broadcast)),
            INGRESS,
            0,
            50,
        ),
    ] {
        set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, counts, counts);
        let before = count.seen().packets;
        harness.clear_trace();
        harness.run(program, &frame, Context::default()).unwrap();
        assert_eq!(harness.trace().copies & 0b110, 0b110, "{what}");
        let seen = count.seen();
        assert_eq!(seen.packets, before + 2, "{what}: at each hook");
        let words = [VERSION | PACKET | direction, RED_DOMAIN, endpoint, seen.words[3], at];
        assert_eq!((seen.words, seen.to), (words, [0xff; 4]), "{what}");
        for (flow, packet) in [(refuses, 0), (0, refuses)] {
            set_chains(&mut harness, RED_DOMAIN, datapath_common::DOMAIN_ALLOW, flow, packet);
            let outcome = harness.fate(program, what, &frame, Context::default());
            assert_eq!(outcome, Fate::Dropped(Reason::Function, RED_DOMAIN, endpoint), "{what}");
        }
    }
    remove_functions(harness);
}

#[test]
fn packet_hook_runs_once_on_fast_and_slow_path() {
    let mut harness = Harness::new();
    let (mut flows, mut packets) = (TestFunction::new("count"), TestFunction::new("count"));
    let chain = (
        install_chain(&mut harness, 0, &[(&flows, 0)]),
        install_chain(&mut harness, 8, &[(&packets, 0)]),
    );
    set_chains(
        &mut harness,
        RED_DOMAIN,
        datapath_common::DOMAIN_ALLOW,
        chain.0,
        chain.1,
    );
    let sized = |length: u32| udp4_ports(&WEB, &API, (1, 2), &vec![7; length as usize - 28]);
    let mut counts = || (flows.seen().packets, packets.seen().packets);
    for (what, frame, expected, counted) in [
        ("the first", sized(MTU), to_namespace(&sized(MTU)), (1, 1)),
        ("the second", sized(MTU), to_namespace(&sized(MTU)), (1, 2)),
        (
            "too large for the flow",
            sized(MTU + 1),
            too_big(&sized(MTU + 1), MTU),
            (2, 3),
        ),
        (
            "a SYN",
            tcp4_flags(&WEB, &API, 2),
            to_namespace(&tcp4_flags(&WEB, &API, 2)),
            (3, 4),
        ),
        (
            "the SYN again",
            tcp4_flags(&WEB, &API, 2),
            to_namespace(&tcp4_flags(&WEB, &API, 2)),
            (4, 5),
        ),
    ] {
        let outcome = harness.fate("from_endpoint", what, &frame, Context::default());
        assert_eq!((outcome, counts()), (expected, counted), "{what}");
    }
    // After the tunnel MTU shrinks, the fast path defers to the slow path, which calls the functions.
    let long = udp4_ports(&WEB, &DB, (1, 2), &[7; 1000]);
    for _ in 0..2 {
        assert!(matches!(fate(&harness, "from_endpoint", &long), Fate::Redirected(..)));
    }
    assert_eq!(counts(), (5, 7));
    let narrow = datapath_common::Peer {
        mtu: 1000,
        ..crate::harness::peer_b4()
    };
    harness.peer(fixtures::HOST_B, narrow);
    assert!(matches!(
        fate(&harness, "from_endpoint", &long),
        Fate::Answered(Reason::Mtu, _)
    ));
    assert_eq!(counts(), (6, 8));
    remove_functions(harness);
}

#[test]
fn each_slot_calls_its_own_function() {
    let mut harness = Harness::new();
    let frame = udp4(&WEB, &API);
    let (pass, refuse) = (TestFunction::new("pass"), TestFunction::new("drop"));
    for run in (0..72).step_by(8) {
        for refusing in 0..8 {
            let functions: Vec<_> = (0..8)
                .map(|slot| (if slot == refusing { &refuse } else { &pass }, 0))
                .collect();
            let chain = install_chain(&mut harness, run, &functions);
            for count in [refusing, refusing + 1].into_iter().filter(|count| *count != 0) {
                set_chains(
                    &mut harness,
                    RED_DOMAIN,
                    datapath_common::DOMAIN_ALLOW,
                    0,
                    chain & !0xff | count,
                );
                let (actual, ..) = reason(&harness, "from_endpoint", &frame);
                let expected = (count > refusing).then_some(Reason::Function);
                assert_eq!(actual, expected, "slot {} of {count}", run + refusing);
            }
        }
    }
    remove_functions(harness);
}
