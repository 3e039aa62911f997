//! Group commit of local writes.
//!
//! A single task builds the batches, syncs them to disk and then merges them. Writes that queue during a commit form
//! the next group and share one sync. A started write completes even if its caller is gone, because the next write
//! builds on it.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch, IntentBatch};
use crate::record::signed::{Raw, Signed};
use crate::record::{BATCH_BYTES_MAX, Body, Digest, Dot, Head, Key};
use crate::replica::writer::{self, AuthorError, Authored, GroupCommit, Write};
use crate::replica::{Replica, Siblings, gc};
use crate::service::cluster::removal;
use crate::service::shared::state::{Command, State};
use crate::service::{FactWrite, IntentWrite, Mark, Membership, WriteError};

/// Capacity of the write queue. Callers block when it is full.
pub(crate) const QUEUE_CAPACITY: usize = 1_024;
/// Maximum number of batches per group commit. They are pushed to peers in one burst, which must fit in their queues.
const GROUP_MAX: usize = 256;

/// A queued write.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    op: WriteOp,
    reply: Reply,
}

type Reply = oneshot::Sender<Result<Option<Mark>, WriteError>>;

#[derive(Debug)]
enum WriteOp {
    /// Objects, written only if those in `precondition` are unchanged.
    Objects {
        scope: Scope,
        author: String,
        writes: Vec<Write>,
        precondition: Vec<ExpectedVersions>,
    },
    /// An object that this node hosts, written atomically with other facts.
    Hosted {
        scope: Scope,
        author: String,
        object: Write,
        facts: Vec<Write>,
        precondition: Vec<ExpectedVersions>,
    },
    /// Objects that [`Membership::sign_intents`] has signed.
    Signed(IntentBatch),
    Facts(Scope, Vec<Write>),
    /// Facts, each written only if the current fact still has the given (epoch, seq).
    ReplaceFacts(Scope, Vec<(Write, (u64, u64))>),
    /// This node's own facts that peers hold but its disk has lost, to be republished.
    Republish(Box<FactBatch>),
    /// Suspends object writes after those already queued, at this anchor's request. `None` resumes them.
    Suspend(Option<NodeId>),
}

/// Precondition of a conditional write: the state of an object as the caller read it.
#[derive(Debug, Clone)]
pub struct ExpectedVersions {
    /// The object's key.
    pub key: Key,
    /// The digest of its versions ([`Siblings::digest`]); `None` if it did not exist or was deleted.
    ///
    /// [`Siblings::digest`]: crate::replica::Siblings::digest
    pub versions: Option<Digest>,
}

impl ExpectedVersions {
    /// Expects the object to stay as it is. A deleted one may lose its tombstones to garbage collection meanwhile.
    #[must_use]
    pub fn unchanged(key: Key, held: Option<&Siblings>) -> Self {
        let versions = held.filter(|held| !held.is_deleted()).map(Siblings::digest);
        Self { key, versions }
    }

    fn matches(&self, held: Option<&Siblings>) -> bool {
        match self.versions {
            None => held.is_none_or(Siblings::is_deleted),
            digest => held.map(Siblings::digest) == digest,
        }
    }
}

impl Membership {
    /// Like [`Self::write_intent`], but fails if an object in `precondition` has changed. This avoids overwriting a
    /// version that arrived, from any node, after the caller's read.
    pub async fn write_intent_if(
        &self,
        scope: Scope,
        author: &str,
        writes: Vec<IntentWrite>,
        preconditions: Vec<ExpectedVersions>,
    ) -> Result<Mark, WriteError> {
        intent(&self.0.state, scope, author.to_owned(), writes, preconditions).await
    }

    /// Like [`Self::write_intent_if`], for one object that this node [hosts](crate::replica::hosted). The `facts` are
    /// written atomically with it.
    pub async fn write_hosted(
        &self,
        scope: Scope,
        author: &str,
        (IntentWrite { key, body }, facts): (IntentWrite, Vec<FactWrite>),
        precondition: Vec<ExpectedVersions>,
    ) -> Result<Mark, WriteError> {
        let facts = facts.into_iter().map(|FactWrite { key, body }| Write { key, body });
        let what = WriteOp::Hosted {
            scope,
            author: author.to_owned(),
            object: Write { key, body },
            facts: facts.collect(),
            precondition,
        };
        wait_until_writable(&self.0.state).await?;
        submit(&self.0.state, what).await?.ok_or(WriteError::Closed)
    }

