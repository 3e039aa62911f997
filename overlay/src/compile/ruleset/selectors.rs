//! Finds the selectors that match a set of labels, without trying each one.

use std::collections::{BTreeMap, BTreeSet};

use crate::forwarding::Group;
use crate::object::kinds::endpoint::Labels;
use crate::object::kinds::policy::{Selector, Test};

/// The selector of each group, indexed by a label that it requires.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Selectors {
    all: Vec<Selector>,
    /// Groups by key and value.
    by_label: BTreeMap<Box<str>, BTreeMap<Box<str>, Vec<Group>>>,
    /// The groups whose selectors require no particular value.
    unindexed: Vec<Group>,
}

impl Selectors {
    /// Adds a selector as the next group.
    pub(super) fn add(&mut self, selector: &Selector) -> Group {
        let group = Group::try_from(self.all.len()).unwrap_or(Group::MAX);
        self.all.push(selector.clone());
        let labels = selector.match_labels.iter().map(|(key, value)| (key, vec![value]));
        let expressions = selector.match_expressions.iter().filter_map(|it| match &it.test {
            Test::In(values) => Some((it.key.as_str(), values.iter().map(|it| it.as_str()).collect())),
            Test::NotIn(_) | Test::Exists | Test::DoesNotExist => None,
        });
        // Many selectors share a label, such as a namespace's, so the least used one discriminates best.
        let users = |(key, values): &(&str, Vec<&str>)| values.iter().map(|it| self.with(key, it).len()).max();
        let Some((key, values)) = labels.chain(expressions).min_by_key(users) else {
            self.unindexed.push(group);
            return group;
        };
        let by_value = self.by_label.entry(key.into()).or_default();
        for value in values {
            by_value.entry(value.into()).or_default().push(group);
        }
        group
    }

    /// The groups of endpoints with these labels.
    pub(crate) fn groups(&self, labels: &Labels) -> BTreeSet<Group> {
        let candidates = labels.iter().flat_map(|(key, value)| self.with(key, value));
        let candidates = candidates.chain(&self.unindexed).copied();
        candidates
            .filter(|it| self.all[usize::from(*it)].selects(labels))
            .collect()
    }

    fn with(&self, key: &str, value: &str) -> &[Group] {
        let groups = self.by_label.get(key).and_then(|by_value| by_value.get(value));
        groups.map_or(&[], Vec::as_slice)
    }
}
