//! Simulates claim ledger handovers.
//!
//! Anchor lists, each anchor's view of them, its ledger and its handover state are modelled. Granting keys and merging
//! ledgers use the production code.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::merge_ledgers;
use crate::consensus::claim::{GrantOutcome, grant};
use crate::id::NodeId;
use crate::store::ClaimRow;

const HOSTS: usize = 6;
const CLAIMANTS: usize = 3;
const KEYS: usize = 2;

#[derive(Debug, Clone, Default)]
struct Anchor {
    /// Number of anchor lists that it has learned.
    known_lists: usize,
    /// The list for which it has completed the handover.
    handover_done: Option<usize>,
    ledger: BTreeMap<String, BTreeSet<NodeId>>,
}

/// Acknowledgements that a claimant holds: key → (list, anchor).
type Acknowledgements = BTreeMap<String, BTreeSet<(usize, usize)>>;

/// A key that its holder is releasing.
#[derive(Debug, Default)]
struct PendingRelease {
    /// The newest list known to the holder, whose anchors it asks to free the key.
    list: usize,
    /// The anchors that have freed it.
    freed_by: BTreeSet<usize>,
}

struct World {
    lists: Vec<BTreeSet<usize>>,
    anchors: Vec<Anchor>,
    acknowledgements: Vec<Acknowledgements>,
    /// Releases in progress by (claimant, key). The claimant neither uses nor claims the key until all anchors free it.
    releasing: BTreeMap<(usize, String), PendingRelease>,
    /// The previous holder of each freed key, until the key is claimed again.
    freed: BTreeMap<String, usize>,
    /// Number of times that a handover left a key with two possible holders.
    contested: usize,
    rng: StdRng,
}

fn claimant(n: usize) -> NodeId {
    NodeId::of_key(&[u8::try_from(n).unwrap(); 32])
}

