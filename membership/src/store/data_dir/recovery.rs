//! The files with which a node finds its peers and its records again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fs, io};

use super::{DataDir, DataDirError};
use crate::id::NodeId;

const LOST: &str = "lost.bin";
const SEEDS: &str = "seeds.bin";
const DAMAGED_STORE: &str = "store.redb.damaged";
const STORE_INCOMPLETE: &str = "store.incomplete";
pub(super) const FILES: [&str; 4] = [LOST, SEEDS, DAMAGED_STORE, STORE_INCOMPLETE];

impl DataDir {
    /// The addresses from the last token that this member was given.
    pub(crate) fn seeds(&self) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        self.addresses(SEEDS)
    }

    /// The last addresses of the nodes that this node's recovery removed.
    pub(crate) fn lost_nodes(&self) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        self.addresses(LOST)
    }

    pub(crate) fn store_lost_nodes(&self, nodes: &BTreeMap<NodeId, Vec<SocketAddr>>) -> Result<(), DataDirError> {
        self.write(
            LOST,
            &postcard::to_stdvec(nodes).map_err(|error| self.damaged(LOST, error))?,
        )
    }

    fn addresses(&self, name: &str) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        let bytes = self.read(name).ok().flatten();
        bytes
            .and_then(|bytes| postcard::from_bytes(&bytes).ok())
            .unwrap_or_default()
    }

    pub(crate) fn store_seeds(&self, node: NodeId, addresses: &[SocketAddr]) -> Result<(), DataDirError> {
        let bytes = postcard::to_stdvec(&BTreeMap::from([(node, addresses)]));
        self.write(SEEDS, &bytes.map_err(|error| self.damaged(SEEDS, error))?)
    }

    pub(crate) fn damaged_store(&self) -> PathBuf {
        self.0.join(DAMAGED_STORE)
    }

    /// Makes room for a new store, which counts as incomplete.
    pub(crate) fn set_store_aside(&self) -> Result<(), DataDirError> {
        match fs::rename(self.store(), self.damaged_store()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DataDirError::Io(self.store(), error)),
            _ => self.write(STORE_INCOMPLETE, &[]),
        }
    }

    pub(crate) fn is_store_incomplete(&self) -> bool {
        self.0.join(STORE_INCOMPLETE).exists()
    }

    pub(crate) fn mark_store_complete(&self) -> Result<(), DataDirError> {
        self.remove(STORE_INCOMPLETE)
    }
}
