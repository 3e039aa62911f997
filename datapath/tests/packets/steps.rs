//! Steps of ABI 2: what a function sees, and what its verdicts and requests do to the packet.

use aya::maps::{Array, Map, MapData, ProgramArray};
use aya::programs::SchedClassifier;
use aya::{Ebpf, EbpfLoader, Pod, include_bytes_aligned};
use datapath::object;
use datapath_common::abi::{self, DONE, DROP, Edit, MIRROR, NEXT, REPLY};
use datapath_common::step::{LEG_LIST_SHIFT, STEP_OPEN, STEP_STATEFUL, STEP_WRITES, Step, StepList};
use datapath_common::{Reason, mapped};
use etherparse::PacketBuilder;

use crate::fate::{Fate, REDIRECTED, dropped, to_namespace};
use crate::fixtures::{API, DB, MARK, RED, RED_DOMAIN, WEB, Workload};
use crate::frames::{Tunnel, tcp4, tcp6, udp4, udp4_ports, udp6, udp6_ports, with_ttl};
use crate::harness::{Context, Harness};
use crate::rig::bpffs::Bpffs;

static PROGRAM: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/scripted.o"));

/// `struct script` of `scripted.c`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Script {
    requests: abi::Context,
    seen: abi::Context,
    verdict: u64,
    calls: u64,
}

// SAFETY: repr(C) of integers without padding.
unsafe impl Pod for Script {}

/// One endpoint's chain of scripted functions, for both directions.
struct Chain {
    harness: Harness,
    functions: Vec<Ebpf>,
}

impl Chain {
    /// Builds a chain with one step for each set of `STEP_*` flags.
    fn of(endpoint: &Workload, flags: &[u32]) -> Self {
        let (mut bench, mut functions, mut list) = (Harness::sized(&[]), Vec::new(), StepList::default());
        let bpffs = Bpffs::mount();
        let context = bpffs.path().join("context");
        bench.map("STEP_CONTEXT").pin(&context).unwrap();
        for (slot, &flags) in (1..).zip(flags) {
            let mut ebpf = EbpfLoader::new()
                .map_pin_path("fabric_context", &context)
                .load(PROGRAM)
                .unwrap();
            let program: &mut SchedClassifier = ebpf.program_mut("fabric_main").unwrap().try_into().unwrap();
            object::load(program).unwrap();
            let mut programs = ProgramArray::try_from(bench.map("STEP_PROGRAMS")).unwrap();
            programs.set(slot, program.fd().unwrap(), 0).unwrap();
            let step = Step {
                id: slot,
                revision: 1,
                domain: RED_DOMAIN,
                flags,
                budget: u32::MAX,
                ..Step::ZERO
            };
            array::<Step>(bench.map("STEPS")).set(slot, step, 0).unwrap();
            list[functions.len()] = slot;
            functions.push(ebpf);
        }
        array::<StepList>(bench.map("STEP_LISTS")).set(1, list, 0).unwrap();
        let leg: u32 = 1 << LEG_LIST_SHIFT | ((1 << flags.len()) - 1);
        bench.put("STEP_BINDINGS", endpoint.endpoint, [leg, leg]);
        Self {
            harness: bench,
            functions,
        }
    }

    fn script(&mut self, step: usize) -> Script {
        array::<Script>(self.functions[step].map_mut("script").unwrap())
            .get(&0, 0)
            .unwrap()
    }

    fn set_script(&mut self, step: usize, verdict: u32, requests: abi::Context) {
        let script = Script {
            requests,
            verdict: verdict.into(),
            ..self.script(step)
        };
        array::<Script>(self.functions[step].map_mut("script").unwrap())
            .set(0, script, 0)
            .unwrap();
    }

    fn sent(&self, frame: &[u8]) -> Fate {
        self.harness
            .fate("from_endpoint", "a packet", frame, Context::default())
    }

