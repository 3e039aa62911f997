//! Creates a cluster's initial store from a backup. The restored objects become writes of the first node.

use std::collections::BTreeMap;
use std::path::Path;

use super::SetupError;
use crate::id::Scope;
use crate::pki::identity::NodeKey;
use crate::record::hlc::Stamp;
use crate::record::signed::Signed;
use crate::record::{BATCH_RECORDS_MAX, Body, Dot, Intent, Key, VersionVector};
use crate::replica::{Change, IntentChange};
use crate::store::{Durable, Store, StoreError};

/// An object version from a backup. Several versions of one object are a conflict, which the restore preserves.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The object's scope.
    pub scope: Scope,
    /// The object's key.
    pub key: Key,
    /// Time of the original write.
    pub stamp: Stamp,
    /// Author of the original write.
    pub author: String,
    /// `None` deletes the object.
    pub body: Option<Body>,
}

impl From<StoreError> for SetupError {
    fn from(error: StoreError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Writes the objects to a new store, signed by this node, and syncs it. Deletes the store on failure.
pub(super) fn write(path: &Path, key: &NodeKey, objects: Vec<Restored>) -> Result<(), SetupError> {
    fill(path, key, objects).inspect_err(|_| {
        if let Err(error) = std::fs::remove_file(path) {
            tracing::warn!("{} could not be removed: {error}", path.display());
        }
    })
}

fn fill(path: &Path, key: &NodeKey, objects: Vec<Restored>) -> Result<(), SetupError> {
    let store = Store::open(path)?;
    store.set_owner(key.id())?;
    let mut counters: BTreeMap<Scope, u64> = BTreeMap::new();
    let mut changes: BTreeMap<Scope, Vec<Signed<Intent>>> = BTreeMap::new();
    for object in objects {
        let counter = counters.entry(object.scope.clone()).or_default();
        *counter += 1;
        let version = signed(key, object, *counter)?;
        changes.entry(version.value().scope.clone()).or_default().push(version);
    }
    for (scope, versions) in changes {
        for part in versions.chunks(BATCH_RECORDS_MAX) {
            let change = IntentChange {
                scope: scope.clone(),
                put: part.to_vec(),
                removed: Vec::new(),
            };
            store.commit(&[Change::Intents(change)], Durable::Later)?;
        }
    }
    Ok(store.flush()?)
}

/// Signs a restored version. Its context is empty, because the new cluster has no earlier writes.
fn signed(key: &NodeKey, object: Restored, counter: u64) -> Result<Signed<Intent>, SetupError> {
    let Restored {
        scope,
        key: of,
        stamp,
        author,
        body,
    } = object;
    let what = format!("{of} in {scope}");
    let intent = Intent {
        scope,
        key: of,
        dot: Dot {
            writer: key.id(),
            counter,
        },
        context: VersionVector::default(),
        stamp,
        author: author.into(),
        body,
    };
    Signed::sign(intent, key).map_err(|error| SetupError::Other(format!("{what} cannot be restored: {error}")))
}
