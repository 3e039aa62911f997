//! Decides when a tombstone can be garbage-collected.
//!
//! This module is pure; `sync/gc.rs` drives the protocol.
//!
//! **Published state.** Each member may publish one [`Seen`] fact per scope. It holds the digest of the *member list*
//! that it refers to, and a [`Column`] per writer: the counter that the member's tombstones need confirmed (`want`),
//! the member's own *confirmation* (`seen`), and the counter that all members have confirmed (`floor`). It also holds a
//! checksum, the *digest sum*, of the member's own unsuperseded versions up to a counter c. A node that computes the
//! same sum from its stored versions has them all, and may confirm that writer up to c. This trusts neither relays nor
//! causal contexts, and a false sum harms only its writer's versions.
//!
//! **Collection.** A writer's floor is the lowest `seen` of all members, provided that all refer to the same list. A
//! tombstone is collected when the floors cover its dot and its whole context. By then every member has stored it or a
//! successor, so none still has the deleted version. If a deleted version arrives later, from a delayed push or an old
//! disk, it is below the floor and not stored, so it is refused. Every member has the live versions below the floor,
//! since each matched the writer's sum. Floors only rise, and are persisted in the node's own fact before use.
//!
//! **Root hashes converge.** Collecting a tombstone depends only on the floor, not on its siblings, and the floor is
//! computed from replicated facts. A tombstone with a live sibling is an open conflict: it is not confirmed, and so not
//! collected, until the conflict is resolved. A node that missed a confirmation before a membership change adopts the
//! floor that most other members signed, up to its own confirmation.
//!
//! **Restored disks.** A node detects an old disk by a fork of its facts, and republishes them in a higher epoch. That
//! invalidates its [`Seen`], which records the epoch that it was published in. The node then stops serving objects,
//! pulls everything from one peer, and drops the versions that this peer confirms but does not store. Finally it
//! publishes a new [`Seen`] with no confirmations.
//!
//! Tombstones never expire by age: an offline member blocks collection until it returns or is removed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Replica, Survey, writer};
use crate::id::{NodeId, Scope};
use crate::record::keyring::NODE_NAME;
use crate::record::node::NODE_KIND;
use crate::record::{Body, Digest, Key, VersionVector};

/// Key kind of [`Seen`].
pub const SEEN_KIND: &str = "Seen";
/// Its only key name per origin and scope.
pub const SEEN_NAME: &str = "seen";
/// Maximum writers in one [`Seen`], at about 40 bytes each. Tombstones that involve further writers are kept.
pub const WRITERS_MAX: usize = 256;
/// Maximum number of digest sums ([`Stated`]) for removed writers in one [`Seen`].
const ORPHANS_MAX: usize = 64;
/// Maximum number of digest sums in one [`Seen`]: those for removed writers, plus two for the publisher.
const STATED_MAX: usize = ORPHANS_MAX + 2;
/// Format version of the body.
const BODY_VERSION: u16 = 1;

/// A node's published garbage collection state for one scope.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Seen {
    /// The epoch that it was published in. It is invalid in a fact of any other epoch.
    pub epoch: u64,
    /// Digest of the member list that it refers to.
    pub list: Digest,
    /// Checksums with which peers verify that they store all of a writer's versions. The first covers everything that
    /// the publisher wrote. If one of its deletions is in a conflict, a second covers only its earlier versions. The
    /// member with the lowest ID also publishes checksums on behalf of removed nodes.
    pub stated: Vec<Stated>,
    /// The publisher's counters for each writer.
    pub columns: BTreeMap<NodeId, Column>,
}

/// A node's garbage collection counters for one writer. Zero means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Column {
    /// The counter that must be confirmed before the node's tombstones can be collected.
    pub want: u64,
    /// The node's confirmation: its stored versions have matched the writer's digest sum up to this counter.
    pub seen: u64,
    /// The counter that all members have confirmed.
    pub floor: u64,
}

/// A checksum of one writer's current object versions: the sum of their digests, excluding collected tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stated {
    /// The writer of the versions.
    pub writer: NodeId,
    /// The highest counter included.
    pub upto: u64,
    /// Sum of their digests.
    pub sum: Digest,
}

