//! Verifies and merges remote records, and emits the resulting effects. An invalid record causes only its own batch to
//! be rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::quota::Delivery;
use super::{Effect, ReplicationAlarm, Replicator};
use crate::id::{NodeId, Scope};
use crate::record::batch::{self, Batch, BatchError, FactBatch, IntentBatch, RawFacts};
use crate::record::keyring::{NODE_NAME, certified_key};
use crate::record::node::NODE_KIND;
use crate::record::signed::{Raw, Signed};
use crate::record::{Fact, Head, Intent, Key};
use crate::replica::facts::{self, BatchVerdict, OriginFacts};
use crate::replica::writer::SET_BYTES_MAX;
use crate::replica::{Change, Gap, IntentChange, SIBLINGS_MAX};
use crate::wire::Item;

/// Maximum number of scopes that remote records may create.
pub(super) const SCOPES_MAX: usize = if cfg!(test) { 5_000 } else { 50_000 };

/// Limit on pending requests for an origin's full fact set. It does not apply to origins with stored facts.
const FULL_SET_REQUESTS_MAX: usize = 1_000;
/// Number of invalidated versions remembered, so that each is verified and reported only once.
const INVALIDATED_SEEN_MAX: usize = 4_096;

/// The outcome of receiving a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeOutcome {
    /// Records were merged.
    Changed,
    /// The batch contained nothing new.
    Unchanged,
    /// Earlier records are missing.
    Gap,
    /// The signer's key is unknown, so the system scope must be pulled first.
    UnknownSigner,
    /// The batch is invalid.
    Invalid,
    /// The origin exceeds its storage or rate limit.
    OverQuota,
}

/// The outcome of merging a pull response.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ResponseOutcome {
    /// Records were merged.
    pub(super) changed: bool,
    /// Repeating the pull will return more records.
    pub(super) pull_again: bool,
}

impl Replicator {
    /// Merges a pull response. `whole` lists the origins whose full fact sets were requested.
    pub(super) fn merge_response(
        &mut self,
        from: NodeId,
        scope: &Scope,
        items: Vec<Item>,
        whole: &BTreeSet<NodeId>,
        now: Duration,
    ) -> ResponseOutcome {
        let way = (Delivery::Pulled, now);
        let mut answered = ResponseOutcome::default();
        let mut batches: Vec<RawFacts> = Vec::new();
        let mut versions = Vec::new();
        for item in items {
            match item {
                Item::Head(head) => batches.push(RawFacts {
                    head,
                    facts: Vec::new(),
                }),
                Item::Fact(fact) => match batches.last_mut() {
                    Some(batch) => batch.facts.push(fact),
                    None => self.bad_frame(from, "a fact comes without its head".to_owned()),
                },
                Item::Intent(version) => versions.push(version),
            }
        }
        let mut own_head = None;
        for batch in batches {
            let head = Signed::<Head>::decode_unverified(batch.head.clone()).ok();
            let origin = head.as_ref().map(|head| head.value().origin);
            if origin == Some(from) {
                own_head = head.map(|head| head.digest());
            }
            match self.receive_facts(from, scope, batch, way) {
                MergeOutcome::Changed => answered.changed = true,
                MergeOutcome::Gap => {
                    answered.pull_again |= origin.is_some_and(|origin| self.request_full_set(scope, origin));
                    if let Some(origin) = origin.filter(|origin| whole.contains(origin)) {
                        self.report_withheld(from, origin, scope);
                    }
                }
                MergeOutcome::Unchanged
                | MergeOutcome::UnknownSigner
                | MergeOutcome::Invalid
                | MergeOutcome::OverQuota => {}
            }
        }
        answered.changed |= self.merge_into_shadow(scope, from, own_head, &versions);
        answered.changed |= self.receive_intents(from, scope, versions, way) == MergeOutcome::Changed;
        answered
    }

    /// Makes the next pull request an origin's full fact set. Returns whether the request is new.
    fn request_full_set(&mut self, scope: &Scope, origin: NodeId) -> bool {
        // Bounded, because a peer can name scopes that do not exist.
        let has_room =
            self.full_set_wanted.len() < FULL_SET_REQUESTS_MAX || self.replica.origin(scope, origin).is_some();
        has_room && self.full_set_wanted.insert((scope.clone(), origin))
    }

