//! Copies to etcd what only the replica has, and deletes what the replica has garbage-collected. This fills etcd when
//! it becomes the store, and repairs it after a snapshot was restored.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use membership::id::{Label, Scope};
use membership::record::signed::Signed;
use membership::record::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, Digest, Key};
use membership::replica::Siblings;
use tokio::time::sleep;

use super::keys::{ObjectId, StoredObject};
use super::lock::{Lock, LockError, Resource};
use super::session::Session;
use crate::changes::ChangeCursor;
use crate::etcd::{SessionError, with_timeout};

const PASS_INTERVAL: Duration = Duration::from_secs(2);

/// What etcd stores.
#[derive(Debug, Default)]
pub(super) struct Index(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    digests: BTreeMap<ObjectId, Digest>,
    /// The objects that have changed in etcd since the last pass.
    changed: BTreeSet<ObjectId>,
}

impl Index {
    pub(super) fn update(&self, objects: &[StoredObject]) {
        let mut entries = self.entries();
        for object in objects {
            match digest(object) {
                Some(digest) => entries.digests.insert(object.id.clone(), digest),
                None => entries.digests.remove(&object.id),
            };
            entries.changed.insert(object.id.clone());
        }
    }

    fn objects_of(&self, domain: &Label) -> Vec<ObjectId> {
        let first = ObjectId {
            domain: domain.clone(),
            key: Key::new("", ""),
        };
        let entries = self.entries();
        let objects = entries.digests.range(first..).map(|(id, _)| id);
        objects.take_while(|it| it.domain == *domain).cloned().collect()
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn digest(object: &StoredObject) -> Option<Digest> {
    object.versions.iter().map(Signed::digest).reduce(Digest::plus)
}

/// Calls `on_complete` once etcd has all objects, and then keeps it complete.
pub(super) async fn run(session: &Arc<Session>, on_complete: impl FnOnce()) -> Result<Infallible, SessionError> {
    let mut cursor = ChangeCursor::default();
    let mut suspects = changed(session, &mut cursor);
    suspects.retain(|id| correction(session, id).is_some());
    while !copy(session, &suspects).await? {}
    mark_complete(session).await?;
    on_complete();
    loop {
        suspects.extend(changed(session, &mut cursor));
        suspects.retain(|id| correction(session, id).is_some());
        // Most differences are writes in flight.
        sleep(PASS_INTERVAL).await;
        suspects.retain(|id| correction(session, id).is_some());
        if !suspects.is_empty() && copy(session, &suspects).await? {
            // Whoever deleted objects may also have deleted the marker.
            mark_complete(session).await?;
        }
    }
}

async fn mark_complete(session: &Session) -> Result<(), SessionError> {
    let name = session.membership.cluster().name.to_string();
    with_timeout(session.kv.clone().put(session.keys.marker.as_str(), name, None)).await?;
    Ok(())
}

/// The objects that may have changed on either side since the last call.
fn changed(session: &Session, cursor: &mut ChangeCursor) -> BTreeSet<ObjectId> {
    let mut changed = std::mem::take(&mut session.index.entries().changed);
    session.membership.read(|replica| {
        for (scope, keys) in cursor.advance(replica) {
            let Scope::Domain(domain) = scope else { continue };
            let keys = keys.unwrap_or_else(|| {
                changed.extend(session.index.objects_of(domain));
                replica.shared_intents(scope).map(|(key, _)| key.clone()).collect()
            });
            changed.extend(keys.into_iter().map(|key| ObjectId {
                domain: domain.clone(),
                key,
            }));
        }
    });
    changed
}

/// What etcd should store instead, if it differs from the replica.
fn correction(session: &Session, id: &ObjectId) -> Option<StoredObject> {
    let siblings = session
        .membership
        .read(|it| it.shared_intent(&id.scope(), &id.key).cloned());
    let object = StoredObject {
        id: id.clone(),
        versions: siblings.iter().flat_map(Siblings::versions).cloned().collect(),
    };
    let stored = session.index.entries().digests.get(id).copied();
    // Another node may already have collected this tombstone.
    let is_deleted = stored.is_none() && object.versions.iter().all(|it| it.value().body.is_none());
    (!is_deleted && stored != digest(&object)).then_some(object)
}

/// Corrects those of the objects that still differ under the lock. Returns `false` if the lock is busy.
async fn copy(session: &Arc<Session>, suspects: &BTreeSet<ObjectId>) -> Result<bool, SessionError> {
    if suspects.is_empty() {
        return Ok(true);
    }
    let domains = suspects.iter().map(|it| Resource::Domain(it.domain.clone())).collect();
    let lock = match Lock::acquire(session.clone(), &domains).await {
        Ok(lock) => lock,
        Err(LockError::Busy) => return Ok(false),
        Err(LockError::SessionEnded(cause)) => return Err(SessionError::Other(cause)),
    };
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for id in suspects {
        let Some(object) = correction(session, id) else {
            continue;
        };
        bytes += object.versions.iter().map(|it| it.raw().len()).sum::<usize>();
        batch.push(object);
        if batch.len() == BATCH_RECORDS_MAX || bytes >= BATCH_BYTES_MAX {
            lock.store(&std::mem::take(&mut batch)).await?;
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        lock.store(&batch).await?;
    }
    Ok(true)
}
