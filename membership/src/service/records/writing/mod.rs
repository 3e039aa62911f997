//! Group commit of local writes.
//!
//! One task makes them, has them on disk, and then merges them, in this order. What waits while a commit is under way
//! is made next and committed together, so that many writers share one sync. A write that has begun is finished even if
//! its caller has gone, since the next one builds on it.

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

/// Writes that may wait; more make their callers wait.
pub(crate) const WAITING: usize = 1_024;
/// Most batches that are committed together. Peers are pushed all of them at once and must find room for them.
const TURN_MAX: usize = 256;

/// A write that waits for its turn.
#[derive(Debug)]
pub(crate) struct Wish {
    what: What,
    reply: Reply,
}

type Reply = oneshot::Sender<Result<Option<Mark>, WriteError>>;

#[derive(Debug)]
enum What {
    /// Objects, if those that the caller saw are as they were.
    Objects {
        scope: Scope,
        author: String,
        writes: Vec<Write>,
        saw: Vec<Saw>,
    },
    Facts(Scope, Vec<Write>),
    /// Facts, each in place of what this node said with that epoch and number, if it still says that.
    Instead(Scope, Vec<(Write, (u64, u64))>),
    /// All that peers hold of this node and its own disk has lost.
    Again(Box<FactBatch>),
    /// No objects behind what was wished before, as this anchor asks, or some again.
    Rest(Option<NodeId>),
}

/// What a caller saw of an object before it decided to write.
#[derive(Debug, Clone)]
pub struct Saw {
    /// Which object.
    pub key: Key,
    /// The digest of its versions ([`Siblings::digest`]); `None` if there was none.
    ///
    /// [`Siblings::digest`]: crate::replica::Siblings::digest
    pub versions: Option<Digest>,
}

impl Membership {
    /// As [`Self::write_intent`], if each of these objects is still what the caller saw of it: a version that came in between, from
    /// whichever node, is not replaced unseen.
    pub async fn write_intent_if(
        &self,
        scope: Scope,
        author: &str,
        writes: Vec<IntentWrite>,
        saw: Vec<Saw>,
    ) -> Result<Mark, WriteError> {
        intent(&self.0.state, scope, author.to_owned(), writes, saw).await
    }

    /// Whether others will hear what this node says: not if it knows that it was removed.
    pub fn check_member(&self) -> Result<(), WriteError> {
        check_member(&self.0.state)
    }

    /// Writes each of these facts if what it replaces is still what this node said with that epoch and number. `None` if
    /// none is.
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

/// Writes objects of one scope, if these are still what the caller saw.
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
    // An old disk may hold what was deleted.
    state.settled().await;
    state.check_clock()?;
    wish(state, what).await?.ok_or(WriteError::Closed)
}

/// Refuses what only this node would ever know.
fn check_member(state: &State) -> Result<(), WriteError> {
    if state.is_out() {
        return Err(WriteError::Removed);
    }
    Ok(())
}

/// Refuses objects on a node that takes none, and names one that does.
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

/// Writes facts of this host in one scope, once it is known what peers hold of it or nobody tells.
pub(crate) async fn facts(state: &Arc<State>, scope: Scope, writes: Vec<FactWrite>) -> Result<Mark, WriteError> {
    state.settled().await;
    facts_at_once(state, scope, writes).await
}

/// The same without waiting: for what peers must know before they are met.
pub(crate) async fn facts_at_once(
    state: &Arc<State>,
    scope: Scope,
    writes: Vec<FactWrite>,
) -> Result<Mark, WriteError> {
    let writes = writes.into_iter().map(|FactWrite { key, body }| Write { key, body });
    let what = What::Facts(scope, writes.collect());
    wish(state, what).await?.ok_or(WriteError::Closed)
}

/// Takes no changes of objects from here on, or takes them again; the highest counter of those that were taken.
pub(crate) async fn rest(state: &State, by: Option<NodeId>) -> Result<u64, WriteError> {
    wish(state, What::Rest(by)).await?;
    Ok(removal::seen(state, state.own()))
}

/// Says again what peers hold of this node and its own disk has lost.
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

/// Tells others what this node has seen of the objects of a scope.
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

/// Waits until it is done; `None` if there was nothing to write.
async fn wish(state: &State, what: What) -> Result<Option<Mark>, WriteError> {
    let (reply, done) = oneshot::channel();
    let waits = state.wishes.send(Wish { what, reply }).await;
    waits.map_err(|_| WriteError::Closed)?;
    done.await.unwrap_or(Err(WriteError::Closed))
}

/// Does what is wished, until the peer stops; which it does with this task, however that ends.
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

/// Makes the batches of one turn: of what waits as much as can be committed together, and at least the first.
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
            // Whoever asked may have gone.
            Ok(Made::Nothing) => drop(reply.send(Ok(None))),
            Err(error) => drop(reply.send(Err(error))),
        }
        if is_alone {
            break;
        }
    }
    made
}

/// Has the batches on disk, all or none of them, then merged and told. Where nobody merges them, the peer stops: what is made
/// next would have the same numbers. They are told after its next start.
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

/// What became of a wish.
enum Made {
    Batch(Authored),
    /// There was nothing to write.
    Nothing,
    /// It can be made when what is in the turn is merged, and not before.
    Later,
}

impl What {
    /// Whether it has to see first what is in the turn: if it is about an object that was written there, or about what this
    /// node says.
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

/// Whether each of these objects is what the caller saw.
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
