//! Decides when a tombstone, the version that deletes an object, can be garbage-collected. That is safe once no member
//! could bring the object back.
//!
//! This module does no I/O; `sync/gc.rs` drives the protocol. It runs separately for each domain and for the
//! cluster-wide data.
//!
//! **Published state.** Each node numbers its object writes with a counter. Each member may publish a [`Seen`] fact,
//! with a checksum of its own current versions up to some counter. A node that computes the same checksum from its
//! stored versions has them all, and *confirms* that writer up to that counter in its own [`Seen`]. This trusts neither
//! relaying nodes nor what versions claim to supersede, and a false checksum harms only its writer's versions.
//!
//! **Collection.** A writer's *floor* is the lowest counter that any member has confirmed for it, provided that all
//! members refer to the same member list. A tombstone is collected when it and every write that it supersedes are at or
//! below their writers' floors. By then every member has stored the tombstone or a successor, so none still has the
//! deleted version. If that version arrives later, from a delayed message or an old disk, it is refused, because it is
//! below the floor and not stored. This loses nothing: every member matched the writer's checksum, and so has the live
//! versions below the floor. Floors only rise, and are persisted in the node's own fact before use.
//!
//! **Replicas converge.** Collecting a tombstone depends only on the floors, not on the object's other versions, and
//! the floors are computed from replicated facts. A tombstone that conflicts with a concurrent update is not confirmed,
//! and so not collected, until the conflict is resolved. A node that missed a confirmation before a membership change
//! adopts the floor that most other members signed, up to its own confirmation.
//!
//! **Restored disks.** A node detects that its disk is old when peers' copies of its facts contradict its own. It
//! republishes its facts in a higher epoch (generation), which invalidates its [`Seen`] from the earlier epoch. The
//! node then stops serving objects, fetches everything from one peer, and drops the versions that this peer confirms
//! but does not store. Finally it publishes a new [`Seen`] with no confirmations.
//!
//! Tombstones never expire by age: an offline member blocks collection until it returns or is removed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Replica, TombstoneSummary, writer};
pub use crate::compat::replica_gc::*;
use crate::id::{NodeId, Scope};
use crate::record::keyring::NODE_NAME;
use crate::record::node::NODE_KIND;
use crate::record::{Body, Digest, Key, VersionVector};

/// The kind in the key of the fact in which a node publishes its garbage collection state ([`Seen`]).
pub const SEEN_KIND: &str = "Seen";
/// The name in the key of the garbage collection fact ([`Seen`]). It is fixed, because a node needs only one per
/// domain.
pub const SEEN_NAME: &str = "seen";
/// Maximum number of writing nodes that the garbage collection state ([`Seen`]) tracks, at about 40 bytes each.
/// Deletions that involve further nodes are never garbage-collected.
pub const WRITERS_MAX: usize = 256;
/// Maximum number of removed nodes on whose behalf a member publishes a checksum of their writes ([`Statement`]).
const REMOVED_WRITERS_MAX: usize = 64;
/// Maximum number of checksums in one [`Seen`] fact: those for removed nodes, plus two for the publisher's own writes.
const STATEMENTS_MAX: usize = REMOVED_WRITERS_MAX + 2;
/// The version of the format in which [`Seen`] is encoded in a fact.
const BODY_VERSION: u16 = 1;

/// The fact in which a node tells the others which object writes it has received, so that deletions can be
/// garbage-collected. A node publishes up to one per domain, and one for the cluster-wide data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Seen {
    /// The generation of the node's facts when it published this state. A disk restore starts a new generation, which
    /// invalidates the state.
    pub epoch: u64,
    /// A hash of the list of cluster members that the publisher knew.
    pub list: Digest,
    /// Checksums of this node's object writes, with which peers verify that they have them all.
    ///
    /// The first covers all writes. A deletion that conflicts with an update cannot be garbage-collected, so a second
    /// checksum then covers only the writes before it. The member with the lowest ID adds those of removed nodes.
    pub stated: Vec<Statement>,
    /// For each node that writes objects, how far its writes are confirmed and how far they need to be.
    pub columns: BTreeMap<NodeId, WriterCounters>,
}

/// How far one node's object writes are confirmed as received, in terms of that node's write counter. Zero means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WriterCounters {
    /// The write counter that all members must confirm before the publisher can garbage-collect its stored deletions.
    pub want: u64,
    /// The write counter up to which the publisher confirms having the writer's versions, as verified by checksum.
    pub seen: u64,
    /// The write counter up to which all members have confirmed having the writer's versions.
    pub floor: u64,
}

