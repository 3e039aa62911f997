//! This host's private WireGuard keys, which never leave the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use membership::id::NodeId;
use overlay::view::keys::PrivateKey;
use serde::{Deserialize, Serialize};

use crate::private_file;

const FILE: &str = "tunnel-keys.json";

/// What encryption needs to keep across a reboot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyFile {
    /// By epoch.
    pub(crate) keys: BTreeMap<u64, PrivateKey>,
    /// The hosts to which an encrypted tunnel has worked.
    pub(crate) confirmed: BTreeSet<NodeId>,
}

#[derive(Serialize, Deserialize)]
struct Content {
    node: NodeId,
    keys: BTreeMap<u64, [u8; 32]>,
    confirmed: BTreeSet<NodeId>,
}

impl KeyFile {
    /// Reads the file. New keys can replace any, so a damaged file or another node's counts as empty.
    pub(crate) fn read(data: &Path, node: NodeId) -> Self {
        let Ok(bytes) = fs::read(data.join(FILE)) else {
            return Self::default();
        };
        // The parser's error could quote a key.
        match serde_json::from_slice::<Content>(&bytes)
            .ok()
            .filter(|it| it.node == node)
        {
            Some(Content { keys, confirmed, .. }) => Self {
                keys: keys.into_iter().map(|(epoch, key)| (epoch, key.into())).collect(),
                confirmed,
            },
            None => {
                tracing::warn!("{FILE} is damaged or belongs to another node: making new tunnel keys");
                Self::default()
            }
        }
    }

    pub(crate) fn write(&self, data: &Path, node: NodeId) -> io::Result<()> {
        if self.keys.is_empty() {
            return Self::remove(data);
        }
        let content = Content {
            node,
            keys: self.keys.iter().map(|(epoch, key)| (*epoch, *key.expose())).collect(),
            confirmed: self.confirmed.clone(),
        };
        private_file::write(data, FILE, &serde_json::to_vec(&content)?)
    }

    pub(crate) fn remove(data: &Path) -> io::Result<()> {
        private_file::remove(data, FILE)
    }

    /// Keeps the keys of these epochs, and generates the missing ones.
    pub(crate) fn set_epochs(&mut self, epochs: &[u64]) {
        self.keys.retain(|epoch, _| epochs.contains(epoch));
        for epoch in epochs {
            self.keys
                .entry(*epoch)
                .or_insert_with(|| rand::random::<[u8; 32]>().into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn keys_are_private_and_belong_to_one_node() {
        let (folder, [node, other]) = (tempfile::tempdir().unwrap(), [1, 2].map(|it| NodeId::of_key(&[it; 32])));
        let (data, mut file) = (folder.path(), KeyFile::default());
        file.set_epochs(&[1, 2]);
        let second = file.keys[&2].clone();
        file.set_epochs(&[2, 3]);
        assert!(file.keys.keys().eq(&[2, 3]) && file.keys[&2] == second && file.keys[&3] != second);
        file.confirmed.insert(other);
        file.write(data, node).unwrap();
        assert_eq!(data.join(FILE).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(KeyFile::read(data, node), file);
        assert_eq!(KeyFile::read(data, other), KeyFile::default());
        fs::write(data.join(FILE), "{").unwrap();
        assert_eq!(KeyFile::read(data, node), KeyFile::default());
    }
}
