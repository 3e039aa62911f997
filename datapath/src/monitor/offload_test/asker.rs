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
const FIRST: u32 = 3;
/// Number of peers tested at the short interval when an egress path is new.
const HOSTS: u32 = 3;
/// Ticks between two tests: `SOON` for the first peers and while a failure is suspected, otherwise `AGAIN`.
const SOON: u32 = 5;
const AGAIN: u32 = 600;
/// Ticks to wait for the first reply, and then for the rest of it.
const PATIENCE: u32 = 8;
const REST: u32 = 2;
/// Consecutive failures needed with one peer, because segments can also be lost for other reasons.
const TRIES: u32 = 3;

/// An egress path: the uplink's interface index, and whether the tunnels use IPv4.
pub(super) type Way = (u32, bool);

/// A failed test: the peer, and the segments that reached it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Broken {
    pub(super) remote: IpAddr,
    pub(super) arrived: Arrived,
}

/// The state of each egress path, and the test in progress.
#[derive(Debug, Default)]
pub(super) struct Asker {
    ways: BTreeMap<Way, State>,
    test: Option<Test>,
}

#[derive(Debug)]
struct State {
    /// Ticks until the next test.
    rest: u32,
    /// Number of peers still to test at the short interval.
    soon: u32,
    /// The peer that was tested last.
    asked: Option<IpAddr>,
    /// Consecutive failed tests with that peer.
    failed: u32,
    /// All tries with some peer failed, and no test has passed since.
    doubted: bool,
    /// The last peer with which the test passed, or the confirmed failure since then.
    verdict: Option<Result<IpAddr, Broken>>,
}

#[derive(Debug)]
struct Test {
    way: Way,
    remote: IpAddr,
    nonce: Nonce,
    /// Ticks until the test is evaluated.
    rest: u32,
    /// `None` until the first reply.
    arrived: Option<Arrived>,
}

impl Asker {
    /// Records a reply. Replies with the wrong nonce or from another peer are ignored.
    pub(super) fn hear(&mut self, remote: IpAddr, nonce: Nonce, arrived: Arrived) {
        let Some(test) = &mut self.test else { return };
        if (test.remote, test.nonce) == (remote, nonce) {
            if test.arrived.is_none() {
                test.rest = test.rest.min(REST);
            }
            *test.arrived.get_or_insert_default() |= arrived;
        }
    }

    /// Advances by one tick, and returns the peer and nonce of a test to start, if one is due. `hosts` lists all peers
    /// with their egress paths, and `own` returns this host's IPv4 (true) or IPv6 address.
    pub(super) fn look(
        &mut self,
        hosts: impl Iterator<Item = (Way, IpAddr)> + Clone,
        own: impl Fn(bool) -> Option<IpAddr>,
        nonce: impl FnOnce() -> Nonce,
    ) -> Option<(IpAddr, Nonce)> {
        let ways: BTreeSet<Way> = hosts.clone().map(|(way, _)| way).collect();
        self.ways.retain(|way, _| ways.contains(way));
        for way in ways {
            self.ways.entry(way).or_insert_with(State::new).tick();
        }
        if let Some(test) = &mut self.test {
            test.rest = test.rest.saturating_sub(1);
            let is_whole = test.arrived.is_some_and(|arrived| arrived.large == ALL);
            if test.rest > 0 && !is_whole {
                return None;
            }
        }
        if let Some(test) = self.test.take()
            && let Some(state) = self.ways.get_mut(&test.way)
        {
            let is_only = hosts.clone().all(|(way, host)| way != test.way || host == test.remote);
            state.judge(&test, is_only);
        }
        let (way, state) = self.ways.iter_mut().find(|(_, state)| state.rest == 0)?;
        let others = hosts.filter(|(by, _)| by == way).map(|(_, remote)| remote);
        let remote = state.choose(others, own(way.1))?;
        let nonce = nonce();
        self.test = Some(Test {
            way: *way,
            remote,
            nonce,
            rest: PATIENCE,
            arrived: None,
        });
        Some((remote, nonce))
    }

    /// The confirmed failures, with the interface index of their uplink.
    pub(super) fn broken(&self) -> impl Iterator<Item = (u32, &Broken)> {
        let verdicts = self.ways.iter().map(|(way, state)| (way.0, &state.verdict));
        verdicts.filter_map(|(uplink, verdict)| Some((uplink, verdict.as_ref()?.as_ref().err()?)))
    }

