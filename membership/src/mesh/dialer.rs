//! Decides which peers to dial and when. In each pair the node with the lower ID dials first; the other dials after a
//! few seconds, in case only one direction works. Attempts back off with jitter and share a rate limit, so that a
//! cluster that loses its links does not overload itself. No I/O: the caller dials and reports the results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::Rng;

use crate::id::NodeId;

/// Maximum dials per second, to all peers together.
const DIALS_PER_SECOND: u32 = 50;
/// After a disconnect, how long the node with the higher ID waits for the other to dial.
const HIGHER_ID_DELAY: Duration = Duration::from_secs(3);
/// The shorter wait for a newly known peer, which may not know this node yet.
const HIGHER_ID_INITIAL_DELAY: Duration = Duration::from_millis(300);
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Maximum address hints tried per peer.
const HINTS_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Dial at this time.
    Waiting(Instant),
    Dialling,
    Connected,
}

#[derive(Debug)]
struct Peer {
    addresses: Vec<SocketAddr>,
    /// The index of the next address to try, among the node record's addresses and then the hints.
    next: usize,
    /// Consecutive failures.
    failures: u32,
    state: State,
}

impl Peer {
    /// The next address to dial. Hints come last, as a fallback for when the node record's addresses fail.
    fn address(&self, hints: &[SocketAddr]) -> Option<SocketAddr> {
        let hints = hints.iter().take(HINTS_MAX);
        let hints = hints.filter(|hint| !self.addresses.contains(hint));
        let known: Vec<_> = self.addresses.iter().chain(hints).collect();
        known.get(self.next % known.len().max(1)).map(|address| **address)
    }
}

/// The dialling state of one node.
#[derive(Debug)]
pub(crate) struct Dialer {
    own: NodeId,
    peers: BTreeMap<NodeId, Peer>,
    hints: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The peers that are not dialled.
    pub(super) suspended: BTreeSet<NodeId>,
    /// Hints from a token, which come before the others.
    pub(super) seeds: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The start of the current one-second rate limit window, in which `dialled` counts.
    window: Option<Instant>,
    dialled: u32,
}

impl Dialer {
    pub(crate) fn new(own: NodeId) -> Self {
        Self {
            own,
            peers: BTreeMap::new(),
            hints: BTreeMap::new(),
            seeds: BTreeMap::new(),
            suspended: BTreeSet::new(),
            window: None,
            dialled: 0,
        }
    }

    /// Sets the members and their addresses. This node itself is skipped.
    pub(crate) fn set_members(&mut self, members: BTreeMap<NodeId, Vec<SocketAddr>>, now: Instant) {
        self.peers.retain(|id, _| members.contains_key(id));
        for (id, addresses) in members {
            if id == self.own {
                continue;
            }
            let wait = if self.own < id {
                Duration::ZERO
            } else {
                HIGHER_ID_INITIAL_DELAY
            };
            let state = State::Waiting(now + wait);
            let peer = self.peers.entry(id).or_insert_with(|| Peer {
                addresses: Vec::new(),
                next: 0,
                failures: 0,
                state,
            });
            if peer.addresses != addresses {
                peer.addresses = addresses;
                peer.next = 0;
                if let State::Waiting(at) = &mut peer.state {
                    *at = (*at).min(now + wait);
                }
            }
        }
    }

    /// Replaces the hints: extra addresses at which peers may be reachable.
    pub(crate) fn set_hints(&mut self, hints: BTreeMap<NodeId, Vec<SocketAddr>>) {
        self.hints = hints;
    }

    /// Records that a connection to the peer is up, whichever side dialled.
    pub(crate) fn connected(&mut self, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.state = State::Connected;
            peer.failures = 0;
            peer.next = 0;
        }
    }

    /// Records that the peer's last connection ended.
    pub(crate) fn disconnected(&mut self, id: NodeId, now: Instant, rng: &mut impl Rng) {
        let patience = if self.own < id { Duration::ZERO } else { HIGHER_ID_DELAY };
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.state = State::Waiting(now + patience + jitter(BACKOFF_MIN, rng));
        }
    }

    /// Records a failed dial and backs off.
    pub(crate) fn failed(&mut self, id: NodeId, now: Instant, rng: &mut impl Rng) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.state != State::Dialling {
            return;
        }
        peer.failures = peer.failures.saturating_add(1);
        let ceiling = BACKOFF_MIN.saturating_mul(1 << peer.failures.min(10)).min(BACKOFF_MAX);
        peer.state = State::Waiting(now + ceiling / 2 + jitter(ceiling / 2, rng));
    }

    /// Whether every peer is connected.
    pub(crate) fn is_idle(&self) -> bool {
        self.peers.values().all(|peer| matches!(peer.state, State::Connected))
    }

    /// The peers to dial at `now`, each with the address to try.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<(NodeId, SocketAddr)> {
        let mut due = Vec::new();
        if self
            .window
            .is_none_or(|start| now.duration_since(start) >= Duration::from_secs(1))
        {
            self.window = Some(now);
            self.dialled = 0;
        }
        let mut waiting = Vec::from_iter(self.peers.iter_mut().filter_map(|(id, peer)| match peer.state {
            State::Waiting(at) if at <= now => Some((at, id, peer)),
            _ => None,
        }));
        // Otherwise the retries of many unreachable peers would use up the rate.
        waiting.sort_by_key(|(at, ..)| *at);
        for (_, id, peer) in waiting {
            if self.dialled >= DIALS_PER_SECOND {
                break;
            }
            let hints = [&self.seeds, &self.hints].map(|hints| hints.get(id).map_or(&[][..], Vec::as_slice));
            let Some(address) = peer.address(&hints.concat()).filter(|_| !self.suspended.contains(id)) else {
                continue;
            };
            peer.next = peer.next.wrapping_add(1);
            peer.state = State::Dialling;
            self.dialled += 1;
            due.push((*id, address));
        }
        due
    }
}

