//! Schedules offload tests and evaluates the replies. It does no I/O, and counts time in ticks.
//!
//! The subject of a test is an egress path: an uplink and an IP version. One peer is tested at a time, starting with
//! the address after this host's own, so that hosts that start together pick different peers.
//!
//! A peer may report wrongly or have a bad link. A failure is therefore reported only after two peers in a row confirm
//! it, and each peer gets only a few consecutive tries. One peer suffices if there is no other, or no other replies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::arrived::{ALL, Arrived};
use super::frame::Nonce;

/// Ticks before the first test, to let the other hosts learn about this one.
const INITIAL_DELAY: u32 = 3;
/// Number of peers tested at the short interval when an egress path is new.
const INITIAL_PEERS: u32 = 3;
/// Ticks between two tests: `SHORT_INTERVAL` for the first peers and while a failure is suspected, otherwise
/// `LONG_INTERVAL`.
const SHORT_INTERVAL: u32 = 5;
const LONG_INTERVAL: u32 = 600;
/// Ticks to wait for the first reply, and then for the rest of it.
const REPLY_TIMEOUT: u32 = 8;
const REMAINDER_TIMEOUT: u32 = 2;
/// Consecutive failures needed with one peer, because segments can also be lost for other reasons.
const TRIES: u32 = 3;

/// An egress path: the uplink's interface index, and whether the tunnels use IPv4.
pub(super) type EgressPath = (u32, bool);

/// A failed test: the peer, and the segments that reached it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) remote: IpAddr,
    pub(super) arrived: Arrived,
}

/// The state of each egress path, and the test in progress.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    paths: BTreeMap<EgressPath, State>,
    test: Option<Test>,
}

#[derive(Debug)]
struct State {
    /// Ticks until the next test.
    ticks_left: u32,
    /// Number of peers still to test at the short interval.
    initial_peers_left: u32,
    /// The peer that was tested last.
    last_peer: Option<IpAddr>,
    /// Consecutive failed tests with that peer.
    failed: u32,
    /// All tries with some peer failed, and no test has passed since.
    suspected: bool,
    /// The last peer with which the test passed, or the confirmed failure since then.
    verdict: Option<Result<IpAddr, Failure>>,
}

#[derive(Debug)]
struct Test {
    path: EgressPath,
    remote: IpAddr,
    nonce: Nonce,
    /// Ticks until the test is evaluated.
    ticks_left: u32,
    /// `None` until the first reply.
    arrived: Option<Arrived>,
}

impl Scheduler {
    /// Records a reply. Replies with the wrong nonce or from another peer are ignored.
    pub(super) fn receive(&mut self, remote: IpAddr, nonce: Nonce, arrived: Arrived) {
        let Some(test) = &mut self.test else { return };
        if (test.remote, test.nonce) == (remote, nonce) {
            if test.arrived.is_none() {
                test.ticks_left = test.ticks_left.min(REMAINDER_TIMEOUT);
            }
            *test.arrived.get_or_insert_default() |= arrived;
        }
    }

    /// Advances by one tick, and returns the peer and nonce of a test to start, if one is due. `hosts` lists all peers
    /// with their egress paths, and `own` returns this host's IPv4 (true) or IPv6 address.
    pub(super) fn tick(
        &mut self,
        hosts: impl Iterator<Item = (EgressPath, IpAddr)> + Clone,
        own: impl Fn(bool) -> Option<IpAddr>,
        nonce: impl FnOnce() -> Nonce,
    ) -> Option<(IpAddr, Nonce)> {
        let ways: BTreeSet<EgressPath> = hosts.clone().map(|(way, _)| way).collect();
        self.paths.retain(|way, _| ways.contains(way));
        for way in ways {
            self.paths.entry(way).or_insert_with(State::new).tick();
        }
        if let Some(test) = &mut self.test {
            test.ticks_left = test.ticks_left.saturating_sub(1);
            let is_whole = test.arrived.is_some_and(|arrived| arrived.gso == ALL);
            if test.ticks_left > 0 && !is_whole {
                return None;
            }
        }
        if let Some(test) = self.test.take()
            && let Some(state) = self.paths.get_mut(&test.path)
        {
            let is_only = hosts.clone().all(|(way, host)| way != test.path || host == test.remote);
            state.evaluate(&test, is_only);
        }
        let (way, state) = self.paths.iter_mut().find(|(_, state)| state.ticks_left == 0)?;
        let others = hosts.filter(|(by, _)| by == way).map(|(_, remote)| remote);
        let remote = state.choose(others, own(way.1))?;
        let nonce = nonce();
        self.test = Some(Test {
            path: *way,
            remote,
            nonce,
            ticks_left: REPLY_TIMEOUT,
            arrived: None,
        });
        Some((remote, nonce))
    }