impl Seen {
    /// Encodes it as the body of a fact.
    #[must_use]
    pub fn body(&self) -> Option<Body> {
        let bytes = postcard::to_stdvec(self).ok()?.into();
        Some(Body {
            version: BODY_VERSION,
            bytes,
        })
    }

    /// The counters that all members have confirmed, as known to the publisher.
    #[must_use]
    pub fn floor(&self) -> VersionVector {
        self.vector(|column| column.floor)
    }

    /// The counters that the publisher has confirmed.
    #[must_use]
    pub fn seen(&self) -> VersionVector {
        self.vector(|column| column.seen)
    }

    fn vector(&self, of: impl Fn(&Column) -> u64) -> VersionVector {
        let counters = self.columns.iter().map(|(&writer, column)| (writer, of(column)));
        VersionVector(counters.filter(|&(_, counter)| counter > 0).collect())
    }

    fn column(&self, writer: NodeId) -> Column {
        self.columns.get(&writer).copied().unwrap_or_default()
    }

    fn is_open(&self) -> bool {
        self.columns.values().any(|column| column.want > 0)
    }
}

/// The key of the [`Seen`] fact.
#[must_use]
pub fn key() -> Key {
    Key::new(SEEN_KIND, SEEN_NAME)
}

/// The members whose confirmations are required: all nodes with a node record.
#[must_use]
pub fn members(replica: &Replica) -> BTreeSet<NodeId> {
    let key = Key::new(NODE_KIND, NODE_NAME);
    let records = replica.facts_about(&Scope::System, &key);
    records.map(|fact| fact.origin).collect()
}

/// The digest that identifies a member list.
#[must_use]
pub fn list_digest(members: &BTreeSet<NodeId>) -> Digest {
    let parts: Vec<&[u8]> = members.iter().map(|member| member.as_str().as_bytes()).collect();
    Digest::of(&parts)
}

/// A node's latest [`Seen`] in a scope, even if invalidated, with the epoch of its fact.
fn said(replica: &Replica, scope: &Scope, node: NodeId) -> Option<(u64, Seen)> {
    let fact = replica.fact(scope, node, &key())?;
    let body = fact.body.as_ref().filter(|body| body.version == BODY_VERSION)?;
    Some((fact.epoch, postcard::from_bytes(&body.bytes).ok()?))
}

/// A node's [`Seen`] in a scope, if it is valid.
#[must_use]
pub fn seen(replica: &Replica, scope: &Scope, node: NodeId) -> Option<Seen> {
    said(replica, scope, node).and_then(|(epoch, seen)| (seen.epoch == epoch).then_some(seen))
}

/// Whether a node's [`Seen`] was invalidated by an epoch change, as after a disk restore.
#[must_use]
pub fn is_void(replica: &Replica, scope: &Scope, node: NodeId) -> bool {
    said(replica, scope, node).is_some_and(|(epoch, seen)| seen.epoch != epoch)
}

/// The peers from which a node with an invalidated [`Seen`] can resynchronise. Their confirmations cover every member's
/// floor, and so everything that may have been collected.
#[must_use]
pub fn authorities(replica: &Replica, scope: &Scope, me: NodeId, members: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut floor = VersionVector::default();
    for (_, seen) in members.iter().filter_map(|member| said(replica, scope, *member)) {
        floor.join(&seen.floor());
    }
    let knows = |member: &&NodeId| seen(replica, scope, **member).is_some_and(|seen| seen.seen().covers(&floor));
    let others = members.iter().filter(|member| **member != me);
    others.filter(knows).copied().collect()
}

/// The latest digest sum that a node published for its own versions, even if invalidated. The node must not reuse the
/// counters that the sum covers.
#[must_use]
pub fn stated(replica: &Replica, scope: &Scope, writer: NodeId) -> Option<Stated> {
    let (_, seen) = said(replica, scope, writer)?;
    seen.stated.into_iter().find(|stated| stated.writer == writer)
}

/// The result of one garbage collection round for a scope.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Next {
    /// The [`Seen`] to publish, if it differs from the published one.
    pub say: Option<Seen>,
    /// Some member still has tombstones, so another round is needed.
    pub open: bool,
}