/// A checksum of the current object versions that one node wrote, with which peers verify that they have them all. It
/// excludes garbage-collected deletions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The node that wrote the object versions that the checksum covers.
    pub writer: NodeId,
    /// The highest write counter that the checksum covers.
    pub upto: u64,
    /// The checksum: the sum of the hashes of the object versions.
    pub sum: Digest,
}

impl Seen {
    /// Encodes this garbage collection state as the body of a fact.
    #[must_use]
    pub fn body(&self) -> Option<Body> {
        let bytes = postcard::to_stdvec(self).ok()?.into();
        Some(Body {
            version: BODY_VERSION,
            bytes,
        })
    }

    /// For each node, the write counter up to which all members have confirmed its writes, as far as the publisher of
    /// this fact knows.
    #[must_use]
    pub fn floor(&self) -> VersionVector {
        self.vector(|column| column.floor)
    }

    /// For each node, the write counter up to which the publisher of this fact has confirmed receiving its writes.
    #[must_use]
    pub fn seen(&self) -> VersionVector {
        self.vector(|column| column.seen)
    }

    fn vector(&self, of: impl Fn(&WriterCounters) -> u64) -> VersionVector {
        let counters = self.columns.iter().map(|(&writer, column)| (writer, of(column)));
        VersionVector(counters.filter(|&(_, counter)| counter > 0).collect())
    }

    fn column(&self, writer: NodeId) -> WriterCounters {
        self.columns.get(&writer).copied().unwrap_or_default()
    }

    fn wants_confirmation(&self) -> bool {
        self.columns.values().any(|column| column.want > 0)
    }
}

/// The key of the fact in which a node publishes its garbage collection state ([`Seen`]).
#[must_use]
pub fn key() -> Key {
    Key::new(SEEN_KIND, SEEN_NAME)
}

/// The nodes that must confirm a deletion before it is garbage-collected: all that have published a node record.
#[must_use]
pub fn members(replica: &Replica) -> BTreeSet<NodeId> {
    let key = Key::new(NODE_KIND, NODE_NAME);
    let records = replica.facts_with_key(&Scope::System, &key);
    records.map(|fact| fact.origin).collect()
}

/// A hash of the member IDs, with which nodes check that they agree on who the members are.
#[must_use]
pub fn list_digest(members: &BTreeSet<NodeId>) -> Digest {
    let parts: Vec<&[u8]> = members.iter().map(|member| member.as_str().as_bytes()).collect();
    Digest::of(&parts)
}

/// The garbage collection state that `node` last published, even if a disk restore has invalidated it. Also returns the
/// epoch (generation) of the fact that carries it.
fn published(replica: &Replica, scope: &Scope, node: NodeId) -> Option<(u64, Seen)> {
    let fact = replica.fact(scope, node, &key())?;
    let body = fact.body.as_ref().filter(|body| body.version == BODY_VERSION)?;
    Some((fact.epoch, postcard::from_bytes(&body.bytes).ok()?))
}

/// The garbage collection state that `node` has published, unless a disk restore has invalidated it.
#[must_use]
pub fn seen(replica: &Replica, scope: &Scope, node: NodeId) -> Option<Seen> {
    published(replica, scope, node).and_then(|(epoch, seen)| (seen.epoch == epoch).then_some(seen))
}

/// Whether the garbage collection state of `node` is invalid, because the node has since republished its facts in a new
/// epoch (generation), as after a disk restore.
#[must_use]
pub fn is_invalidated(replica: &Replica, scope: &Scope, node: NodeId) -> bool {
    published(replica, scope, node).is_some_and(|(epoch, seen)| seen.epoch != epoch)
}

/// The writes that any member may have garbage-collected.
pub(crate) fn highest_floor(replica: &Replica, scope: &Scope, members: &BTreeSet<NodeId>) -> VersionVector {
    let mut floor = VersionVector::default();
    for (_, seen) in members.iter().filter_map(|member| published(replica, scope, *member)) {
        floor.join(&seen.floor());
    }
    floor
}

/// The peers from which a node can safely fetch all objects again after its disk was restored. Such a peer has
/// confirmed every write that any member may have garbage-collected.
#[must_use]
pub fn resync_sources(replica: &Replica, scope: &Scope, me: NodeId, members: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let floor = highest_floor(replica, scope, members);
    let knows = |member: &&NodeId| seen(replica, scope, **member).is_some_and(|seen| seen.seen().covers(&floor));
    let others = members.iter().filter(|member| **member != me);
    others.filter(knows).copied().collect()
}