    fn received(&self, frame: &[u8]) -> Fate {
        self.harness.fate(
            "from_underlay",
            "a packet",
            &Tunnel::inbound(RED).by_b(frame),
            Context::default(),
        )
    }
}

fn array<T: Pod>(map: &mut Map) -> Array<&mut MapData, T> {
    map.try_into().unwrap()
}

const NOTHING: abi::Context = abi::Context::ZERO;

fn edit(offset: usize, text: &[u8]) -> abi::Context {
    let mut edit = Edit {
        offset: offset as u32,
        length: text.len() as u32,
        ..Edit::ZERO
    };
    edit.bytes[..text.len()].copy_from_slice(text);
    abi::Context {
        edit_count: 1,
        edits: [edit; 4],
        ..NOTHING
    }
}

fn reply(text: &[u8]) -> abi::Context {
    let mut requests = abi::Context {
        reply_length: text.len() as u32,
        ..NOTHING
    };
    requests.reply[..text.len()].copy_from_slice(text);
    requests
}

type Build = fn(&[u8]) -> Vec<u8>;

const FRAMES: [Build; 4] = [
    |payload| udp4_ports(&WEB, &API, (40_000, 53), payload),
    |payload| udp6_ports(&WEB, &API, (40_000, 53), payload),
    |payload| tcp4(&WEB, &API, payload),
    |payload| tcp6(&WEB, &API, payload),
];

#[test]
fn function_sees_parsed_headers_and_its_connections_state() {
    let mut chain = Chain::of(&WEB, &[STEP_STATEFUL]);
    let (request, response) = (udp4(&WEB, &DB), udp4_ports(&DB, &WEB, (53, 40_000), b"ok"));
    chain.sent(&request);
    let expected = abi::Headers {
        source: mapped(WEB.v4),
        destination: mapped(DB.v4),
        ports: [40_000, 53],
        ip_version: 4,
        protocol: 17,
        length: request.len() as u32,
        transport: 34,
        payload: 42,
        endpoint: WEB.endpoint,
        flags: abi::OUTGOING,
        ether_type: 0x0800,
        ..abi::Headers::ZERO
    };
    assert_eq!(chain.script(0).seen.headers, expected);
    for count in 1..3 {
        assert_eq!(chain.received(&response), to_namespace(&response));
        let seen = chain.script(0).seen;
        assert_eq!(
            (seen.headers.flags, seen.headers.payload, seen.state[0]),
            (abi::FROM_RESPONDER, 42, count)
        );
    }
    chain.sent(&udp6(&WEB, &DB));
    let seen = chain.script(0).seen;
    assert_eq!(
        (seen.headers.source, seen.headers.payload, seen.state[0]),
        (WEB.v6, 62, 0)
    );
}

#[test]
fn edits_keep_checksums_valid_at_any_offset() {
    let mut chain = Chain::of(&WEB, &[STEP_WRITES]);
    for build in FRAMES {
        let frame = build(b"......");
        for (at, text, edited) in [(0, &b"ab"[..], b"ab...."), (1, b"abc", b".abc.."), (5, b"z", b".....z")] {
            chain.set_script(0, NEXT, edit(frame.len() - 6 + at, text));
            assert_eq!(chain.sent(&frame), to_namespace(&build(edited)));
        }
    }
}

#[test]
fn steps_run_in_order_and_in_reverse_for_the_responder() {
    let mut chain = Chain::of(&WEB, &[STEP_WRITES; 2]);
    chain.set_script(0, NEXT, edit(42, b"1"));
    chain.set_script(1, NEXT, edit(42, b"2"));
    assert_eq!(chain.sent(&FRAMES[0](b".")), to_namespace(&FRAMES[0](b"2")));
    chain.sent(&udp4(&WEB, &DB));
    let response = |payload| udp4_ports(&DB, &WEB, (53, 40_000), payload);
    assert_eq!(chain.received(&response(b".")), to_namespace(&response(b"1")));
}

