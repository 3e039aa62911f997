//! The handle through which other tasks read the applied state and query the reconciler. Every query has a timeout.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use datapath::{AppliedEncryption, Datapath, FailMode, FunctionError, FunctionHook, LoadedFunction};
use datapath::{PathState, PathVerdict};
use membership::id::Label;
use membership::id::NodeId;
use membership::service::{Liveness, Membership};
use overlay::fact::Binding;
use tokio::sync::{mpsc, oneshot, watch};

use super::applied::AppliedState;
use super::directory::Directory;
use super::health::Unreachable;
use super::paths::Paths;
use crate::api::types::error::ApiError;

/// Timeout of a query. The reconciler may be in the middle of applying a domain.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

const LIVENESS_POLL: Duration = Duration::from_millis(500);

/// A message to the reconciler.
pub(super) enum Query {
    Run(Box<dyn FnOnce(&mut Datapath) + Send>),
    Status(oneshot::Sender<datapath::Status>),
    Check(Label, Label, Binding, oneshot::Sender<Result<Option<String>, String>>),
    Functions(oneshot::Sender<Result<Vec<LoadedFunction>, FunctionError>>),
    LoadFunction(FunctionFile, oneshot::Sender<Result<LoadedFunction, FunctionError>>),
    RemoveFunction(Label, Label, oneshot::Sender<Result<(), FunctionError>>),
    Unreachable(Unreachable),
    RotateKeys(oneshot::Sender<Result<(), ApiError>>),
}

/// A function to be loaded.
#[derive(Debug)]
pub(crate) struct FunctionFile {
    pub(crate) domain: Label,
    pub(crate) name: Label,
    pub(crate) hook: FunctionHook,
    pub(crate) fail: FailMode,
    pub(crate) path: PathBuf,
}

/// A cloneable handle to the reconciler task.
#[derive(Debug, Clone)]
pub(crate) struct Handle {
    pub(super) queries: mpsc::Sender<Query>,
    pub(super) applied: watch::Receiver<AppliedState>,
    pub(super) encryption: watch::Receiver<Option<AppliedEncryption>>,
    pub(super) passes_started: Arc<AtomicU64>,
    pub(crate) directory: Directory,
}

/// Why a query failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QueryError {
    /// The reconciler's queue is full, or it did not reply in time.
    #[error("the datapath is busy")]
    Busy,
    /// The datapath returned an error.
    #[error("cannot query the datapath: {0}")]
    Datapath(String),
}

impl Handle {
    /// Subscribes to the applied state.
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedState> {
        self.applied.clone()
    }

    /// The state of the encrypted tunnels; `None` if this host does not use encryption.
    pub(crate) fn encryption(&self) -> Option<AppliedEncryption> {
        self.encryption.borrow().clone()
    }

    pub(crate) async fn rotate_keys(&self) -> Result<(), ApiError> {
        self.query(Query::RotateKeys).await?
    }

    /// The number of reconcile passes started so far.
    pub(crate) fn passes_started(&self) -> u64 {
        self.passes_started.load(Ordering::SeqCst)
    }

    /// Runs a closure in the reconciler task, between two of its jobs.
    pub(crate) async fn with_datapath<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Datapath) -> Result<T, datapath::Error> + Send + 'static,
    ) -> Result<T, QueryError> {
        let answer = self.query(|to| Query::Run(Box::new(|datapath| drop(to.send(run(datapath))))));
        answer.await?.map_err(|error| QueryError::Datapath(error.to_string()))
    }

    /// The drop counters.
    pub(crate) async fn drops(&self) -> Result<Vec<datapath::DropCount>, QueryError> {
        self.with_datapath(|datapath| datapath.drops()).await
    }

    /// The counters of audit rules.
    pub(crate) async fn audits(&self) -> Result<Vec<datapath::AuditCount>, QueryError> {
        self.with_datapath(|datapath| datapath.audits()).await
    }

    /// The status of the datapath. A reply also shows that the reconciler is alive.
    pub(crate) async fn status(&self) -> Result<datapath::Status, QueryError> {
        self.query(Query::Status).await
    }

    /// Checks whether an endpoint could be attached with this binding, and returns the reason if not.
    pub(crate) async fn check_binding(
        &self,
        domain: &Label,
        endpoint: &Label,
        binding: &Binding,
    ) -> Result<Option<String>, QueryError> {
        let (domain, endpoint, binding) = (domain.clone(), endpoint.clone(), binding.clone());
        self.query(|answer| Query::Check(domain, endpoint, binding, answer))
            .await?
            .map_err(QueryError::Datapath)
    }

    /// The functions loaded on this host.
    pub(crate) async fn functions(&self) -> Result<Result<Vec<LoadedFunction>, FunctionError>, QueryError> {
        self.query(Query::Functions).await
    }

    pub(crate) async fn load_function(
        &self,
        file: FunctionFile,
    ) -> Result<Result<LoadedFunction, FunctionError>, QueryError> {
        self.query(|answer| Query::LoadFunction(file, answer)).await
    }

    pub(crate) async fn remove_function(
        &self,
        domain: Label,
        name: Label,
    ) -> Result<Result<(), FunctionError>, QueryError> {
        self.query(|answer| Query::RemoveFunction(domain, name, answer)).await
    }

    async fn query<T>(&self, question: impl FnOnce(oneshot::Sender<T>) -> Query) -> Result<T, QueryError> {
        let (sender, answer) = oneshot::channel();
        self.queries.try_send(question(sender)).map_err(|_| QueryError::Busy)?;
        match tokio::time::timeout(QUERY_TIMEOUT, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) | Err(_) => Err(QueryError::Busy),
        }
    }

    /// Notifies the reconciler whenever the set of unreachable hosts changes.
    pub(crate) async fn watch_paths(self, mut paths: Paths, membership: Membership) {
        let mut last_sent = Unreachable::default();
        // Poll as well: gossip may declare a host dead at any time after its path went down.
        while tokio::time::timeout(LIVENESS_POLL, paths.changed()).await != Ok(false) {
            let is_down = |(host, path): (&NodeId, &PathState)| (path.verdict == PathVerdict::Down).then_some(*host);
            let mut now = Unreachable {
                down: paths.clear.borrow().iter().filter_map(is_down).collect(),
                encrypted_down: paths.encrypted.borrow().iter().filter_map(is_down).collect(),
                lost: BTreeSet::new(),
            };
            let down = &now.down | &now.encrypted_down;
            if !down.is_empty() && membership.may_act_on_liveness() {
                let dead = membership
                    .members()
                    .into_iter()
                    .filter(|it| it.liveness == Liveness::Dead);
                now.lost = dead.map(|it| it.id).filter(|it| down.contains(it)).collect();
            }
            if now != last_sent && self.queries.send(Query::Unreachable(now.clone())).await.is_ok() {
                last_sent = now;
            }
        }
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Busy => Self::try_again(error.to_string()),
            QueryError::Datapath(_) => Self::internal(error.to_string()),
        }
    }
}