    /// The first half of [`Self::write_intent_if`], for a caller that stores the versions elsewhere before it calls
    /// [`Self::commit_signed`]. This node must write no other shared object of the scope in between.
    pub async fn sign_intents(
        &self,
        scope: &Scope,
        author: &str,
        writes: Vec<IntentWrite>,
        preconditions: &[ExpectedVersions],
    ) -> Result<IntentBatch, WriteError> {
        let state = &self.0.state;
        wait_until_writable(state).await?;
        let writes = Vec::from_iter(writes.into_iter().map(|IntentWrite { key, body }| Write { key, body }));
        let (core, mut commit) = (state.core(), GroupCommit::default());
        prepare_objects(state, core.replica(), scope, &writes, preconditions)?;
        let draft = commit.draft(core.replica(), state.id(), scope, author, writes, state.stamp());
        drop(core);
        let signed = draft.and_then(|draft| draft.sign(&state.key));
        let made = signed.and_then(|batch| commit.add(state.core().replica(), batch));
        match made.map_err(|error| to_write_error(&error))?.batch {
            Batch::Intents(batch) => Ok(batch),
            Batch::Facts(_) => unreachable!("objects were written"),
        }
    }

    /// Writes the result of [`Self::sign_intents`] to disk, and sends it to the peers.
    pub async fn commit_signed(&self, batch: IntentBatch) -> Result<Mark, WriteError> {
        let mark = Mark::Intents {
            scope: batch.scope().clone(),
            versions: dots(&batch),
        };
        submit(&self.0.state, WriteOp::Signed(batch)).await.map(|_| mark)
    }

    /// Verifies and merges versions from an external store, like those from a peer. [`Replica::has_version`] then shows
    /// which were accepted.
    pub async fn merge_stored(&self, scope: Scope, versions: Vec<Raw>) -> Result<(), WriteError> {
        let (done, merged) = oneshot::channel();
        let sent = self.0.state.commands.send(Command::Stored(scope, versions, done)).await;
        sent.map_err(|_| WriteError::Closed)?;
        merged.await.map_err(|_| WriteError::Closed)
    }

    /// Fails if this node knows that it was removed, since its writes would not replicate.
    pub fn check_member(&self) -> Result<(), WriteError> {
        check_member(&self.0.state)
    }

    /// Compare-and-swap for facts: writes each one only if the current fact still has the given (epoch, seq). Returns
    /// `None` if none matches.
    pub async fn replace_facts(
        &self,
        scope: Scope,
        writes: Vec<(FactWrite, (u64, u64))>,
    ) -> Result<Option<Mark>, WriteError> {
        let state = &self.0.state;
        state.wait_for_initial_sync().await;
        let writes = writes
            .into_iter()
            .map(|(FactWrite { key, body }, version)| (Write { key, body }, version));
        submit(state, WriteOp::ReplaceFacts(scope, writes.collect())).await
    }
}

/// Writes objects of one scope, provided that those in `precondition` are unchanged.
pub(crate) async fn intent(
    state: &Arc<State>,
    scope: Scope,
    author: String,
    writes: Vec<IntentWrite>,
    preconditions: Vec<ExpectedVersions>,
) -> Result<Mark, WriteError> {
    let writes = writes.into_iter().map(|IntentWrite { key, body }| Write { key, body });
    let what = WriteOp::Objects {
        scope,
        author,
        writes: writes.collect(),
        precondition: preconditions,
    };
    wait_until_writable(state).await?;
    submit(state, what).await?.ok_or(WriteError::Closed)
}

async fn wait_until_writable(state: &State) -> Result<(), WriteError> {
    check_accepts_objects(state)?;
    // Wait for the initial comparison with a peer, because a restored disk may hold deleted objects.
    state.wait_for_initial_sync().await;
    state.check_clock()
}

