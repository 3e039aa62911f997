//! Returns to a node the facts that it lost when its disk was restored from an older copy.
//!
//! Such a node may publish new facts before it learns of the lost ones. Its new set of facts then replaces the old set
//! in this node's replica. This module sets aside the facts that only the old set had, and sends them to the restored
//! node until it has republished them. They are set aside only in memory, so they are lost for good if every peer that
//! has them stops first.

use super::Replicator;
use crate::id::NodeId;
use crate::record::batch::RawFacts;
use crate::record::signed::Signed;
use crate::record::{Fact, Head};
use crate::replica::FactChange;
use crate::replica::facts::{self, OriginFacts};
use crate::wire::{Message, RawBatch};

/// Maximum bytes kept per origin and in total, so that one origin cannot use up the space of the others.
const BYTES_PER_ORIGIN_MAX: usize = 1024 * 1024;
const BYTES_TOTAL_MAX: usize = 64 * 1024 * 1024;
/// Facts per message. At up to 16 kB each, they fit in a frame.
const FACTS_PER_MESSAGE: usize = 56;

/// Facts that their publisher lost in a disk restore, kept to be sent back to it.
#[derive(Debug, Default)]
pub(super) struct LostFacts(Vec<DiscardedFacts>);

/// Discarded facts in sequence order, with the former head and its last fact.
#[derive(Debug)]
struct DiscardedFacts {
    head: Signed<Head>,
    last: Signed<Fact>,
    facts: Vec<Signed<Fact>>,
}

impl DiscardedFacts {
    fn origin(&self) -> NodeId {
        self.head.value().origin
    }

    fn bytes(&self) -> usize {
        self.facts.iter().map(|fact| fact.raw().len()).sum()
    }

    /// Splits the facts into batches. Each ends with the head's last fact, which is needed to verify the head.
    fn to_raw(&self) -> impl Iterator<Item = RawFacts> {
        let parts = self.facts.chunks(FACTS_PER_MESSAGE);
        parts.map(|part| {
            let last = Some(&self.last).filter(|last| part.last() != Some(*last));
            RawFacts {
                head: self.head.raw().clone(),
                facts: part.iter().chain(last).map(|fact| fact.raw().clone()).collect(),
            }
        })
    }
}

impl LostFacts {
    /// Drops the facts kept for a removed node.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.retain(|owed| owed.origin() != node);
    }

    #[cfg(test)]
    pub(super) fn facts(&self) -> impl Iterator<Item = &Fact> {
        self.0.iter().flat_map(|owed| &owed.facts).map(Signed::value)
    }

    fn of(&self, node: NodeId) -> impl Iterator<Item = &DiscardedFacts> {
        self.0.iter().filter(move |owed| owed.origin() == node)
    }

    fn has_room(&self, node: NodeId, bytes: usize) -> bool {
        let of_one: usize = self.of(node).map(DiscardedFacts::bytes).sum();
        let of_all: usize = self.0.iter().map(DiscardedFacts::bytes).sum();
        of_one + bytes <= BYTES_PER_ORIGIN_MAX && of_all + bytes <= BYTES_TOTAL_MAX
    }
}

impl Replicator {
    /// Saves the facts that a change would discard. Call it before applying the change.
    pub(super) fn save_discarded(&mut self, change: &FactChange) {
        let Head { origin, scope, .. } = change.head.value();
        let Some(held) = self.replica.origin(scope, *origin) else {
            return;
        };
        let after = OriginFacts::apply(Some(held.clone()), change);
        let mut facts: Vec<Signed<Fact>> = facts::missing(held.current.values(), &after)
            .into_iter()
            .cloned()
            .collect();
        facts.sort_unstable_by_key(|fact| fact.value().seq);
        let last = held.after(held.head.value().seq.saturating_sub(1)).pop();
        let Some(last) = last.filter(|_| !facts.is_empty()) else {
            return;
        };
        let head = held.head.clone();
        let owed = DiscardedFacts { head, last, facts };
        if self.lost_facts.has_room(*origin, owed.bytes()) {
            self.lost_facts.0.push(owed);
            self.return_discarded(*origin);
        }
    }

    /// Drops the discarded facts that their origin has since republished or superseded.
    pub(super) fn drop_returned_facts(&mut self) {
        self.lost_facts.0.retain(|owed| {
            let held = self.replica.origin(&owed.head.value().scope, owed.origin());
            held.is_some_and(|held| !facts::missing(owed.facts.iter(), held).is_empty())
        });
    }

    /// Sends a node its discarded facts, if it is connected.
    pub(super) fn return_discarded(&mut self, node: NodeId) {
        if !self.peers.contains_key(&node) {
            return;
        }
        let batches: Vec<RawFacts> = self.lost_facts.of(node).flat_map(DiscardedFacts::to_raw).collect();
        for facts in batches {
            self.send(node, &Message::Push(RawBatch::Facts(facts)));
        }
    }
}
