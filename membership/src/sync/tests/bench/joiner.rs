//! Benchmarks an empty node that pulls everything from two peers. Its events are recorded, then replayed in a separate
//! process with an on-disk store, so that the measured memory and CPU time are its own.

use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::world::{World, newcomer, node_rng};
use crate::id::NodeId;
use crate::record::Digest;
use crate::service::shared::disk::Disk;
use crate::store::Store;
use crate::sync::{Effect, Event};

const NODES: usize = 3;
const RECORDING_VAR: &str = "FABRIC_HEARD";

#[derive(Serialize, Deserialize)]
enum RecordedEvent {
    Up(NodeId),
    Frame(NodeId, Bytes),
    Tick,
    /// End of the recording, with the expected hash of the whole replica.
    Whole(Digest),
}

/// A recording of one node's events with their times.
pub(super) struct Recording(BufWriter<File>);

impl Recording {
    pub(super) fn record(&mut self, now: Duration, event: &Event) {
        let recorded = match event {
            Event::PeerUp(peer) => RecordedEvent::Up(*peer),
            Event::Frame(from, frame) => RecordedEvent::Frame(*from, frame.clone()),
            Event::Tick => RecordedEvent::Tick,
            _ => unreachable!("the joiner stays connected and writes nothing"),
        };
        self.add(now, &recorded);
    }

    fn add(&mut self, now: Duration, recorded: &RecordedEvent) {
        let entry = postcard::to_stdvec(&(now, recorded)).unwrap();
        self.0.write_all(&(entry.len() as u64).to_le_bytes()).unwrap();
        self.0.write_all(&entry).unwrap();
    }
}

fn next(recording: &mut impl Read) -> (Duration, RecordedEvent) {
    let mut length = [0; 8];
    recording.read_exact(&mut length).unwrap();
    let mut entry = vec![0; u64::from_le_bytes(length) as usize];
    recording.read_exact(&mut entry).unwrap();
    postcard::from_bytes(&entry).unwrap()
}

/// Measures the time, CPU and memory that an empty node needs to pull the full state.
#[test]
#[ignore = "benchmark"]
fn full() {
    match std::env::var_os(RECORDING_VAR) {
        Some(path) => replay(Path::new(&path)),
        None => {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("heard");
            simulate(&path);
            let mut again = Command::new(std::env::current_exe().unwrap());
            again.args([
                "--ignored",
                "--nocapture",
                "--exact",
                "sync::tests::bench::joiner::full",
            ]);
            assert!(again.env(RECORDING_VAR, path).status().unwrap().success());
        }
    }
}

fn simulate(recording: &Path) {
    let objects = std::env::var("FABRIC_OBJECTS").map_or(100_000, |count| count.parse().unwrap());
    let mut world = World::new(NODES, objects);
    world.recording = Some(Recording(BufWriter::new(File::create(recording).unwrap())));
    world.start_ticks();
    for (node, other) in [(0, 1), (0, 2), (1, 2)] {
        world.connect_pair(node, other);
    }
    while !world.is_converged() {
        world.run(world.now + Duration::from_millis(50));
        assert!(world.now < Duration::from_secs(600), "the joiner did not converge");
    }
    let mut recording = world.recording.take().unwrap();
    recording.add(world.now, &RecordedEvent::Whole(world.root()));
}

fn replay(recording: &Path) {
    let mut recording = BufReader::new(File::open(recording).unwrap());
    let directory = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (mut joiner, mut rng) = (newcomer(NODES), node_rng(NODES - 1));
    let store = Store::open(&directory.path().join("store")).unwrap();
    let disk = Disk::start(store, |error| panic!("{error}")).unwrap();
    let before = resident("VmRSS:");
    let (began, worked_before) = (clock(), cpu_time());
    let (simulated, root) = loop {
        let (now, recorded) = next(&mut recording);
        let event = match recorded {
            RecordedEvent::Up(peer) => Event::PeerUp(peer),
            RecordedEvent::Frame(from, frame) => Event::Frame(from, frame),
            RecordedEvent::Tick => Event::Tick,
            RecordedEvent::Whole(root) => break (now, root),
        };
        for effect in joiner.handle(event, now, &mut rng) {
            if let Effect::Persist(change) = effect {
                runtime.block_on(disk.commit_later(change)).unwrap();
            }
        }
    };
    assert_eq!(
        joiner.replica().root_of_roots(),
        root,
        "the replay produced a different state"
    );
    runtime.block_on(disk.run(|store| store.flush())).unwrap();
    println!(
        "{{\"objects\":{},\"simulated_s\":{:.2},\"worked_s\":{:.2},\"processor_s\":{:.2},\"resident_bytes\":{},\"peak_bytes\":{}}}",
        joiner
            .replica()
            .scopes()
            .map(|scope| joiner.replica().intents(scope).count())
            .sum::<usize>(),
        simulated.as_secs_f64(),
        began.elapsed().as_secs_f64(),
        (cpu_time() - worked_before).as_secs_f64(),
        resident("VmRSS:").saturating_sub(before),
        resident("VmHWM:").saturating_sub(before),
    );
    runtime.block_on(disk.close());
}

#[expect(clippy::disallowed_methods, reason = "the benchmark measures real time")]
fn clock() -> std::time::Instant {
    std::time::Instant::now()
}

/// CPU time of all threads of this process.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).unwrap().into()
}

/// A memory figure from `/proc/self/status`, in bytes.
fn resident(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let value = status.lines().find_map(|found| found.strip_prefix(line)).unwrap();
    value.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1_024
}