/// The inputs from which a node computes its [`Seen`] for one scope.
#[derive(Debug)]
pub struct Observer<'a> {
    /// The node's replica.
    pub replica: &'a Replica,
    /// The scope.
    pub scope: &'a Scope,
    /// This node.
    pub me: NodeId,
    /// All members, this one included.
    pub members: &'a BTreeSet<NodeId>,
    /// All members are connected, and no other node is known. Otherwise it is pointless to request confirmations.
    pub gathered: bool,
}

impl Observer<'_> {
    /// Computes the [`Seen`] that this node should publish.
    #[must_use]
    pub fn next(&self) -> Next {
        if is_void(self.replica, self.scope, self.me) {
            return Next { say: None, open: true };
        }
        let own = seen(self.replica, self.scope, self.me);
        let others = self.others();
        let survey = self.replica.survey(self.scope);
        let list = list_digest(self.members);
        let open = !survey.wanted.0.is_empty() || others.values().any(|seen| seen.list == list && seen.is_open());
        if own.is_none() && !open {
            return Next::default();
        }
        let mut draft = Seen {
            epoch: self.replica.head(self.scope, self.me).map_or(1, |head| head.epoch),
            ..own.clone().unwrap_or_default()
        };
        if self.gathered && open {
            draft.list = list;
            self.want(&mut draft, &others, &survey);
            self.vouch(&mut draft, &others, &survey);
        } else if self.gathered {
            draft.columns.values_mut().for_each(|column| column.want = 0);
        }
        self.raise(&mut draft, &others);
        let said = own.unwrap_or_default();
        if draft.columns != said.columns || draft.list != said.list || self.is_asked(&draft, &others) {
            self.state(&mut draft, &survey);
        }
        draft.columns.retain(|_, column| *column != Column::default());
        Next {
            say: (draft != said).then_some(draft),
            open,
        }
    }

    /// The members whose missing confirmations block collection of this node's tombstones.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<NodeId> {
        let survey = self.replica.survey(self.scope);
        let list = list_digest(self.members);
        let holds_back = |member: &&NodeId| {
            seen(self.replica, self.scope, **member)
                .is_none_or(|seen| seen.list != list || !seen.seen().covers(&survey.wanted))
        };
        if survey.wanted.0.is_empty() {
            return BTreeSet::new();
        }
        let others = self.members.iter().filter(|member| **member != self.me);
        others.filter(holds_back).copied().collect()
    }

    fn others(&self) -> BTreeMap<NodeId, Seen> {
        let others = self.members.iter().filter(|&&member| member != self.me);
        others
            .filter_map(|&member| Some((member, seen(self.replica, self.scope, member)?)))
            .collect()
    }

    /// Sets the `want` counters, and adds a column for each writer that any member needs confirmed.
    fn want(&self, draft: &mut Seen, others: &BTreeMap<NodeId, Seen>, survey: &Survey) {
        for column in draft.columns.values_mut() {
            column.want = 0;
        }
        let theirs = others.values().filter(|seen| seen.list == draft.list);
        let theirs = theirs.flat_map(|seen| seen.columns.iter().filter(|(_, column)| column.want > 0));
        let writers: BTreeSet<NodeId> = survey
            .wanted
            .0
            .keys()
            .chain(theirs.map(|(writer, _)| writer))
            .copied()
            .collect();
        for writer in writers {
            if draft.columns.contains_key(&writer) || draft.columns.len() < WRITERS_MAX {
                let want = survey.wanted.0.get(&writer).copied().unwrap_or_default();
                draft.columns.entry(writer).or_default().want = want;
            }
        }
    }

    /// Raises this node's confirmed counter for each writer whose published checksum matches the versions stored here.
    fn vouch(&self, draft: &mut Seen, others: &BTreeMap<NodeId, Seen>, survey: &Survey) {
        let speaker = self.members.first().copied();
        let mut stated: BTreeMap<(NodeId, u64), (Stated, VersionVector)> = BTreeMap::new();
        for (&sayer, seen) in others {
            let may = |writer: NodeId| writer == sayer || (Some(sayer) == speaker && !self.members.contains(&writer));
            for entry in seen.stated.iter().take(STATED_MAX).filter(|entry| may(entry.writer)) {
                stated.insert((entry.writer, entry.upto), (*entry, seen.floor()));
            }
        }
        stated.retain(|(writer, upto), _| draft.columns.get(writer).is_some_and(|column| column.seen < *upto));
        let held = self
            .replica
            .sums_of(self.scope, stated.iter().map(|(&at, (_, floor))| (at, floor)));
        // In ascending order, so that the highest counter with a matching digest sum wins.
        for (&(writer, upto), (entry, _)) in &stated {
            let same = held.get(&(writer, upto)).copied().unwrap_or_default() == entry.sum;
            if same && !survey.is_open(writer, upto) {
                draft.columns.entry(writer).or_default().seen = upto;
            }
        }
        let mine = draft.columns.keys().copied().filter(|writer| self.speaks_for(*writer));
        for writer in mine.collect::<Vec<_>>() {
            let upto = survey.settled(writer, self.last_of(writer));
            let column = draft.columns.entry(writer).or_default();
            column.seen = column.seen.max(upto);
        }
    }

    /// Raises each floor to the lowest confirmation of all members, or to the floor published by a majority of the
    /// others, capped at this node's own confirmation.
    fn raise(&self, draft: &mut Seen, others: &BTreeMap<NodeId, Seen>) {
        let alone = self.members.len() == 1 && !self.gathered;
        let all = !alone && others.len() + 1 == self.members.len();
        let all = all && others.values().all(|seen| seen.list == draft.list);
        for (writer, column) in &mut draft.columns {
            let said = || others.values().map(|seen| seen.column(*writer));
            if all {
                let lowest = said().map(|column| column.seen).fold(column.seen, u64::min);
                column.floor = column.floor.max(lowest);
            }
            let mut claims: Vec<u64> = said().map(|column| column.floor).collect();
            claims.sort_unstable_by(|a, b| b.cmp(a));
            // The highest floor that more than half of the other members have reached.
            let most = claims
                .get(self.members.len().saturating_sub(1) / 2)
                .copied()
                .unwrap_or_default();
            column.floor = column.floor.max(most.min(column.seen));
        }
    }

    /// Whether another member is waiting for this node to publish a digest sum ([`Stated`]).
    fn is_asked(&self, draft: &Seen, others: &BTreeMap<NodeId, Seen>) -> bool {
        let waits = |(writer, column): (&NodeId, &Column)| self.speaks_for(*writer) && column.want > column.seen;
        let theirs = others.values().filter(|seen| seen.list == draft.list);
        self.gathered && theirs.flat_map(|seen| &seen.columns).any(waits)
    }

    fn state(&self, draft: &mut Seen, survey: &Survey) {
        let writers: Vec<NodeId> = draft
            .columns
            .keys()
            .copied()
            .filter(|writer| self.speaks_for(*writer))
            .collect();
        let orphans = writers.into_iter().filter(|writer| *writer != self.me);
        let own = (self.me, self.last_of(self.me));
        // Peers never confirm a tombstone that is in an unresolved conflict. So for each writer, publish a checksum of
        // only the versions before its first such tombstone. The checksum of all this node's versions (`own`) is always
        // published too, because it records the highest counter that this node has used.
        let settled = std::iter::once(self.me)
            .chain(orphans.take(ORPHANS_MAX))
            .map(|writer| (writer, survey.settled(writer, self.last_of(writer))));
        let settled = settled.filter(|at| *at != own && at.1 > 0);
        let all: Vec<(NodeId, u64)> = std::iter::once(own).chain(settled).collect();
        let floor = draft.floor();
        let sums = self.replica.sums_of(self.scope, all.iter().map(|&at| (at, &floor)));
        let stated = all.into_iter().map(|(writer, upto)| Stated {
            writer,
            upto,
            sum: sums.get(&(writer, upto)).copied().unwrap_or_default(),
        });
        draft.stated = stated.collect();
    }

    fn speaks_for(&self, writer: NodeId) -> bool {
        writer == self.me || (self.members.first() == Some(&self.me) && !self.members.contains(&writer))
    }

    fn last_of(&self, writer: NodeId) -> u64 {
        if writer != self.me {
            return u64::MAX;
        }
        let said = [self.scope, &Scope::System].map(|scope| self.replica.facts_from(scope, self.me));
        let stamp = said
            .into_iter()
            .flatten()
            .map(|fact| fact.stamp)
            .max()
            .unwrap_or_default();
        writer::last_counter(self.replica, self.scope, self.me, stamp)
    }
}

#[cfg(test)]
mod tests;
