//! Keeps a large write to one domain from delaying the replication of the others.
//!
//! The signatures of a large push are checked on another thread, without the replica's lock. Later frames queue behind
//! it, except small pushes to other domains.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::shared::state::State;
use crate::id::{NodeId, Scope};
use crate::record::batch::{self, IntentBatch};
use crate::record::signed::Signed;
use crate::record::{Digest, Intent};
use crate::sync::push::scope_of;
use crate::wire::{self, Message, RawBatch, Versions};

/// The size in bytes from which a push counts as large.
const LARGE: usize = 8 << 10;
/// Beyond these limits, further frames stay with their connections.
const BYTES_MAX: usize = 16 << 20;
const FRAMES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Inbox {
    queue: VecDeque<Queued>,
    /// The check of the first frame.
    check: Option<JoinHandle<BTreeSet<Digest>>>,
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) from: NodeId,
    pub(super) frame: Bytes,
    /// The scope, if it is a push.
    pushes_to: Option<Scope>,
}

impl Inbox {
    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < FRAMES_MAX && self.queue.iter().map(|queued| queued.frame.len()).sum::<usize>() < BYTES_MAX
    }

    /// Returns the frame if it can be handled at once.
    pub(super) fn admit(&mut self, from: NodeId, frame: Bytes) -> Option<Bytes> {
        if self.queue.is_empty() && frame.len() < LARGE {
            return Some(frame);
        }
        let pushes_to = push(&frame).and_then(|batch| match batch {
            RawBatch::Facts(facts) => scope_of(&facts),
            RawBatch::Intents { scope, .. } => Some(scope),
        });
        let is_independent = pushes_to.is_some() && self.queue.iter().all(|queued| queued.pushes_to != pushes_to);
        if is_independent && frame.len() < LARGE {
            return Some(frame);
        }
        self.queue.push_back(Queued { from, frame, pushes_to });
        None
    }

    /// The next queued frame, and those of its object versions whose signatures are valid. Cancel-safe.
    pub(super) async fn next(&mut self, state: &Arc<State>) -> Option<(Queued, BTreeSet<Digest>)> {
        let first = self.queue.front()?;
        let mut verified = BTreeSet::new();
        if first.pushes_to.is_some() && first.frame.len() >= LARGE {
            let (state, frame) = (state.clone(), first.frame.clone());
            let start = || tokio::task::spawn_blocking(move || verify(&state, &frame).unwrap_or_default());
            verified = self.check.get_or_insert_with(start).await.unwrap_or_default();
            self.check = None;
        }
        Some((self.queue.pop_front()?, verified))
    }
}

fn push(frame: &Bytes) -> Option<RawBatch> {
    let Ok(Message::Push(batch)) = wire::decode_as(frame, Versions::SUPPORTED) else {
        return None;
    };
    Some(batch)
}

/// The replicator checks what is left out here, and reports the errors.
fn verify(state: &State, frame: &Bytes) -> Option<BTreeSet<Digest>> {
    let RawBatch::Intents { scope, versions, .. } = push(frame)? else {
        return None;
    };
    let mut versions: Vec<Signed<Intent>> = batch::decode_unverified(versions).ok()?;
    let core = state.core();
    // Relays deliver a push several times.
    versions.retain(|version| {
        !core
            .replica()
            .has_version(&scope, &version.value().key, version.value().dot)
    });
    let keyring = core.replica().keyring().clone();
    drop(core);
    let batch = IntentBatch::check(scope, versions, &keyring).ok()?;
    Some(batch.versions().iter().map(Signed::digest).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::{Replica, writer};
    use crate::sim::fixture::{Host, domain, stamp, write};

    fn push_of(name: &str, bytes: usize) -> Message {
        let (scope, writes) = (domain(name), vec![write("a", Some(&"x".repeat(bytes)))]);
        let authored = writer::intents(&Replica::default(), &Host::new(1), &scope, "x", writes, stamp(1));
        let batch::Batch::Intents(batch) = authored.unwrap().batch else {
            unreachable!()
        };
        Message::Push(RawBatch::Intents {
            scope,
            after: Default::default(),
            versions: batch.to_raw(),
        })
    }

    #[test]
    fn only_small_pushes_to_other_scopes_pass_a_large_one() {
        let mut inbox = Inbox::default();
        let hello = || Message::Hello {
            root: Digest::default(),
        };
        let messages = [
            hello(),
            push_of("red", LARGE),
            push_of("red", 1),
            hello(),
            push_of("blue", 1),
        ];
        let pass = messages.map(|message| {
            let frame = wire::encode_as(&message, Versions::SUPPORTED.max()).unwrap();
            inbox.admit(NodeId::of_key(&[1; 32]), frame).is_some()
        });
        assert_eq!(pass, [true, false, false, false, true]);
    }
}