/// Fails on a removed node, whose writes would not replicate.
fn check_member(state: &State) -> Result<(), WriteError> {
    if let Some(notice) = state.superseded().filter(|notice| notice.is_removed) {
        return Err(WriteError::Superseded(notice.to_string()));
    }
    if state.is_removed() {
        return Err(WriteError::Removed);
    }
    Ok(())
}

/// Fails on a node that does not accept object writes, naming one that does.
fn check_accepts_objects(state: &State) -> Result<(), WriteError> {
    check_member(state)?;
    if state.intent {
        return Ok(());
    }
    let members = state.roster().members(&Default::default());
    let taker = members.iter().filter(|member| member.record.intent);
    let taker = taker.min_by_key(|member| member.liveness);
    Err(WriteError::NotHere(match taker {
        Some(taker) => format!("make them on {}", taker.record.name),
        None => "no node of the cluster does".to_owned(),
    }))
}

/// Writes this node's facts in one scope, after the initial comparison with a peer has finished or timed out.
pub(crate) async fn facts(state: &Arc<State>, scope: Scope, writes: Vec<FactWrite>) -> Result<Mark, WriteError> {
    state.wait_for_initial_sync().await;
    facts_without_waiting(state, scope, writes).await
}

/// Writes facts without waiting for the initial comparison. Used for facts that peers need before it can happen.
pub(crate) async fn facts_without_waiting(
    state: &Arc<State>,
    scope: Scope,
    writes: Vec<FactWrite>,
) -> Result<Mark, WriteError> {
    let writes = writes.into_iter().map(|FactWrite { key, body }| Write { key, body });
    let what = WriteOp::Facts(scope, writes.collect());
    submit(state, what).await?.ok_or(WriteError::Closed)
}

/// Suspends (`Some`) or resumes (`None`) object writes. Returns the highest counter of the writes accepted so far.
pub(crate) async fn set_suspended(state: &State, by: Option<NodeId>) -> Result<u64, WriteError> {
    submit(state, WriteOp::Suspend(by)).await?;
    Ok(removal::highest_seen_counter(state, state.id()))
}

/// Republishes this node's facts that peers hold but its own disk has lost.
pub(crate) async fn reclaim(state: &Arc<State>, theirs: FactBatch) {
    let scope = theirs.head().value().scope.clone();
    match submit(state, WriteOp::Republish(Box::new(theirs))).await {
        Ok(None) | Err(WriteError::Closed) => {}
        Ok(Some(_)) => {
            let message = format!(
                "this node's store lacked some of its own records in scope {scope}; they were republished: was an \
                 older copy of the data directory restored?"
            );
            state.raise_alarm("store-restored", message);
        }
        Err(error) => state.raise_alarm("store-failed", error.to_string()),
    }
}

/// Publishes this node's confirmation of a scope's objects, for tombstone collection.
pub(crate) async fn confirm(state: &Arc<State>, scope: Scope, body: Body) {
    let write = FactWrite {
        key: gc::key(),
        body: Some(body),
    };
    match facts(state, scope, vec![write]).await {
        Ok(_) | Err(WriteError::Closed) => {}
        Err(error) => state.raise_alarm("store-failed", error.to_string()),
    }
}

/// Queues a write and waits for the result; `None` if there was nothing to write.
async fn submit(state: &State, what: WriteOp) -> Result<Option<Mark>, WriteError> {
    let (reply, done) = oneshot::channel();
    let waits = state.write_queue.send(PendingWrite { op: what, reply }).await;
    waits.map_err(|_| WriteError::Closed)?;
    done.await.unwrap_or(Err(WriteError::Closed))
}

/// Processes queued writes until the peer stops. If this task ends for any other reason, it stops the peer.
pub(crate) async fn run(state: Arc<State>, mut queue: mpsc::Receiver<PendingWrite>) {
    let _stop = state.stop.clone().drop_guard();
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            tokio::select! {
                () = state.stop.cancelled() => return,
                Some(pending) = queue.recv() => waiting.push_back(pending),
            }
        }
        while waiting.len() < GROUP_MAX
            && let Ok(pending) = queue.try_recv()
        {
            waiting.push_back(pending);
        }
        if state.stop.is_cancelled() {
            return;
        }
        let made = build_group(&state, &mut waiting);
        if !made.is_empty() {
            commit_group(&state, made).await;
        }
    }
}

