//! Exchanges the acknowledgements that tombstone garbage collection needs.
//!
//! The collection rules are in `replica::gc`. This module also resynchronises a scope after a disk restore.
//!
//! A *confirmation* is the fact in which a node acknowledges each writer's versions up to a counter. A writer's *floor*
//! is the counter that all members have confirmed. Tombstones below the floors can be collected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{Rng, RngCore};

use super::{Effect, Replicator};
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, IntentBatch};
use crate::record::signed::{Raw, Signed};
use crate::record::{Digest, Intent};
use crate::replica::gc::{self, GcPlanner, Seen};
use crate::replica::{Change, Replica};

/// Base interval between tombstone scans. It grows by this much per `MEMBERS_PER_INTERVAL` members, and jitter can
/// double it.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
const MEMBERS_PER_INTERVAL: usize = 50;
/// Healthy members need about four scans to collect a tombstone.
const STALLED_SCANS: u32 = 20;

/// How long a peer must be connected before its state is trusted. A peer that was restored from a backup detects the
/// restore within this time.
const PEER_SETTLE_TIME: Duration = Duration::from_secs(5);

/// How long two nodes may still differ after a complete pull, with no changes, before that is reported. Also how long a
/// node must differ from every peer before it suspects that it was restored from a backup. This spans two tombstone
/// scans, because the first node to collect a tombstone differs from the others until they collect it too.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(40);

/// Statistics of the tombstones that a node stores.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tombstones {
    /// Number of tombstones.
    pub count: usize,
    /// How many of them are in scopes whose collection has made no progress for minutes.
    pub stalled: usize,
    /// Total size of their signed encodings.
    pub bytes: usize,
    /// Members whose missing confirmations block collection.
    pub waiting_for: BTreeSet<NodeId>,
}

/// The factor by which intervals grow with the cluster size.
fn interval_scale(members: &BTreeSet<NodeId>) -> u32 {
    u32::try_from(members.len() / MEMBERS_PER_INTERVAL + 1).unwrap_or(u32::MAX)
}

/// A separate copy of one peer's objects in a scope, against which a restored disk is compared.
#[derive(Debug)]
pub(super) struct Shadow {
    peer: NodeId,
    pub(super) replica: Replica,
    /// Whether the peer had all of its own facts, so that its confirmation describes what it stores.
    is_confirmed: bool,
}

impl Replicator {
    /// Counts the tombstones of all scopes, and finds the members that block their collection.
    #[must_use]
    pub fn tombstones(&self) -> Tombstones {
        let members = gc::members(&self.replica);
        let mut all = Tombstones::default();
        for scope in self.replica.scopes().filter(|scope| self.replica.tombstones(scope) > 0) {
            let survey = self.replica.tombstone_summary(scope);
            all.count += survey.count;
            if self.fruitless_scans.get(scope) >= Some(&STALLED_SCANS) {
                all.stalled += survey.count;
            }
            all.bytes += survey.bytes;
            all.waiting_for
                .extend(self.observer(scope, &members).blocking_members());
        }
        all
    }

    /// Records that other members exist, even if the replica has no records of them yet.
    pub fn expect_others(&mut self) {
        self.expects_peers = true;
    }

