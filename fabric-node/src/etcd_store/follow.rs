//! Follows etcd: merges its objects into the replica, and tracks its locks, in the order of their revisions.

use std::collections::BTreeMap;
use std::convert::Infallible;

use etcd_client::{Client, Event, EventType, WatchOptions, WatchStream};
use futures::future::try_join_all;
use membership::id::Scope;
use membership::record::signed::Signed;
use membership::record::{BATCH_BYTES_MAX, Intent, RECORD_MAX};

use super::keys::{RESPONSE_MAX, StoredObject, read_range};
use super::lock::LockQueue;
use super::session::Session;
use crate::etcd::{SessionError, with_timeout};

pub(super) struct Follower<'a> {
    session: &'a Session,
    watch: WatchStream,
}

impl<'a> Follower<'a> {
    /// Reads and merges everything, and starts to watch.
    pub(super) async fn start(session: &'a Session, client: &Client) -> Result<Self, SessionError> {
        let range = session.keys.locks_and_objects();
        let (entries, revision) = read_range(&mut session.kv.clone(), range.clone()).await?;
        let options = WatchOptions::new()
            .with_range(range.end)
            .with_start_revision(revision + 1);
        let mut watcher = client.watch_client().max_decoding_message_size(RESPONSE_MAX);
        let watch = with_timeout(watcher.watch(range.start, Some(options))).await?;

        let folder = session.keys.locks().start;
        let (mut locks, objects): (Vec<_>, Vec<_>) =
            entries.iter().partition(|it| it.key().starts_with(folder.as_bytes()));
        let objects = objects.into_iter().map(|it| session.keys.decode(it));
        let objects = objects.collect::<Result<Vec<_>, _>>()?;
        merge(session, &objects).await?;
        session.index.update(&objects);
        locks.sort_by_key(|it| it.create_revision());
        session
            .locks
            .send_modify(|queue| locks.into_iter().for_each(|it| queue.push(it)));
        Ok(Self { session, watch })
    }

    pub(super) async fn run(mut self) -> Result<Infallible, SessionError> {
        loop {
            let response = self.watch.message().await?.ok_or(SessionError::Ended)?;
            if response.canceled() {
                return Err(SessionError::WatchCancelled);
            }
            self.apply(response.events()).await?;
        }
    }

    async fn apply(&self, events: &[Event]) -> Result<(), SessionError> {
        let (session, folder) = (self.session, self.session.keys.locks().start);
        let mut locks: LockQueue = session.locks.borrow().clone();
        let (mut objects, mut is_own) = (Vec::new(), Vec::new());
        for (event, entry) in events.iter().filter_map(|it| Some((it.event_type(), it.kv()?))) {
            match (entry.key().starts_with(folder.as_bytes()), event) {
                (true, EventType::Put) => locks.push(entry),
                (true, EventType::Delete) => locks.remove(entry),
                (false, _) => {
                    let object = session.keys.decode(entry)?;
                    is_own.push(locks.holder(&object.id.domain) == Some(session.lease));
                    objects.push(object);
                }
            }
        }
        // The lock's holder commits its own writes, which also sends them to the peers.
        let foreign = objects
            .iter()
            .zip(is_own)
            .filter_map(|(object, is_own)| (!is_own).then_some(object));
        merge(session, foreign.collect::<Vec<_>>()).await?;
        session.index.update(&objects);
        session.locks.send_replace(locks);
        Ok(())
    }
}

/// Fails unless the replica then has all versions, because a later write or copy would otherwise overwrite them.
async fn merge(session: &Session, objects: impl IntoIterator<Item = &StoredObject>) -> Result<(), SessionError> {
    let is_missing = |version: &&Signed<Intent>| {
        let Intent { scope, key, dot, .. } = version.value();
        !(session.membership).read(|replica| replica.has_version(scope, key, *dot) || replica.is_invalidated(*dot))
    };
    let mut missing = BTreeMap::<&Scope, Vec<&Signed<Intent>>>::new();
    for version in objects.into_iter().flat_map(|it| &it.versions).filter(is_missing) {
        missing.entry(&version.value().scope).or_default().push(version);
    }
    let mut merges = Vec::new();
    for (scope, versions) in &missing {
        let largest = versions.iter().map(|it| it.raw().len()).fold(RECORD_MAX, usize::max);
        for batch in versions.chunks(BATCH_BYTES_MAX / largest) {
            let raw = batch.iter().map(|it| it.raw().clone()).collect();
            merges.push(session.membership.merge_stored((*scope).clone(), raw));
        }
    }
    try_join_all(merges)
        .await
        .map_err(|error| SessionError::Other(error.to_string()))?;
    match missing.into_values().flatten().find(is_missing).map(Signed::value) {
        None => Ok(()),
        Some(Intent { scope, key, dot, .. }) => Err(SessionError::Other(format!(
            "this node has not accepted {scope}/{}/{} as written by node {}",
            key.kind, key.name, dot.writer
        ))),
    }
}