    /// For each working egress path, the last peer with which the test passed.
    pub(super) fn reached(&self) -> impl Iterator<Item = IpAddr> {
        self.ways
            .values()
            .filter_map(|state| state.verdict.as_ref()?.as_ref().ok().copied())
    }
}

impl State {
    fn new() -> Self {
        Self {
            rest: FIRST,
            soon: HOSTS,
            asked: None,
            failed: 0,
            doubted: false,
            verdict: None,
        }
    }

    fn tick(&mut self) {
        self.rest = self.rest.saturating_sub(1);
    }

    /// Picks the same peer again while its tests fail, and otherwise the next one by address.
    fn choose(&mut self, hosts: impl Iterator<Item = IpAddr> + Clone, own: Option<IpAddr>) -> Option<IpAddr> {
        let last = self.asked.or(own)?;
        let again = hosts.clone().find(|host| self.failed > 0 && *host == last);
        let behind = || hosts.clone().filter(|host| *host > last).min();
        let chosen = again.or_else(behind).or_else(|| hosts.clone().min())?;
        if self.asked.replace(chosen) != Some(chosen) {
            self.failed = 0;
        }
        Some(chosen)
    }

    /// Evaluates a finished test. `is_only` means that this egress path has no other peer.
    fn judge(&mut self, test: &Test, is_only: bool) {
        match test.arrived {
            Some(arrived) if arrived.large == ALL => {
                (self.failed, self.doubted) = (0, false);
                self.verdict = Some(Ok(test.remote));
            }
            Some(arrived) if arrived.single == ALL => {
                self.failed += 1;
                if self.failed < TRIES {
                    return;
                }
                self.failed = 0;
                let is_believed = std::mem::replace(&mut self.doubted, true) || is_only;
                // The lost segments vary between tests, so keep the first report.
                if is_believed && !matches!(self.verdict, Some(Err(_))) {
                    self.verdict = Some(Err(Broken {
                        remote: test.remote,
                        arrived,
                    }));
                }
            }
            // Inconclusive: there was no reply, or the path also loses ordinary packets.
            _ => self.failed = 0,
        }
        self.soon = self.soon.saturating_sub(1);
        self.rest = if self.doubted || self.soon > 0 { SOON } else { AGAIN };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u8 = 5;
    const WHOLE: Arrived = Arrived {
        single: ALL,
        large: ALL,
        wrong: 0,
    };
    const CUT: Arrived = Arrived {
        single: ALL,
        large: 1,
        wrong: 7,
    };
    const LOSSY: Arrived = Arrived {
        single: 0x7f,
        large: 1,
        wrong: 0,
    };

    fn host(number: u8) -> IpAddr {
        [192, 0, 2, number].into()
    }

    /// Runs `looks` ticks, with each peer replying as `answer` specifies. Returns the tick and peer of each test.
    fn run(
        asker: &mut Asker,
        looks: u32,
        hosts: &[(u32, u8)],
        answer: impl Fn(u8) -> Option<Arrived>,
    ) -> Vec<(u32, u8)> {
        let mut asked = Vec::new();
        for look in 1..=looks {
            let ways = hosts.iter().map(|(uplink, number)| ((*uplink, true), host(*number)));
            let Some((remote, nonce)) = asker.look(ways, |_| Some(host(OWN)), || Nonce::of(look)) else {
                continue;
            };
            let IpAddr::V4(v4) = remote else { panic!("{remote}") };
            let number = v4.octets()[3];
            asked.push((look, number));
            asker.hear(host(99), nonce, CUT);
            asker.hear(remote, Nonce::of(look + 1), CUT);
            if let Some(arrived) = answer(number) {
                asker.hear(remote, nonce, arrived);
            }
        }
        asked
    }

    #[test]
    fn first_peers_are_tested_quickly_and_later_ones_rarely() {
        let mut asker = Asker::default();
        let hosts = [(2, 1), (2, 4), (2, 6), (2, 9)];
        let asked = run(&mut asker, 1300, &hosts, |_| Some(WHOLE));
        assert_eq!(asked, [(3, 6), (9, 9), (15, 1), (616, 4), (1217, 6)]);
        assert_eq!(asker.broken().count(), 0);
        assert_eq!(asker.reached().collect::<Vec<_>>(), [host(6)]);
    }

    #[test]
    fn uplinks_are_tested_in_turn_and_dropped_when_removed() {
        let mut asker = Asker::default();
        let asked = run(&mut asker, 8, &[(2, 1), (3, 7)], |_| Some(WHOLE));
        assert_eq!(asked, [(3, 1), (4, 7)]);
        assert_eq!(asker.reached().count(), 2);
        assert_eq!(run(&mut asker, 3, &[(4, 7)], |_| None), [(3, 7)], "another uplink");
        assert_eq!(asker.reached().count(), 0);
        assert_eq!(run(&mut asker, 30, &[], |_| None), []);
        assert!(asker.ways.is_empty() && asker.test.is_none());
    }

    fn broken(asker: &Asker) -> Vec<(u32, IpAddr)> {
        let broken = asker.broken().map(|(uplink, broken)| (uplink, broken.remote));
        broken.collect()
    }

    #[test]
    fn failure_confirmed_by_two_peers_lasts_until_a_test_passes() {
        let mut asker = Asker::default();
        let hosts = [(2, 1), (2, 7)];
        let asked = run(&mut asker, 19, &hosts, |_| Some(CUT));
        assert_eq!(asked, [(3, 7), (5, 7), (7, 7), (14, 1), (16, 1), (18, 1)]);
        assert_eq!(broken(&asker), []);
        run(&mut asker, 1, &hosts, |_| None);
        assert_eq!(broken(&asker), [(2, host(1))]);
        for answer in [Some(CUT), Some(LOSSY), None] {
            let asked = run(&mut asker, 60, &hosts, |_| answer);
            for (_, number) in hosts {
                assert!(asked.iter().any(|(_, other)| *other == number), "{asked:?}");
            }
            assert_eq!(broken(&asker), [(2, host(1))], "{answer:?}");
        }
        run(&mut asker, 20, &hosts, |_| Some(WHOLE));
        assert_eq!(broken(&asker), []);
        assert_eq!(asker.reached().count(), 1);
    }

    #[test]
    fn one_failing_peer_is_not_reported_and_does_not_block_others() {
        let mut asker = Asker::default();
        let hosts = [(2, 1), (2, 4), (2, 6), (2, 9)];
        let answers = |number: u8| if number == 6 { CUT } else { WHOLE };
        let mut asked = Vec::new();
        for _ in 0..1300 {
            let one = run(&mut asker, 1, &hosts, |number| Some(answers(number)));
            asked.extend(one.iter().map(|(_, number)| *number));
            assert_eq!(broken(&asker), []);
        }
        assert_eq!(asked, [6, 6, 6, 9, 1, 4, 6, 6, 6, 9]);
    }

    #[test]
    fn one_peer_suffices_if_no_other_replies() {
        // In `alone`, the second peer is behind another uplink.
        let (alone, beside_a_silent_one) = ([(2, 7), (3, 1)], [(2, 7), (2, 1)]);
        for (hosts, looks) in [(alone, 8), (beside_a_silent_one, 32)] {
            let mut asker = Asker::default();
            let answer = |number: u8| (number == 7).then_some(CUT);
            run(&mut asker, looks, &hosts, answer);
            assert_eq!(broken(&asker), [], "{hosts:?}");
            run(&mut asker, 1, &hosts, answer);
            assert_eq!(broken(&asker), [(2, host(7))], "{hosts:?}");
        }
    }

    #[test]
    fn silent_peers_and_lossy_paths_are_inconclusive() {
        for answer in [None, Some(LOSSY), Some(Arrived::default())] {
            let mut asker = Asker::default();
            let asked = run(&mut asker, 1000, &[(2, 1), (2, 7)], |_| answer);
            assert!(asked.len() <= 5, "{asked:?}");
            assert_eq!((asker.broken().count(), asker.reached().count()), (0, 0));
        }
    }

    /// The peer receives the individual segments in one tick and the GSO packet in the next, so it replies twice.
    #[test]
    fn partial_replies_are_merged() {
        let mut asker = Asker::default();
        run(&mut asker, 2, &[(2, 1)], |_| None);
        let ways = [((2, true), host(1))];
        let nonce = Nonce::of(7);
        let look = |asker: &mut Asker| asker.look(ways.into_iter(), |_| Some(host(OWN)), || nonce);
        assert_eq!(look(&mut asker), Some((host(1), nonce)));
        asker.hear(host(1), nonce, Arrived { large: 0, ..WHOLE });
        assert_eq!(look(&mut asker), None);
        asker.hear(host(1), nonce, Arrived { single: 0, ..WHOLE });
        look(&mut asker);
        assert_eq!(asker.reached().count(), 1);
    }
}
