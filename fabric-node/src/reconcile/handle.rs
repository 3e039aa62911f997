//! The handle through which other tasks read the applied state and query the reconciler. Every query has a timeout.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use datapath::{AppliedEncryption, Datapath, DnsAnswers, FailMode, FunctionError, FunctionHook, LoadedFunction};
use datapath::{Exporter, PathState, PathVerdict, Reader};
use membership::id::Label;
use membership::id::NodeId;
use membership::service::{Liveness, Membership};
use overlay::fact::Binding;
use tokio::sync::{oneshot, watch};

use super::applied::AppliedState;
use super::directory::Directory;
use super::gateways::GatewayState;
use super::health::Unreachable;
use super::host::{Host, Request};
use super::local_ids::LocalIdsByDomain;
use super::paths::Paths;
use super::queue::Job;
use super::roster::Rosters;
use crate::api::types::error::ApiError;
use crate::blocking::blocking;
use crate::locks::{Shared, lock};

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

const LIVENESS_POLL: Duration = Duration::from_millis(500);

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
    pub(super) host: Arc<Host>,
    pub(super) reader: Reader,
    pub(super) encryption: watch::Receiver<Option<AppliedEncryption>>,
    pub(crate) directory: Directory,
    pub(crate) local_ids: LocalIdsByDomain,
    pub(crate) rosters: Rosters,
    pub(crate) dns: Arc<DnsAnswers>,
    pub(crate) gateways: Shared<GatewayState>,
}

/// Why a query failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QueryError {
    /// The query timed out.
    #[error("the datapath is busy")]
    Busy,
    /// The datapath returned an error.
    #[error("cannot query the datapath: {0}")]
    Datapath(String),
}

impl Handle {
    /// Subscribes to the applied state.
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedState> {
        self.host.applied.subscribe()
    }

    /// The state of the encrypted tunnels; `None` if this host does not use encryption.
    pub(crate) fn encryption(&self) -> Option<AppliedEncryption> {
        self.encryption.borrow().clone()
    }

    pub(crate) async fn rotate_keys(&self) -> Result<(), ApiError> {
        in_time(self.host.encryptor.lock()).await?.rotate_keys(&self.host).await
    }

    /// The number of reconcile passes started so far.
    pub(crate) fn passes_started(&self) -> u64 {
        self.host.passes_started.load(Ordering::SeqCst)
    }

    /// Runs brief work in a turn at the datapath.
    pub(crate) async fn with_datapath<T>(
        &self,
        work: impl FnOnce(&mut Datapath) -> Result<T, datapath::Error>,
    ) -> Result<T, QueryError> {
        let mut datapath = in_time(self.host.datapath.lock()).await?;
        Ok(blocking(|| work(&mut datapath))?)
    }

    /// Reads the status or counters, without a turn.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Reader) -> Result<T, datapath::Error>) -> Result<T, QueryError> {
        Ok(blocking(|| read(&self.reader))?)
    }

    /// Exports connection state. Only opening the maps takes a turn.
    pub(crate) async fn export<T>(
        &self,
        domain: Option<&Label>,
        export: impl FnOnce(&Exporter) -> Result<T, datapath::Error>,
    ) -> Result<T, QueryError> {
        let exporter = in_time(self.host.datapath.lock()).await?.exporter(domain);
        Ok(blocking(|| export(&exporter))?)
    }

    /// Whether the scheduler, its jobs and the datapath all make progress.
    pub(crate) async fn is_alive(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        self.host.request(Request::Ping(reply));
        in_time(answer).await == Ok(Ok(())) && in_time(self.host.datapath.lock()).await.is_ok()
    }

    /// Checks whether an endpoint could be attached with this binding, and returns the reason if not.
    pub(crate) async fn check_binding(
        &self,
        domain: &Label,
        endpoint: &Label,
        binding: &Binding,
    ) -> Result<Option<String>, QueryError> {
        let check = in_time(self.host.datapath.lock())
            .await?
            .check(domain, endpoint, binding);
        Ok(in_time(check).await??)
    }

    /// The functions loaded on this host.
    pub(crate) async fn functions(&self) -> Result<Result<Vec<LoadedFunction>, FunctionError>, QueryError> {
        self.with_datapath(|datapath| Ok(datapath.functions())).await
    }

    pub(crate) async fn load_function(
        &self,
        file: FunctionFile,
    ) -> Result<Result<LoadedFunction, FunctionError>, QueryError> {
        let FunctionFile {
            domain,
            name,
            hook,
            fail,
            path,
        } = &file;
        // A host installs nothing for a domain in which it has had neither a port nor a gateway.
        let is_idle = self.host.views.is_compiled(domain) && self.directory.edge(domain).is_none();
        let load = |datapath: &mut Datapath| {
            if is_idle {
                datapath.reserve_domain(domain)?;
                self.host.request(Request::Recompile(domain.clone()));
            }
            Ok(datapath.load_function(domain, name, *hook, path, *fail))
        };
        self.with_datapath(load).await
    }

    pub(crate) async fn remove_function(
        &self,
        domain: Label,
        name: Label,
    ) -> Result<Result<(), FunctionError>, QueryError> {
        self.with_datapath(|datapath| Ok(datapath.remove_function(&domain, &name)))
            .await
    }

    /// Notifies the reconciler whenever the set of unreachable hosts changes.
    pub(crate) async fn watch_paths(self, mut paths: Paths, membership: Membership) {
        let mut last_sent = Unreachable::default();
        // Poll as well: gossip may declare a host dead at any time after its path went down.
        while tokio::time::timeout_at(membership::timer::deadline(LIVENESS_POLL), paths.changed()).await != Ok(false) {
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
                    .filter(|member| member.liveness == Liveness::Dead);
                now.lost = dead
                    .map(|member| member.id)
                    .filter(|host| down.contains(host))
                    .collect();
            }
            if now != last_sent {
                lock(&self.host.reachability).unreachable = now.clone();
                self.host.request(Request::Run(Job::Health));
                last_sent = now;
            }
        }
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> Result<T, QueryError> {
    tokio::time::timeout(QUERY_TIMEOUT, work)
        .await
        .map_err(|_| QueryError::Busy)
}

impl From<datapath::Error> for QueryError {
    fn from(error: datapath::Error) -> Self {
        Self::Datapath(error.to_string())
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
