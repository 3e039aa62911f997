//! Finds the selectors that match a set of labels, without trying each one.

use std::collections::BTreeMap;

use super::{Selector, Test};
use crate::object::kinds::endpoint::Labels;

/// Selectors, each indexed by a label that it requires.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SelectorIndex {
    all: Vec<Selector>,
    /// Positions by key and value.
    by_label: BTreeMap<Box<str>, BTreeMap<Box<str>, Vec<usize>>>,
    /// The positions of the selectors that require no particular value.
    unindexed: Vec<usize>,
}

impl SelectorIndex {
    /// Adds a selector, and returns its position.
    pub(crate) fn add(&mut self, selector: &Selector) -> usize {
        let position = self.all.len();
        self.all.push(selector.clone());
        let labels = selector.match_labels.iter().map(|(key, value)| (key, vec![value]));
        let expressions = selector.match_expressions.iter().filter_map(|it| match &it.test {
            Test::In(values) => Some((it.key.as_str(), values.iter().map(|it| it.as_str()).collect())),
            Test::NotIn(_) | Test::Exists | Test::DoesNotExist => None,
        });
        // Many selectors share a label, such as a namespace's, so the least used one discriminates best.
        let users = |(key, values): &(&str, Vec<&str>)| values.iter().map(|it| self.with(key, it).len()).max();
        let Some((key, values)) = labels.chain(expressions).min_by_key(users) else {
            self.unindexed.push(position);
            return position;
        };
        let by_value = self.by_label.entry(key.into()).or_default();
        for value in values {
            by_value.entry(value.into()).or_default().push(position);
        }
        position
    }

    /// The positions of the selectors that match these labels, in no particular order.
    pub(crate) fn matching(&self, labels: &Labels) -> impl Iterator<Item = usize> {
        let candidates = labels.iter().flat_map(|(key, value)| self.with(key, value));
        let candidates = candidates.chain(&self.unindexed).copied();
        candidates.filter(|it| self.all[*it].selects(labels))
    }

    fn with(&self, key: &str, value: &str) -> &[usize] {
        let positions = self.by_label.get(key).and_then(|by_value| by_value.get(value));
        positions.map_or(&[], Vec::as_slice)
    }
}

impl<'a> FromIterator<&'a Selector> for SelectorIndex {
    fn from_iter<I: IntoIterator<Item = &'a Selector>>(selectors: I) -> Self {
        let mut index = Self::default();
        selectors.into_iter().for_each(|it| _ = index.add(it));
        index
    }
}
