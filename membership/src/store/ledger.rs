//! An anchor's ledger of claims, which maps each key to its holder. The ledger is handed over to new anchors, and
//! removed nodes' claims are deleted. A key has several possible holders if the anchors that knew the real one were
//! lost.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::PoisonError;

use redb::{ReadableDatabase, ReadableTable};
use serde::{Deserialize, Serialize};

use super::{Durable, Store, StoreError, rows};
use crate::consensus::claim::{self, GrantOutcome, HELD_MAX};
use crate::id::{NodeId, Scope};

/// A claim in an anchor's ledger.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClaimRow {
    /// The name of its scope; empty for the system scope.
    pub scope: String,
    /// The claimed key.
    pub key: String,
    /// The node that holds the key. If several nodes may hold it, each has its own row.
    pub holder: NodeId,
}

impl From<&claim::Claim> for ClaimRow {
    fn from(claim: &claim::Claim) -> Self {
        Self {
            scope: rows::scope(&claim.scope).to_owned(),
            key: claim.key.to_string(),
            holder: claim.holder,
        }
    }
}

/// Parses a key's holders, which are stored separated by spaces.
fn parse_holders(held: &str) -> Result<BTreeSet<NodeId>, StoreError> {
    let parsed = held.split(' ').map(|holder| holder.parse());
    parsed
        .collect::<Result<_, _>>()
        .map_err(|error| StoreError::identifier(&error))
}

fn format_holders(holders: &BTreeSet<NodeId>) -> String {
    let holders: Vec<&str> = holders.iter().map(NodeId::as_str).collect();
    holders.join(" ")
}

/// Operations on one key.
impl Store {
    /// Decides a claim request: the first requester gets the key. A grant is durable when this returns.
    pub fn grant(&self, scope: &Scope, key: &str, holder: NodeId) -> Result<GrantOutcome, StoreError> {
        self.take_over(scope, key, holder, &BTreeSet::new())
    }

    /// Like [`Self::grant`], but takes the key from its holder if that is in `from`.
    pub fn take_over(
        &self,
        scope: &Scope,
        key: &str,
        holder: NodeId,
        from: &BTreeSet<NodeId>,
    ) -> Result<GrantOutcome, StoreError> {
        let write = self.begin(Durable::Before)?;
        let mut table = write.open_table(rows::CLAIMS)?;
        let row = (rows::scope(scope), key);
        let held = table.get(row)?.map(|held| parse_holders(held.value())).transpose()?;
        let held = held.unwrap_or_default();
        let granted = match claim::grant(&(&held - from), holder) {
            GrantOutcome::First if self.claim_count(holder, &table)? >= HELD_MAX => GrantOutcome::TooMany,
            GrantOutcome::Again if held.len() > 1 => GrantOutcome::First,
            other => other,
        };
        if granted != GrantOutcome::First {
            drop(table);
            write.abort()?;
            return Ok(granted);
        }
        table.insert(row, holder.as_str())?;
        drop(table);
        write.commit()?;
        self.update_claim_counts(|counts| {
            for former in held {
                counts.entry(former).and_modify(|keys| *keys = keys.saturating_sub(1));
            }
            *counts.entry(holder).or_default() += 1;
        });
        Ok(granted)
    }

    /// Releases `holder`'s claim on a key. Durable when this returns.
    pub fn release(&self, scope: &Scope, key: &str, holder: NodeId) -> Result<(), StoreError> {
        let write = self.begin(Durable::Before)?;
        let was_held = {
            let mut table = write.open_table(rows::CLAIMS)?;
            let row = (rows::scope(scope), key);
            let held = table.get(row)?.map(|held| parse_holders(held.value())).transpose()?;
            let mut held = held.unwrap_or_default();
            let was_held = held.remove(&holder);
            match (was_held, held.is_empty()) {
                (false, _) => {}
                (true, true) => drop(table.remove(row)?),
                (true, false) => drop(table.insert(row, format_holders(&held).as_str())?),
            }
            was_held
        };
        if was_held {
            write.commit()?;
            self.update_claim_counts(|held| {
                if let Some(keys) = held.get_mut(&holder) {
                    *keys = keys.saturating_sub(1);
                }
            });
        } else {
            write.abort()?;
        }
        Ok(())
    }