    fn observer<'a>(&'a self, scope: &'a Scope, members: &'a BTreeSet<NodeId>) -> GcPlanner<'a> {
        let connected = |member: &NodeId| *member == self.me || self.peers.contains_key(member);
        let alone = self.expects_peers && members.len() == 1;
        GcPlanner {
            replica: &self.replica,
            scope,
            me: self.me,
            members,
            gathered: !alone && members.iter().all(connected) && self.peers.keys().all(|peer| members.contains(peer)),
        }
    }

    /// Loads the floors from this node's own facts at startup, and collects tombstones whose deletion did not reach the
    /// disk.
    pub(super) fn restore_floors(&mut self) {
        let scopes: Vec<Scope> = self.replica.scopes().cloned().collect();
        for scope in scopes {
            self.unconfirmed.insert(scope.clone());
            self.apply_own_floor(&scope);
        }
    }

    /// Scans the scopes with tombstones when due, and publishes new confirmations.
    pub(super) fn scan_tombstones(&mut self, now: Duration, rng: &mut dyn RngCore) {
        if now < self.next_scan {
            return;
        }
        let members = gc::members(&self.replica);
        self.next_scan = now + (SCAN_INTERVAL * interval_scale(&members)).mul_f64(rng.random_range(1.0..2.0));
        let mut scopes = std::mem::take(&mut self.unconfirmed);
        let with = self.replica.scopes().filter(|scope| self.replica.tombstones(scope) > 0);
        let counted = with.map(|scope| {
            (
                scope.clone(),
                self.fruitless_scans.get(scope).map_or(1, |scans| scans + 1),
            )
        });
        self.fruitless_scans = counted.collect();
        scopes.extend(self.fruitless_scans.keys().cloned());
        for scope in scopes {
            let next = self.observer(&scope, &members).plan();
            if next.open {
                self.unconfirmed.insert(scope.clone());
            }
            if let Some(seen) = next.say {
                self.confirm(scope, &seen);
            }
        }
    }

    fn confirm(&mut self, scope: Scope, seen: &Seen) {
        if let Some(body) = seen.body() {
            self.effects.push(Effect::Confirm(scope, body));
        }
    }

    /// Schedules a scope for the next scan if a merged change contains a confirmation. Applies this node's own floor at
    /// once.
    pub(super) fn note_for_tombstones(&mut self, change: &Change) {
        if let Change::Facts(change) = change
            && change.put.iter().any(|fact| fact.value().key == gc::key())
        {
            let scope = change.head.value().scope.clone();
            if change.head.value().origin == self.me {
                self.apply_own_floor(&scope);
            }
            self.unconfirmed.insert(scope);
        }
    }

    /// Sets the scope's floor from this node's own confirmation, which is on disk, and collects the tombstones below
    /// it.
    fn apply_own_floor(&mut self, scope: &Scope) {
        if gc::is_invalidated(&self.replica, scope, self.me) {
            self.restored_scopes.insert(scope.clone());
        } else {
            self.restored_scopes.remove(scope);
        }
        let floor = gc::seen(&self.replica, scope, self.me).map(|seen| seen.floor());
        self.replica.set_floor(scope, floor.unwrap_or_default());
        if let Some(change) = self.replica.collectable(scope) {
            self.fruitless_scans.remove(scope);
            let count = u64::try_from(change.removed.len()).unwrap_or(u64::MAX);
            self.effects.push(Effect::Count("tombstones_collected", count));
            self.apply_and_persist(Change::Intents(change));
        }
    }

    fn apply_and_persist(&mut self, change: Change) {
        self.replica.apply(&change);
        if let Change::Intents(change) = &change {
            self.changed.insert(change.scope.clone());
        }
        self.effects.push(Effect::Persist(change));
    }
}

/// A difference from peers that repair does not resolve. It can mean that this node was restored from a backup and then
/// ran in isolation, so that its facts do not reveal the restore. That is not assumed while any peer has the same
/// state.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    /// This node's root hash, unchanged since tracking began.
    root: Digest,
    /// The differing root hashes of connected peers.
    peers: BTreeMap<NodeId, DivergentPeer>,
    /// Since when no peer has matched this node's root hash.
    unmatched_since: Option<Duration>,
    stage: Stage,
}

#[derive(Debug)]
struct DivergentPeer {
    root: Digest,
    since: Duration,
    /// Whether the difference has outlasted the timeout.
    persistent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    /// The difference may still resolve by itself.
    #[default]
    Watching,
    /// The scope is being resynchronised, as after a disk restore.
    Resyncing,
    /// The resynchronisation has finished.
    Done,
}

/// Resynchronisation after a disk restore.
impl Replicator {
    /// Tracks a difference that remains after a complete pull. `theirs` is the root hash that the peer sent before the
    /// pull.
    pub(super) fn track_divergence(&mut self, scope: &Scope, peer: NodeId, theirs: Digest, now: Duration) {
        let root = self.replica.root(scope);
        if root == theirs {
            return self.clear_divergence(peer, Some(scope));
        }
        if root == Digest::default() {
            // An empty scope has no stale objects.
            self.divergences.remove(scope);
            return;
        }
        // Nodes also differ until all of them have collected a tombstone.
        let patience = DIVERGENCE_TIMEOUT * interval_scale(&gc::members(&self.replica));
        let divergence = self.divergences.entry(scope.clone()).or_default();
        if divergence.root != root {
            *divergence = Divergence {
                root,
                ..Divergence::default()
            };
        }
        let fresh = || DivergentPeer {
            root: theirs,
            since: now,
            persistent: false,
        };
        let other = divergence.peers.entry(peer).or_insert_with(fresh);
        if other.root != theirs {
            *other = fresh();
        }
        other.persistent |= now >= other.since + patience;
        let is_alone = now >= *divergence.unmatched_since.get_or_insert(now) + patience;
        if divergence.stage == Stage::Watching && other.persistent && is_alone {
            divergence.stage = Stage::Resyncing;
            self.effects.push(Effect::Count("scopes_in_doubt", 1));
        }
    }

