//! Group commit of local writes.
//!
//! A single task builds the batches, syncs them to disk and then merges them. Writes that queue during a commit form
//! the next group and share one sync. A started write completes even if its caller is gone, because the next write
//! builds on it.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch};
use crate::record::{BATCH_BYTES_MAX, Body, Digest, Head, Key};
use crate::replica::writer::{self, AuthorError, Authored, Turn, Write};
use crate::replica::{Replica, Siblings, gc};
use crate::service::cluster::removal;
use crate::service::shared::state::{Command, State};
use crate::service::{FactWrite, IntentWrite, Mark, Membership, WriteError};

/// Capacity of the write queue. Callers block when it is full.
pub(crate) const WAITING: usize = 1_024;
/// Maximum number of batches per group commit. They are pushed to peers in one burst, which must fit in their queues.
const TURN_MAX: usize = 256;

/// A queued write.
#[derive(Debug)]
pub(crate) struct Wish {
    what: What,
    reply: Reply,
}

type Reply = oneshot::Sender<Result<Option<Mark>, WriteError>>;

#[derive(Debug)]
enum What {
    /// Objects, written only if those in `saw` are unchanged.
    Objects {
        scope: Scope,
        author: String,
        writes: Vec<Write>,
        saw: Vec<Saw>,
    },
    Facts(Scope, Vec<Write>),
    /// Facts, each written only if the current fact still has the given (epoch, seq).
    Instead(Scope, Vec<(Write, (u64, u64))>),
    /// This node's own facts that peers hold but its disk has lost, to be republished.
    Again(Box<FactBatch>),
    /// Suspends object writes after those already queued, at this anchor's request. `None` resumes them.
    Rest(Option<NodeId>),
}

/// Precondition of a conditional write: the state of an object as the caller read it.
#[derive(Debug, Clone)]
pub struct Saw {
    /// The object's key.
    pub key: Key,
    /// The digest of its versions ([`Siblings::digest`]); `None` if it did not exist.
    ///
    /// [`Siblings::digest`]: crate::replica::Siblings::digest
    pub versions: Option<Digest>,
}

impl Membership {
    /// Like [`Self::write_intent`], but fails if an object in `saw` has changed. This avoids overwriting a version that
    /// arrived, from any node, after the caller's read.
    pub async fn write_intent_if(
        &self,
        scope: Scope,
        author: &str,
        writes: Vec<IntentWrite>,
        saw: Vec<Saw>,
    ) -> Result<Mark, WriteError> {
        intent(&self.0.state, scope, author.to_owned(), writes, saw).await
    }

    /// Fails if this node knows that it was removed, since its writes would not replicate.
    pub fn check_member(&self) -> Result<(), WriteError> {
        check_member(&self.0.state)
    }

    /// Compare-and-swap for facts: writes each one only if the current fact still has the given (epoch, seq). Returns
    /// `None` if none matches.
    pub async fn write_facts_instead(
        &self,
        scope: Scope,
        writes: Vec<(FactWrite, (u64, u64))>,
    ) -> Result<Option<Mark>, WriteError> {
        let state = &self.0.state;
        state.settled().await;
        let writes = writes
            .into_iter()
            .map(|(FactWrite { key, body }, said)| (Write { key, body }, said));
        wish(state, What::Instead(scope, writes.collect())).await
    }
}

/// Writes objects of one scope, provided that those in `saw` are unchanged.
pub(crate) async fn intent(
    state: &Arc<State>,
    scope: Scope,
    author: String,
    writes: Vec<IntentWrite>,
    saw: Vec<Saw>,
) -> Result<Mark, WriteError> {
    let writes = writes.into_iter().map(|IntentWrite { key, body }| Write { key, body });
    let what = What::Objects {
        scope,
        author,
        writes: writes.collect(),
        saw,
    };
    check_place(state)?;
    // Wait for the initial comparison with a peer, because a restored disk may hold deleted objects.
    state.settled().await;
    state.check_clock()?;
    wish(state, what).await?.ok_or(WriteError::Closed)
}

/// Fails on a removed node, whose writes would not replicate.
fn check_member(state: &State) -> Result<(), WriteError> {
    if state.is_out() {
        return Err(WriteError::Removed);
    }
    Ok(())
}

/// Fails on a node that does not accept object writes, naming one that does.
fn check_place(state: &State) -> Result<(), WriteError> {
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
    state.settled().await;
    facts_at_once(state, scope, writes).await
}

/// Writes facts without waiting for the initial comparison. Used for facts that peers need before it can happen.
pub(crate) async fn facts_at_once(
    state: &Arc<State>,
    scope: Scope,
    writes: Vec<FactWrite>,
) -> Result<Mark, WriteError> {
    let writes = writes.into_iter().map(|FactWrite { key, body }| Write { key, body });
    let what = What::Facts(scope, writes.collect());
    wish(state, what).await?.ok_or(WriteError::Closed)
}

/// Suspends (`Some`) or resumes (`None`) object writes. Returns the highest counter of the writes accepted so far.
pub(crate) async fn rest(state: &State, by: Option<NodeId>) -> Result<u64, WriteError> {
    wish(state, What::Rest(by)).await?;
    Ok(removal::seen(state, state.own()))
}

/// Republishes this node's facts that peers hold but its own disk has lost.
pub(crate) async fn reclaim(state: &Arc<State>, theirs: FactBatch) {
    let scope = theirs.head().value().scope.clone();
    match wish(state, What::Again(Box::new(theirs))).await {
        Ok(None) | Err(WriteError::Closed) => {}
        Ok(Some(_)) => {
            let message = format!(
                "this node's store lacked some of its own records in scope {scope}; they were republished: was an \
                 older copy of the data directory restored?"
            );
            state.note("store-restored", message);
        }
        Err(error) => state.note("store-failed", error.to_string()),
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
        Err(error) => state.note("store-failed", error.to_string()),
    }
}