/// The latest checksum that the node `writer` published of its own object writes, even if a disk restore has
/// invalidated it. The node must not reuse the write counters that the checksum covers.
#[must_use]
pub fn own_statement(replica: &Replica, scope: &Scope, writer: NodeId) -> Option<Statement> {
    let (_, seen) = published(replica, scope, writer)?;
    seen.stated.into_iter().find(|stated| stated.writer == writer)
}

/// The result of one round of garbage-collecting deleted objects in a domain, or in the cluster-wide data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GcPlan {
    /// The garbage collection state that this node should publish. `None` if the published one is up to date.
    pub say: Option<Seen>,
    /// Whether another round is needed, because some member still stores deletions to garbage-collect.
    pub open: bool,
}

/// The inputs from which this node computes the garbage collection state ([`Seen`]) that it publishes.
#[derive(Debug)]
pub struct GcPlanner<'a> {
    /// This node's copy of the replicated objects and facts.
    pub replica: &'a Replica,
    /// The domain whose deleted objects are to be garbage-collected, or `System` for cluster-wide objects.
    pub scope: &'a Scope,
    /// This node's ID.
    pub me: NodeId,
    /// All members of the cluster, including this node.
    pub members: &'a BTreeSet<NodeId>,
    /// Whether all members are connected, and no node outside `members` is known. Garbage collection needs a
    /// confirmation from every member, so it is pointless to request any otherwise.
    pub gathered: bool,
}