    /// Stops suspecting a disk restore, because a peer has the same state in this scope, or in all scopes if `None`.
    fn clear_divergence(&mut self, peer: NodeId, scope: Option<&Scope>) {
        let of_it = |(doubted, _): &(&Scope, &mut Divergence)| scope.is_none_or(|scope| scope == *doubted);
        for (_, divergence) in self.divergences.iter_mut().filter(of_it) {
            divergence.peers.remove(&peer);
            divergence.unmatched_since = None;
            if divergence.stage == Stage::Resyncing {
                divergence.stage = Stage::Watching;
            }
        }
        self.divergences.retain(|_, divergence| !divergence.peers.is_empty());
    }

    /// Forgets the differences with a peer that disconnected or was removed.
    pub(super) fn forget_differences(&mut self, peer: NodeId) {
        self.divergences.retain(|_, divergence| {
            divergence.peers.remove(&peer);
            !divergence.peers.is_empty()
        });
    }

    /// Scopes that keep differing from a peer although repair finds nothing to transfer.
    pub fn differing(&self) -> impl Iterator<Item = &Scope> {
        let lasts = |divergence: &Divergence| divergence.peers.values().any(|other| other.persistent);
        let lasting = self.divergences.iter().filter(move |(_, divergence)| lasts(divergence));
        let same = lasting.filter(|(scope, divergence)| divergence.root == self.replica.root(scope));
        same.map(|(scope, _)| scope)
    }

    /// Whether this node knows or suspects that its objects in a scope come from a restored disk.
    pub(super) fn needs_resync(&self, scope: &Scope) -> bool {
        let open = |divergence: &Divergence| {
            divergence.stage == Stage::Resyncing && divergence.root == self.replica.root(scope)
        };
        self.restored_scopes.contains(scope) || self.divergences.get(scope).is_some_and(open)
    }

    /// Sets up a shadow replica before a pull if the scope needs resynchronising, and drops it otherwise.
    pub(super) fn prepare_shadow(&mut self, scope: &Scope, peer: NodeId) {
        let alive = |shadow: &Shadow| self.peers.contains_key(&shadow.peer);
        let doubted = self.needs_resync(scope) && self.may_resync_from(scope, peer);
        if !self.restored_scopes.contains(scope) && !doubted {
            self.shadows.remove(scope);
        } else if !self.shadows.get(scope).is_some_and(alive) {
            let shadow = Shadow {
                peer,
                replica: Replica::default(),
                is_confirmed: false,
            };
            self.shadows.insert(scope.clone(), shadow);
        }
    }

    /// The replica to summarise in a pull request to this peer: the peer's [`Shadow`] if any, otherwise the local one.
    pub(super) fn replica_for_pull(&self, scope: &Scope, peer: NodeId) -> &Replica {
        let shadow = self.shadows.get(scope).filter(|shadow| shadow.peer == peer);
        shadow.map_or(&self.replica, |shadow| &shadow.replica)
    }

    /// Whether the scope is being resynchronised from this peer.
    pub(super) fn has_shadow(&self, scope: &Scope, peer: NodeId) -> bool {
        self.shadows.get(scope).is_some_and(|shadow| shadow.peer == peer)
    }

