//! The distinct label sets of a domain's FDB entries. A changed selector is matched against these, not against every
//! endpoint.

use std::collections::{BTreeMap, BTreeSet};

use crate::compile::ruleset::Selectors;
use crate::forwarding::{Group, Identity};
use crate::object::kinds::endpoint::Labels;
use crate::object::kinds::policy::Selector;

#[derive(Debug, Default)]
pub(super) struct Identities {
    used: BTreeMap<Identity, LabelSet>,
    /// The identities that have lost their last endpoint since the last change.
    retired: BTreeSet<Identity>,
}

#[derive(Debug)]
struct LabelSet {
    labels: Labels,
    endpoints: usize,
}

impl Identities {
    pub(super) fn add(&mut self, identity: Identity, labels: &Labels) {
        self.retired.remove(&identity);
        let new = || LabelSet {
            labels: labels.clone(),
            endpoints: 0,
        };
        self.used.entry(identity).or_insert_with(new).endpoints += 1;
    }

    pub(super) fn remove(&mut self, identity: Identity) {
        let Some(set) = self.used.get_mut(&identity) else {
            return;
        };
        set.endpoints -= 1;
        if set.endpoints == 0 {
            self.used.remove(&identity);
            self.retired.insert(identity);
        }
    }

    pub(super) fn any_matches(&self, selector: &Selector) -> bool {
        self.used.values().any(|it| selector.selects(&it.labels))
    }

    /// The content of [`crate::forwarding::Change::identities`]. `selectors` is set if the policies have changed.
    pub(super) fn take_changes(
        &mut self,
        selectors: Option<&Selectors>,
    ) -> BTreeMap<Identity, Option<BTreeSet<Group>>> {
        let retired = std::mem::take(&mut self.retired).into_iter();
        let mut changes = BTreeMap::from_iter(retired.map(|identity| (identity, None)));
        if let Some(selectors) = selectors {
            changes.extend(
                self.used
                    .iter()
                    .map(|(identity, it)| (*identity, Some(selectors.groups(&it.labels)))),
            );
        }
        changes
    }
}
