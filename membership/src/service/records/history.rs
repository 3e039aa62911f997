//! Reads earlier versions of objects.

use crate::id::Scope;
use crate::record::Intent;
use crate::record::signed::Signed;
use crate::service::Membership;
use crate::service::shared::disk::DiskError;

/// Failure to read the history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// Reading the store failed.
    #[error("the store could not be read: {0}")]
    Store(String),
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Closed,
}

impl Membership {
    /// The current and past versions of a scope's objects, in no particular order. Beyond [`HISTORY_VERSIONS_MAX`]
    /// versions or [`HISTORY_BYTES_MAX`] bytes per scope, those replaced earliest are dropped. Versions that were
    /// replaced before they reached this node are missing.
    ///
    /// [`HISTORY_VERSIONS_MAX`]: crate::store::HISTORY_VERSIONS_MAX
    /// [`HISTORY_BYTES_MAX`]: crate::store::HISTORY_BYTES_MAX
    pub async fn history(&self, scope: &Scope) -> Result<Vec<Signed<Intent>>, HistoryError> {
        let of = scope.clone();
        let kept = self.0.state.disk.run(move |store| store.history(&of)).await;
        let mut versions = kept.map_err(|error| match error {
            DiskError::Store(why) => HistoryError::Store(why),
            DiskError::Closed => HistoryError::Closed,
        })?;
        // Recently merged versions may not be on disk yet.
        versions.extend(self.read(|replica| {
            let held = replica.intents(scope).flat_map(|(_, siblings)| siblings.versions());
            held.cloned().collect::<Vec<_>>()
        }));
        Ok(versions)
    }
}