    /// Merges the peer's versions into its shadow replica. `own_head` is the digest of the head that the peer sent for
    /// its own facts. Returns whether the shadow changed.
    pub(super) fn merge_into_shadow(
        &mut self,
        scope: &Scope,
        peer: NodeId,
        own_head: Option<Digest>,
        versions: &[Raw],
    ) -> bool {
        let Some(shadow) = self.shadows.get_mut(scope).filter(|shadow| shadow.peer == peer) else {
            return false;
        };
        shadow.is_confirmed = own_head == self.replica.origin(scope, peer).map(|held| held.head.digest());
        match IntentBatch::verify(scope.clone(), versions.to_vec(), self.replica.keyring()) {
            Ok(batch) => shadow
                .replica
                .merge(&Batch::Intents(batch))
                .is_ok_and(|merged| merged.change.is_some()),
            // An incomplete shadow is useless for the comparison.
            Err(_) => {
                self.shadows.remove(scope);
                false
            }
        }
    }

    /// Handles a completed pull of a scope, and finishes a resynchronisation with this peer.
    pub(super) fn on_pull_complete(&mut self, scope: &Scope, peer: NodeId, now: Duration) {
        let seen = gc::seen(&self.replica, scope, peer);
        if let Some(shadow) = self.shadows.remove(scope) {
            if shadow.peer != peer {
                self.shadows.insert(scope.clone(), shadow);
            } else if shadow.is_confirmed && self.is_settled_peer(peer, now) && self.may_resync_from(scope, peer) {
                let gave_up = self.drop_stale_versions(scope, &shadow.replica, seen.as_ref());
                if gave_up || self.restored_scopes.contains(scope) {
                    self.reset_confirmation(scope);
                }
                self.divergences
                    .entry(scope.clone())
                    .and_modify(|divergence| divergence.stage = Stage::Done);
            }
        }
        if let Some(seen) = seen {
            self.replica.mark_seen(scope, &seen.floor());
        }
    }

    /// Handles a peer whose root hash matches in this scope, or in all scopes if `None`.
    pub(super) fn on_roots_equal(&mut self, peer: NodeId, scope: Option<&Scope>) {
        self.clear_divergence(peer, scope);
        let restored: Vec<Scope> = self
            .restored_scopes
            .iter()
            .filter(|restored| scope.is_none_or(|scope| scope == *restored))
            .cloned()
            .collect();
        for scope in restored {
            if self.may_resync_from(&scope, peer) {
                self.reset_confirmation(&scope);
            }
        }
    }

    /// Whether a peer has been connected long enough that, if it was restored from a backup, it would have noticed.
    fn is_settled_peer(&self, peer: NodeId, now: Duration) -> bool {
        self.peers
            .get(&peer)
            .is_some_and(|peer| now >= peer.connected_at + PEER_SETTLE_TIME)
    }

    /// Whether a scope may be resynchronised from this peer after a disk restore. The peer must have confirmed every
    /// deletion that may have been garbage-collected ([`gc::resync_sources`]). If no member has, any peer qualifies,
    /// provided that all members are connected or that no member has published a confirmation.
    fn may_resync_from(&self, scope: &Scope, peer: NodeId) -> bool {
        let members = gc::members(&self.replica);
        let authorities = gc::resync_sources(&self.replica, scope, self.me, &members);
        let has_reported = |member: &NodeId| gc::seen(&self.replica, scope, *member).is_some();
        let no_authority = authorities.is_empty();
        authorities.contains(&peer)
            || no_authority && (self.observer(scope, &members).gathered || !members.iter().any(has_reported))
    }

    /// Whether this node serves the scope's objects. A restored disk may hold deleted objects, so it serves them only
    /// if there is no up-to-date member to resynchronise from.
    pub(super) fn serves_objects(&self, scope: &Scope) -> bool {
        !self.restored_scopes.contains(scope)
            || gc::resync_sources(&self.replica, scope, self.me, &gc::members(&self.replica)).is_empty()
    }

    /// Drops the versions that the peer has confirmed but does not store. Returns whether there were any.
    ///
    /// A restored writer's statements omit the versions that it lost, so a confirmation of them proves no deletion.
    /// Such a writer's version is dropped only if a floor covers it.
    fn drop_stale_versions(&mut self, scope: &Scope, theirs: &Replica, seen: Option<&Seen>) -> bool {
        let vouched = seen.map(Seen::seen).unwrap_or_default();
        let there = |version: &Signed<Intent>| {
            let held = theirs.shared_intent(scope, &version.value().key);
            held.is_some_and(|held| held.versions().any(|other| other.digest() == version.digest()))
        };
        let floor = gc::highest_floor(&self.replica, scope, &gc::members(&self.replica));
        let was_restored = |writer| self.replica.head(scope, writer).is_some_and(|head| head.epoch > 1);
        let dead = self.replica.plan_removal(scope, |version| {
            let dot = version.value().dot;
            vouched.contains(dot) && !there(version) && (floor.contains(dot) || !was_restored(dot.writer))
        });
        let Some(dead) = dead else { return false };
        let count = u64::try_from(dead.removed.len()).unwrap_or(u64::MAX);
        self.effects.push(Effect::Count("versions_given_up", count));
        self.apply_and_persist(Change::Intents(dead));
        true
    }

