//! Persists a node's removal: deletes its facts, and keeps a bounded list of its invalidated versions for operators.

use redb::ReadableTable;

use super::{Durable, Store, StoreError, rows};
use crate::id::NodeId;
use crate::record::Intent;
use crate::record::signed::{Raw, Signed};
use crate::replica::Change;

/// The key-value table of invalidated versions, keyed by digest.
const INVALIDATED_TABLE: &str = "void";
/// Maximum invalidated versions kept.
pub(crate) const INVALIDATED_MAX: usize = 1_000;

impl Store {
    /// Atomically deletes a node's facts, applies `changes` and records the invalidated versions `void`. Durable when
    /// this returns.
    pub fn remove(&self, node: NodeId, changes: &[Change], invalidated: &[Signed<Intent>]) -> Result<(), StoreError> {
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
        insert_invalidated(&write, invalidated)?;
        Ok(write.commit()?)
    }

    /// Records invalidated versions, without waiting for the disk.
    pub fn record_invalidated(&self, invalidated: &[Signed<Intent>]) -> Result<(), StoreError> {
        let write = self.begin(Durable::Later)?;
        insert_invalidated(&write, invalidated)?;
        Ok(write.commit()?)
    }

    /// The object versions that node removals invalidated, sorted by digest.
    pub fn invalidated(&self) -> Result<Vec<Signed<Intent>>, StoreError> {
        let entries = self.entries(INVALIDATED_TABLE)?;
        let read = |bytes: Vec<u8>| Signed::decode_unverified(Raw::new(bytes.into()).ok()?).ok();
        Ok(entries.into_iter().filter_map(|(_, bytes)| read(bytes)).collect())
    }
}

fn insert_invalidated(write: &redb::WriteTransaction, invalidated: &[Signed<Intent>]) -> Result<(), StoreError> {
    let mut table = write.open_table(rows::KV)?;
    let mut held = 0;
    for entry in table.range((INVALIDATED_TABLE, [].as_slice())..)? {
        if entry?.0.value().0 != INVALIDATED_TABLE {
            break;
        }
        held += 1;
    }
    for version in invalidated.iter().take(INVALIDATED_MAX.saturating_sub(held)) {
        table.insert(
            (INVALIDATED_TABLE, version.digest().0.as_slice()),
            version.raw().as_bytes(),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::config_change::Removal;
    use crate::record::signed::Signer as _;
    use crate::replica::Replica;
    use crate::sim::crash_disk::CrashDisk;
    use crate::sim::fixture::{Host, domain, write};

    #[test]
    fn removal_deletes_facts_and_records_invalidated_versions() {
        let (a, b, scope) = (Host::new(1), Host::new(2), domain("red"));
        let mut replica = Replica::default();
        let made = [
            a.write_facts(&mut replica, &scope, 1, vec![write("a", Some("x"))]),
            b.write_facts(&mut replica, &scope, 1, vec![write("b", Some("x"))]),
            b.write_intents(&mut replica, &scope, 10, vec![write("early", Some("x"))]),
            b.write_intents(&mut replica, &scope, 90, vec![write("late", Some("x"))]),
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
        assert_eq!(store.invalidated().unwrap(), removed.void);
        assert_eq!(removed.void[0].value().key.name.as_ref(), "late");
        store.record_invalidated(&removed.void).unwrap();
        assert_eq!(store.invalidated().unwrap().len(), 1, "a version is recorded only once");
    }
}