impl World {
    fn new(seed: u64) -> Self {
        let mut anchors = vec![Anchor::default(); HOSTS];
        for anchor in &mut anchors {
            anchor.known_lists = 1;
        }
        anchors[0].handover_done = Some(0);
        Self {
            lists: vec![BTreeSet::from([0])],
            anchors,
            acknowledgements: vec![Acknowledgements::new(); CLAIMANTS],
            releasing: BTreeMap::new(),
            freed: BTreeMap::new(),
            contested: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    fn majority(&self, list: usize) -> usize {
        self.lists[list].len() / 2 + 1
    }

    fn step(&mut self) {
        let at = self.rng.random_range(0..HOSTS);
        match self.rng.random_range(0..30) {
            0 => self.change_anchors(),
            1..4 => self.anchors[at].known_lists = (self.anchors[at].known_lists + 1).min(self.lists.len()),
            4..7 => self.run_handover(at),
            7 => self.abandon_claim(),
            8 if self.rng.random_bool(0.5) => self.begin_release(),
            9..14 => self.free(),
            _ => self.claim(at),
        }
    }

    /// Adds or removes an anchor, if a quorum of the current list has completed its handover.
    fn change_anchors(&mut self) {
        let current = self.lists.len() - 1;
        let mut next = self.lists[current].clone();
        let host = self.rng.random_range(0..HOSTS);
        if !next.insert(host) {
            next.remove(&host);
        }
        let ready = |anchor: &Anchor| anchor.known_lists == self.lists.len() && anchor.handover_done == Some(current);
        let sealing: Vec<usize> = self.lists[current]
            .iter()
            .copied()
            .filter(|at| ready(&self.anchors[*at]))
            .collect();
        if next.is_empty() || sealing.len() < self.majority(current) {
            return;
        }
        self.lists.push(next);
        // The proposer learns the new list immediately.
        self.anchors[sealing[0]].known_lists = self.lists.len();
    }

    fn run_handover(&mut self, at: usize) {
        let lists = self.anchors[at].known_lists;
        for list in 1..lists {
            if !self.lists[list].contains(&at) || self.anchors[at].handover_done >= Some(list) {
                continue;
            }
            let before: Vec<usize> = self.lists[list - 1].iter().copied().collect();
            let mut ledgers = Vec::new();
            for giver in &before {
                let theirs = &self.anchors[*giver];
                let lost = *giver != at && self.rng.random_bool(0.3);
                // The source must know that its list was replaced, and must have completed its own handover.
                if !lost && theirs.known_lists > list && theirs.handover_done >= Some(list - 1) {
                    let rows = theirs.ledger.iter().flat_map(|(key, holders)| {
                        holders.iter().map(|holder| ClaimRow {
                            scope: String::new(),
                            key: key.clone(),
                            holder: *holder,
                        })
                    });
                    ledgers.push(rows.collect());
                }
            }
            if let Some(rows) = merge_ledgers(ledgers, before.len()) {
                let anchor = &mut self.anchors[at];
                anchor.ledger.clear();
                for row in rows {
                    let holders = anchor.ledger.entry(row.key).or_default();
                    holders.insert(row.holder);
                    self.contested += usize::from(holders.len() == 2);
                }
                anchor.handover_done = Some(list);
            }
        }
    }

    /// One claimant asks one anchor for one key; the answer may be lost.
    fn claim(&mut self, at: usize) {
        let who = self.rng.random_range(0..CLAIMANTS);
        let key = self.rng.random_range(0..KEYS).to_string();
        let current = self.anchors[at].known_lists - 1;
        let anchor = &mut self.anchors[at];
        let given_up = self.releasing.contains_key(&(who, key.clone()));
        if given_up || !self.lists[current].contains(&at) || anchor.handover_done != Some(current) {
            return;
        }
        let holders = anchor.ledger.entry(key.clone()).or_default();
        match grant(holders, claimant(who)) {
            GrantOutcome::Held(_) | GrantOutcome::TooMany => return,
            GrantOutcome::First | GrantOutcome::Again => drop(holders.insert(claimant(who))),
        }
        if self.rng.random_bool(0.8) {
            self.acknowledgements[who].entry(key).or_default().insert((current, at));
        }
    }

    /// A claimant without a quorum abandons its claim, discarding its acknowledgements first.
    fn abandon_claim(&mut self) {
        let who = self.rng.random_range(0..CLAIMANTS);
        let key = self.rng.random_range(0..KEYS).to_string();
        if self.holds(who, &key) || self.releasing.contains_key(&(who, key.clone())) {
            return;
        }
        self.acknowledgements[who].remove(&key);
        for anchor in &mut self.anchors {
            if self.rng.random_bool(0.5) {
                anchor.ledger.entry(key.clone()).or_default().remove(&claimant(who));
            }
        }
    }

    /// A holder stops using its key and discards the proof.
    fn begin_release(&mut self) {
        let who = self.rng.random_range(0..CLAIMANTS);
        let key = self.rng.random_range(0..KEYS).to_string();
        if self.holds(who, &key) {
            self.acknowledgements[who].remove(&key);
            self.releasing.insert((who, key), PendingRelease::default());
        }
    }

    /// A former holder asks the next anchor to free its key. Once all have done so, it may claim the key again.
    fn free(&mut self) {
        let newest = self.lists.len() - 1;
        let one = self.rng.random_range(0..self.releasing.len().max(1));
        let Some(((who, key), given_up)) = self.releasing.iter_mut().nth(one) else {
            return;
        };
        if given_up.list < newest && self.rng.random_bool(0.3) {
            // The list changed, so start over with its anchors.
            (given_up.list, given_up.freed_by) = (newest, BTreeSet::new());
        }
        let anchors = &self.lists[given_up.list];
        if let Some(at) = anchors.difference(&given_up.freed_by).next().copied() {
            let anchor = &mut self.anchors[at];
            let current = anchor.known_lists - 1;
            if self.lists[current].contains(&at) && anchor.handover_done == Some(current) {
                anchor.ledger.entry(key.clone()).or_default().remove(&claimant(*who));
                given_up.freed_by.insert(at);
            }
        }
        if anchors.is_subset(&given_up.freed_by) {
            let (who, key) = (*who, key.clone());
            self.releasing.remove(&(who, key.clone()));
            self.freed.insert(key, who);
        }
    }

    /// Whether the claimant has acknowledgements from a quorum of a single list.
    fn holds(&self, who: usize, key: &str) -> bool {
        let words = self.acknowledgements[who].get(key);
        (0..self.lists.len()).any(|list| {
            let given = words
                .into_iter()
                .flatten()
                .filter(|(of, at)| *of == list && self.lists[list].contains(at));
            given.count() >= self.majority(list)
        })
    }
}

#[test]
fn key_never_has_two_holders_across_anchor_changes() {
    let (mut held, mut changes, mut handed_on, mut contested) = (0, 0, 0, 0);
    for seed in 0..400 {
        let mut world = World::new(seed);
        for _ in 0..900 {
            world.step();
            for key in 0..KEYS {
                let key = key.to_string();
                let holders: Vec<usize> = (0..CLAIMANTS).filter(|who| world.holds(*who, &key)).collect();
                assert!(
                    holders.len() <= 1,
                    "seed {seed}: {holders:?} hold the key after {} lists",
                    world.lists.len()
                );
                if let (Some(holder), Some(before)) = (holders.first(), world.freed.get(&key)) {
                    handed_on += usize::from(holder != before);
                    world.freed.remove(&key);
                }
            }
        }
        held += (0..CLAIMANTS).filter(|who| world.holds(*who, "0")).count();
        changes += world.lists.len() - 1;
        contested += world.contested;
    }
    assert!(
        held > 100 && changes > 2_000 && handed_on > 150 && contested > 50,
        "too little coverage: {held} held, {changes} changes, {handed_on} reassigned, {contested} contested"
    );
}
