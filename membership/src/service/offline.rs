//! Identifies, locks and deletes a data directory while no daemon runs.

use std::path::Path;

use super::StartError;
use crate::id::NodeId;
use crate::store::data_dir::DataDir;
use crate::store::{Store, StoreError};

/// The ID of the node that owns a data directory. Needs neither its key nor its store.
pub fn node_of(data: &Path) -> Result<NodeId, StartError> {
    DataDir::at(data)
        .node_id()?
        .ok_or_else(|| StartError::NoNode(data.to_owned()))
}

/// Fails if a file other than the store would keep the node from starting.
pub fn check_files(data: &Path) -> Result<(), StartError> {
    Ok(DataDir::at(data).verified_node().map(drop)?)
}

/// Describes the damage to the store of a stopped node, if there is any.
#[must_use]
pub fn store_damage(data: &Path) -> Option<String> {
    let data_dir = DataDir::at(data);
    let manifest = data_dir.manifest().ok()?.filter(|manifest| manifest.has_store)?;
    let is_lost = data_dir.is_store_lost(&manifest).ok()?;
    let damage = is_lost
        .then(|| "it is missing or empty".to_owned())
        .or_else(|| Store::find_damage(&data_dir.store()))?;
    Some(format!("{} is damaged: {damage}", data_dir.store().display()))
}

/// A lock that prevents a daemon from starting in a data directory.
#[derive(Debug)]
pub struct DataDirLock(#[expect(dead_code, reason = "dropping it releases the lock")] Option<Store>);

/// Locks a data directory, failing if a daemon runs in it. Does not create a missing store. A store that cannot be
/// opened counts as unused.
pub fn lock_data_dir(data: &Path) -> Result<DataDirLock, StartError> {
    let path = DataDir::at(data).store();
    if !path.exists() || Store::find_damage(&path).is_some() {
        return Ok(DataDirLock(None));
    }
    match Store::open_existing(&path) {
        Ok(store) => Ok(DataDirLock(Some(store))),
        Err(StoreError::InUse(_)) => Err(StartError::InUse(data.to_owned())),
        Err(error) => {
            tracing::warn!("the store could not be opened: {error}");
            Ok(DataDirLock(None))
        }
    }
}

/// Deletes the node's key, certificate and store from a locked data directory.
pub fn delete_node(data: &Path, hold: DataDirLock) -> Result<(), StartError> {
    // Linux can unlink open files, but closing first keeps the store consistent until it is deleted.
    drop(hold);
    Ok(DataDir::at(data).delete_node()?)
}

/// Whether the node has set a damaged store aside, and has not fetched its records yet.
#[must_use]
pub fn is_store_incomplete(data: &Path) -> bool {
    DataDir::at(data).is_store_incomplete()
}
