//! Locks in etcd, and the writes made under them.
//!
//! A lock is one key that lists its resources. It is granted when no older key lists any of them, so that requests are
//! served in order and cannot deadlock. Every write checks in its transaction that the key still exists.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, DeleteOptions, KeyValue, PutOptions, Txn, TxnOp};
use membership::id::{Label, Scope};
use membership::service::{ExpectedVersions, IntentWrite, Mark, WriteError};
use overlay::object::Kind;
use tokio::time::timeout;

use super::keys::{ObjectId, StoredObject};
use super::session::Session;
use crate::api::types::error::ApiError;
use crate::etcd::{SessionError, with_timeout};
use crate::packages;

/// Less than the timeout of an API request.
const LOCK_WAIT: Duration = Duration::from_secs(45);
/// A lock on more resources locks everything instead.
const RESOURCES_MAX: usize = 64;
const EVERYTHING: &str = "*";
/// etcd allows 128 operations in a transaction by default, but counts those of nested transactions separately.
const NESTED_OPERATIONS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Domain(Label),
    /// What admission keeps unique across domains.
    VnisAndExternalAddresses,
}

impl Resource {
    fn name(&self) -> &str {
        match self {
            Self::Domain(domain) => domain.as_str(),
            Self::VnisAndExternalAddresses => "/shared",
        }
    }
}

/// The locks that are held or requested, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct LockQueue(Vec<Arc<Request>>);

#[derive(Debug)]
struct Request {
    key: Vec<u8>,
    lease: i64,
    resources: BTreeSet<String>,
}

impl Request {
    fn covers(&self, resource: &str) -> bool {
        resource == EVERYTHING || self.resources.contains(EVERYTHING) || self.resources.contains(resource)
    }
}

impl LockQueue {
    pub(super) fn push(&mut self, entry: &KeyValue) {
        let value = String::from_utf8_lossy(entry.value());
        self.0.push(Arc::new(Request {
            key: entry.key().to_vec(),
            lease: entry.lease(),
            resources: value.split_whitespace().map(str::to_owned).collect(),
        }));
    }

    pub(super) fn remove(&mut self, entry: &KeyValue) {
        self.0.retain(|it| it.key != entry.key());
    }

    /// The lease of the only session that may write to the domain.
    pub(super) fn holder(&self, domain: &Label) -> Option<i64> {
        self.0.iter().find(|it| it.covers(domain.as_str())).map(|it| it.lease)
    }