/// Queues a write and waits for the result; `None` if there was nothing to write.
async fn wish(state: &State, what: What) -> Result<Option<Mark>, WriteError> {
    let (reply, done) = oneshot::channel();
    let waits = state.wishes.send(Wish { what, reply }).await;
    waits.map_err(|_| WriteError::Closed)?;
    done.await.unwrap_or(Err(WriteError::Closed))
}

/// Processes queued writes until the peer stops. If this task ends for any other reason, it stops the peer.
pub(crate) async fn run(state: Arc<State>, mut wishes: mpsc::Receiver<Wish>) {
    let _stop = state.stop.clone().drop_guard();
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            tokio::select! {
                () = state.stop.cancelled() => return,
                Some(wish) = wishes.recv() => waiting.push_back(wish),
            }
        }
        while waiting.len() < TURN_MAX
            && let Ok(wish) = wishes.try_recv()
        {
            waiting.push_back(wish);
        }
        if state.stop.is_cancelled() {
            return;
        }
        let made = make(&state, &mut waiting);
        if !made.is_empty() {
            finish(&state, made).await;
        }
    }
}

/// Builds the batches of one group commit from as many queued writes as can share it, and at least the first.
fn make(state: &State, waiting: &mut VecDeque<Wish>) -> Vec<(Authored, Reply)> {
    let (mut turn, mut made, mut bytes) = (Turn::default(), Vec::new(), 0);
    while bytes < BATCH_BYTES_MAX
        && let Some(Wish { what, reply }) = waiting.pop_front()
    {
        let is_alone = matches!(what, What::Again(_));
        match what.make(state, &mut turn) {
            Ok(Made::Batch(authored)) => {
                bytes += authored.batch.bytes();
                made.push((authored, reply));
            }
            Ok(Made::Later) => {
                waiting.push_front(Wish { what, reply });
                break;
            }
            // The caller may have stopped waiting.
            Ok(Made::Nothing) => drop(reply.send(Ok(None))),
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
async fn finish(state: &State, made: Vec<(Authored, Reply)>) {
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
enum Made {
    Batch(Authored),
    /// There was nothing to write.
    Nothing,
    /// The write must wait until the current group is merged.
    Later,
}

impl What {
    /// Whether this write depends on the current group: it involves an object written in it, or needs this node's
    /// latest state.
    fn rests_on(&self, turn: &Turn) -> bool {
        match self {
            Self::Objects { scope, writes, saw, .. } => {
                let written = writes.iter().map(|write| &write.key);
                let mut keys = written.chain(saw.iter().map(|saw| &saw.key));
                keys.any(|key| turn.has_written(scope, key))
            }
            Self::Facts(..) => false,
            Self::Instead(..) | Self::Again(_) | Self::Rest(_) => !turn.is_empty(),
        }
    }

    fn make(&self, state: &State, turn: &mut Turn) -> Result<Made, WriteError> {
        if self.rests_on(turn) {
            return Ok(Made::Later);
        }
        let core = state.core();
        let replica = core.replica();
        let made = match self {
            Self::Objects {
                scope,
                author,
                writes,
                saw,
            } => {
                if state.is_resting() {
                    return Err(WriteError::Leaving);
                }
                unchanged(replica, scope, saw)?;
                let shown = writes.iter().filter_map(|write| replica.intent(scope, &write.key));
                shown.for_each(|siblings| state.observe(siblings.shown().stamp));
                turn.intents(replica, &state.key, scope, author, writes.clone(), state.stamp())
                    .map(Some)
            }
            Self::Facts(scope, writes) => {
                let made = turn.facts(replica, &state.key, scope, writes.clone(), state.stamp());
                made.map(Some)
            }
            Self::Instead(scope, writes) => {
                let own = state.key.id();
                let said = |key: &Key| replica.fact(scope, own, key).map(|fact| (fact.epoch, fact.seq));
                let still = writes
                    .iter()
                    .filter(|(write, before)| said(&write.key) == Some(*before));
                let still: Vec<Write> = still.map(|(write, _)| write.clone()).collect();
                if still.is_empty() {
                    return Ok(Made::Nothing);
                }
                turn.facts(replica, &state.key, scope, still, state.stamp()).map(Some)
            }
            Self::Again(theirs) => writer::reclaim(replica, &state.key, theirs),
            Self::Rest(by) => {
                state.rest(*by);
                return Ok(Made::Nothing);
            }
        };
        match made {
            Ok(Some(authored)) => Ok(Made::Batch(authored)),
            Ok(None) => Ok(Made::Nothing),
            Err(AuthorError::FullOfFacts | AuthorError::FullOfObjects) if !turn.is_empty() => Ok(Made::Later),
            Err(error) => Err(refused(&error)),
        }
    }
}

/// Checks the preconditions of a conditional write.
fn unchanged(replica: &Replica, scope: &Scope, saw: &[Saw]) -> Result<(), WriteError> {
    let held = |key: &Key| replica.intent(scope, key).map(Siblings::digest);
    match saw.iter().find(|saw| held(&saw.key) != saw.versions) {
        Some(Saw { key, .. }) => Err(WriteError::Changed(key.clone())),
        None => Ok(()),
    }
}

fn refused(error: &AuthorError) -> WriteError {
    match error {
        AuthorError::Behind | AuthorError::Batch(_) => WriteError::Store(error.to_string()),
        AuthorError::TooMany(_)
        | AuthorError::TooLarge(_)
        | AuthorError::Twice(_)
        | AuthorError::Record(..)
        | AuthorError::Full(_)
        | AuthorError::FullOfFacts
        | AuthorError::FullOfObjects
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
