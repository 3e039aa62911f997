//! Table definitions and row updates. The system scope is keyed by the empty string, which is not a valid label.

use bytes::Bytes;
use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::{StoreError, history};
use crate::id::{NodeId, Scope};
use crate::record::hlc::Stamp;
use crate::record::signed::{Raw, Signed};
use crate::record::{Digest, Head, Intent, Key};
use crate::replica::facts::FactChange;
use crate::replica::{Change, IntentChange};

/// Scope, kind, name, digest.
type IntentRow = (&'static str, &'static str, &'static str, [u8; 32]);

/// `format` → number.
pub(super) const FORMAT: TableDefinition<'_, &str, u64> = TableDefinition::new("format");
/// (scope, origin) → signed summary of the origin's facts. The origin is the node that published them.
pub(super) const HEADS: TableDefinition<'_, (&str, &str), &[u8]> = TableDefinition::new("heads");
/// (scope, origin, kind, name) → signed fact.
pub(super) const FACTS: TableDefinition<'_, (&str, &str, &str, &str), &[u8]> = TableDefinition::new("facts");
/// (scope, kind, name, digest) → signed version. With the digest in the key, two commits to one object never overwrite
/// each other, so their order does not matter.
pub(super) const INTENTS: TableDefinition<'_, IntentRow, &[u8]> = TableDefinition::new("intents");
/// (scope, claimed key) → holder.
pub(super) const CLAIMS: TableDefinition<'_, (&str, &str), &str> = TableDefinition::new("claims");
/// (table, key) → value.
pub(super) const KV: TableDefinition<'_, (&str, &[u8]), &[u8]> = TableDefinition::new("kv");

/// Creates all tables, so that reads of an empty store succeed.
pub(super) fn make_tables(write: &WriteTransaction) -> Result<(), StoreError> {
    write.open_table(HEADS)?;
    write.open_table(FACTS)?;
    write.open_table(INTENTS)?;
    write.open_table(CLAIMS)?;
    write.open_table(KV)?;
    Ok(())
}

/// A scope's representation in row keys.
pub(super) fn scope(scope: &Scope) -> &str {
    match scope {
        Scope::System => "",
        Scope::Domain(name) => name.as_str(),
    }
}

pub(super) fn put(write: &WriteTransaction, change: &Change) -> Result<(), StoreError> {
    match change {
        Change::Facts(change) => put_facts(write, change),
        Change::Intents(change) => put_intents(write, change),
        Change::Forgotten(scope, node) => forget_facts(write, scope, *node),
    }
}

fn forget_facts(write: &WriteTransaction, of: &Scope, node: NodeId) -> Result<(), StoreError> {
    let (of, node) = (scope(of), node.as_str());
    write.open_table(HEADS)?.remove((of, node))?;
    let mut facts = write.open_table(FACTS)?;
    let rows = (of, node, "", "")..;
    let mut keys = Vec::new();
    for row in facts.range(rows)? {
        let (key, _) = row?;
        let (scope, origin, kind, name) = key.value();
        if (scope, origin) != (of, node) {
            break;
        }
        keys.push((kind.to_owned(), name.to_owned()));
    }
    for (kind, name) in keys {
        facts.remove((of, node, kind.as_str(), name.as_str()))?;
    }
    Ok(())
}

fn put_facts(write: &WriteTransaction, change: &FactChange) -> Result<(), StoreError> {
    let Head { scope: of, origin, .. } = change.head.value();
    let (of, origin) = (scope(of), origin.as_str());
    write
        .open_table(HEADS)?
        .insert((of, origin), change.head.raw().as_bytes())?;
    let mut facts = write.open_table(FACTS)?;
    for key in &change.removed {
        facts.remove((of, origin, &*key.kind, &*key.name))?;
    }
    for fact in &change.put {
        let key = &fact.value().key;
        facts.insert((of, origin, &*key.kind, &*key.name), fact.raw().as_bytes())?;
    }
    Ok(())
}

fn put_intents(write: &WriteTransaction, change: &IntentChange) -> Result<(), StoreError> {
    let of = scope(&change.scope);
    let mut intents = write.open_table(INTENTS)?;
    for (key, digest) in &change.removed {
        let row = intents.remove((of, &*key.kind, &*key.name, digest.0))?;
        let row = row.map(|row| row.value().to_vec());
        if let Some(row) = row {
            history::append(write, of, replaced_at(&row, key, change), *digest, &row)?;
        }
    }
    for version in &change.put {
        let (key, digest, raw) = (&version.value().key, version.digest(), version.raw().as_bytes());
        let beside = stored_versions(&intents, of, key)?;
        if let Some((_, by, _)) = beside.iter().find(|(_, other, _)| other.dominates(version.value())) {
            history::append(write, of, by.stamp, digest, raw)?;
            continue;
        }
        for (gone, _, row) in beside.iter().filter(|(_, other, _)| version.value().dominates(other)) {
            intents.remove((of, &*key.kind, &*key.name, gone.0))?;
            history::append(write, of, version.value().stamp, *gone, row)?;
        }
        intents.insert((of, &*key.kind, &*key.name, digest.0), raw)?;
    }
    Ok(())
}

/// The history timestamp of a removed version: its successor's, or its own if it has no successor.
fn replaced_at(row: &[u8], key: &Key, change: &IntentChange) -> Stamp {
    let Some(gone) = read(row) else {
        return Stamp::default();
    };
    let put = change.put.iter().map(Signed::value);
    let by = put.filter(|by| by.key == *key && by.dominates(&gone));
    by.map(|by| by.stamp).max().unwrap_or(gone.stamp)
}

/// The stored versions of an object. Commits can be reordered, so these may include a new version's successor, or a
/// predecessor that arrived after the change was planned.
fn stored_versions(
    intents: &impl ReadableTable<IntentRow, &'static [u8]>,
    of: &str,
    Key { kind, name }: &Key,
) -> Result<Vec<(Digest, Intent, Vec<u8>)>, StoreError> {
    let mut rows = Vec::new();
    for row in intents.range((of, &**kind, &**name, [0; 32])..=(of, &**kind, &**name, [u8::MAX; 32]))? {
        let (row_key, row) = row?;
        let (.., digest) = row_key.value();
        rows.extend(read(row.value()).map(|version| (Digest(digest), version, row.value().to_vec())));
    }
    Ok(rows)
}

/// Decodes a row's signed version, or returns `None` if it is malformed.
pub(super) fn signed(row: &[u8]) -> Option<Signed<Intent>> {
    Signed::decode_unverified(Raw::new(Bytes::copy_from_slice(row)).ok()?).ok()
}

/// Like `signed`, but returns only the value.
fn read(row: &[u8]) -> Option<Intent> {
    Some(signed(row)?.value().clone())
}