#[test]
fn drop_ends_the_chain_and_done_skips_one_step_of_one_connection() {
    let mut chain = Chain::of(&WEB, &[STEP_STATEFUL | STEP_OPEN, 0]);
    let [frame, other] = [FRAMES[0](b"."), FRAMES[1](b".")];
    chain.set_script(0, DROP, NOTHING);
    assert_eq!(chain.sent(&frame), dropped(Reason::Function));
    chain.set_script(0, DONE, NOTHING);
    assert_eq!(chain.sent(&frame), to_namespace(&frame));
    chain.set_script(0, DROP, NOTHING);
    for _ in 0..3 {
        assert_eq!(chain.sent(&frame), to_namespace(&frame));
    }
    assert_eq!(chain.sent(&other), dropped(Reason::Function));
    assert_eq!([chain.script(0).calls, chain.script(1).calls], [3, 4]);
}

#[test]
fn invalid_verdicts_and_requests_change_nothing_and_follow_the_fail_mode() {
    let frame = FRAMES[0](b"....");
    for flags in [0, STEP_OPEN] {
        let mut chain = Chain::of(&WEB, &[flags, flags | STEP_WRITES]);
        let expected = if flags == 0 {
            dropped(Reason::FunctionFailed)
        } else {
            to_namespace(&frame)
        };
        for (what, step, verdict, requests) in [
            ("an edit without the capability", 0, NEXT, edit(42, b"x")),
            (
                "a DSCP without it",
                0,
                NEXT,
                abi::Context {
                    set_dscp: 0x101,
                    ..NOTHING
                },
            ),
            ("a reply without it", 0, REPLY, NOTHING),
            ("an unknown verdict", 1, 99, edit(42, b"x")),
            ("a mirror without a target", 1, MIRROR, NOTHING),
            ("an edit of the UDP header", 1, NEXT, edit(41, b"xx")),
            ("an edit past the end", 1, NEXT, edit(45, b"xx")),
            (
                "too many edits",
                1,
                NEXT,
                abi::Context {
                    edit_count: 5,
                    ..edit(42, b"x")
                },
            ),
            (
                "too long a reply",
                1,
                REPLY,
                abi::Context {
                    reply_length: 513,
                    ..NOTHING
                },
            ),
        ] {
            chain.set_script(step, verdict, requests);
            assert_eq!(chain.sent(&frame), expected, "{what}");
            chain.set_script(step, NEXT, NOTHING);
        }
    }
}

#[test]
fn reply_returns_to_the_sender_with_valid_checksums() {
    let mut chain = Chain::of(&WEB, &[STEP_WRITES]);
    let answers = |chain: &Chain, frame: &[u8], reply: &[u8]| {
        let outcome = chain.harness.run("from_endpoint", frame, Context::default()).unwrap();
        assert_eq!(outcome, (REDIRECTED, with_ttl(reply, 63), MARK));
    };
    for text in [&b"odd"[..], &[7; 512]] {
        chain.set_script(0, REPLY, reply(text));
        answers(&chain, &udp4(&WEB, &API), &udp4_ports(&API, &WEB, (53, 40_000), text));
        answers(&chain, &udp6(&WEB, &API), &udp6_ports(&API, &WEB, (53, 40_000), text));
    }
    let ip = |from: &Workload, to: &Workload| PacketBuilder::ethernet2(from.mac, to.mac).ipv4(from.v4, to.v4, 64);
    let (mut syn, mut reset) = (Vec::new(), Vec::new());
    ip(&WEB, &API)
        .tcp(40_001, 80, 7, 1024)
        .syn()
        .write(&mut syn, b"")
        .unwrap();
    ip(&API, &WEB)
        .tcp(80, 40_001, 0, 1024)
        .rst()
        .ack(8)
        .write(&mut reset, b"")
        .unwrap();
    chain.set_script(0, REPLY, NOTHING);
    answers(&chain, &syn, &reset);
}
