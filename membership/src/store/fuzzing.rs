//! Fault injection for fuzzers and tests: stores with corrupt rows, and stores that refuse to commit facts.

use redb::Database;
use redb::backends::InMemoryBackend;

use super::{Durable, Store, StoreError, rows};

/// The origin of the injected rows.
const ORIGIN: &str = "aaaaaaaaaaaa";

impl Store {
    /// Creates an in-memory store with raw rows, each given as (table selector, value).
    pub(crate) fn with_raw_rows<'a>(planted: impl Iterator<Item = (u8, &'a [u8])>) -> Result<Self, StoreError> {
        let store = Self::from_database(Database::builder().create_with_backend(InMemoryBackend::new())?)?;
        let write = store.begin(Durable::Later)?;
        for (number, (table, row)) in (0u32..).zip(planted) {
            let scope = if table & 0x80 == 0 { "red" } else { "" };
            let name = number.to_string();
            match table % 3 {
                0 => drop(write.open_table(rows::HEADS)?.insert((scope, ORIGIN), row)?),
                1 => {
                    let key = (scope, ORIGIN, "K", name.as_str());
                    drop(write.open_table(rows::FACTS)?.insert(key, row)?);
                }
                _ => {
                    let key = (scope, "K", name.as_str(), [0; 32]);
                    drop(write.open_table(rows::INTENTS)?.insert(key, row)?);
                }
            }
        }
        write.commit()?;
        Ok(store)
    }
}

#[cfg(test)]
mod refusing {
    use redb::TableDefinition;

    use super::{Durable, Store, StoreError, rows};

    const ASIDE: TableDefinition<'_, (&str, &str, &str, &str), &[u8]> = TableDefinition::new("aside");
    /// Takes the facts table's name with a different type, so that opening that table fails.
    const IN_PLACE: TableDefinition<'_, u64, u64> = TableDefinition::new("facts");

    impl Store {
        /// Makes commits that contain facts fail.
        pub(crate) fn refuse_facts(&self) -> Result<(), StoreError> {
            let write = self.begin(Durable::Before)?;
            write.rename_table(rows::FACTS, ASIDE)?;
            drop(write.open_table(IN_PLACE)?);
            Ok(write.commit()?)
        }

        /// Undoes `refuse_facts`.
        pub(crate) fn accept_facts(&self) -> Result<(), StoreError> {
            let write = self.begin(Durable::Before)?;
            write.delete_table(IN_PLACE)?;
            write.rename_table(ASIDE, rows::FACTS)?;
            Ok(write.commit()?)
        }
    }
}
