//! Simulates competing proposers.
//!
//! Checks that at most one change is decided per version, that every feasible change completes, and that all nodes
//! agree at the end.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::{initial_config, removal_of};
use crate::consensus::config_change::*;
use crate::sim::fixture::Host;

#[derive(Debug, Clone)]
enum Message {
    Request(Request),
    Reply(Reply),
}

struct Anchor {
    host: Host,
    chain: Chain,
    /// The persisted state of the chain.
    stored: StoredChain,
    ledger: AcceptorState,
    pending: Vec<ConfigAction>,
    proposal: Option<Proposal>,
    highest_ballot: Option<Ballot>,
}

impl Anchor {
    fn id(&self) -> NodeId {
        self.host.id()
    }

    /// Drops the wanted changes that are done or have become impossible.
    fn prune(&mut self) {
        let now = self.chain.current();
        self.pending
            .retain(|act| now.apply(&now.next_change(act.clone())).is_ok());
        if now.anchor(self.host.id()).is_none() {
            self.pending.clear();
        }
    }
}

struct World {
    anchors: Vec<Anchor>,
    in_flight: Vec<(NodeId, NodeId, Message)>,
    decided: BTreeMap<u64, ConfigChange>,
    rng: StdRng,
    /// The percentage of messages lost, and also the percentage duplicated.
    fault_percent: u32,
}

impl World {
    fn new(seed: u64, count: u8) -> Self {
        let hosts: Vec<Host> = (1..=count).map(Host::new).collect();
        let config = initial_config(&hosts.iter().collect::<Vec<_>>());
        let anchor = |host: &Host| {
            let chain = Chain::new(config.clone());
            Anchor {
                host: host.clone(),
                stored: chain.to_stored(),
                chain,
                ledger: AcceptorState::default(),
                pending: Vec::new(),
                proposal: None,
                highest_ballot: None,
            }
        };
        Self {
            anchors: hosts.iter().map(anchor).collect(),
            in_flight: Vec::new(),
            decided: BTreeMap::new(),
            rng: StdRng::seed_from_u64(seed),
            fault_percent: 20,
        }
    }

    fn index_of(&self, node: NodeId) -> Option<usize> {
        self.anchors.iter().position(|anchor| anchor.id() == node)
    }

    fn step(&mut self) {
        let at = self.rng.random_range(0..self.anchors.len());
        match self.rng.random_range(0..100) {
            0..3 if self.fault_percent > 0 => self.crash(at),
            0..20 => self.tick(at),
            _ => self.deliver(),
        }
    }

    /// Simulates a crash. Only the ledger and the persisted chain survive.
    fn crash(&mut self, at: usize) {
        let anchor = &mut self.anchors[at];
        anchor.chain = Chain::restore(anchor.stored.clone());
        (anchor.proposal, anchor.highest_ballot) = (None, None);
    }

    fn tick(&mut self, at: usize) {
        let anchor = &mut self.anchors[at];
        if self.rng.random_bool(0.5) {
            anchor.stored = anchor.chain.to_stored();
        }
        anchor.prune();
        let Some(act) = anchor.pending.first().cloned() else {
            return;
        };
        // Give the current attempt time to finish. Its messages in flight are ignored once a new one starts.
        if anchor.proposal.is_some() && self.rng.random_bool(0.95) && !self.in_flight.is_empty() {
            return;
        }
        let (now, id) = (anchor.chain.current().clone(), anchor.id());
        // Use a large random increment, so that a round is not reused after a crash.
        let round = anchor.highest_ballot.map_or(0, |ballot| ballot.round) + self.rng.random_range(1..1_000_000);
        let ballot = Ballot { round, by: id };
        let (proposal, request) = Proposal::new(now.clone(), now.next_change(act), ballot);
        anchor.proposal = Some(proposal);
        self.broadcast(&now, id, &request);
    }

    fn broadcast(&mut self, config: &ClusterConfig, from: NodeId, request: &Request) {
        for anchor in config.anchors() {
            self.in_flight
                .push((from, anchor.node, Message::Request(request.clone())));
        }
    }

    fn deliver(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let place = self.rng.random_range(0..self.in_flight.len());
        let lost = self.rng.random_range(0..100) < self.fault_percent;
        let again = self.rng.random_range(0..100) < self.fault_percent;
        let (from, to, message) = if again {
            self.in_flight[place].clone()
        } else {
            self.in_flight.swap_remove(place)
        };
        let Some(at) = self.index_of(to).filter(|_| !lost) else {
            return;
        };
        match message {
            Message::Request(request) => {
                let anchor = &mut self.anchors[at];
                if let Request::Learn(steps) = &request {
                    anchor.chain.merge(steps);
                }
                let before = anchor.ledger.clone();
                let answer = anchor.ledger.handle(&anchor.chain, &anchor.host, from, &request);
                // Like the service, store the chain with each vote.
                if anchor.ledger != before {
                    anchor.stored = anchor.chain.to_stored();
                }
                self.in_flight.push((to, from, Message::Reply(answer)));
            }
            Message::Reply(answer) => self.handle_reply(at, from, answer),
        }
    }

