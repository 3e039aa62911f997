//! The shared context for reading and writing objects.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use membership::service::Membership;
use tokio::time::Instant;

use crate::api::types::Progress;
use crate::context::Context;
use crate::etcd_store::EtcdStore;
use crate::reconcile::views::ViewReader;
use crate::write_lock::WriteLock;

/// Handles to the parts of the daemon that object operations use.
#[derive(Debug)]
pub(crate) struct ObjectStore {
    pub(crate) membership: Membership,
    pub(crate) views: ViewReader,
    pub(crate) context: Context,
    /// Held from checking a change until it is written.
    pub(crate) writes: Arc<WriteLock>,
    pub(crate) etcd: EtcdStore,
    pub(crate) progress: ApplyProgress,
    pub(crate) last_small_apply: Mutex<Option<Instant>>,
}

/// The progress of running applies, by the ID that their client chose.
#[derive(Debug, Default)]
pub(crate) struct ApplyProgress(Mutex<BTreeMap<u32, Progress>>);

impl ApplyProgress {
    pub(crate) fn get(&self, id: u32) -> Progress {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&id)
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn set(&self, id: Option<u32>, progress: Option<Progress>) {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|it, _| Some(*it) != id);
        running.extend(id.zip(progress));
    }
}