    /// Reports a peer that answered a full-set request with an incomplete set. An honest peer sends all or nothing.
    fn report_withheld(&mut self, from: NodeId, origin: NodeId, scope: &Scope) {
        self.effects.push(Effect::Count("facts_withheld", 1));
        self.effects.push(Effect::Alarm(ReplicationAlarm::Withheld {
            from,
            origin,
            scope: scope.clone(),
        }));
    }

    pub(super) fn receive_facts(
        &mut self,
        from: NodeId,
        scope: &Scope,
        raw: RawFacts,
        way: (Delivery, Duration),
    ) -> MergeOutcome {
        let head = match Signed::<Head>::decode_unverified(raw.head.clone()) {
            Ok(head) if head.value().scope == *scope => head,
            Ok(_) => return self.refuse(from, &BatchError::Inconsistent("a head is of another scope")),
            Err(error) => return self.refuse(from, &error.into()),
        };
        let is_old = self.is_old(&head) && (head.value().origin != self.me || !self.lacks_own(scope, &raw));
        if self.replica.is_removed(head.value().origin) || is_old {
            return MergeOutcome::Unchanged;
        }
        if self.excludes_facts(head.value().origin, scope, way.1) {
            return MergeOutcome::OverQuota;
        }
        let (batch, learned) = match raw.verify(self.replica.keyring(), self.certify.as_ref()) {
            Ok(verified) => verified,
            Err(error) => return self.refuse(from, &error),
        };
        if head.value().origin == self.me {
            return self.receive_own_facts(batch);
        }
        let taken = self.merge(from, &Batch::Facts(batch), way);
        if taken == MergeOutcome::Changed {
            self.full_set_wanted.remove(&(scope.clone(), head.value().origin));
            if let Some(key) = learned {
                self.replica.add_key(&key);
            }
        }
        taken
    }

    /// Whether a head is the stored one or older, so that its signature need not be checked. A different head with the
    /// same number does not count as old, because it reveals a fork.
    fn is_old(&self, head: &Signed<Head>) -> bool {
        let Head {
            scope,
            origin,
            epoch,
            seq,
            ..
        } = head.value();
        self.replica.origin(scope, *origin).is_some_and(|held| {
            let known = held.head.value();
            held.head.digest() == head.digest() || (known.epoch, known.seq) > (*epoch, *seq)
        })
    }

    /// Whether the unverified batch contains facts that this node published but that its own replica lacks.
    fn lacks_own(&self, scope: &Scope, raw: &RawFacts) -> bool {
        let held = self.replica.origin(scope, self.me);
        let facts = batch::decode_unverified::<Fact>(raw.facts.clone()).unwrap_or_default();
        held.is_some_and(|held| !facts::missing(facts.iter(), held).is_empty())
    }

    /// Handles this node's own facts when a peer sends them back, as after a disk restore. Missing ones are republished
    /// as a local write instead of merged, so that they reach the disk first and this node's next write builds on them.
    fn receive_own_facts(&mut self, batch: FactBatch) -> MergeOutcome {
        let scope = &batch.head().value().scope;
        let held = self.replica.origin(scope, self.me);
        if facts::is_fork(held, &batch) {
            let alarm = ReplicationAlarm::Forked {
                origin: self.me,
                scope: scope.clone(),
            };
            self.effects.push(Effect::Alarm(alarm));
        }
        match facts::judge(held, &batch) {
            BatchVerdict::Stale => {
                if held.is_some_and(|held| !facts::missing(batch.facts().iter(), held).is_empty()) {
                    self.effects.push(Effect::Reclaim(batch));
                }
                MergeOutcome::Unchanged
            }
            BatchVerdict::Gap => MergeOutcome::Gap,
            BatchVerdict::Applies(change) => {
                self.full_set_wanted.remove(&(scope.clone(), self.me));
                let set = OriginFacts::apply(held.cloned(), &change);
                let (mine, theirs) = (held.map(|held| held.head.value().epoch), set.head.value().epoch);
                let before = self.reclaimed.insert(scope.clone(), theirs);
                // This node already republished in a higher epoch, and yet its facts advanced elsewhere: a clone is
                // running.
                if before.is_some_and(|before| before < theirs && mine > Some(before)) {
                    self.effects.push(Effect::Alarm(ReplicationAlarm::Forked {
                        origin: self.me,
                        scope: scope.clone(),
                    }));
                }
                // Cannot fail: the head and the facts were just checked against each other.
                if let Ok(all) = FactBatch::new(set.head.clone(), set.after(0)) {
                    self.effects.push(Effect::Reclaim(all));
                }
                MergeOutcome::Unchanged
            }
        }
    }

