//! Persistent state, in one `redb` file.
//!
//! Local records are synced before they are sent ([`Durable::Before`]). Remote records are a cache that may lag
//! ([`Durable::Later`]), since they can be pulled again. The store also holds the history of replaced versions, an
//! anchor's ledger of claims, and small key-value tables for other modules. Calls block on disk I/O, so async callers
//! must move them to a thread.

pub(crate) mod data_dir;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod history;
mod ledger;
mod load;
mod owner;
mod recovering;
mod removal;
mod rows;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use redb::{Database, DatabaseError, Durability, ReadableDatabase, ReadableTable, WriteTransaction};

pub(crate) use self::recovering::Recovering;
use crate::id::{IdError, NodeId};
use crate::replica::Change;

pub use history::{BYTES_MAX as HISTORY_BYTES_MAX, VERSIONS_MAX as HISTORY_VERSIONS_MAX};
pub use ledger::ClaimRow;
pub use load::Loaded;
pub(crate) use removal::INVALIDATED_MAX;

/// The version of the table layout. A store with a different one is refused.
const FORMAT: u64 = 1;

/// When a commit becomes durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durable {
    /// Before the call returns, by fsync.
    Before,
    /// With the next `Before` commit. It is lost if the process dies first.
    Later,
}

/// Why a store operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the file open.
    #[error("the store {0} is in use by another process")]
    InUse(PathBuf),
    /// The store was written by an incompatible software version.
    #[error("the store has format {found}, this version reads {FORMAT}; run the version that wrote it")]
    Format {
        /// The store's format version.
        found: u64,
    },
    /// Rows that cannot be recovered from peers are inconsistent.
    #[error("the store is damaged: {0}")]
    Damaged(String),
    /// An I/O error, or a corrupt file.
    #[error("the store could not be read or written: {0}")]
    Disk(#[source] Box<redb::Error>),
}

impl<E: Into<redb::Error>> From<E> for StoreError {
    fn from(error: E) -> Self {
        Self::Disk(Box::new(error.into()))
    }
}

impl StoreError {
    /// Whether the file's content is at fault, rather than a full disk or a missing permission.
    pub(crate) fn is_damage(&self) -> bool {
        /// The error of an unreadable sector.
        const EIO: i32 = 5;
        match self {
            Self::Damaged(_) => true,
            Self::Disk(error) => match &**error {
                redb::Error::Io(error) => {
                    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
                        || error.raw_os_error() == Some(EIO)
                }
                other => matches!(other, redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_)),
            },
            Self::InUse(_) | Self::Format { .. } => false,
        }
    }

    fn identifier(error: &IdError) -> Self {
        Self::Damaged(error.to_string())
    }
}

/// The size of redb's cache, in bytes. It can be small: the file is read in full only at startup, and the kernel's page
/// cache holds recent writes.
const CACHE_BYTES: usize = 1 << 20;

/// A key and value from a key-value table.
pub type Entry = (Vec<u8>, Vec<u8>);

/// An open store. It can be shared by reference, and serialises commits internally.
#[derive(Debug)]
pub struct Store {
    /// The file, if [`Self::open`] opened it.
    path: Option<PathBuf>,
    database: Database,
    /// The number of claimed keys per node in the ledger, computed on first use.
    claim_counts: Mutex<Option<BTreeMap<NodeId, usize>>>,
}

