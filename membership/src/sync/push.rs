//! Pushes new writes to all peers, or through relays in large clusters.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use rand::RngCore;
use rand::seq::IteratorRandom;

use super::quota::Delivery;
use super::receive::MergeOutcome;
use super::{Effect, Replicator, response};
use crate::id::{NodeId, Scope};
use crate::record::Head;
use crate::record::batch::{Batch, RawFacts};
use crate::record::signed::Signed;
use crate::wire::{self, Message, RawBatch};

/// With up to this many peers, the writer pushes to all of them.
const BROADCAST_MAX: usize = 32;
/// With more peers, each node forwards new records to this many: its ring successor and random ones.
const FANOUT: usize = 6;

impl Replicator {
    pub(super) fn on_local_batch(&mut self, batch: &Batch, rng: &mut dyn RngCore) {
        let after = self.replica.seen(batch.scope());
        match self.replica.merge(batch) {
            Ok(merged) => {
                self.changed.insert(batch.scope().clone());
                if let Some(change) = merged.change {
                    self.note_for_tombstones(&change);
                }
            }
            Err(_) => return self.effects.push(Effect::Count("own_batches_out_of_order", 1)),
        }
        let raw = match batch {
            Batch::Facts(batch) => RawBatch::Facts(batch.to_raw()),
            Batch::Intents(batch) => RawBatch::Intents {
                after,
                scope: batch.scope().clone(),
                versions: batch.to_raw(),
            },
        };
        match wire::encode_as(&Message::Push(raw), self.versions.highest()) {
            Ok(frame) => self.forward(&frame, None, rng),
            // Too large for one frame: announce the root hashes, so that peers pull it.
            Err(_) => self.announce_roots(rng),
        }
    }

    fn forward(&mut self, frame: &Bytes, except: Option<NodeId>, rng: &mut dyn RngCore) {
        let peers = self.push_targets(except, rng);
        self.send_all(frame, peers);
    }

    fn announce_roots(&mut self, rng: &mut dyn RngCore) {
        for to in self.push_targets(None, rng) {
            for roots in response::roots(&self.replica) {
                self.send(to, &roots);
            }
        }
    }

    fn push_targets(&self, except: Option<NodeId>, rng: &mut dyn RngCore) -> Vec<NodeId> {
        let peers = self.peers.keys().copied().filter(|&peer| Some(peer) != except);
        if self.peers.len() <= BROADCAST_MAX {
            return peers.collect();
        }
        let next = self.next_in_ring();
        let mut chosen = peers
            .filter(|&peer| Some(peer) != next)
            .choose_multiple(rng, FANOUT - 1);
        chosen.extend(next.filter(|_| next != except));
        chosen
    }

    /// This node's successor in the ring of peers ordered by ID.
    fn next_in_ring(&self) -> Option<NodeId> {
        let behind = self.peers.range((Bound::Excluded(self.me), Bound::Unbounded)).next();
        behind.or_else(|| self.peers.first_key_value()).map(|(&peer, _)| peer)
    }

    pub(super) fn on_push(
        &mut self,
        from: NodeId,
        batch: RawBatch,
        frame: &Bytes,
        now: Duration,
        rng: &mut dyn RngCore,
    ) {
        let (scope, taken) = match batch {
            RawBatch::Facts(facts) => match scope_of(&facts) {
                Some(scope) => (
                    scope.clone(),
                    self.receive_facts(from, &scope, facts, (Delivery::Pushed, now)),
                ),
                None => return self.bad_frame(from, "a head is malformed".to_owned()),
            },
            RawBatch::Intents { scope, after, versions } => {
                let gap = !self.replica.seen(&scope).covers(&self.replica.clamp_to_cutoffs(after));
                let taken = if gap {
                    MergeOutcome::Gap
                } else {
                    self.receive_intents(from, &scope, versions, (Delivery::Pushed, now))
                };
                (scope, taken)
            }
        };
        match taken {
            MergeOutcome::Changed if self.peers.len() > BROADCAST_MAX => self.forward(frame, Some(from), rng),
            MergeOutcome::Gap => {
                self.effects.push(Effect::Count("pushes_with_a_gap", 1));
                self.schedule_pull(from, scope, true, now);
            }
            MergeOutcome::UnknownSigner => {
                self.schedule_pull(from, Scope::System, true, now);
                self.schedule_pull(from, scope, true, now);
            }
            MergeOutcome::Changed | MergeOutcome::Unchanged | MergeOutcome::Invalid | MergeOutcome::OverQuota => {}
        }
    }
}

pub(crate) fn scope_of(facts: &RawFacts) -> Option<Scope> {
    Signed::<Head>::decode_unverified(facts.head.clone())
        .ok()
        .map(|head| head.value().scope.clone())
}