    fn is_granted(&self, key: &str) -> bool {
        self.0.iter().position(|it| it.key == key.as_bytes()).is_some_and(|at| {
            let is_taken = |resource: &String| self.0[..at].iter().any(|older| older.covers(resource));
            !self.0[at].resources.iter().any(is_taken)
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LockError {
    #[error("another write has held the lock in etcd for {} s; nothing was changed: try again", LOCK_WAIT.as_secs())]
    Busy,
    #[error("{0}")]
    SessionEnded(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteFailure {
    #[error(transparent)]
    Replica(#[from] WriteError),
    #[error("the write is no longer protected against other writers: try again")]
    NotLocked,
    #[error("etcd did not confirm the write, which may or may not take effect: {0}")]
    Uncertain(String),
}

impl From<WriteFailure> for ApiError {
    fn from(error: WriteFailure) -> Self {
        match error {
            WriteFailure::Replica(error) => error.into(),
            WriteFailure::NotLocked | WriteFailure::Uncertain(_) => Self::try_again(error.to_string()),
        }
    }
}

/// A lock in etcd, released on drop. The replica has everything that etcd stores of the locked domains.
#[derive(Debug)]
pub(crate) struct Lock {
    session: Arc<Session>,
    key: String,
}

impl Lock {
    pub(super) async fn acquire(session: Arc<Session>, resources: &BTreeSet<Resource>) -> Result<Self, LockError> {
        let value = match resources.len() > RESOURCES_MAX {
            true => EVERYTHING.to_owned(),
            false => Vec::from_iter(resources.iter().map(Resource::name)).join(" "),
        };
        let number = session.next_lock.fetch_add(1, Ordering::Relaxed);
        let key = format!("{}{:x}/{number}", session.keys.locks().start, session.lease);
        let lock = Self { session, key };
        // If the caller gives up, the task still deletes the key only after it has been created.
        let request = tokio::spawn(async move {
            let (mut kv, options) = (
                lock.session.kv.clone(),
                PutOptions::new().with_lease(lock.session.lease),
            );
            let put = with_timeout(kv.put(lock.key.as_str(), value, Some(options)));
            lock.session.attempt(put).await.map(|_| lock)
        });
        let lock = request.await.unwrap_or_else(|error| Err(error.to_string()));
        let lock = lock.map_err(LockError::SessionEnded)?;
        let mut queue = lock.session.locks.subscribe();
        let wait = async { Ok(queue.wait_for(|it| it.is_granted(&lock.key)).await.is_ok()) };
        let granted = timeout(LOCK_WAIT, lock.session.attempt(wait)).await;
        granted.map_err(|_| LockError::Busy)?.map_err(LockError::SessionEnded)?;
        Ok(lock)
    }

    /// Writes one batch to etcd and then to the replica. The future must not be dropped in between.
    pub(crate) async fn write(
        &self,
        scope: &Scope,
        author: &str,
        writes: Vec<IntentWrite>,
        preconditions: &[ExpectedVersions],
    ) -> Result<Mark, WriteFailure> {
        let (membership, Scope::Domain(domain)) = (&self.session.membership, scope) else {
            return Err(WriteFailure::NotLocked);
        };
        let batch = membership.sign_intents(scope, author, writes, preconditions).await?;
        let objects = Vec::from_iter(batch.versions().iter().map(|version| StoredObject {
            id: ObjectId {
                domain: domain.clone(),
                key: version.value().key.clone(),
            },
            versions: vec![version.clone()],
        }));
        let stored = self.session.attempt(self.store(&objects)).await;
        stored.map_err(WriteFailure::Uncertain)?;
        let committed = membership.commit_signed(batch).await;
        committed.map_err(|error| WriteFailure::Uncertain(self.session.end(error)))
    }

    /// Replaces the objects in etcd atomically. They must fit one batch.
    pub(super) async fn store(&self, objects: &[StoredObject]) -> Result<(), SessionError> {
        let (mut kv, keys) = (self.session.kv.clone(), &self.session.keys);
        let mut operations = Vec::new();
        for object in objects {
            operations.push(match object.versions.is_empty() {
                true => TxnOp::delete(keys.object(&object.id), None),
                false => TxnOp::put(keys.object(&object.id), object.encode(), None),
            });
            if &*object.id.key.kind == Kind::Function.as_str() {
                operations.extend(self.store_package(object).await?);
            }
        }
        let nested = operations
            .chunks(NESTED_OPERATIONS)
            .map(|it| TxnOp::txn(Txn::new().and_then(it)));
        let is_locked = Compare::version(self.key.as_str(), CompareOp::Greater, 0);
        let transaction = Txn::new().when([is_locked]).and_then(Vec::from_iter(nested));
        let response = with_timeout(kv.txn(transaction)).await?;
        response.succeeded().ok_or(SessionError::LeaseExpired)
    }

    /// Stores the package of a Function, and returns the operations that delete its other packages. Packages would
    /// not fit in the transaction.
    async fn store_package(&self, function: &StoredObject) -> Result<[TxnOp; 2], SessionError> {
        let folder = self.session.keys.packages(&function.id);
        let digest = function.versions.first().and_then(|it| packages::digest(it.value()));
        let key = format!(
            "{}{}",
            folder.start,
            digest.map(|it| it.to_string()).unwrap_or_default()
        );
        if let Some(package) = digest.and_then(|it| self.session.packages.get(&it)) {
            with_timeout(self.session.kv.clone().put(key.as_str(), package, None)).await?;
        }
        let others = [(folder.start, key.clone()), (format!("{key}\0"), folder.end)];
        Ok(others.map(|(from, to)| TxnOp::delete(from, Some(DeleteOptions::new().with_range(to)))))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let (session, key) = (self.session.clone(), std::mem::take(&mut self.key));
        // If this fails, the session ends, and the key goes with its lease.
        tokio::spawn(async move {
            session
                .attempt(with_timeout(session.kv.clone().delete(key, None)))
                .await
        });
    }
}