    /// The confirmed failures, with the interface index of their uplink.
    pub(super) fn failures(&self) -> impl Iterator<Item = (u32, &Failure)> {
        let verdicts = self.paths.iter().map(|(way, state)| (way.0, &state.verdict));
        verdicts.filter_map(|(uplink, verdict)| Some((uplink, verdict.as_ref()?.as_ref().err()?)))
    }

    /// For each working egress path, the last peer with which the test passed.
    pub(super) fn reached(&self) -> impl Iterator<Item = IpAddr> {
        self.paths
            .values()
            .filter_map(|state| state.verdict.as_ref()?.as_ref().ok().copied())
    }
}

impl State {
    fn new() -> Self {
        Self {
            ticks_left: INITIAL_DELAY,
            initial_peers_left: INITIAL_PEERS,
            last_peer: None,
            failed: 0,
            suspected: false,
            verdict: None,
        }
    }

    fn tick(&mut self) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
    }

    /// Picks the same peer again while its tests fail, and otherwise the next one by address.
    fn choose(&mut self, hosts: impl Iterator<Item = IpAddr> + Clone, own: Option<IpAddr>) -> Option<IpAddr> {
        let last = self.last_peer.or(own)?;
        let again = hosts.clone().find(|host| self.failed > 0 && *host == last);
        let behind = || hosts.clone().filter(|host| *host > last).min();
        let chosen = again.or_else(behind).or_else(|| hosts.clone().min())?;
        if self.last_peer.replace(chosen) != Some(chosen) {
            self.failed = 0;
        }
        Some(chosen)
    }

    /// Evaluates a finished test. `is_only` means that this egress path has no other peer.
    fn evaluate(&mut self, test: &Test, is_only: bool) {
        match test.arrived {
            Some(arrived) if arrived.gso == ALL => {
                (self.failed, self.suspected) = (0, false);
                self.verdict = Some(Ok(test.remote));
            }
            Some(arrived) if arrived.single == ALL => {
                self.failed += 1;
                if self.failed < TRIES {
                    return;
                }
                self.failed = 0;
                let is_believed = std::mem::replace(&mut self.suspected, true) || is_only;
                // The lost segments vary between tests, so keep the first report.
                if is_believed && !matches!(self.verdict, Some(Err(_))) {
                    self.verdict = Some(Err(Failure {
                        remote: test.remote,
                        arrived,
                    }));
                }
            }
            // Inconclusive: there was no reply, or the path also loses ordinary packets.
            _ => self.failed = 0,
        }
        self.initial_peers_left = self.initial_peers_left.saturating_sub(1);
        self.ticks_left = if self.suspected || self.initial_peers_left > 0 {
            SHORT_INTERVAL
        } else {
            LONG_INTERVAL
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u8 = 5;
    const WHOLE: Arrived = Arrived {
        single: ALL,
        gso: ALL,
        wrong: 0,
    };
    const CUT: Arrived = Arrived {
        single: ALL,
        gso: 1,
        wrong: 7,
    };
    const LOSSY: Arrived = Arrived {
        single: 0x7f,
        gso: 1,
        wrong: 0,
    };

    fn host(number: u8) -> IpAddr {
        [192, 0, 2, number].into()
    }

    /// Runs `polls` ticks, with each peer replying as `answer` specifies. Returns the tick and peer of each test.
    fn run(
        scheduler: &mut Scheduler,
        polls: u32,
        hosts: &[(u32, u8)],
        answer: impl Fn(u8) -> Option<Arrived>,
    ) -> Vec<(u32, u8)> {
        let mut asked = Vec::new();
        for look in 1..=polls {
            let ways = hosts.iter().map(|(uplink, number)| ((*uplink, true), host(*number)));
            let Some((remote, nonce)) = scheduler.tick(ways, |_| Some(host(OWN)), || Nonce::of(look)) else {
                continue;
            };
            let IpAddr::V4(v4) = remote else { panic!("{remote}") };
            let number = v4.octets()[3];
            asked.push((look, number));
            scheduler.receive(host(99), nonce, CUT);
            scheduler.receive(remote, Nonce::of(look + 1), CUT);
            if let Some(arrived) = answer(number) {
                scheduler.receive(remote, nonce, arrived);
            }
        }
        asked
    }

    #[test]
    fn first_peers_are_tested_quickly_and_later_ones_rarely() {
        let mut scheduler = Scheduler::default();
        let hosts = [(2, 1), (2, 4), (2, 6), (2, 9)];
        let asked = run(&mut scheduler, 1300, &hosts, |_| Some(WHOLE));
        assert_eq!(asked, [(3, 6), (9, 9), (15, 1), (616, 4), (1217, 6)]);
        assert_eq!(scheduler.failures().count(), 0);
        assert_eq!(scheduler.reached().collect::<Vec<_>>(), [host(6)]);
    }

    #[test]
    fn uplinks_are_tested_in_turn_and_dropped_when_removed() {
        let mut scheduler = Scheduler::default();
        let asked = run(&mut scheduler, 8, &[(2, 1), (3, 7)], |_| Some(WHOLE));
        assert_eq!(asked, [(3, 1), (4, 7)]);
        assert_eq!(scheduler.reached().count(), 2);
        assert_eq!(run(&mut scheduler, 3, &[(4, 7)], |_| None), [(3, 7)], "another uplink");
        assert_eq!(scheduler.reached().count(), 0);
        assert_eq!(run(&mut scheduler, 30, &[], |_| None), []);
        assert!(scheduler.paths.is_empty() && scheduler.test.is_none());
    }

    fn broken(scheduler: &Scheduler) -> Vec<(u32, IpAddr)> {
        let broken = scheduler.failures().map(|(uplink, broken)| (uplink, broken.remote));
        broken.collect()
    }

    #[test]
    fn failure_confirmed_by_two_peers_lasts_until_a_test_passes() {
        let mut scheduler = Scheduler::default();
        let hosts = [(2, 1), (2, 7)];
        let asked = run(&mut scheduler, 19, &hosts, |_| Some(CUT));
        assert_eq!(asked, [(3, 7), (5, 7), (7, 7), (14, 1), (16, 1), (18, 1)]);
        assert_eq!(broken(&scheduler), []);
        run(&mut scheduler, 1, &hosts, |_| None);
        assert_eq!(broken(&scheduler), [(2, host(1))]);
        for answer in [Some(CUT), Some(LOSSY), None] {
            let asked = run(&mut scheduler, 60, &hosts, |_| answer);
            for (_, number) in hosts {
                assert!(asked.iter().any(|(_, other)| *other == number), "{asked:?}");
            }
            assert_eq!(broken(&scheduler), [(2, host(1))], "{answer:?}");
        }
        run(&mut scheduler, 20, &hosts, |_| Some(WHOLE));
        assert_eq!(broken(&scheduler), []);
        assert_eq!(scheduler.reached().count(), 1);
    }

    #[test]
    fn one_failing_peer_is_not_reported_and_does_not_block_others() {
        let mut scheduler = Scheduler::default();
        let hosts = [(2, 1), (2, 4), (2, 6), (2, 9)];
        let answers = |number: u8| if number == 6 { CUT } else { WHOLE };
        let mut asked = Vec::new();
        for _ in 0..1300 {
            let one = run(&mut scheduler, 1, &hosts, |number| Some(answers(number)));
            asked.extend(one.iter().map(|(_, number)| *number));
            assert_eq!(broken(&scheduler), []);
        }
        assert_eq!(asked, [6, 6, 6, 9, 1, 4, 6, 6, 6, 9]);
    }

    #[test]
    fn one_peer_suffices_if_no_other_replies() {
        // In `alone`, the second peer is behind another uplink.
        let (alone, beside_a_silent_one) = ([(2, 7), (3, 1)], [(2, 7), (2, 1)]);
        for (hosts, polls) in [(alone, 8), (beside_a_silent_one, 32)] {
            let mut scheduler = Scheduler::default();
            let answer = |number: u8| (number == 7).then_some(CUT);
            run(&mut scheduler, polls, &hosts, answer);
            assert_eq!(broken(&scheduler), [], "{hosts:?}");
            run(&mut scheduler, 1, &hosts, answer);
            assert_eq!(broken(&scheduler), [(2, host(7))], "{hosts:?}");
        }
    }

    #[test]
    fn silent_peers_and_lossy_paths_are_inconclusive() {
        for answer in [None, Some(LOSSY), Some(Arrived::default())] {
            let mut scheduler = Scheduler::default();
            let asked = run(&mut scheduler, 1000, &[(2, 1), (2, 7)], |_| answer);
            assert!(asked.len() <= 5, "{asked:?}");
            assert_eq!((scheduler.failures().count(), scheduler.reached().count()), (0, 0));
        }
    }

    /// The peer receives the individual segments in one tick and the GSO packet in the next, so it replies twice.
    #[test]
    fn partial_replies_are_merged() {
        let mut scheduler = Scheduler::default();
        run(&mut scheduler, 2, &[(2, 1)], |_| None);
        let ways = [((2, true), host(1))];
        let nonce = Nonce::of(7);
        let look = |scheduler: &mut Scheduler| scheduler.tick(ways.into_iter(), |_| Some(host(OWN)), || nonce);
        assert_eq!(look(&mut scheduler), Some((host(1), nonce)));
        scheduler.receive(host(1), nonce, Arrived { gso: 0, ..WHOLE });
        assert_eq!(look(&mut scheduler), None);
        scheduler.receive(host(1), nonce, Arrived { single: 0, ..WHOLE });
        look(&mut scheduler);
        assert_eq!(scheduler.reached().count(), 1);
    }
}