    pub(super) fn receive_intents(
        &mut self,
        from: NodeId,
        scope: &Scope,
        versions: Vec<Raw>,
        way: (Delivery, Duration),
    ) -> MergeOutcome {
        let mut versions: Vec<Signed<Intent>> = match batch::decode_unverified(versions) {
            Ok(versions) => versions,
            Err(error) => return self.refuse(from, &error),
        };
        if exceeds_sibling_limit(&versions) {
            let why = "it has more versions of one object by one writer than any node keeps";
            return self.refuse(from, &BatchError::Inconsistent(why));
        }
        versions.retain(|version| !self.can_skip(scope, version, way.1));
        let versions = self.filter_invalidated(versions);
        if versions.is_empty() {
            return MergeOutcome::Unchanged;
        }
        let checked = match versions.iter().all(|version| self.verified.contains(&version.digest())) {
            true => IntentBatch::new(scope.clone(), versions),
            false => IntentBatch::check(scope.clone(), versions, self.replica.keyring()),
        };
        let batch = match checked {
            Ok(batch) => batch,
            Err(error) => return self.refuse(from, &error),
        };
        let Ok(merged) = self.replica.plan(&Batch::Intents(batch.clone())) else {
            return MergeOutcome::Unchanged;
        };
        self.report_sibling_overflow(merged.crowded, way.1);
        let Some(change) = merged.change else {
            return MergeOutcome::Unchanged;
        };
        let over = self.writers_over_quota(&change, way);
        if over.is_empty() {
            return self.admit(from, scope, change, way.1);
        }
        let fine = |version: &&Signed<Intent>| !over.contains(&version.value().dot.writer);
        let rest: Vec<_> = batch.versions().iter().filter(fine).cloned().collect();
        if rest.is_empty() {
            return MergeOutcome::OverQuota;
        }
        match IntentBatch::new(scope.clone(), rest) {
            Ok(batch) => self.merge(from, &Batch::Intents(batch), way),
            Err(error) => self.refuse(from, &error),
        }
    }

    /// Filters out versions beyond a removed writer's cutoff, and reports those with a valid signature.
    fn filter_invalidated(&mut self, versions: Vec<Signed<Intent>>) -> Vec<Signed<Intent>> {
        let (invalidated, good): (Vec<_>, Vec<_>) = versions
            .into_iter()
            .partition(|version| self.replica.is_invalidated(version.value().dot));
        for version in invalidated {
            self.effects.push(Effect::Count("versions_of_removed_nodes", 1));
            if self.invalidated_seen.len() >= INVALIDATED_SEEN_MAX {
                self.invalidated_seen.clear();
            }
            if !self.invalidated_seen.insert(version.digest()) {
                continue;
            }
            let key = self.replica.keyring().key(version.value().dot.writer);
            if key.is_some_and(|key| version.check(key).is_ok()) {
                self.effects.push(Effect::Void(version));
            }
        }
        good
    }

    /// Charges a change to its writers, and returns those that exceed their rate limit.
    fn writers_over_quota(&mut self, change: &Change, way: (Delivery, Duration)) -> BTreeSet<NodeId> {
        let Change::Intents(change) = change else {
            return BTreeSet::new();
        };
        let mut by_writer: BTreeMap<NodeId, IntentChange> = BTreeMap::new();
        for version in &change.put {
            let of = by_writer
                .entry(version.value().dot.writer)
                .or_insert_with(|| IntentChange {
                    scope: change.scope.clone(),
                    put: Vec::new(),
                    removed: Vec::new(),
                });
            of.put.push(version.clone());
        }
        let changes = by_writer
            .into_iter()
            .map(|(writer, change)| (writer, Change::Intents(change)));
        let over = changes.filter(|(writer, change)| !self.is_within_quota(*writer, change, way.0, way.1));
        over.map(|(writer, _)| writer).collect()
    }

