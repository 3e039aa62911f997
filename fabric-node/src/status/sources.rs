//! The sources of the status report.

use std::sync::Arc;

use membership::service::Membership;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::server::refusals::Refusals;
use crate::api::types::Alarm;
use crate::config::resolve::Addresses;
use crate::etcd_store::EtcdStore;
use crate::reconcile::Handle;
use crate::reconcile::paths::Paths;
use crate::reconcile::quarantine::Quarantine;
use crate::reconcile::views::ViewReader;

/// Handles to the parts of the daemon that the report reads.
#[derive(Debug)]
pub(crate) struct StatusSources {
    pub(crate) membership: Membership,
    pub(crate) views: ViewReader,
    pub(crate) reconcile: Handle,
    pub(crate) paths: Paths,
    pub(crate) addresses: Addresses,
    pub(crate) tunnel_port: u16,
    /// Clients that the TLS API refused.
    pub(crate) refusals: Arc<Refusals>,
    pub(crate) store: EtcdStore,
    /// Problems with discovery through etcd.
    pub(crate) discovery: watch::Receiver<Vec<Alarm>>,
    pub(crate) quarantine: Quarantine,
    pub(crate) started: Instant,
}