/// Builds the batches of one group commit from as many queued writes as can share it, and at least the first.
fn build_group(state: &State, waiting: &mut VecDeque<PendingWrite>) -> Vec<(Authored, Reply)> {
    let (mut commit, mut made, mut bytes) = (GroupCommit::default(), Vec::new(), 0);
    while bytes < BATCH_BYTES_MAX
        && let Some(PendingWrite { op: what, reply }) = waiting.pop_front()
    {
        let is_alone = matches!(what, WriteOp::Republish(_));
        match what.build(state, &mut commit) {
            Ok(BuildOutcome::Batch(authored)) => {
                bytes += authored.batch.bytes();
                made.push((authored, reply));
            }
            Ok(BuildOutcome::Deferred) => {
                waiting.push_front(PendingWrite { op: what, reply });
                break;
            }
            // The caller may have stopped waiting.
            Ok(BuildOutcome::Nothing) => drop(reply.send(Ok(None))),
            Err(error) => drop(reply.send(Err(error))),
        }
        if is_alone {
            break;
        }
    }
    made
}

/// Commits the batches atomically, then merges and publishes them. If the engine cannot merge them, stops the peer,
/// because later batches would reuse their numbers. They are then published after the restart.
async fn commit_group(state: &State, made: Vec<(Authored, Reply)>) {
    let changes = made.iter().map(|(authored, _)| authored.change.clone()).collect();
    state.count("own_commits", 1);
    if let Err(error) = state.disk.commit(changes).await {
        for (_, reply) in made {
            let _gone = reply.send(Err(error.clone().into()));
        }
        return;
    }
    let batches = made.iter().map(|(authored, _)| authored.batch.clone()).collect();
    let (done, merged) = oneshot::channel();
    let sent = state.commands.send(Command::Local(batches, done)).await;
    if sent.is_err() || merged.await.is_err() {
        state.stop.cancel();
    }
    for (authored, reply) in made {
        let _gone = reply.send(Ok(Some(mark(authored))));
    }
}

/// The result of building a batch for a queued write.
enum BuildOutcome {
    Batch(Authored),
    /// There was nothing to write.
    Nothing,
    /// The write must wait until the current group is merged.
    Deferred,
}

impl WriteOp {
    /// Whether this write depends on the current group: it involves an object written in it, or needs this node's
    /// latest state.
    fn depends_on(&self, commit: &GroupCommit) -> bool {
        match self {
            Self::Objects {
                scope,
                writes,
                precondition: expected,
                ..
            } => {
                let written = writes.iter().map(|write| &write.key);
                let mut keys = written.chain(expected.iter().map(|expected| &expected.key));
                keys.any(|key| commit.has_written(scope, key))
            }
            Self::Hosted { precondition, .. } => !precondition.is_empty() && !commit.is_empty(),
            Self::Signed(_) | Self::Facts(..) => false,
            Self::ReplaceFacts(..) | Self::Republish(_) | Self::Suspend(_) => !commit.is_empty(),
        }
    }