    /// Whether a version can be skipped without checking its signature: it is already stored, its tombstone was
    /// collected, or newer versions fill its writer's quota.
    fn can_skip(&mut self, scope: &Scope, version: &Signed<Intent>, now: Duration) -> bool {
        let siblings = self.replica.shared_intent(scope, &version.value().key);
        if siblings.is_some_and(|siblings| siblings.versions().any(|held| held.digest() == version.digest())) {
            return true;
        }
        let dead = self.replica.is_obsolete(scope, version.value());
        if dead {
            self.effects.push(Effect::Count("versions_of_deleted_objects", 1));
        }
        dead || self.excludes_version(version, now)
    }

    fn merge(&mut self, from: NodeId, batch: &Batch, way: (Delivery, Duration)) -> MergeOutcome {
        let scope = batch.scope();
        let (change, forked) = match self.replica.plan(batch) {
            Ok(merged) => (merged.change, merged.forked),
            Err(Gap { origin, forked }) => {
                self.report_fork(scope, forked.then_some(origin));
                return MergeOutcome::Gap;
            }
        };
        self.report_fork(scope, forked);
        let Some(change) = change else {
            return MergeOutcome::Unchanged;
        };
        if let Change::Facts(facts) = &change
            && !self.is_within_quota(facts.head.value().origin, &change, way.0, way.1)
        {
            return MergeOutcome::OverQuota;
        }
        if let Change::Facts(facts) = &change
            && (forked.is_some() || !facts.removed.is_empty())
        {
            self.save_discarded(facts);
        }
        self.admit(from, scope, change, way.1)
    }

    /// Applies a change that has passed the rate limit.
    fn admit(&mut self, from: NodeId, scope: &Scope, change: Change, now: Duration) -> MergeOutcome {
        if let Err(why) = self.check(scope, &change) {
            return self.refuse(from, &BatchError::Inconsistent(why));
        }
        self.replica.apply(&change);
        self.note_for_tombstones(&change);
        let (records, writers) = (change.added(), change.writers());
        self.effects.push(Effect::Count(
            "records_merged",
            u64::try_from(records).unwrap_or(u64::MAX),
        ));
        self.effects.push(Effect::Persist(change));
        self.changed.insert(scope.clone());
        self.trim(writers, now);
        MergeOutcome::Changed
    }

    /// Rejects changes that no honest node writes and that would do lasting harm: too many scopes, a fact set too large
    /// to relay, or the loss of the node record that later joiners need to verify the origin.
    fn check(&self, scope: &Scope, change: &Change) -> Result<(), &'static str> {
        if !self.replica.has_room_for(scope, SCOPES_MAX) {
            return Err("there are too many scopes");
        }
        let Change::Facts(change) = change else { return Ok(()) };
        let held = self.replica.origin(scope, change.head.value().origin);
        if OriginFacts::bytes_after(held, change) > SET_BYTES_MAX {
            return Err("a host has too many facts in a scope");
        }
        let node = Key::new(NODE_KIND, NODE_NAME);
        let record = change.put.iter().map(Signed::value).find(|fact| fact.key == node);
        let certified = record.is_none_or(|fact| certified_key(fact, self.certify.as_ref()).is_some());
        if *scope == Scope::System && (!certified || change.removed.contains(&node)) {
            return Err("a host withdraws its own certificate record");
        }
        Ok(())
    }

    fn report_fork(&mut self, scope: &Scope, forked: Option<NodeId>) {
        if let Some(origin) = forked {
            self.effects.push(Effect::Alarm(ReplicationAlarm::Forked {
                origin,
                scope: scope.clone(),
            }));
        }
    }

    fn refuse(&mut self, from: NodeId, error: &BatchError) -> MergeOutcome {
        match error {
            BatchError::UnknownOrigin(_) => {
                self.effects.push(Effect::Count("records_of_unknown_origin", 1));
                MergeOutcome::UnknownSigner
            }
            BatchError::Signed(_) | BatchError::Inconsistent(_) => {
                self.bad_frame(from, error.to_string());
                MergeOutcome::Invalid
            }
        }
    }
}

/// Whether one writer has more versions of an object than an honest peer stores. Merging them would take quadratic
/// time.
fn exceeds_sibling_limit(versions: &[Signed<Intent>]) -> bool {
    let mut counts: BTreeMap<(&Key, NodeId), usize> = BTreeMap::new();
    versions.iter().map(Signed::value).any(|version| {
        let count = counts.entry((&version.key, version.dot.writer)).or_default();
        *count += 1;
        *count > SIBLINGS_MAX
    })
}
