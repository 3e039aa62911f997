//! Copies of a domain's records. The replica has one lock for all domains, so records are decoded only from a copy. A copy
//! shares the records themselves, and costs a few pointers for each.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;

use membership::id::Scope;
use membership::record::signed::Signed;
use membership::record::{Fact, Intent, Key};
use membership::replica::Replica;
use overlay::compile::incremental::Records;
use overlay::fact::FactKind;

/// Records as they are taken under the replica's lock.
#[derive(Debug)]
pub(super) struct RecordList {
    pub(super) objects: Vec<Signed<Intent>>,
    pub(super) facts: Vec<Signed<Fact>>,
}

impl RecordList {
    /// The wanted objects, and all facts.
    pub(super) fn all(replica: &Replica, scope: &Scope, is_wanted: impl Fn(&Key) -> bool) -> Self {
        let objects = replica.intents(scope).filter(|(key, _)| is_wanted(key));
        Self {
            objects: objects.flat_map(|(_, object)| object.versions()).cloned().collect(),
            facts: replica.signed_facts(scope).cloned().collect(),
        }
    }

    pub(super) fn with_keys(replica: &Replica, scope: &Scope, keys: &BTreeSet<Key>) -> Self {
        let (facts, objects): (Vec<_>, Vec<_>) = keys.iter().partition(|key| FactKind::of(key).is_some());
        let objects = objects.into_iter().filter_map(|key| replica.intent(scope, key));
        let facts = facts
            .into_iter()
            .flat_map(|key| replica.signed_facts_with_key(scope, key));
        Self {
            objects: objects.flat_map(|object| object.versions()).cloned().collect(),
            facts: facts.cloned().collect(),
        }
    }
}

/// Records by key.
#[derive(Debug)]
pub(super) struct DomainRecords {
    objects: BTreeSet<SameKey<Intent>>,
    facts: BTreeSet<SameKey<Fact>>,
}

impl DomainRecords {
    pub(super) fn new(mut list: RecordList) -> Self {
        list.facts.retain(|fact| FactKind::of(&fact.value().key).is_some());
        Self {
            objects: group(list.objects),
            facts: group(list.facts),
        }
    }

    /// Replaces the records under `keys`.
    pub(super) fn update(&mut self, keys: &BTreeSet<Key>, current: RecordList) {
        for key in keys {
            self.objects.remove(key);
            self.facts.remove(key);
        }
        self.objects.extend(group(current.objects));
        self.facts.extend(group(current.facts));
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.objects
            .iter()
            .map(SameKey::key)
            .chain(self.facts.iter().map(SameKey::key))
    }

    pub(super) fn all_objects(&self) -> impl Iterator<Item = &Intent> {
        self.objects.iter().flat_map(SameKey::values)
    }
}

impl Records for DomainRecords {
    fn objects<'a>(&'a self, kind: &'a str) -> Box<dyn Iterator<Item = &'a Intent> + 'a> {
        let from = self.objects.range(Key::new(kind, "")..);
        Box::new(
            from.take_while(move |object| &*object.key().kind == kind)
                .flat_map(SameKey::values),
        )
    }

    fn object<'a>(&'a self, key: &Key) -> Box<dyn Iterator<Item = &'a Intent> + 'a> {
        Box::new(self.objects.get(key).into_iter().flat_map(SameKey::values))
    }

    fn facts<'a>(&'a self) -> Box<dyn Iterator<Item = &'a Fact> + 'a> {
        Box::new(self.facts.iter().flat_map(SameKey::values))
    }

    fn said<'a>(&'a self, key: &'a Key) -> Box<dyn Iterator<Item = &'a Fact> + 'a> {
        Box::new(self.facts.get(key).into_iter().flat_map(SameKey::values))
    }
}

fn group<T: Record>(mut records: Vec<Signed<T>>) -> BTreeSet<SameKey<T>> {
    records.sort_by(|a, b| a.value().key().cmp(b.value().key()));
    let groups = records.chunk_by(|a, b| a.value().key() == b.value().key());
    groups.map(|records| SameKey(records.into())).collect()
}

trait Record: Clone {
    fn key(&self) -> &Key;
}

impl Record for Intent {
    fn key(&self) -> &Key {
        &self.key
    }
}

impl Record for Fact {
    fn key(&self) -> &Key {
        &self.key
    }
}

/// One or more records, which compare by their common key. A map would need a copy of each key.
#[derive(Debug)]
struct SameKey<T>(Box<[Signed<T>]>);

impl<T: Record> SameKey<T> {
    fn key(&self) -> &Key {
        self.0[0].value().key()
    }

    fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(Signed::value)
    }
}

impl<T: Record> Borrow<Key> for SameKey<T> {
    fn borrow(&self) -> &Key {
        self.key()
    }
}

impl<T: Record> Ord for SameKey<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl<T: Record> PartialOrd for SameKey<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Record> PartialEq for SameKey<T> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<T: Record> Eq for SameKey<T> {}