    fn handle_reply(&mut self, at: usize, from: NodeId, answer: Reply) {
        let anchor = &mut self.anchors[at];
        let id = anchor.id();
        let Some(proposal) = &mut anchor.proposal else { return };
        let request = proposal.request();
        match proposal.handle_reply(from, answer) {
            ProposerAction::Wait | ProposerAction::Refused(_) if self.rng.random_bool(0.1) => {
                // Simulate a timeout waiting for the other anchors.
                if let Some(request) = proposal.stop_waiting() {
                    let now = anchor.chain.current().clone();
                    self.broadcast(&now, id, &request);
                }
            }
            ProposerAction::Wait | ProposerAction::Refused(_) => {}
            ProposerAction::Ask(request) => {
                let now = anchor.chain.current().clone();
                self.broadcast(&now, id, &request);
            }
            ProposerAction::Teach(node, above) => {
                let steps = anchor.chain.since(above);
                self.in_flight.push((id, node, Message::Request(Request::Learn(steps))));
                self.in_flight.push((id, node, Message::Request(request)));
            }
            ProposerAction::Learned(steps) => {
                anchor.chain.merge(&steps);
                anchor.proposal = None;
            }
            ProposerAction::Outbid(ballot) => {
                anchor.highest_ballot = anchor.highest_ballot.max(Some(ballot));
                anchor.proposal = None;
            }
            ProposerAction::Decided(decided) => {
                anchor.proposal = None;
                anchor.chain.merge([&decided]);
                let version = decided.decree.version;
                let first = self.decided.entry(version).or_insert_with(|| decided.decree.clone());
                assert_eq!(*first, decided.decree, "two changes decided for version {version}");
            }
        }
    }

    /// Runs without faults, sharing decided changes among all nodes, until no wanted change is left.
    fn settle(&mut self) {
        self.fault_percent = 0;
        for round in 0..40_000 {
            self.step();
            if round % 100 == 0 {
                let steps: Vec<DecidedChange> = self.anchors.iter().flat_map(|anchor| anchor.chain.since(0)).collect();
                for anchor in &mut self.anchors {
                    let taken = anchor.chain.merge(&steps);
                    assert_eq!(taken.forked, None);
                    anchor.prune();
                }
                if self.anchors.iter().all(|anchor| anchor.pending.is_empty()) {
                    return;
                }
            }
        }
        panic!("the proposals did not finish");
    }
}

fn run_seed(seed: u64, count: u8) {
    let mut world = World::new(seed, count);
    let strangers: Vec<Host> = (20..24).map(Host::new).collect();
    for (at, stranger) in strangers.iter().enumerate() {
        let at = at % world.anchors.len();
        world.anchors[at]
            .pending
            .push(ConfigAction::AddAnchor(stranger.public()));
    }
    let first = world.anchors[0].id();
    let last = world.anchors.len() - 1;
    if last > 0 {
        world.anchors[last].pending.push(ConfigAction::DropAnchor(first));
        world.anchors[last / 2]
            .pending
            .push(ConfigAction::Remove(removal_of(&strangers[3], 7)));
    }
    // Add the nodes that will become anchors.
    for stranger in &strangers {
        let chain = Chain::new(world.anchors[0].chain.current().clone());
        world.anchors.push(Anchor {
            host: stranger.clone(),
            stored: chain.to_stored(),
            chain,
            ledger: AcceptorState::default(),
            pending: Vec::new(),
            proposal: None,
            highest_ballot: None,
        });
    }
    for _ in 0..2_000 {
        world.step();
    }
    world.settle();
    let digests: std::collections::BTreeSet<_> = world
        .anchors
        .iter()
        .map(|anchor| anchor.chain.current().digest())
        .collect();
    assert_eq!(digests.len(), 1, "seed {seed}: the chains differ");
    let now = world.anchors[0].chain.current();
    assert!(
        now.version() > 3,
        "seed {seed}: too few changes decided: {}",
        now.version()
    );
    // A node that was offline throughout can verify the whole chain.
    let mut outsider = Chain::new(initial_config(
        &(1..=count)
            .map(Host::new)
            .collect::<Vec<_>>()
            .iter()
            .collect::<Vec<_>>(),
    ));
    outsider.merge(&world.anchors[0].chain.since(0));
    assert_eq!(outsider.current(), now);
}

#[test]
fn concurrent_proposers_agree_despite_message_loss() {
    for seed in crate::sim::seeds(0, 12, 400) {
        run_seed(seed, 1 + u8::try_from(seed % 5).unwrap());
    }
}