impl GcPlanner<'_> {
    /// Runs one garbage collection round: computes the state that this node should publish, and whether more rounds are
    /// needed.
    #[must_use]
    pub fn plan(&self) -> GcPlan {
        if is_invalidated(self.replica, self.scope, self.me) {
            return GcPlan { say: None, open: true };
        }
        let own = seen(self.replica, self.scope, self.me);
        let others = self.others();
        let survey = self.replica.tombstone_summary(self.scope);
        let list = list_digest(self.members);
        let open = !survey.wanted.0.is_empty()
            || others
                .values()
                .any(|seen| seen.list == list && seen.wants_confirmation());
        if own.is_none() && !open {
            return GcPlan::default();
        }
        let mut draft = Seen {
            epoch: self.replica.head(self.scope, self.me).map_or(1, |head| head.epoch),
            ..own.clone().unwrap_or_default()
        };
        if self.gathered && open {
            draft.list = list;
            self.update_wants(&mut draft, &others, &survey);
            self.confirm(&mut draft, &others, &survey);
        } else if self.gathered {
            draft.columns.values_mut().for_each(|column| column.want = 0);
        }
        self.raise_floors(&mut draft, &others);
        let published = own.unwrap_or_default();
        if draft.columns != published.columns
            || draft.list != published.list
            || self.is_statement_needed(&draft, &others)
        {
            self.update_statements(&mut draft, &survey);
        }
        draft.columns.retain(|_, column| *column != WriterCounters::default());
        GcPlan {
            say: (draft != published).then_some(draft),
            open,
        }
    }

    /// The members that block garbage collection, because they have not yet confirmed the deletions that this node
    /// stores.
    #[must_use]
    pub fn blocking_members(&self) -> BTreeSet<NodeId> {
        let survey = self.replica.tombstone_summary(self.scope);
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

    /// Records in `draft` how far each node's writes must be confirmed before this node can garbage-collect its
    /// deletions. Also adds an entry for each node whose writes another member needs confirmed.
    fn update_wants(&self, draft: &mut Seen, others: &BTreeMap<NodeId, Seen>, survey: &TombstoneSummary) {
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

    /// Confirms, in `draft`, the writes of each node whose published checksum matches the object versions stored here.
    fn confirm(&self, draft: &mut Seen, others: &BTreeMap<NodeId, Seen>, survey: &TombstoneSummary) {
        let first_member = self.members.first().copied();
        let mut stated: BTreeMap<(NodeId, u64), (Statement, VersionVector)> = BTreeMap::new();
        for (&sayer, seen) in others {
            let may =
                |writer: NodeId| writer == sayer || (Some(sayer) == first_member && !self.members.contains(&writer));
            for entry in seen
                .stated
                .iter()
                .take(STATEMENTS_MAX)
                .filter(|entry| may(entry.writer))
            {
                stated.insert((entry.writer, entry.upto), (*entry, seen.floor()));
            }
        }
        stated.retain(|(writer, upto), _| draft.columns.get(writer).is_some_and(|column| column.seen < *upto));
        let held = self
            .replica
            .statement_sums(self.scope, stated.iter().map(|(&at, (_, floor))| (at, floor)));
        // A node may publish several checksums. They are visited by ascending write counter, so the highest match wins.
        for (&(writer, upto), (entry, _)) in &stated {
            let same = held.get(&(writer, upto)).copied().unwrap_or_default() == entry.sum;
            if same && !survey.has_conflict(writer, upto) {
                draft.columns.entry(writer).or_default().seen = upto;
            }
        }
        let mine = draft
            .columns
            .keys()
            .copied()
            .filter(|writer| self.publishes_statement_for(*writer));
        for writer in mine.collect::<Vec<_>>() {
            let upto = survey.cap_below_conflict(writer, self.statement_limit(writer));
            let column = draft.columns.entry(writer).or_default();
            column.seen = column.seen.max(upto);
        }
    }

    /// Updates, for each writing node, the counter up to which all members have confirmed its writes (`floor`). It
    /// rises to the lowest confirmation of any member. It also rises to the value that most other members publish, but
    /// not above this node's own confirmation.
    fn raise_floors(&self, draft: &mut Seen, others: &BTreeMap<NodeId, Seen>) {
        let alone = self.members.len() == 1 && !self.gathered;
        let all = !alone && others.len() + 1 == self.members.len();
        let all = all && others.values().all(|seen| seen.list == draft.list);
        for (writer, column) in &mut draft.columns {
            let columns = || others.values().map(|seen| seen.column(*writer));
            if all {
                let lowest = columns().map(|column| column.seen).fold(column.seen, u64::min);
                column.floor = column.floor.max(lowest);
            }
            let mut claims: Vec<u64> = columns().map(|column| column.floor).collect();
            claims.sort_unstable_by(|a, b| b.cmp(a));
            // The highest `floor` counter that more than half of the other members have published or exceeded.
            let most = claims
                .get(self.members.len().saturating_sub(1) / 2)
                .copied()
                .unwrap_or_default();
            column.floor = column.floor.max(most.min(column.seen));
        }
    }

    /// Whether another member needs a checksum from this node to confirm writes: this node's own, or those of a removed
    /// node for which it publishes checksums.
    fn is_statement_needed(&self, draft: &Seen, others: &BTreeMap<NodeId, Seen>) -> bool {
        let waits = |(writer, column): (&NodeId, &WriterCounters)| {
            self.publishes_statement_for(*writer) && column.want > column.seen
        };
        let theirs = others.values().filter(|seen| seen.list == draft.list);
        self.gathered && theirs.flat_map(|seen| &seen.columns).any(waits)
    }

    fn update_statements(&self, draft: &mut Seen, survey: &TombstoneSummary) {
        let writers: Vec<NodeId> = draft
            .columns
            .keys()
            .copied()
            .filter(|writer| self.publishes_statement_for(*writer))
            .collect();
        let orphans = writers.into_iter().filter(|writer| *writer != self.me);
        let own = (self.me, self.statement_limit(self.me));
        // Peers never confirm a deletion that conflicts with a concurrent update. So for each writer, publish a
        // checksum of only the writes before its first such deletion. The checksum of all this node's writes (`own`) is
        // always published too, because it records the highest write counter that this node has used.
        let settled = std::iter::once(self.me)
            .chain(orphans.take(REMOVED_WRITERS_MAX))
            .map(|writer| (writer, survey.cap_below_conflict(writer, self.statement_limit(writer))));
        let settled = settled.filter(|at| *at != own && at.1 > 0);
        let all: Vec<(NodeId, u64)> = std::iter::once(own).chain(settled).collect();
        let floor = draft.floor();
        let sums = self
            .replica
            .statement_sums(self.scope, all.iter().map(|&at| (at, &floor)));
        let stated = all.into_iter().map(|(writer, upto)| Statement {
            writer,
            upto,
            sum: sums.get(&(writer, upto)).copied().unwrap_or_default(),
        });
        draft.stated = stated.collect();
    }

    fn publishes_statement_for(&self, writer: NodeId) -> bool {
        writer == self.me || (self.members.first() == Some(&self.me) && !self.members.contains(&writer))
    }

    fn statement_limit(&self, writer: NodeId) -> u64 {
        if self.replica.is_removed_for_good(writer) {
            return u64::MAX;
        }
        // A lost node may return with later writes.
        if writer != self.me {
            return self.replica.last_counter(self.scope, writer);
        }
        let own_facts = [self.scope, &Scope::System].map(|scope| self.replica.facts_from(scope, self.me));
        let stamp = own_facts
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
