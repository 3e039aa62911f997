//! The files of a data directory, their permissions and how they are written.
//!
//! A directory contains a node once it has `node.json`. That file is written last, so that a crash during setup leaves
//! no partial node. [`authorities`] manages the CA files.
//!
//! | file | content |
//! |---|---|
//! | `node.json` | [`Manifest`]: the identities of the node, its cluster and its machine |
//! | `node.key` | the node's key, PKCS#8 PEM |
//! | `node.der` | its certificate |
//! | `api.bin` | the certificate of its API, with the names that it is for |
//! | `bootstrap.bin` | [`Bootstrap`]: the cluster and its nodes, for a start with an empty store |
//! | `seeds.bin` | the addresses from the last token that a member was given |
//! | `lost.bin` | the addresses of the nodes that this node's recovery removed |
//! | `authority.key`, `authority.der` | the cluster's CA, on anchors only |
//! | `authority-2.key`, `authority-2.der` | a further CA, during and after a rotation; up to 9 slots |
//! | `authority.for`, `authority-2.for` | the anchors and roots that a CA prepared for a rotation is bound to |
//! | `generation` | the gossip generation of the last start |
//! | `store.redb` | the records |
//! | `store.redb.damaged`, `store.incomplete` | a store that was set aside; a marker until its replacement has the records |
//! | `setup.lock` | locked while `init` or `join` runs |
//! | `settings.toml` | the flags given to `init` or `join`; managed by the daemon |

mod authorities;
mod recovery;

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub(crate) use self::authorities::AuthorityFiles;
use self::authorities::CA_SLOTS;
use crate::consensus::config_change::StoredChain;
use crate::id::{ClusterId, Label, NodeId};
use crate::pki::Leaf;
use crate::pki::identity::{KeyError, NodeKey};
use crate::record::node::{Cluster, NodeRecord};

/// The version of the directory layout.
const FORMAT: u32 = 1;
/// Maximum size of a file that is read into memory.
const FILE_MAX: u64 = 16 * 1024 * 1024;

const MANIFEST: &str = "node.json";
const KEY: &str = "node.key";
const CERTIFICATE: &str = "node.der";
const API_CERTIFICATE: &str = "api.bin";
const BOOTSTRAP: &str = "bootstrap.bin";
const GENERATION: &str = "generation";
const STORE: &str = "store.redb";
const LOCK: &str = "setup.lock";

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirError {
    /// An I/O error.
    #[error("{0}: {1}")]
    Io(PathBuf, #[source] io::Error),
    /// A file is missing or corrupt.
    #[error("{0} is damaged: {1}")]
    Damaged(PathBuf, String),
    /// The directory was created by an incompatible software version.
    #[error("{0} has format {1}, this version reads {FORMAT}; run the version that made it")]
    Format(PathBuf, u32),
    /// A key cannot be encoded or parsed.
    #[error("{0}: {1}")]
    Key(PathBuf, #[source] KeyError),
    /// Another setup is running in this directory.
    #[error("another `init` or `join` is running in {0}; wait for it")]
    Busy(PathBuf),
    /// All CA slots are in use.
    #[error(
        "{0} holds {CA_SLOTS} authorities already; untrusted ones are deleted when a CA rotation finishes or is aborted"
    )]
    Full(PathBuf),
    /// The directory has the store or the key of a previous node.
    #[error("{0} has a node's files but no node.json: restore that file, or move the whole directory away")]
    Leftover(PathBuf),
}

/// Identifies the node that a data directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) node: NodeId,
    pub(crate) name: Label,
    pub(crate) cluster: ClusterId,
    /// The cluster's name at the time of setup.
    pub(crate) cluster_name: Label,
    /// Hash of the machine ID, if the machine has one.
    pub(crate) machine: Option<String>,
    /// Whether a store was created. If so, the node must not start without it.
    #[serde(default)]
    pub(crate) has_store: bool,
}

impl Manifest {
    /// Creates the manifest of a new node. `machine` is the hash of the machine ID.
    pub(crate) fn new(node: NodeId, name: Label, cluster: &Cluster, machine: Option<String>) -> Self {
        Self {
            format: FORMAT,
            node,
            name,
            cluster: cluster.id,
            cluster_name: cluster.name.clone(),
            machine,
            has_store: false,
        }
    }
}