fn jitter(most: Duration, rng: &mut impl Rng) -> Duration {
    most.mul_f64(rng.random::<f64>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    fn node(n: u8) -> NodeId {
        format!("aaaaaaaaaaa{}", (b'a' + n) as char).parse().unwrap()
    }

    fn address(n: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, n], 7946))
    }

    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn dialer_with_peers(own: u8, others: &[u8], now: Instant) -> Dialer {
        let mut dialer = Dialer::new(node(own));
        dialer.set_members(others.iter().map(|n| (node(*n), vec![address(*n)])).collect(), now);
        dialer
    }

    #[test]
    fn lower_id_dials_immediately_and_higher_id_waits() {
        let now = start();
        let mut dialer = dialer_with_peers(1, &[0, 1, 2], now);
        assert_eq!(dialer.due(now), [(node(2), address(2))]);
        assert_eq!(dialer.due(now + HIGHER_ID_INITIAL_DELAY), [(node(0), address(0))]);
        dialer.connected(node(0));
        dialer.disconnected(node(0), now, &mut StdRng::seed_from_u64(1));
        assert_eq!(dialer.due(now + HIGHER_ID_DELAY - Duration::from_millis(1)), []);
        assert_eq!(dialer.due(now + HIGHER_ID_DELAY + BACKOFF_MIN), [(node(0), address(0))]);
    }

    #[test]
    fn failures_back_off_and_try_the_next_address() {
        let (mut now, mut rng) = (start(), StdRng::seed_from_u64(2));
        let mut dialer = Dialer::new(node(0));
        dialer.set_members(BTreeMap::from([(node(1), vec![address(1), address(2)])]), now);
        let mut waits = Vec::new();
        for round in 0..12 {
            assert_eq!(dialer.due(now), [(node(1), address(1 + round % 2))]);
            let since = now;
            dialer.failed(node(1), now, &mut rng);
            assert_eq!(dialer.due(now), []);
            let State::Waiting(at) = dialer.peers[&node(1)].state else {
                panic!("the peer should be backing off")
            };
            now = at;
            waits.push(now - since);
        }
        assert!(waits[0] < Duration::from_secs(1) && waits[11] >= BACKOFF_MAX / 2);
        assert!(waits.iter().all(|wait| *wait <= BACKOFF_MAX));
    }

    #[test]
    fn hints_are_fallback_and_only_for_members() {
        let (mut now, mut rng) = (start(), StdRng::seed_from_u64(3));
        let mut dialer = dialer_with_peers(0, &[1], now);
        let many = (1..=9).map(address).collect();
        dialer.set_hints(BTreeMap::from([(node(1), many), (node(2), vec![address(9)])]));
        let mut dial = |dialer: &mut Dialer| {
            let due = dialer.due(now);
            dialer.failed(node(1), now, &mut rng);
            now += BACKOFF_MAX;
            due
        };
        for n in [1, 2, 3, 4, 1, 2] {
            assert_eq!(dial(&mut dialer), [(node(1), address(n))]);
        }
        dialer.connected(node(1));
        dialer.disconnected(node(1), now - BACKOFF_MAX, &mut StdRng::seed_from_u64(4));
        assert_eq!(
            dialer.due(now),
            [(node(1), address(1))],
            "the record's address comes first again"
        );
    }

    #[test]
    fn dials_are_rate_limited() {
        let now = start();
        let mut dialer = Dialer::new(node(0));
        let many = (1..=120)
            .map(|n| (NodeId::of_key(&[n; 32]), vec![address(n)]))
            .collect();
        dialer.own = "222222222222".parse().unwrap();
        dialer.set_members(many, now);
        let first = dialer.due(now + HIGHER_ID_INITIAL_DELAY).len();
        assert_eq!((first, dialer.due(now + HIGHER_ID_INITIAL_DELAY).len()), (50, 0));
        assert_eq!(
            dialer.due(now + HIGHER_ID_INITIAL_DELAY + Duration::from_secs(1)).len(),
            50
        );
    }

    #[test]
    fn former_members_are_not_dialled() {
        let now = start();
        let mut dialer = dialer_with_peers(0, &[1], now);
        dialer.set_members(BTreeMap::new(), now);
        assert_eq!(dialer.due(now), []);
    }

    #[test]
    fn unreachable_peers_do_not_starve_the_others() {
        let (mut dialer, began) = (Dialer::new(NodeId::of_key(&[0; 32])), crate::wallclock::monotonic());
        let members = (1..=100).map(|n| (NodeId::of_key(&[n; 32]), vec![([127, 0, 0, n], 1).into()]));
        dialer.set_members(members.collect(), began);
        let mut dialled = BTreeSet::new();
        for now in [1, 2].map(|second| began + Duration::from_secs(second)) {
            for (peer, _) in dialer.due(now) {
                dialer.failed(peer, now, &mut rand::rng());
                dialled.insert(peer);
            }
        }
        assert_eq!(dialled.len(), 100);
    }
}