    /// Resets this node's published garbage collection state ([`Seen`]) after a resynchronisation. The node must then
    /// check its stored versions against each writer's checksum before it acknowledges them again.
    fn reset_confirmation(&mut self, scope: &Scope) {
        let seen = Seen {
            epoch: self.replica.head(scope, self.me).map_or(1, |head| head.epoch),
            stated: gc::own_statement(&self.replica, scope, self.me).into_iter().collect(),
            ..Seen::default()
        };
        self.confirm(scope.clone(), &seen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::hlc::Stamp;
    use crate::record::signed::Signer as _;
    use crate::replica::writer;
    use crate::sim::fixture::{Host, StubCertifier, domain, write};

    /// A node with one fact in domain red, three peer IDs, and a root hash that differs from the node's.
    fn diverged_node() -> (Replicator, [NodeId; 3], Digest) {
        let (host, mut replica) = (Host::new(1), Replica::default());
        let writes = vec![write("web", Some("x"))];
        let made = writer::facts(&replica, &host, &domain("red"), writes, Stamp::default()).unwrap();
        replica.merge(&made.batch).unwrap();
        let sync = Replicator::new(&host.public(), replica, Box::new(StubCertifier));
        let others = [2, 3, 4].map(|number| Host::new(number).id());
        (sync, others, Digest::of(&[b"theirs"]))
    }

    fn differing(sync: &Replicator) -> Vec<Scope> {
        sync.differing().cloned().collect()
    }

    #[test]
    fn persistent_difference_is_reported_until_resolved() {
        let (mut sync, [one, ..], theirs) = diverged_node();
        let red = domain("red");
        for (at, expected) in [
            (Duration::ZERO, vec![]),
            (DIVERGENCE_TIMEOUT / 2, vec![]),
            (DIVERGENCE_TIMEOUT, vec![red.clone()]),
        ] {
            sync.track_divergence(&red, one, theirs, at);
            assert_eq!(differing(&sync), expected);
            assert_eq!(
                sync.needs_resync(&red),
                !expected.is_empty(),
                "no peer has the same state"
            );
        }
        sync.on_roots_equal(one, Some(&red));
        assert_eq!((differing(&sync), sync.needs_resync(&red)), (vec![], false));
    }

    /// If one differing peer could trigger a resynchronisation, it could make all others drop the versions it lacks.
    #[test]
    fn node_matching_any_peer_does_not_resynchronise() {
        let (mut sync, [one, two, same], theirs) = diverged_node();
        let red = domain("red");
        for round in 0..10 {
            for peer in [one, two] {
                sync.track_divergence(&red, peer, theirs, DIVERGENCE_TIMEOUT / 2 * round);
                assert!(!sync.needs_resync(&red));
            }
            sync.on_roots_equal(same, None);
        }
        assert_eq!(differing(&sync), vec![red.clone()]);
        sync.forget_differences(one);
        assert_eq!(differing(&sync), vec![red]);
        sync.forget_differences(two);
        assert_eq!(differing(&sync), []);
    }

    #[test]
    fn peer_that_is_catching_up_is_not_reported() {
        let (mut sync, [joiner, ..], _) = diverged_node();
        for second in 0..60 {
            let theirs = Digest::of(&[&[second]]);
            sync.track_divergence(&domain("red"), joiner, theirs, Duration::from_secs(second.into()));
        }
        assert_eq!(differing(&sync), []);
    }

    #[test]
    fn differences_in_empty_scopes_are_not_tracked() {
        let (mut sync, [liar, ..], theirs) = diverged_node();
        for number in 0..10 {
            sync.track_divergence(&domain(&format!("d{number}")), liar, theirs, Duration::ZERO);
        }
        assert!(sync.divergences.is_empty());
    }
}