/// The cluster state that a node starts from before it contacts a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bootstrap {
    /// The cluster record.
    pub(crate) cluster: Cluster,
    /// The members.
    pub(crate) nodes: Vec<(NodeId, NodeRecord)>,
    /// The chain of configuration changes. `None` on the first node of a cluster created by an older release.
    pub(crate) decrees: Option<StoredChain>,
}

/// The legacy format of [`Bootstrap`], which lacks the chain of cluster configuration changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyBootstrap {
    cluster: Cluster,
    nodes: Vec<(NodeId, NodeRecord)>,
}

impl From<LegacyBootstrap> for Bootstrap {
    fn from(LegacyBootstrap { cluster, nodes }: LegacyBootstrap) -> Self {
        Self {
            cluster,
            nodes,
            decrees: None,
        }
    }
}

/// A node's persistent state outside the store.
#[derive(Debug)]
pub(crate) struct NodeFiles {
    pub(crate) manifest: Manifest,
    pub(crate) key: NodeKey,
    pub(crate) certificate: Bytes,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) authorities: Vec<AuthorityFiles>,
}

/// An exclusive lock held during setup. The kernel releases it when the process exits.
#[derive(Debug)]
pub(crate) struct SetupLock(#[expect(dead_code, reason = "closing it frees the lock")] File);

/// A data directory.
#[derive(Debug, Clone)]
pub(crate) struct DataDir(PathBuf);

impl DataDir {
    /// Refers to the directory at `path`, which need not exist.
    pub(crate) fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Reads the manifest; `None` if the directory has no node.
    pub(crate) fn manifest(&self) -> Result<Option<Manifest>, DataDirError> {
        let Some(bytes) = self.read(MANIFEST)? else {
            return Ok(None);
        };
        let manifest: Manifest = serde_json::from_slice(&bytes).map_err(|error| self.damaged(MANIFEST, error))?;
        match manifest.format {
            FORMAT => Ok(Some(manifest)),
            other => Err(DataDirError::Format(self.0.join(MANIFEST), other)),
        }
    }

    /// Reads all of the node's files except the store; `None` if the directory has no node.
    pub(crate) fn node(&self) -> Result<Option<NodeFiles>, DataDirError> {
        let Some(manifest) = self.manifest()? else {
            return Ok(None);
        };
        let key = self.key(KEY)?.ok_or_else(|| self.damaged(KEY, "it is missing"))?;
        if key.id() != manifest.node {
            return Err(self.damaged(
                KEY,
                format!("it is the key of node {}, not of {}", key.id(), manifest.node),
            ));
        }
        Ok(Some(NodeFiles {
            manifest,
            key,
            certificate: self.required(CERTIFICATE)?,
            bootstrap: self.bootstrap()?,
            authorities: self.authorities()?,
        }))
    }

    /// Like [`Self::node`], but also parses the certificate.
    pub(crate) fn verified_node(&self) -> Result<Option<NodeFiles>, DataDirError> {
        let files = self.node()?;
        if let Some(files) = &files {
            Leaf::parse(&files.certificate).map_err(|error| self.damaged(CERTIFICATE, error))?;
        }
        Ok(files)
    }

    /// The node's ID, from its key if the manifest is damaged.
    pub(crate) fn node_id(&self) -> Result<Option<NodeId>, DataDirError> {
        match self.manifest() {
            Err(error @ DataDirError::Damaged(..)) => Ok(Some(self.key(KEY)?.ok_or(error)?.id())),
            manifest => Ok(manifest?.map(|manifest| manifest.node)),
        }
    }

    /// Reads the saved cluster state.
    pub(crate) fn bootstrap(&self) -> Result<Bootstrap, DataDirError> {
        let bytes = self.required(BOOTSTRAP)?;
        let unchained = || postcard::from_bytes::<LegacyBootstrap>(&bytes).map(Bootstrap::from);
        let read = postcard::from_bytes(&bytes).or_else(|_| unchained());
        read.map_err(|error| self.damaged(BOOTSTRAP, error))
    }

    /// Whether the manifest records a store, but its file is missing or empty.
    pub(crate) fn is_store_lost(&self, manifest: &Manifest) -> Result<bool, DataDirError> {
        match fs::metadata(self.store()) {
            _ if !manifest.has_store => Ok(false),
            Ok(metadata) => Ok(metadata.len() == 0),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(DataDirError::Io(self.store(), error)),
        }
    }

    /// Records in the manifest that the store exists.
    pub(crate) fn mark_store_created(&self, manifest: &Manifest) -> Result<(), DataDirError> {
        if manifest.has_store {
            return Ok(());
        }
        self.write_manifest(&Manifest {
            has_store: true,
            ..manifest.clone()
        })
    }

    pub(crate) fn api_certificate(&self) -> Option<Vec<u8>> {
        self.read(API_CERTIFICATE).ok()?
    }

    pub(crate) fn store_api_certificate(&self, content: &[u8]) -> Result<(), DataDirError> {
        self.write(API_CERTIFICATE, content)
    }

    /// Replaces the node's certificate.
    pub(crate) fn store_certificate(&self, certificate: &[u8]) -> Result<(), DataDirError> {
        self.write(CERTIFICATE, certificate)
    }

    /// Writes a new node's files, `node.json` last. If `has_store` is set, the store comes from
    /// [`Self::temp_store_path`].
    pub(crate) fn create_node(&self, files: &NodeFiles) -> Result<(), DataDirError> {
        self.write_key(KEY, &files.key)?;
        self.write(CERTIFICATE, &files.certificate)?;
        self.store_bootstrap(&files.bootstrap)?;
        // An interrupted `init` may have left an unused CA.
        self.drop_authorities()?;
        for authority in &files.authorities {
            self.store_authority(authority)?;
        }
        if files.manifest.has_store {
            let io = |error| DataDirError::Io(self.store(), error);
            fs::rename(self.temp_store_path(), self.store()).map_err(io)?;
        }
        self.write_manifest(&files.manifest)
    }

    /// Writes the file, unless it has this content.
    pub(crate) fn store_bootstrap(&self, bootstrap: &Bootstrap) -> Result<(), DataDirError> {
        let bytes = postcard::to_stdvec(bootstrap).map_err(|error| self.damaged(BOOTSTRAP, error))?;
        if self.read(BOOTSTRAP)?.as_ref() == Some(&bytes) {
            return Ok(());
        }
        self.write(BOOTSTRAP, &bytes)
    }

    fn write_manifest(&self, manifest: &Manifest) -> Result<(), DataDirError> {
        let manifest = serde_json::to_vec_pretty(manifest).map_err(|error| self.damaged(MANIFEST, error))?;
        self.write(MANIFEST, &manifest)
    }

    /// Begins a setup: creates the directory, takes the setup lock, and checks that no previous node is left in it.
    pub(crate) fn begin_setup(&self) -> Result<SetupLock, DataDirError> {
        self.create_dir()?;
        let path = self.0.join(LOCK);
        let io = |error| DataDirError::Io(path.clone(), error);
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(io)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DataDirError::Busy(self.0.clone())),
            Err(TryLockError::Error(error)) => return Err(io(error)),
        }
        // With its old key, an anchor would join under the same ID and vote without its earlier votes.
        let has_used_key = self.0.join(KEY).exists() && self.0.join(GENERATION).exists();
        if self.manifest()?.is_none() && (self.store().exists() || has_used_key) {
            return Err(DataDirError::Leftover(self.0.clone()));
        }
        // Left by an interrupted restore.
        self.remove(&temp_name(STORE))?;
        Ok(SetupLock(file))
    }

    /// Returns the key for a setup in progress, creating it if needed. A retry must reuse the key, because the token
    /// may already be bound to it.
    pub(crate) fn pending_key(&self) -> Result<NodeKey, DataDirError> {
        if let Some(key) = self.key(KEY)? {
            return Ok(key);
        }
        let key = NodeKey::generate();
        self.write_key(KEY, &key)?;
        Ok(key)
    }

    /// Persists and returns a generation that is above every earlier one, and at least `at_least`.
    pub(crate) fn next_generation(&self, at_least: u64) -> Result<u64, DataDirError> {
        let last = self
            .read(GENERATION)?
            .and_then(|bytes| String::from_utf8(bytes).ok()?.trim().parse::<u64>().ok());
        let next = last.map_or(at_least, |last| at_least.max(last.saturating_add(1)));
        self.write(GENERATION, format!("{next}\n").as_bytes())?;
        Ok(next)
    }

    /// Deletes the node's files, starting with the manifest so that no partial node remains. Other files are left
    /// alone.
    pub(crate) fn delete_node(&self) -> Result<(), DataDirError> {
        for name in [MANIFEST, KEY] {
            self.remove(name)?;
            self.remove(&temp_name(name))?;
        }
        self.drop_authorities()?;
        for name in [CERTIFICATE, API_CERTIFICATE, BOOTSTRAP, GENERATION, STORE, LOCK]
            .into_iter()
            .chain(recovery::FILES)
        {
            self.remove(name)?;
            self.remove(&temp_name(name))?;
        }
        Ok(())
    }

    /// The path of the store.
    pub(crate) fn store(&self) -> PathBuf {
        self.0.join(STORE)
    }

    /// The temporary path at which setup prepares a restored store.
    pub(crate) fn temp_store_path(&self) -> PathBuf {
        self.0.join(temp_name(STORE))
    }

    fn create_dir(&self) -> Result<(), DataDirError> {
        let io = |error| DataDirError::Io(self.0.clone(), error);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)
            .map_err(io)?;
        fs::set_permissions(&self.0, Permissions::from_mode(0o700)).map_err(io)
    }

    fn key(&self, name: &str) -> Result<Option<NodeKey>, DataDirError> {
        let Some(bytes) = self.read(name)?.map(Zeroizing::new) else {
            return Ok(None);
        };
        let text = std::str::from_utf8(&bytes).map_err(|error| self.damaged(name, error))?;
        NodeKey::from_pem(text)
            .map(Some)
            .map_err(|error| DataDirError::Key(self.0.join(name), error))
    }

    fn write_key(&self, name: &str, key: &NodeKey) -> Result<(), DataDirError> {
        let pem = key
            .to_pem()
            .map_err(|error| DataDirError::Key(self.0.join(name), error))?;
        self.write(name, pem.as_bytes())
    }

    fn required(&self, name: &str) -> Result<Bytes, DataDirError> {
        Ok(self
            .read(name)?
            .ok_or_else(|| self.damaged(name, "it is missing"))?
            .into())
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DataDirError> {
        let path = self.0.join(name);
        let size = match fs::metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DataDirError::Io(path, error)),
        };
        if size > FILE_MAX {
            return Err(self.damaged(name, "it is too large"));
        }
        fs::read(&path).map(Some).map_err(|error| DataDirError::Io(path, error))
    }

    /// Writes a file atomically and durably.
    fn write(&self, name: &str, content: &[u8]) -> Result<(), DataDirError> {
        let (path, draft) = (self.0.join(name), self.0.join(temp_name(name)));
        let write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&draft)?;
            file.set_permissions(Permissions::from_mode(0o600))?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&draft, &path)?;
            File::open(&self.0)?.sync_all()
        };
        write().map_err(|error| DataDirError::Io(path.clone(), error))
    }

    fn remove(&self, name: &str) -> Result<(), DataDirError> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DataDirError::Io(path, error)),
            _ => Ok(()),
        }
    }

    fn damaged(&self, name: &str, why: impl ToString) -> DataDirError {
        DataDirError::Damaged(self.0.join(name), why.to_string())
    }
}

