//! Schedules the path probes. It uses no sockets, maps or clock.
//!
//! A round runs every 300 ms and probes at most 256 paths. Up to 192 paths with active flows go
//! first, and the rest take turns. Only 32 of those may be healthy and without backends, so the idle cost does not grow with the fleet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use datapath_common::probe::{ECHOES, PROBES_MAX};

use super::path::{Echoes, Path};
use super::{PathState, Request, SendError, Target};

/// The time between two rounds.
pub(crate) const INTERVAL: Duration = Duration::from_millis(300);
/// The caller's timer jitters, so a round may start this much early. Otherwise every other one would be skipped.
const JITTER: Duration = Duration::from_millis(50);
/// Maximum number of paths probed per round.
const PER_ROUND: usize = 256;
/// How many of those may be given to paths with active flows.
pub(crate) const BUSY_PER_ROUND: usize = 192;
/// How many may be given to idle paths that are up.
const IDLE_PER_ROUND: usize = 32;
/// Maximum number of paths in total.
const PATHS_MAX: usize = PROBES_MAX as usize;
/// A longer gap between two calls means that this host stalled, so unanswered probes do not count as lost.
const STALL: Duration = Duration::from_secs(1);

/// What [`Rounds::set_targets`] changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// The added peers, with their nonces. Their map entries must start empty.
    pub(crate) added: Vec<(IpAddr, u64)>,
    /// The removed peers.
    pub(crate) removed: Vec<IpAddr>,
}

/// All probed paths, by remote address.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    paths: BTreeMap<IpAddr, Path>,
    /// The peers that carry active flows.
    busy: BTreeSet<IpAddr>,
    pub(crate) with_backends: BTreeSet<IpAddr>,
    last_call: Duration,
    next: Duration,
}

impl Rounds {
    /// Sets the paths to probe, ignoring any beyond `PATHS_MAX`. A path keeps its state as long as both its addresses
    /// are unchanged. `nonce` generates random numbers.
    pub(crate) fn set_targets(&mut self, targets: &[Target], mut nonce: impl FnMut() -> u64) -> Changes {
        let wanted: BTreeMap<IpAddr, Target> = targets
            .iter()
            .take(PATHS_MAX)
            .map(|target| (target.ends.1, *target))
            .collect();
        let mut changes = Changes::default();
        self.paths.retain(|remote, path| {
            let stays = wanted
                .get(remote)
                .is_some_and(|target| target.ends == path.target().ends);
            if !stays {
                changes.removed.push(*remote);
            }
            stays
        });
        for (remote, target) in wanted {
            if let Some(path) = self.paths.get_mut(&remote) {
                path.retarget(target);
            } else {
                let nonce = nonce().max(1);
                self.paths.insert(remote, Path::new(target, nonce));
                changes.added.push((remote, nonce));
            }
        }
        changes
    }

    /// The peers with outstanding probes, and their nonces.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (IpAddr, u64)> {
        self.paths
            .iter()
            .filter(|(_, path)| path.has_outstanding())
            .map(|(remote, path)| (*remote, path.nonce()))
    }

    /// Processes the answers in `echoes`, and returns the probes to send if a round is due. A peer that is missing from
    /// `echoes` has not answered. `now` should be monotonic; if it jumps, outstanding probes are not counted as lost.
    pub(crate) fn handle(&mut self, now: Duration, echoes: &BTreeMap<IpAddr, Echoes>) -> Vec<Request> {
        let asleep = now < self.last_call || now - self.last_call > STALL;
        self.last_call = now;
        for (remote, path) in &mut self.paths {
            path.process(now, echoes.get(remote).unwrap_or(&[0; ECHOES]), asleep);
        }
        if now < self.next && self.next - now <= INTERVAL {
            return Vec::new();
        }
        self.next = now + INTERVAL.saturating_sub(JITTER);
        self.next_requests(now)
    }

    /// Whether idle paths must take turns.
    pub(crate) fn exceeds_round(&self) -> bool {
        self.paths.len() > IDLE_PER_ROUND
    }

    /// Sets the peers that carry active flows.
    pub(crate) fn prefer(&mut self, busy: BTreeSet<IpAddr>) {
        self.busy = busy;
    }

    fn next_requests(&mut self, now: Duration) -> Vec<Request> {
        // Treat future timestamps as "never probed", so that a backward clock jump starves no path.
        let last = |path: &Path| path.last().filter(|last| *last <= now);
        let mut order: Vec<(Option<Duration>, IpAddr)> =
            self.paths.iter().map(|(remote, path)| (last(path), *remote)).collect();
        order.sort_unstable();
        let is_busy = |(_, remote): &&(Option<Duration>, IpAddr)| self.busy.contains(remote);
        let mut asked: BTreeSet<IpAddr> = order
            .iter()
            .filter(is_busy)
            .take(BUSY_PER_ROUND)
            .map(|(_, remote)| *remote)
            .collect();
        let mut idle = 0;
        for (_, remote) in order {
            if asked.len() == PER_ROUND {
                break;
            }
            let is_idle = !self.busy.contains(&remote)
                && !self.with_backends.contains(&remote)
                && self.paths.get(&remote).is_some_and(Path::is_settled);
            idle += usize::from(is_idle);
            if !is_idle || idle <= IDLE_PER_ROUND {
                asked.insert(remote);
            }
        }
        let paths = self.paths.iter_mut().filter(|(remote, _)| asked.contains(*remote));
        paths.flat_map(|(_, path)| path.next_requests(now)).collect()
    }

    /// Records that a probe could not be sent.
    pub(crate) fn send_failed(&mut self, request: &Request, why: SendError) {
        let now = self.last_call;
        if let Some(path) = self.paths.get_mut(&request.ends.1) {
            path.send_failed(request.sequence, why, now);
        }
    }

    /// The state of each path, by remote address.
    pub(crate) fn states(&self) -> BTreeMap<IpAddr, PathState> {
        self.paths
            .iter()
            .map(|(remote, path)| (*remote, path.state()))
            .collect()
    }
}