    fn claim_count(
        &self,
        holder: NodeId,
        table: &impl ReadableTable<(&'static str, &'static str), &'static str>,
    ) -> Result<usize, StoreError> {
        let mut counted = self.claim_counts.lock().unwrap_or_else(PoisonError::into_inner);
        if counted.is_none() {
            let mut held = BTreeMap::new();
            for entry in table.iter()? {
                for holder in parse_holders(entry?.1.value())? {
                    *held.entry(holder).or_default() += 1;
                }
            }
            *counted = Some(held);
        }
        Ok(counted
            .as_ref()
            .and_then(|held| held.get(&holder))
            .copied()
            .unwrap_or(0))
    }

    fn update_claim_counts(&self, change: impl FnOnce(&mut BTreeMap<NodeId, usize>)) {
        let mut counted = self.claim_counts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(held) = counted.as_mut() {
            change(held);
        }
    }

    fn reset_claim_counts(&self) {
        *self.claim_counts.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Operations on the whole ledger.
impl Store {
    /// One page of the ledger: the claims on up to `most` keys after `after`, in order, and whether more follow.
    pub fn claims(&self, after: Option<(String, String)>, most: usize) -> Result<(Vec<ClaimRow>, bool), StoreError> {
        let transaction = self.database.begin_read()?;
        let table = transaction.open_table(rows::CLAIMS)?;
        let from = match &after {
            Some((scope, key)) => Bound::Excluded((scope.as_str(), key.as_str())),
            None => Bound::Unbounded,
        };
        let mut entries = table.range::<(&str, &str)>((from, Bound::Unbounded))?;
        let mut claims = Vec::new();
        for entry in entries.by_ref().take(most) {
            let (row, held) = entry?;
            let (scope, key) = row.value();
            claims.extend(parse_holders(held.value())?.into_iter().map(|holder| ClaimRow {
                scope: scope.to_owned(),
                key: key.to_owned(),
                holder,
            }));
        }
        Ok((claims, entries.next().is_some()))
    }

    /// Completes a handover: replaces the ledger with `claims`, which must be sorted, and sets one key-value entry in
    /// the same transaction. Durable when this returns.
    pub fn replace_ledger(&self, claims: &[ClaimRow], table: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let write = self.begin(Durable::Before)?;
        {
            let mut ledger = write.open_table(rows::CLAIMS)?;
            ledger.retain(|_, _| false)?;
            for same in claims.chunk_by(|a, b| (&a.scope, &a.key) == (&b.scope, &b.key)) {
                let holders = same.iter().map(|claim| claim.holder).collect();
                let row = (same[0].scope.as_str(), same[0].key.as_str());
                ledger.insert(row, format_holders(&holders).as_str())?;
            }
            write.open_table(rows::KV)?.insert((table, key), value)?;
        }
        write.commit()?;
        self.reset_claim_counts();
        Ok(())
    }

    /// Releases all claims of these removed nodes, and returns the number of keys affected. Durable when this returns.
    pub fn release_all(&self, holders: &BTreeSet<NodeId>) -> Result<usize, StoreError> {
        let write = self.begin(Durable::Before)?;
        let mut freed = 0;
        {
            let mut ledger = write.open_table(rows::CLAIMS)?;
            let mut left = Vec::new();
            for entry in ledger.iter()? {
                let (row, held) = entry?;
                let held = parse_holders(held.value())?;
                if !held.is_disjoint(holders) {
                    let (scope, key) = row.value();
                    left.push((scope.to_owned(), key.to_owned(), &held - holders));
                }
            }
            freed += left.len();
            for (scope, key, held) in left {
                let row = (scope.as_str(), key.as_str());
                if held.is_empty() {
                    ledger.remove(row)?;
                } else {
                    ledger.insert(row, format_holders(&held).as_str())?;
                }
            }
        }
        if freed == 0 {
            write.abort()?;
        } else {
            write.commit()?;
            self.reset_claim_counts();
        }
        Ok(freed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::signed::Signer as _;
    use crate::sim::crash_disk::CrashDisk;
    use crate::sim::fixture::{Host, domain};

    #[test]
    fn ledger_supports_paging_handover_and_bulk_release() {
        let [a, b] = [Host::new(1).id(), Host::new(2).id()];
        let mut disk = CrashDisk::default();
        let store = disk.open();
        for n in 0..5_u8 {
            let holder = if n == 3 { b } else { a };
            store.grant(&domain("red"), &n.to_string(), holder).unwrap();
        }
        let (first, more) = store.claims(None, 3).unwrap();
        assert!(more);
        assert_eq!(first.iter().map(|row| &*row.key).collect::<Vec<_>>(), ["0", "1", "2"]);
        let after = ("red".to_owned(), "2".to_owned());
        let (rest, more) = store.claims(Some(after), 2).unwrap();
        assert!(!more);
        assert_eq!(
            rest.iter().map(|row| (&*row.key, row.holder)).collect::<Vec<_>>(),
            [("3", b), ("4", a)]
        );
        let out = BTreeSet::from([b]);
        assert_eq!(
            (store.release_all(&out).unwrap(), store.release_all(&out).unwrap()),
            (1, 0)
        );

        let mut other = CrashDisk::default();
        let theirs = other.open();
        theirs.grant(&domain("blue"), "stale", b).unwrap();
        theirs.replace_ledger(&first, "seat", b"since", b"7").unwrap();
        drop(theirs);
        let theirs = other.open();
        assert_eq!(
            theirs.claims(None, 9).unwrap(),
            (first, false),
            "the handover replaces the previous ledger"
        );
        assert_eq!(theirs.get("seat", b"since").unwrap().as_deref(), Some(b"7".as_slice()));
        assert_eq!(theirs.grant(&domain("red"), "0", b).unwrap(), GrantOutcome::Held(a));
    }

    #[test]
    fn contested_key_is_blocked_until_one_holder_releases_it() {
        let [a, b, c] = [Host::new(1).id(), Host::new(2).id(), Host::new(3).id()];
        let mut disk = CrashDisk::default();
        let (store, red) = (disk.open(), domain("red"));
        let row = |key: &str, holder| ClaimRow {
            scope: "red".to_owned(),
            key: key.to_owned(),
            holder,
        };
        let mut rows = vec![row("1", a), row("1", b), row("2", a), row("2", c)];
        rows.sort();
        store.replace_ledger(&rows, "seat", b"since", b"7").unwrap();
        assert_eq!(store.claims(None, 1).unwrap(), (rows[..2].to_vec(), true));
        for who in [a, b, c] {
            assert!(matches!(store.grant(&red, "1", who).unwrap(), GrantOutcome::Held(other) if other != who));
        }
        store.release(&red, "1", c).unwrap();
        store.release(&red, "1", a).unwrap();
        assert_eq!(store.grant(&red, "1", a).unwrap(), GrantOutcome::Held(b));
        assert_eq!(store.grant(&red, "1", b).unwrap(), GrantOutcome::Again);
        assert_eq!(store.release_all(&BTreeSet::from([a])).unwrap(), 1);
        assert_eq!(store.grant(&red, "2", c).unwrap(), GrantOutcome::Again);
        store.release(&red, "1", b).unwrap();
        assert_eq!(store.grant(&red, "1", c).unwrap(), GrantOutcome::First);
    }

    #[test]
    fn key_is_taken_over_only_from_the_named_holder() {
        let [a, b, c] = [1, 2, 3].map(|number| Host::new(number).id());
        let mut disk = CrashDisk::default();
        let (store, red, from_a) = (disk.open(), domain("red"), BTreeSet::from([a]));
        store.grant(&red, "1", a).unwrap();
        assert_eq!(store.take_over(&red, "1", b, &from_a).unwrap(), GrantOutcome::First);
        assert_eq!(store.take_over(&red, "1", c, &from_a).unwrap(), GrantOutcome::Held(b));
        store.release(&red, "1", a).unwrap();
        assert_eq!(store.grant(&red, "1", a).unwrap(), GrantOutcome::Held(b));
    }

    #[test]
    fn claims_per_node_are_limited() {
        let [a, b] = [Host::new(1).id(), Host::new(2).id()];
        let mut disk = CrashDisk::default();
        let (store, red) = (disk.open(), domain("red"));
        let row = |n| ClaimRow {
            scope: "red".to_owned(),
            key: format!("{n:06}"),
            holder: a,
        };
        let rows: Vec<ClaimRow> = (0..HELD_MAX - 1).map(row).collect();
        store.replace_ledger(&rows, "seat", b"since", b"7").unwrap();
        assert_eq!(store.grant(&red, "last", a).unwrap(), GrantOutcome::First);
        assert_eq!(store.grant(&red, "beyond", a).unwrap(), GrantOutcome::TooMany);
        assert_eq!(store.grant(&red, "last", a).unwrap(), GrantOutcome::Again);
        assert_eq!(store.grant(&red, "beyond", b).unwrap(), GrantOutcome::First);
        store.release(&red, "last", a).unwrap();
        assert_eq!(store.grant(&red, "last", a).unwrap(), GrantOutcome::First);
    }
}
