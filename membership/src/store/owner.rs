//! Records which node owns the store, to detect a file restored from another node.

use super::{Store, StoreError};
use crate::id::NodeId;

const TABLE: &str = "owner";
const NODE: &[u8] = b"node";

impl Store {
    /// The node that owns the store. `None` for stores created by earlier releases.
    pub(crate) fn owner(&self) -> Result<Option<NodeId>, StoreError> {
        let owner = self.get(TABLE, NODE)?;
        let owner = owner.map(|owner| String::from_utf8_lossy(&owner).parse());
        owner.transpose().map_err(|error| StoreError::identifier(&error))
    }

    /// Records the owner. Durable when this returns.
    pub(crate) fn set_owner(&self, node: NodeId) -> Result<(), StoreError> {
        self.put(TABLE, NODE, node.as_str().as_bytes())
    }
}