/// The temporary name under which a file is written before it is renamed.
fn temp_name(name: &str) -> String {
    format!(".{name}.draft")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::node::Anchors;

    pub(crate) fn files() -> NodeFiles {
        let key = NodeKey::generate();
        let cluster = Cluster {
            id: ClusterId::from_random([1; 16]),
            name: "lab".parse().unwrap(),
            roots: vec![Bytes::from_static(b"root")],
            anchors: Anchors::new(1, vec![key.id()]),
        };
        NodeFiles {
            manifest: Manifest::new(key.id(), "one".parse().unwrap(), &cluster, Some("machine".to_owned())),
            certificate: Bytes::from_static(b"certificate"),
            authorities: vec![AuthorityFiles {
                key: key.clone(),
                certificate: Bytes::from_static(b"authority"),
                made_for: None,
            }],
            bootstrap: Bootstrap {
                cluster,
                nodes: Vec::new(),
                decrees: None,
            },
            key,
        }
    }

    #[test]
    fn node_files_round_trip_with_owner_only_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(&dir.path().join("deep/home"));
        assert!(data_dir.node().unwrap().is_none());
        let files = files();
        let lock = data_dir.begin_setup().unwrap();
        data_dir.create_node(&files).unwrap();
        assert!(matches!(data_dir.begin_setup(), Err(DataDirError::Busy(_))));
        drop(lock);
        data_dir.begin_setup().unwrap();
        let back = data_dir.node().unwrap().unwrap();
        assert_eq!((&back.manifest, &back.bootstrap), (&files.manifest, &files.bootstrap));
        assert_eq!(back.authorities[0].key.public(), files.key.public());
        let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(data_dir.0.clone()), 0o700);
        for file in fs::read_dir(&data_dir.0).unwrap() {
            assert_eq!(mode(file.unwrap().path()), 0o600);
        }
    }

    #[test]
    fn interrupted_setup_leaves_no_node_but_keeps_key() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        let first = data_dir.pending_key().unwrap();
        assert!(data_dir.node().unwrap().is_none());
        assert_eq!(data_dir.pending_key().unwrap().public(), first.public());
    }

    #[test]
    fn leftovers_of_previous_node_are_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        // Simulate an `init` interrupted after storing its CA, followed by a `join`.
        let mut files = files();
        let authority = files.authorities.remove(0);
        data_dir.store_authority(&authority).unwrap();
        data_dir.create_node(&files).unwrap();
        assert!(data_dir.node().unwrap().unwrap().authorities.is_empty());
        // Only the manifest was deleted.
        data_dir.write(STORE, b"records").unwrap();
        data_dir.begin_setup().unwrap();
        data_dir.remove(MANIFEST).unwrap();
        assert!(matches!(data_dir.begin_setup(), Err(DataDirError::Leftover(_))));
        // The node has run, and its store was deleted too.
        data_dir.next_generation(1).unwrap();
        data_dir.remove(STORE).unwrap();
        assert!(matches!(data_dir.begin_setup(), Err(DataDirError::Leftover(_))));
    }

    #[test]
    fn interrupted_restore_can_be_retried() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        for content in [b"half", b"full"] {
            let _alone = data_dir.begin_setup().unwrap();
            assert!(!data_dir.temp_store_path().exists());
            fs::write(data_dir.temp_store_path(), content).unwrap();
        }
        let mut files = files();
        files.manifest.has_store = true;
        data_dir.create_node(&files).unwrap();
        assert_eq!(fs::read(data_dir.store()).unwrap(), b"full");
        assert!(!data_dir.temp_store_path().exists());
    }

    #[test]
    fn legacy_bootstrap_is_readable() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        let files = files();
        data_dir.create_node(&files).unwrap();
        let Bootstrap { cluster, nodes, .. } = files.bootstrap.clone();
        let old = postcard::to_stdvec(&LegacyBootstrap { cluster, nodes }).unwrap();
        data_dir.write(BOOTSTRAP, &old).unwrap();
        assert_eq!(data_dir.bootstrap().unwrap(), files.bootstrap);
    }

    #[test]
    fn deleting_node_leaves_unrelated_files() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        data_dir.create_node(&files()).unwrap();
        data_dir.write(STORE, b"records").unwrap();
        data_dir.next_generation(1).unwrap();
        fs::write(dir.path().join("note"), "an operator's").unwrap();
        data_dir.delete_node().unwrap();
        let left: Vec<_> = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(left, ["note"]);
        data_dir.begin_setup().unwrap();
        data_dir.delete_node().unwrap();
    }

    #[test]
    fn key_of_another_node_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        data_dir.create_node(&files()).unwrap();
        data_dir.write_key(KEY, &NodeKey::generate()).unwrap();
        assert!(matches!(data_dir.node(), Err(DataDirError::Damaged(path, _)) if path.ends_with(KEY)));
    }

    #[test]
    fn generation_increases_when_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        assert_eq!(
            [100, 50, 200].map(|clock| data_dir.next_generation(clock).unwrap()),
            [100, 101, 200]
        );
    }
}
