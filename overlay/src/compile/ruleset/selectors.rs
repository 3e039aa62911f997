//! The selector of each group.

use std::collections::BTreeSet;

use crate::forwarding::Group;
use crate::object::kinds::endpoint::Labels;
use crate::object::kinds::policy::{Selector, SelectorIndex};

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Selectors(SelectorIndex);

impl Selectors {
    /// Adds a selector as the next group.
    pub(super) fn add(&mut self, selector: &Selector) -> Group {
        Group::try_from(self.0.add(selector)).unwrap_or(Group::MAX)
    }

    /// The groups of endpoints with these labels.
    pub(crate) fn groups(&self, labels: &Labels) -> BTreeSet<Group> {
        self.0.matching(labels).filter_map(|it| it.try_into().ok()).collect()
    }
}