impl Store {
    /// Opens the store, creating it if necessary.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        // Only its owner may read it.
        let mut file = OpenOptions::new();
        file.create(true).truncate(false).write(true).mode(0o600);
        drop(file.open(path).map_err(redb::Error::Io)?);
        let database = Database::builder().set_cache_size(CACHE_BYTES).create(path);
        Ok(Self {
            path: Some(path.to_owned()),
            ..Self::from_database(database.map_err(|error| open_error(path, error))?)?
        })
    }

    /// Opens and locks an existing store, without checking its format. Fails if the file holds no store.
    pub(crate) fn open_existing(path: &Path) -> Result<Self, StoreError> {
        let database = Database::builder().set_cache_size(CACHE_BYTES).open(path);
        let database = database.map_err(|error| open_error(path, error))?;
        Ok(Self {
            path: None,
            database,
            claim_counts: Mutex::default(),
        })
    }

    /// Verifies the checksums of a store that is not in use, and describes any damage. redb panics on some.
    pub(crate) fn find_damage(path: &Path) -> Option<String> {
        let verify = || Ok::<_, StoreError>(Self::open_existing(path)?.database.check_integrity()?);
        match std::panic::catch_unwind(verify) {
            Ok(verified) => verified
                .err()
                .filter(StoreError::is_damage)
                .map(|error| error.to_string()),
            Err(_) => Some("its structure is invalid".to_owned()),
        }
    }

    /// Creates a store on an open database, such as one with a simulated disk.
    pub fn from_database(database: Database) -> Result<Self, StoreError> {
        let store = Self {
            path: None,
            database,
            claim_counts: Mutex::default(),
        };
        store.check_format()?;
        Ok(store)
    }

    fn check_format(&self) -> Result<(), StoreError> {
        let write = self.begin(Durable::Before)?;
        let found = {
            let mut table = write.open_table(rows::FORMAT)?;
            let found = table.get("format")?.map(|format| format.value());
            if found.is_none() {
                table.insert("format", FORMAT)?;
            }
            found
        };
        match found {
            Some(FORMAT) => return Ok(write.abort()?),
            Some(found) => return Err(StoreError::Format { found }),
            None => rows::make_tables(&write)?,
        }
        Ok(write.commit()?)
    }

    fn begin(&self, durable: Durable) -> Result<WriteTransaction, StoreError> {
        let mut write = self.database.begin_write()?;
        let durability = match durable {
            Durable::Before => Durability::Immediate,
            Durable::Later => Durability::None,
        };
        write.set_durability(durability)?;
        Ok(write)
    }

    /// Loads the replica, without its keyring. Inconsistent facts of node `me` are an error; those of other nodes are
    /// dropped, to be pulled again.
    pub fn load(&self, me: NodeId) -> Result<Loaded, StoreError> {
        load::load(self, me)
    }

    /// Writes changes atomically, in one transaction.
    pub fn commit(&self, changes: &[Change], durable: Durable) -> Result<(), StoreError> {
        let write = self.begin(durable)?;
        for change in changes {
            rows::put(&write, change)?;
        }
        Ok(write.commit()?)
    }

    /// Makes all earlier commits durable.
    pub fn flush(&self) -> Result<(), StoreError> {
        Ok(self.begin(Durable::Before)?.commit()?)
    }
}

fn open_error(path: &Path, error: DatabaseError) -> StoreError {
    match error {
        DatabaseError::DatabaseAlreadyOpen => StoreError::InUse(path.to_owned()),
        other => other.into(),
    }
}

/// Small key-value tables, whose contents are opaque to the store.
impl Store {
    /// Reads a value.
    pub fn get(&self, table: &str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let read = self.database.begin_read()?;
        Ok(read
            .open_table(rows::KV)?
            .get((table, key))?
            .map(|value| value.value().to_vec()))
    }

    /// All entries of a table, sorted by key.
    pub fn entries(&self, table: &str) -> Result<Vec<Entry>, StoreError> {
        let read = self.database.begin_read()?;
        let mut entries = Vec::new();
        for entry in read.open_table(rows::KV)?.range((table, [].as_slice())..)? {
            let (key, value) = entry?;
            if key.value().0 != table {
                break;
            }
            entries.push((key.value().1.to_vec(), value.value().to_vec()));
        }
        Ok(entries)
    }

    /// Sets a value. Durable when this returns.
    pub fn put(&self, table: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.update(table, key, |_| (Some(value.to_vec()), ()))
    }

    /// Removes a value. Durable when this returns.
    pub fn delete(&self, table: &str, key: &[u8]) -> Result<(), StoreError> {
        self.update(table, key, |_| (None, ()))
    }

    /// Atomically reads and replaces a value. `decide` gets the current value, and returns the new one (`None` to
    /// remove it) and a result for the caller. Durable when this returns.
    pub fn update<R>(
        &self,
        table: &str,
        key: &[u8],
        decide: impl FnOnce(Option<&[u8]>) -> (Option<Vec<u8>>, R),
    ) -> Result<R, StoreError> {
        let write = self.begin(Durable::Before)?;
        let answer = {
            let mut rows = write.open_table(rows::KV)?;
            let (value, answer) = {
                let held = rows.get((table, key))?;
                decide(held.as_ref().map(|held| held.value()))
            };
            match value {
                Some(value) => rows.insert((table, key), value.as_slice())?,
                None => rows.remove((table, key))?,
            };
            answer
        };
        write.commit()?;
        Ok(answer)
    }
}

#[cfg(test)]
mod tests;
