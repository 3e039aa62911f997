//! Tests a flood of valid records: a gigabyte with `FABRIC_LONG`, otherwise less data against lower limits.

use std::path::Path;

use super::*;
use crate::record::RECORD_MAX;
use crate::replica::{Limits, Usage, VERSION_BYTES_MAX};
use crate::store::HISTORY_BYTES_MAX;
use crate::wire;

const BODY_BYTES: usize = 15_900;
/// Records per frame.
const RECORDS_PER_FRAME: u64 = 60;
const LONG_DEADLINE: Duration = Duration::from_secs(600);

/// One frame of new objects, with counters starting at `first`.
fn objects(attacker: &NodeFiles, first: u64) -> RawBatch {
    let text = "x".repeat(BODY_BYTES);
    let version = |counter: u64| {
        let write = write(&counter.to_string(), Some(&text));
        let intent = Intent {
            scope: red(),
            key: write.key,
            dot: Dot {
                writer: attacker.key.id(),
                counter,
            },
            context: VersionVector::default(),
            stamp: stamp(counter),
            author: "enemy".into(),
            body: write.body,
        };
        Signed::sign(intent, &attacker.key).unwrap().raw().clone()
    };
    RawBatch::Intents {
        scope: red(),
        after: VersionVector::default(),
        versions: (first..first + RECORDS_PER_FRAME).map(version).collect(),
    }
}

/// Resident memory of this process, in bytes.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1_024
}

/// Total size of the files under a directory.
fn on_disk(directory: &Path) -> usize {
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files
        .map(|path| {
            if path.is_dir() {
                on_disk(&path)
            } else {
                std::fs::metadata(path).unwrap().len() as usize
            }
        })
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_of_valid_records_is_bounded_and_reported() {
    let mut stage = Harness::new().await;
    let long = std::env::var_os("FABRIC_LONG").is_some();
    // The short run stays within the rate limit's burst, so only the storage limit applies.
    let (wanted, most, why) = match long {
        true => (1 << 30, VERSION_BYTES_MAX, ""),
        false => (24 << 20, VERSION_BYTES_MAX / 64, "too many objects"),
    };
    for peer in [&stage.a, &stage.b] {
        peer.0.state.core().set_limits(Limits {
            version_bytes: most,
            ..Limits::default()
        });
    }
    stage.publish_node_record().await;
    let before = resident();
    let (mut pushed, mut next, mut others) = (0, 1, 0);
    while pushed < wanted {
        let frame = wire::encode(&Message::Push(objects(&stage.attacker, next))).unwrap();
        pushed += frame.len();
        next += RECORDS_PER_FRAME;
        until("the attacker's send queue has room", || {
            stage.mesh.send(stage.a.id(), frame.clone())
        })
        .await;
        // Periodically check that honest writes in the same scope still replicate.
        if (next / RECORDS_PER_FRAME).is_multiple_of(8) {
            others += 1;
            for (by, at) in [(&stage.a, &stage.b), (&stage.b, &stage.a)] {
                let name = format!("net-{}-{others}", by.id());
                let ours = IntentWrite {
                    key: Key::new("Network", &name),
                    body: write(&name, Some("ours")).body,
                };
                let mark = by.write_intent(red(), "tester", vec![ours]).await.unwrap();
                until("the write replicates", || at.holds(&mark)).await;
            }
        }
    }
    let usage = |peer: &Membership| peer.read(|replica| replica.usage(stage.attacker.key.id()));
    within(LONG_DEADLINE, "the exceeded quota is reported", || {
        counter(&stage.a, "batches_over_quota") > 0 && has_alarm(&stage.a, "origin-over-quota", &[&stage.name(), why])
    })
    .await;
    let equal = || stage.a.read(Replica::root_of_roots) == stage.b.read(Replica::root_of_roots);
    within(LONG_DEADLINE, "the honest peers converge", || {
        equal() && usage(&stage.a) == usage(&stage.b)
    })
    .await;

    let Usage { version_bytes, .. } = usage(&stage.a);
    assert!(version_bytes < most + RECORD_MAX, "{version_bytes} of {pushed}");
    let history = usize::try_from(HISTORY_BYTES_MAX).unwrap();
    for host in &stage.hosts[..2] {
        let bytes = on_disk(&host.config.data);
        // The file also contains free pages.
        assert!(bytes < 3 * (version_bytes + history) + (64 << 20), "{bytes} on disk");
    }
    let grown = resident().saturating_sub(before);
    // Other tests share this process, so growth below a gigabyte is noise.
    assert!(!long || grown < 2 * version_bytes + (1 << 30), "memory grew by {grown}");
    assert!(others >= 3 && liveness(&stage.a, stage.b.id()) == Some(Liveness::Live));
    assert!(stage.a.alarms().len() < 64 && stage.b.alarms().len() < 64);
    stage.wait_until_converged().await;
}
