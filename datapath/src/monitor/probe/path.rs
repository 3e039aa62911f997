//! Tracks the outstanding probes of one path, and derives its state from the answers.

use std::collections::VecDeque;
use std::time::Duration;

use datapath_common::probe::{ECHOES, echoed, follows};

use super::history::History;
use super::rtt::Rtt;
use super::search::Search;
use super::{PathState, PathVerdict, Request, SendError, Target};

/// The size of the smallest probe as an IP packet: the IP and UDP headers plus the fixed payload.
pub(crate) fn min_size(target: &Target) -> u16 {
    let ip = if target.ends.1.is_ipv4() { 20 } else { 40 };
    ip + 8 + datapath_common::probe::PROBE_PAYLOAD as u16
}

/// The answers that the programs recorded, indexed by sequence number modulo `ECHOES`.
pub(crate) type Echoes = [u64; ECHOES];

/// An outstanding probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Outstanding {
    sequence: u32,
    at: Duration,
    /// Whether it has timed out.
    lost: bool,
    /// The history index of this round's liveness probe.
    index: u64,
    /// The size being tested, if this is an MTU probe.
    size: Option<u16>,
}

/// The probe state of one path.
#[derive(Debug)]
pub(crate) struct Path {
    target: Target,
    nonce: u64,
    sequence: u32,
    /// The outstanding probes. Only the last [`ECHOES`] are kept, because the map has no room for older answers.
    outstanding: VecDeque<Outstanding>,
    history: History,
    verdict: PathVerdict,
    rtt: Rtt,
    search: Search,
    /// When the path was last probed; `None` if never.
    last: Option<Duration>,
}

impl Path {
    pub(crate) fn new(target: Target, nonce: u64) -> Self {
        Self {
            target,
            nonce,
            sequence: 0,
            outstanding: VecDeque::with_capacity(ECHOES),
            history: History::default(),
            verdict: PathVerdict::Unknown,
            rtt: Rtt::default(),
            search: Search::new(min_size(&target), target.mtu),
            last: None,
        }
    }

    /// The path's addresses and declared MTU.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Updates the target, whose addresses must be unchanged. A new MTU restarts the path MTU search.
    pub(crate) fn retarget(&mut self, target: Target) {
        self.target = target;
        if self.search.declared() != Search::new(min_size(&target), target.mtu).declared() {
            self.search = Search::new(min_size(&target), target.mtu);
        }
    }

    /// The nonce that answers must echo.
    pub(crate) fn nonce(&self) -> u64 {
        self.nonce
    }

    /// When the path was last probed.
    pub(crate) fn last(&self) -> Option<Duration> {
        self.last
    }

    /// Whether any probe is outstanding.
    pub(crate) fn has_outstanding(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Whether the path is up, its MTU is known, and its last probes were answered.
    pub(crate) fn is_settled(&self) -> bool {
        self.state().mtu.is_some() && !self.has_outstanding()
    }

    pub(crate) fn state(&self) -> PathState {
        let up = self.verdict == PathVerdict::Up;
        PathState {
            verdict: self.verdict,
            rtt: self.rtt.smoothed().filter(|_| up),
            loss_percent: self.history.loss_percent(),
            mtu: self.search.mtu().filter(|_| up),
        }
    }

    /// Creates this round's probes: a small liveness probe, plus an MTU probe if one is due and none is in flight.
    pub(crate) fn next_requests(&mut self, now: Duration) -> impl Iterator<Item = Request> {
        self.last = Some(now);
        let index = self.history.sent();
        let trying = self.outstanding.iter().any(|asked| asked.size.is_some() && !asked.lost);
        let size = match self.verdict {
            PathVerdict::Up if !trying => self.search.candidate(now),
            _ => None,
        };
        let short = self.request(now, index, None);
        let sized = size.map(|size| self.request(now, index, Some(size)));
        [Some(short), sized].into_iter().flatten()
    }

    fn request(&mut self, now: Duration, index: u64, size: Option<u16>) -> Request {
        // Skip zero, which marks an empty answer slot.
        self.sequence = self.sequence.wrapping_add(1).max(1);
        while self
            .outstanding
            .front()
            .is_some_and(|asked| self.sequence.wrapping_sub(asked.sequence) >= ECHOES as u32)
        {
            self.outstanding.pop_front();
        }
        self.outstanding.push_back(Outstanding {
            sequence: self.sequence,
            at: now,
            lost: false,
            index,
            size,
        });
        Request {
            ends: self.target.ends,
            sequence: self.sequence,
            nonce: self.nonce,
            size: size.unwrap_or_else(|| min_size(&self.target)),
            lane: index,
        }
    }

    /// Processes answers and timeouts. `late` means that this host stalled, so missing answers say nothing about the
    /// path.
    pub(crate) fn process(&mut self, now: Duration, echoes: &Echoes, late: bool) {
        for asked in std::mem::take(&mut self.outstanding) {
            let (sequence, rtt) = echoed(echoes[asked.sequence as usize % ECHOES]);
            if sequence == asked.sequence {
                self.answered(asked, Duration::from_nanos(rtt.into()), now);
            } else if follows(sequence, asked.sequence) || late {
                // Discard the probe without a verdict: a later answer took its slot, or this host stalled.
            } else {
                self.outstanding.push_back(asked);
            }
        }
        self.expire(now);
        let before = self.verdict;
        self.verdict = self.history.verdict(before);
        if before != self.verdict && self.verdict == PathVerdict::Up {
            self.search.restart();
        }
    }

    fn answered(&mut self, asked: Outstanding, rtt: Duration, now: Duration) {
        match asked.size {
            None => {
                self.history.answered(asked.index);
                self.rtt.sample(rtt);
            }
            Some(size) => self.search.works(size, now),
        }
    }

    fn expire(&mut self, now: Duration) {
        let timeout = self.rtt.timeout();
        for place in 0..self.outstanding.len() {
            let asked = self.outstanding[place];
            if asked.lost || now.saturating_sub(asked.at) < timeout {
                continue;
            }
            self.outstanding[place].lost = true;
            match asked.size {
                None => self.history.lost(asked.index),
                // Blame the size only if the liveness probe of the same round was answered (RFC 8899 section 4.3).
                Some(size) if self.history.is_answered(asked.index) => self.search.fails(size, false, now),
                Some(_) => {}
            }
        }
    }

    /// Records that a probe of this round could not be sent.
    pub(crate) fn send_failed(&mut self, sequence: u32, why: SendError, now: Duration) {
        let Some(place) = self.outstanding.iter().position(|asked| asked.sequence == sequence) else {
            return;
        };
        let Some(asked) = self.outstanding.remove(place) else {
            return;
        };
        match (why, asked.size) {
            (SendError::TooLarge, Some(size)) => self.search.fails(size, true, now),
            (SendError::NoRoute, None) => self.history.lost(asked.index),
            (SendError::TooLarge | SendError::Local, None) | (SendError::NoRoute | SendError::Local, Some(_)) => {}
        }
    }
}