    fn build(&self, state: &State, commit: &mut GroupCommit) -> Result<BuildOutcome, WriteError> {
        if self.depends_on(commit) {
            return Ok(BuildOutcome::Deferred);
        }
        let core = state.core();
        let replica = core.replica();
        let made = match self {
            Self::Objects {
                scope,
                author,
                writes,
                precondition: preconditions,
            } => {
                prepare_objects(state, replica, scope, writes, preconditions)?;
                let draft = commit.draft(replica, state.id(), scope, author, writes.clone(), state.stamp());
                drop(core);
                let signed = draft.and_then(|draft| draft.sign(&state.key));
                signed
                    .and_then(|batch| commit.add(state.core().replica(), batch))
                    .map(Some)
            }
            Self::Hosted {
                scope,
                author,
                object,
                facts,
                precondition,
            } => {
                prepare_objects(state, replica, scope, std::slice::from_ref(object), precondition)?;
                let stamp = state.stamp();
                writer::hosted(replica, &state.key, scope, author, object.clone(), stamp)
                    .and_then(|fact| commit.facts(replica, &state.key, scope, [&facts[..], &[fact]].concat(), stamp))
                    .map(Some)
            }
            Self::Signed(signed) => {
                let (batch, dots) = (Batch::Intents(signed.clone()), dots(signed));
                let change = replica.plan(&batch).ok().and_then(|merged| merged.change);
                Ok(change.map(|change| Authored { batch, change, dots }))
            }
            Self::Facts(scope, writes) => {
                let made = commit.facts(replica, &state.key, scope, writes.clone(), state.stamp());
                made.map(Some)
            }
            Self::ReplaceFacts(scope, writes) => {
                let own = state.key.id();
                let version_of = |key: &Key| replica.fact(scope, own, key).map(|fact| (fact.epoch, fact.seq));
                let still = writes
                    .iter()
                    .filter(|(write, before)| version_of(&write.key) == Some(*before));
                let still: Vec<Write> = still.map(|(write, _)| write.clone()).collect();
                if still.is_empty() {
                    return Ok(BuildOutcome::Nothing);
                }
                commit.facts(replica, &state.key, scope, still, state.stamp()).map(Some)
            }
            Self::Republish(theirs) => writer::reclaim(replica, &state.key, theirs),
            Self::Suspend(by) => {
                state.set_suspended(*by);
                return Ok(BuildOutcome::Nothing);
            }
        };
        match made {
            Ok(Some(authored)) => Ok(BuildOutcome::Batch(authored)),
            Ok(None) => Ok(BuildOutcome::Nothing),
            Err(AuthorError::FullOfFacts | AuthorError::FullOfObjects | AuthorError::DomainFull)
                if !commit.is_empty() =>
            {
                Ok(BuildOutcome::Deferred)
            }
            Err(error) => Err(to_write_error(&error)),
        }
    }
}

/// Checks that the objects may be written, and advances the clock past the versions that they replace.
fn prepare_objects(
    state: &State,
    replica: &Replica,
    scope: &Scope,
    writes: &[Write],
    preconditions: &[ExpectedVersions],
) -> Result<(), WriteError> {
    if state.is_suspended() {
        return Err(WriteError::Leaving);
    }
    check_preconditions(replica, scope, preconditions)?;
    let shown = writes.iter().filter_map(|write| replica.intent(scope, &write.key));
    shown.for_each(|siblings| state.observe(siblings.visible().stamp));
    Ok(())
}

fn dots(batch: &IntentBatch) -> Vec<(Key, Dot)> {
    let versions = batch.versions().iter().map(Signed::value);
    versions.map(|it| (it.key.clone(), it.dot)).collect()
}

/// Checks the preconditions of a conditional write.
fn check_preconditions(replica: &Replica, scope: &Scope, expected: &[ExpectedVersions]) -> Result<(), WriteError> {
    match expected
        .iter()
        .find(|expected| !expected.matches(replica.intent(scope, &expected.key)))
    {
        Some(ExpectedVersions { key, .. }) => Err(WriteError::Changed(key.clone())),
        None => Ok(()),
    }
}

fn to_write_error(error: &AuthorError) -> WriteError {
    match error {
        AuthorError::Behind | AuthorError::Batch(_) => WriteError::Store(error.to_string()),
        AuthorError::TooMany(_)
        | AuthorError::TooLarge(_)
        | AuthorError::Twice(_)
        | AuthorError::Record(..)
        | AuthorError::Full(_)
        | AuthorError::FullOfFacts
        | AuthorError::FullOfObjects
        | AuthorError::DomainFull
        | AuthorError::Empty => WriteError::TooLarge(error.to_string()),
    }
}

fn mark(authored: Authored) -> Mark {
    match authored.batch {
        Batch::Facts(batch) => {
            let Head {
                origin,
                scope,
                epoch,
                seq,
                ..
            } = batch.head().value().clone();
            Mark::Facts {
                origin,
                scope,
                epoch,
                seq,
            }
        }
        Batch::Intents(batch) => Mark::Intents {
            scope: batch.scope().clone(),
            versions: authored.dots,
        },
    }
}

#[cfg(test)]
mod tests;
