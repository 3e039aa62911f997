//! The differential test: sends random flows through random domains, with changes in between, and compares the eBPF
//! programs with the reference model (`overlay::model`). The generators depend on neither of the two.
//!
//! | module | content |
//! |---|---|
//! | `rng` | the seeded RNG |
//! | `hosts`, `plan`, `routes`, `rules`, `world` | random domains, compiled for this host |
//! | `change` | random configuration changes |
//! | `draft`, `tunnel` | packets, field by field |
//! | `odd` | packet mutations |
//! | `flow`, `neighbours` | sequences of packets |
//! | `run` | the main loop (**start here**) |
//! | `programs` | the eBPF programs, with maps filled by the datapath's own code |
//! | `functions` | the expected verdicts of functions, which the model lacks |
//! | `comparison`, `counts` | comparison of output and counters with the model |
//! | `statistics` | coverage of verdicts and drop reasons |
//! | `uncovered_drops` | drop reasons that other tests cover |
//! | `cases`, `owners`, `scene` | scripted sequences: flow cache invalidation, address ownership, regressions |
//!
//! `FABRIC_DIFFERENTIAL_PACKETS` sets the number of packets, and `FABRIC_DIFFERENTIAL_SEED` the first seed.
//! `FABRIC_LONG` runs ten million packets on all cores. In runs of up to 1,000 packets, counters are compared after
//! each packet.

mod cases;
mod change;
mod comparison;
mod counts;
mod draft;
mod flow;
mod functions;
mod hosts;
mod nat;
mod neighbours;
mod odd;
mod owners;
mod plan;
mod programs;
mod provider;
mod rng;
mod routes;
mod rules;
mod run;
mod scene;
mod statistics;
mod tunnel;
mod uncovered_drops;
mod workloads;
mod world;

use std::num::NonZero;
use std::sync::atomic::AtomicU64;
use std::thread;

/// The default number of packets.
const PACKETS: usize = 60_000;
/// The number of packets with `FABRIC_LONG`.
const LONG_RUN_PACKETS: usize = 10_000_000;
/// Runs of up to this many packets are for debugging, and compare counters after each packet.
const DEBUG_RUN_PACKETS: usize = 1000;
/// The default first seed.
const SEED: u64 = 1;
/// The minimum number of occurrences of each verdict and drop reason per `PACKETS` packets.
const MIN_OCCURRENCES: usize = 100;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn packets() -> usize {
    let usual = if std::env::var_os("FABRIC_LONG").is_some() {
        LONG_RUN_PACKETS
    } else {
        PACKETS
    };
    number("FABRIC_DIFFERENTIAL_PACKETS").map_or(usual, |packets| packets as usize)
}

fn seed() -> AtomicU64 {
    number("FABRIC_DIFFERENTIAL_SEED")
        .unwrap_or(SEED + number("FABRIC_SEED").unwrap_or(0))
        .into()
}

/// Asserts that every verdict and drop reason occurred often enough. Short runs are exempt.
fn assert_all_happened(statistics: &statistics::Statistics) {
    eprintln!("{statistics}");
    if statistics.packets >= PACKETS {
        let rare = statistics.rare(MIN_OCCURRENCES);
        assert!(rare.is_empty(), "too rare: {rare:?}");
    }
}

#[test]
fn programs_match_the_model() {
    let packets = packets();
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    // Use one thread for short runs: loading the programs costs as much as tens of thousands of packets.
    let threads = if packets > PACKETS { cores } else { 1 };
    let seed = seed();
    let part = || {
        let mut kernel = programs::Kernel::new(packets <= DEBUG_RUN_PACKETS);
        let statistics = run::run(&seed, packets.div_ceil(threads), &mut kernel);
        kernel.release();
        statistics
    };
    let statistics = thread::scope(|scope| {
        let parts: Vec<_> = (0..threads).map(|_| scope.spawn(part)).collect();
        let parts = parts
            .into_iter()
            .map(|part| part.join().expect("a worker thread panicked"));
        parts.reduce(|all, part| all.with(&part)).expect("one part")
    });
    assert_all_happened(&statistics);
    let (fast, packets) = (statistics.fast, statistics.packets);
    assert!(
        packets < PACKETS || fast * 5 >= packets * 2,
        "only {fast} of {packets} by the fast path"
    );
}
