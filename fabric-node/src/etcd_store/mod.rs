//! etcd as the store of objects: one more replica of their signed records, and a lock service for their writers.
//!
//! A writer takes a [`Lock`], which also brings this node up to date with etcd. It then signs its records as usual,
//! commits them to etcd, and only then to its own replica. Nothing else waits for etcd.

mod follow;
mod keys;
mod lock;
mod mirror;
mod restore;
mod session;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use membership::id::Scope;
use membership::record::{Body, Key};
use membership::service::{FactWrite, Liveness, Membership};
use overlay::fact::FactKind;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use self::lock::LockError;
pub(crate) use self::lock::{Lock, Resource, WriteFailure};
pub(crate) use self::restore::{RestoreError, read_backup};
use self::session::State;
use crate::api::types::Alarm;
use crate::api::types::error::ApiError;
use crate::config::Etcd;
use crate::packages::Packages;
use crate::tasks::Tasks;

/// The first cluster version whose nodes all respect the locks.
const SINCE: u16 = 7;
/// How long a write waits for a session, for example while etcd elects a leader.
const SESSION_WAIT: Duration = Duration::from_secs(10);

/// This node's use of etcd as the store.
#[derive(Debug, Clone)]
pub(crate) struct EtcdStore {
    membership: Membership,
    /// `None` if `[store]` names no server.
    state: Option<watch::Receiver<State>>,
}

impl EtcdStore {
    pub(crate) fn start(etcd: Option<Etcd>, membership: &Membership, packages: &Packages, tasks: &Tasks) -> Self {
        let announce = announce(membership.clone(), etcd.is_some());
        tasks.spawn("the announcement of the store", async {
            announce.await;
            std::future::pending().await
        });
        let state = etcd.map(|etcd| {
            let (sender, receiver) = watch::channel(State::Connecting);
            let sessions = session::run(Arc::new(etcd), membership.clone(), packages.clone(), sender);
            tasks.spawn("the etcd store", sessions);
            receiver
        });
        Self {
            membership: membership.clone(),
            state,
        }
    }

    /// Excludes all other writers of the resources. Returns `None` if the cluster does not use etcd.
    pub(crate) async fn lock(&self, resources: BTreeSet<Resource>) -> Result<Option<Lock>, ApiError> {
        let Some(mut state) = self.state.clone() else {
            return self.check_unused().map(|()| None);
        };
        if self.is_cluster_too_old() {
            return Ok(None);
        }
        let deadline = Instant::now() + SESSION_WAIT;
        loop {
            let settled = timeout_at(deadline, state.wait_for(State::is_settled)).await;
            let session = match settled.ok().and_then(Result::ok).as_deref() {
                Some(State::Ready(session)) => session.clone(),
                Some(State::Unavailable(cause)) => return Err(unavailable(cause)),
                _ => return Err(unavailable("this node is still synchronizing with it")),
            };
            match Lock::acquire(session, &resources).await {
                Ok(lock) => return Ok(Some(lock)),
                Err(error @ LockError::Busy) => return Err(ApiError::try_again(error.to_string())),
                Err(LockError::SessionEnded(cause)) if Instant::now() >= deadline => return Err(unavailable(&cause)),
                Err(LockError::SessionEnded(_)) => {}
            }
        }
    }

    /// Waits until the replica has every write that etcd has.
    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        if self.state.is_some() {
            self.lock(BTreeSet::new()).await?;
        }
        Ok(())
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let is_too_old = self.is_cluster_too_old();
        let message = match &*self.state.as_ref()?.borrow() {
            _ if is_too_old => format!("writes bypass etcd until the cluster has version {SINCE}: finish the upgrade"),
            State::Unavailable(cause) => {
                format!("etcd is unavailable ({cause}): this node cannot change objects; check [store] and etcd")
            }
            State::Connecting | State::Ready(_) => return None,
        };
        let name = "store-unavailable".to_owned();
        Some(Alarm { name, message })
    }

    fn is_cluster_too_old(&self) -> bool {
        self.membership.upgrade().agreed < SINCE
    }

    /// A write without a lock could conflict with those of the nodes that use etcd.
    fn check_unused(&self) -> Result<(), ApiError> {
        let key = fact_key();
        let users: BTreeSet<_> = (self.membership).read(|replica| {
            replica
                .facts_with_key(&Scope::System, &key)
                .map(|it| it.origin)
                .collect()
        });
        if users.is_empty() {
            return Ok(());
        }
        let mut others = self
            .membership
            .members()
            .into_iter()
            .filter(|it| it.id != self.membership.id());
        match others.find(|it| users.contains(&it.id) && it.liveness != Liveness::Dead) {
            None => Ok(()),
            Some(user) => Err(ApiError::refused(format!(
                "node {} stores objects in etcd, but this node does not: send the request to that node, or make \
                 [store] the same on all nodes",
                user.record.name
            ))),
        }
    }
}

fn unavailable(cause: &str) -> ApiError {
    ApiError::try_again(format!("etcd is unavailable, so nothing was changed: {cause}"))
}

fn fact_key() -> Key {
    FactKind::EtcdStore.key("")
}

/// Tells the other nodes whether this one uses etcd.
async fn announce(membership: Membership, uses_etcd: bool) {
    let key = fact_key();
    while membership.read(|replica| replica.fact(&Scope::System, membership.id(), &key).is_some()) != uses_etcd {
        if membership.upgrade().agreed >= SINCE {
            let body = uses_etcd.then(|| Body {
                version: 1,
                bytes: Bytes::new(),
            });
            let write = FactWrite { key: key.clone(), body };
            if let Err(error) = membership.write_facts(Scope::System, vec![write]).await {
                tracing::warn!(%error, "cannot announce whether this node uses etcd");
            }
        }
        sleep(Duration::from_secs(1)).await;
    }
}
