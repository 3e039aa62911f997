//! Applies map operations in batches.

use std::mem::discriminant;

use datapath_common::{ACTION_AUDIT, MemberKey};

use super::{Maps, NO_PEER, select};
use crate::bpf::resizable::Usage;
use crate::diff::installed::Installed;
use crate::diff::shares::deny_if_outdated;
use crate::error::Error;
use crate::sys::map_handle::BatchError;
use crate::table::registry::{Entry, Key, Operation};

/// The operations of an update that is written in slices.
#[derive(Debug)]
pub(crate) struct SlicedWrite {
    operations: Vec<Operation>,
    written: usize,
    /// The first [`Error::Full`].
    pub(crate) fits: Result<(), Error>,
}

impl SlicedWrite {
    /// The number of operations in a slice.
    pub(crate) const SLICE: usize = 1024;

    pub(crate) fn new(operations: Vec<Operation>) -> Self {
        Self {
            operations,
            written: 0,
            fits: Ok(()),
        }
    }

    /// It is empty when the update has ended.
    pub(crate) fn next_slice(&mut self) -> &mut [Operation] {
        let mut slices = self.operations[self.written..].chunks_mut(Self::SLICE);
        slices.next().unwrap_or_default()
    }
}

impl Maps {
    /// Applies the operations and records them in `installed`.
    ///
    /// A full map does not stop the remaining operations, because a missing entry only makes its target unreachable and
    /// permits nothing. The exception is a set of rules or routes that does not fit: the update is then abandoned, and
    /// the old tables stay active apart from the removals already made. The first [`Error::Full`] is returned at the
    /// end, and any other error immediately.
    pub(crate) fn apply(&mut self, operations: &[Operation], installed: &mut Installed) -> Result<(), Error> {
        let mut write = SlicedWrite::new(operations.to_vec());
        while !write.next_slice().is_empty() {
            self.apply_slice(&mut write, installed)?;
        }
        write.fits
    }

    /// One step of [`Self::apply`].
    pub(crate) fn apply_slice(&mut self, write: &mut SlicedWrite, installed: &mut Installed) -> Result<(), Error> {
        let start = write.written;
        write.written += write.next_slice().len();
        let slice = &write.operations[start..write.written];
        let audits = |operation: &Operation| matches!(operation, Operation::Put(Entry::Rule(_, indexed)) if indexed.rule.action == ACTION_AUDIT);
        if slice.iter().any(audits) {
            self.resizable.allocate(Usage::Audits)?;
        }
        for run in slice.chunk_by(|a, b| kind(a) == kind(b)) {
            match self.apply_run(run, installed) {
                Err(Error::Full { .. }) if write.fits.is_err() => {}
                full @ Err(Error::Full { .. }) => write.fits = full,
                other => other?,
            }
            if write.fits.is_err() && run.iter().any(|operation| operation.set_member().is_some()) {
                write.written = write.operations.len();
                return self.abandon(&write.operations, installed);
            }
        }
        Ok(())
    }

    /// Applies operations of one kind, skipping those that do not fit in the map.
    fn apply_run(&mut self, run: &[Operation], installed: &mut Installed) -> Result<(), Error> {
        let mut full = Ok(());
        let mut left = run;
        while !left.is_empty() {
            // Once the map is full, most further inserts fail too, so try them one at a time.
            let (some, rest) = left.split_at(if full.is_ok() { left.len() } else { 1 });
            match self.write_batch(some, installed) {
                Ok(()) => {
                    some.iter().for_each(|operation| installed.record(operation));
                    left = rest;
                }
                Err(BatchError { done, error }) => {
                    let (did, undone) = left.split_at(done.min(left.len()));
                    did.iter().for_each(|operation| installed.record(operation));
                    let Error::Full { table } = error else {
                        return Err(error);
                    };
                    if self.resizable.grow(table)? {
                        left = undone;
                        continue;
                    }
                    full = full.and(Err(error));
                    left = undone.get(1..).unwrap_or_default();
                }
            }
        }
        full
    }

    /// Abandons an update: removes the partly written sets, which nothing references yet, denies the traffic that an
    /// outdated policy would decide, and invalidates the cached flows.
    fn abandon(&mut self, operations: &[Operation], installed: &mut Installed) -> Result<(), Error> {
        let removals: Vec<_> = operations
            .iter()
            .filter_map(Operation::set_member)
            .map(Operation::Remove)
            .collect();
        let bumps = operations.iter().filter(|o| matches!(o, Operation::Bump(_))).copied();
        let denials = deny_if_outdated(installed.tables(), operations);
        let both: Vec<_> = removals.into_iter().chain(denials).chain(bumps).collect();
        for run in both.chunk_by(|a, b| kind(a) == kind(b)) {
            self.apply_run(run, installed)?;
        }
        Ok(())
    }

    /// Applies operations of one kind as a single batch.
    fn write_batch(&mut self, run: &[Operation], installed: &Installed) -> Result<(), BatchError> {
        match run.first() {
            Some(Operation::Bump(_)) => self.bump(run),
            // Array slots cannot be deleted.
            Some(Operation::Remove(Key::Peer(_))) => self.peers.put(&select(run, |operation| match operation {
                Operation::Remove(Key::Peer(number)) => Some((number, NO_PEER)),
                _ => None,
            })),
            Some(Operation::Remove(Key::Rule(_))) => {
                self.write_desired(run)?;
                // Set IDs are reused, so remove the counters together with the rule.
                let counted = select(run, |operation| match operation {
                    Operation::Remove(Key::Rule(key)) => {
                        let audit = installed
                            .tables()
                            .rules
                            .get(&key)
                            .filter(|it| it.rule.action == ACTION_AUDIT)?;
                        Some(MemberKey {
                            set: key.set,
                            index: audit.index,
                        })
                    }
                    _ => None,
                });
                self.remove_audits(counted)
                    .map_err(|error| BatchError { done: 0, error })
            }
            _ => self.write_desired(run),
        }
    }

    fn bump(&mut self, run: &[Operation]) -> Result<(), BatchError> {
        let mut counts = Vec::new();
        for operation in run {
            if let Operation::Bump(slot) = operation
                && let Some(count) = self.generation_cache.get_mut(*slot as usize)
            {
                *count = count.wrapping_add(1);
                counts.push((*slot, *count));
            }
        }
        self.generations.put(&counts)
    }
}

/// Operations can share a batch if they have the same action and the same map.
fn kind(operation: &Operation) -> impl PartialEq + use<> {
    match operation {
        Operation::Put(entry) => (discriminant(operation), Some(discriminant(entry)), None),
        Operation::Remove(key) => (discriminant(operation), None, Some(discriminant(key))),
        Operation::Bump(_) => (discriminant(operation), None, None),
    }
}
