//! A faulty link that drops, reorders and duplicates frames at configured rates. The faults are deterministic.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::rig::capture::Capture;
use crate::rig::namespace::Namespace;

/// Fault rates, per thousand frames.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Faults {
    pub(crate) lost: u64,
    pub(crate) late: u64,
    pub(crate) doubled: u64,
}

/// How many frames overtake a late one.
const OVERTAKEN_BY: usize = 4;
/// A delayed frame is released after this long without another frame.
const MAX_DELAY: Duration = Duration::from_millis(5);

/// Counters of relayed, dropped and delayed frames.
#[derive(Debug, Default)]
pub(crate) struct RelayStats {
    pub(crate) carried: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) late: AtomicU64,
}

/// Carries frames between two interfaces of a namespace while `work` runs.
pub(crate) fn while_relayed<T>(
    namespace: &Namespace,
    interfaces: [&str; 2],
    faults: Faults,
    done: &RelayStats,
    work: impl FnOnce() -> T,
) -> T {
    let ends = || interfaces.map(|name| namespace.enter(|| Capture::start(name).expect("open a packet socket")));
    let ([left, right], [from_left, from_right]) = (ends(), ends());
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| carry(&from_left, &right, faults, 1, done, &over));
        scope.spawn(|| carry(&from_right, &left, faults, 2, done, &over));
        let _ends = StopOnDrop(&over);
        work()
    })
}

/// Stops the relay on drop, including during a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn carry(from: &Capture, to: &Capture, faults: Faults, seed: u64, done: &RelayStats, over: &AtomicBool) {
    let mut rng_state = seed;
    let mut late: Option<(Vec<u8>, usize)> = None;
    // Ignore send errors: a full queue drops the frame, as in a switch.
    let send = |frame: &[u8]| drop(to.send(frame));
    while !over.load(Ordering::Relaxed) {
        let Some(frame) = from.next(MAX_DELAY, |_| true) else {
            late.take().iter().for_each(|(frame, _)| send(frame));
            continue;
        };
        done.carried.fetch_add(1, Ordering::Relaxed);
        let roll = next_random(&mut rng_state);
        if roll < faults.lost {
            done.lost.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        if roll < faults.lost + faults.late && late.is_none() {
            done.late.fetch_add(1, Ordering::Relaxed);
            late = Some((frame, OVERTAKEN_BY));
            continue;
        }
        send(&frame);
        if roll >= 1000 - faults.doubled {
            send(&frame);
        }
        if let Some((frame, overtaken_by)) = &mut late {
            *overtaken_by -= 1;
            if *overtaken_by == 0 {
                send(frame);
                late = None;
            }
        }
    }
}

/// A pseudo-random number below 1000 (xorshift).
fn next_random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state % 1000
}
