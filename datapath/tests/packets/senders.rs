//! A function's context describes the current packet, never the previous packet on the same CPU.

use datapath_common::DOMAIN_ALLOW;

use crate::chain::{EGRESS, INGRESS, PACKET, TestFunction, VERSION, install_chain, remove_functions, set_chains};
use crate::fate::Fate;
use crate::fixtures::{self, API, BROADCAST, DB, RED, RED_DOMAIN, VM, WEB, Workload};
use crate::frames::{Tunnel, ethernet, udp4_ports};
use crate::harness::{Context, Harness};
use crate::punts;

#[test]
fn function_context_names_the_current_sender() {
    let mut harness = Harness::new();
    harness.set_flood_targets(
        RED,
        fixtures::segment(RED_DOMAIN),
        &[&WEB, &API, &VM].map(fixtures::member),
    );
    let mut count = TestFunction::new("count");
    let counts = install_chain(&mut harness, 0, &[(&count, 0)]);
    set_chains(&mut harness, RED_DOMAIN, DOMAIN_ALLOW, counts, counts);
    let strange = |from: &Workload, to: [u8; 6]| ethernet(from.mac, to, 0x8863, &[9; 46]);
    let (sent, received) = (
        strange(&WEB, BROADCAST),
        Tunnel::inbound(RED).by_b(&strange(&DB, BROADCAST)),
    );
    let answer = udp4_ports(&API, &WEB, (53, 40_000), b"the answer");
    let delivered = punts::injected(punts::header(WEB.endpoint, &answer), &answer);
    for (what, before, program, frame, direction, endpoint) in [
        (
            "unicast to a local workload",
            ("from_underlay", &received),
            "from_endpoint",
            strange(&WEB, API.mac),
            EGRESS,
            WEB.endpoint,
        ),
        (
            "unicast to a remote workload",
            ("from_underlay", &received),
            "from_endpoint",
            strange(&WEB, DB.mac),
            EGRESS,
            WEB.endpoint,
        ),
        (
            "unicast from a tunnel",
            ("from_endpoint", &sent),
            "from_underlay",
            Tunnel::inbound(RED).by_b(&strange(&DB, API.mac)),
            INGRESS,
            0,
        ),
        (
            "injected by user space",
            ("from_endpoint", &sent),
            "from_punt",
            delivered,
            INGRESS,
            0,
        ),
    ] {
        harness.run(before.0, before.1, Context::default()).unwrap();
        let packets = count.seen().packets;
        let outcome = harness.fate(program, what, &frame, Context::default());
        assert!(matches!(outcome, Fate::Redirected(..)), "{what}: {outcome:?}");
        let seen = count.seen();
        assert_eq!(seen.packets, packets + 2, "{what}: at each hook");
        let [head, domain, actual_endpoint, ..] = seen.words;
        assert_eq!(
            (head, domain, actual_endpoint),
            (VERSION | PACKET | direction, RED_DOMAIN, endpoint),
            "{what}"
        );
    }
    remove_functions(harness);
}
