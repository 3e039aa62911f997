//! Persists a node's removal: deletes its facts, and keeps a bounded list of its invalidated versions for operators.

use redb::ReadableTable;

use super::{Durable, Store, StoreError, rows};
use crate::id::NodeId;
use crate::record::Intent;
use crate::record::signed::{Raw, Signed};
use crate::replica::Change;

/// The key-value table of invalidated versions, keyed by digest.
const VOID: &str = "void";
/// Maximum invalidated versions kept.
pub(crate) const VOID_MAX: usize = 1_000;

impl Store {
    /// Atomically deletes a node's facts, applies `changes` and records the invalidated versions `void`. Durable when
    /// this returns.
    pub fn remove(&self, node: NodeId, changes: &[Change], void: &[Signed<Intent>]) -> Result<(), StoreError> {
        let write = self.begin(Durable::Before)?;
        {
            let mut heads = write.open_table(rows::HEADS)?;
            heads.retain(|(_, origin), _| origin != node.as_str())?;
            let mut facts = write.open_table(rows::FACTS)?;
            facts.retain(|(_, origin, _, _), _| origin != node.as_str())?;
        }
        for change in changes {
            rows::put(&write, change)?;
        }
        keep_void(&write, void)?;
        Ok(write.commit()?)
    }

    /// Records invalidated versions, without waiting for the disk.
    pub fn keep_void(&self, void: &[Signed<Intent>]) -> Result<(), StoreError> {
        let write = self.begin(Durable::Later)?;
        keep_void(&write, void)?;
        Ok(write.commit()?)
    }

    /// The object versions that node removals invalidated, sorted by digest.
    pub fn void(&self) -> Result<Vec<Signed<Intent>>, StoreError> {
        let entries = self.entries(VOID)?;
        let read = |bytes: Vec<u8>| Signed::trust(Raw::new(bytes.into()).ok()?).ok();
        Ok(entries.into_iter().filter_map(|(_, bytes)| read(bytes)).collect())
    }
}

fn keep_void(write: &redb::WriteTransaction, void: &[Signed<Intent>]) -> Result<(), StoreError> {
    let mut table = write.open_table(rows::KV)?;
    let mut held = 0;
    for entry in table.range((VOID, [].as_slice())..)? {
        if entry?.0.value().0 != VOID {
            break;
        }
        held += 1;
    }
    for version in void.iter().take(VOID_MAX.saturating_sub(held)) {
        table.insert((VOID, version.digest().0.as_slice()), version.raw().as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::decree::Removal;
    use crate::record::signed::Signer as _;
    use crate::replica::Replica;
    use crate::sim::crash_disk::CrashDisk;
    use crate::sim::fixture::{Host, domain, write};

    #[test]
    fn removal_deletes_facts_and_records_invalidated_versions() {
        let (a, b, scope) = (Host::new(1), Host::new(2), domain("red"));
        let mut replica = Replica::default();
        let made = [
            a.says(&mut replica, &scope, 1, vec![write("a", Some("x"))]),
            b.says(&mut replica, &scope, 1, vec![write("b", Some("x"))]),
            b.wants(&mut replica, &scope, 10, vec![write("early", Some("x"))]),
            b.wants(&mut replica, &scope, 90, vec![write("late", Some("x"))]),
        ];
        let mut disk = CrashDisk::default();
        let store = disk.open();
        let changes: Vec<_> = made.into_iter().map(|made| made.change).collect();
        store.commit(&changes, Durable::Later).unwrap();
        let removal = Removal {
            node: b.id(),
            key: b.public(),
            name: "b".parse().unwrap(),
            cut: 50,
        };
        let removed = replica.remove(&removal, &[]);
        store.remove(b.id(), &removed.changes, &removed.void).unwrap();
        drop(store);
        let store = disk.open();
        let loaded = store.load(a.id()).unwrap();
        assert_eq!(
            (loaded.forgotten, loaded.replica.root(&scope)),
            (0, replica.root(&scope))
        );
        assert_eq!(loaded.replica.head(&scope, b.id()), None);
        assert_eq!(store.void().unwrap(), removed.void);
        assert_eq!(removed.void[0].value().key.name.as_ref(), "late");
        store.keep_void(&removed.void).unwrap();
        assert_eq!(store.void().unwrap().len(), 1, "a version is recorded only once");
    }
}
