//! The shared context for attaching endpoints and managing their addresses.

use std::sync::Arc;

use membership::service::Membership;
use overlay::view::workload::SINCE;

use super::precopy::Precopies;
use crate::api::types::error::ApiError;
use crate::context::Context;
use crate::reconcile::quarantine::Quarantine;
use crate::reconcile::views::ViewReader;
use crate::retained::Retained;
use crate::write_lock::WriteLock;

/// Handles to the parts of the daemon that endpoint operations use.
#[derive(Debug)]
pub(crate) struct LocalEndpoints {
    pub(crate) membership: Membership,
    pub(crate) views: ViewReader,
    pub(crate) context: Context,
    /// Held from validating a change until the change is written, so that nothing intervenes.
    pub(crate) writes: Arc<WriteLock>,
    pub(crate) quarantine: Quarantine,
    pub(crate) retained: Retained,
    pub(crate) precopies: Precopies,
}

impl LocalEndpoints {
    /// Fails unless the cluster version supports live migration: standby ports, learned addresses and conntrack
    /// transfer.
    pub(crate) fn require_workload_facts(&self) -> Result<(), ApiError> {
        self.require_version(SINCE)
    }

    pub(crate) fn require_version(&self, since: u16) -> Result<(), ApiError> {
        match self.membership.upgrade().agreed {
            agreed if agreed >= since => Ok(()),
            agreed => Err(ApiError::refused(format!(
                "this needs cluster version {since}, but the cluster is at {agreed}; see `fabricctl cluster upgrade`"
            ))),
        }
    }
}
