//! The state that the reconciler's jobs share, and the jobs that concern the whole host.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use datapath::{ServiceSender, SharedDatapath};
use membership::service::Membership;
use overlay::name::DomainName;
use tokio::sync::{mpsc, oneshot, watch};

use super::applied::AppliedState;
use super::directory::Directory;
use super::domain::DomainState;
use super::encryption::Encryptor;
use super::health::Reachability;
use super::local_ids::LocalIdsByDomain;
use super::paths::ProbeTargets;
use super::quarantine::Quarantine;
use super::queue::Job;
use super::roster::Rosters;
use super::views::ViewReader;
use super::vtep;
use crate::config::resolve::Addresses;
use crate::metrics::WorkMetrics;
use crate::retained::Retained;

const APPLIANCE_PROBE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Host {
    pub(super) membership: Membership,
    pub(super) views: ViewReader,
    pub(super) datapath: SharedDatapath,
    pub(super) sender: Arc<ServiceSender>,
    pub(super) paths: ProbeTargets,
    pub(super) addresses: Addresses,
    pub(super) tunnel_port: u16,
    /// Lock it before the datapath.
    pub(super) encryptor: tokio::sync::Mutex<Encryptor>,
    pub(super) reachability: Mutex<Reachability>,
    pub(super) directory: Directory,
    pub(super) local_ids: LocalIdsByDomain,
    pub(super) rosters: Rosters,
    pub(super) applied: watch::Sender<AppliedState>,
    pub(super) passes_started: AtomicU64,
    pub(super) metrics: WorkMetrics,
    pub(super) quarantine: Quarantine,
    pub(super) retained: Retained,
    pub(super) requests: mpsc::UnboundedSender<Request>,
}

/// A message to the scheduler.
#[derive(Debug)]
pub(super) enum Request {
    Run(Job),
    /// Compiles a domain in full, at a limited rate.
    Recompile(DomainName),
    /// Checks the ports and tables of all domains. These are the installed ones.
    CheckAll(Vec<DomainName>),
    /// It is answered unless a job hangs.
    Ping(oneshot::Sender<()>),
}

/// On success, the delay after which the job must run again.
pub(super) type JobResult = Result<Option<Duration>, String>;

impl Host {
    pub(super) fn request(&self, request: Request) {
        let _stopped = self.requests.send(request);
    }

    /// Only the job of a domain uses `state`.
    pub(super) async fn run_job(&self, job: &Job, state: &mut DomainState) -> JobResult {
        match job {
            Job::Vtep => vtep::publish(
                &self.membership,
                &self.views,
                &self.datapath,
                &self.addresses,
                self.tunnel_port,
            )
            .await
            .map_err(|error| error.to_string()),
            Job::Cutover => self.cut_over().await.map(|()| None).map_err(|error| error.to_string()),
            Job::Encryption => Ok(self.encryptor.lock().await.reconcile(self).await),
            Job::Health => {
                if self.program_all_health().await.is_err() {
                    self.request(Request::CheckAll(Vec::new()));
                }
                Ok(None)
            }
            Job::Domain(domain) => self.reconcile_domain(domain, state).await,
        }
    }

    async fn cut_over(&self) -> Result<(), datapath::Error> {
        let without: BTreeSet<_> = self.applied.borrow().unapplied.clone();
        if !without.is_empty() {
            tracing::error!(
                ?without,
                "the datapath upgrade timed out waiting for these domains; their traffic is not forwarded here until \
                 they are programmed"
            );
        }
        self.datapath.lock().await.take_over()
    }

    /// Handles the kernel's events and the datapath's periodic work. It never returns.
    pub(super) async fn follow_kernel(&self) {
        let events = async {
            loop {
                let mut datapath = self.datapath.lock().await;
                if datapath.handle_events().await {
                    self.request(Request::CheckAll(datapath.domains()));
                }
                for domain in datapath.take_evpn_changes() {
                    self.request(Request::Recompile(domain));
                }
                let wakeup = datapath.wakeup();
                drop(datapath);
                wakeup.await;
            }
        };
        tokio::join!(events, self.probe_appliances());
    }

    async fn probe_appliances(&self) {
        let mut applied = self.applied.subscribe();
        loop {
            let mut datapath = self.datapath.lock().await;
            let has_appliances = datapath.has_appliances();
            if has_appliances && let Err(error) = datapath.probe_appliances() {
                tracing::warn!(%error, "cannot probe appliances");
            }
            drop(datapath);
            tokio::time::sleep(APPLIANCE_PROBE_INTERVAL).await;
            if !has_appliances {
                let _always_open = applied.changed().await;
            }
        }
    }
}
