//! Reopens the store after an error, such as a full disk. redb refuses all I/O until then, and loses the commits that
//! were not durable.

use std::path::PathBuf;

use super::{Durable, Store, StoreError};
use crate::replica::Change;

/// With this many unsynced changes, a commit is made durable even if no writer waits for it.
const UNSYNCED_MAX: usize = 64;

pub(crate) struct Recovering {
    path: Option<PathBuf>,
    store: Option<Store>,
    failed: bool,
    /// Changes that the in-memory replica has, but the file may lack.
    unsynced: Vec<Change>,
}

impl Recovering {
    pub(crate) fn new(store: Store) -> Self {
        Self {
            path: store.path.clone(),
            store: Some(store),
            failed: false,
            unsynced: Vec::new(),
        }
    }

    /// Commits groups of changes, each with a flag for whether its writer awaits the result. After a failure, only the
    /// groups that are not awaited are retried.
    pub(crate) fn commit(&mut self, groups: impl Iterator<Item = (Vec<Change>, bool)>) -> Result<(), StoreError> {
        let mut durable = self.unsynced.len() >= UNSYNCED_MAX;
        let groups = groups.inspect(|(_, awaited)| durable |= awaited);
        let (changes, awaited): (Vec<_>, Vec<_>) = groups
            .flat_map(|(all, awaited)| all.into_iter().map(move |it| (it, awaited)))
            .unzip();
        let result =
            self.attempt(|store| store.commit(&changes, if durable { Durable::Before } else { Durable::Later }));
        if result.is_ok() && durable {
            self.unsynced.clear();
        } else {
            self.unsynced.extend(
                changes
                    .into_iter()
                    .zip(awaited)
                    .filter(|(_, awaited)| !awaited)
                    .map(|(it, _)| it),
            );
        }
        result
    }

    /// Flushes first, because `work` may commit, and no change may be written twice.
    pub(crate) fn run<R>(&mut self, work: impl FnOnce(&Store) -> Result<R, StoreError>) -> Result<R, StoreError> {
        if !self.unsynced.is_empty() {
            self.attempt(Store::flush)?;
            self.unsynced.clear();
        }
        self.attempt(work)
    }

    fn attempt<R>(&mut self, work: impl FnOnce(&Store) -> Result<R, StoreError>) -> Result<R, StoreError> {
        if let Some(path) = self.path.as_ref().filter(|_| self.failed) {
            self.store = None;
            self.store
                .insert(Store::open_existing(path)?)
                .commit(&self.unsynced, Durable::Before)?;
            self.unsynced.clear();
        }
        let result = work(self.store.as_ref().ok_or(redb::Error::PreviousIo)?);
        self.failed = result.is_err();
        result
    }
}
