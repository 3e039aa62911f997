//! The label selectors of objects.

use std::collections::BTreeSet;

use crate::admission::state::contents::Contents;
use crate::admission::{Change, Outcome};
use crate::object::kinds::policy::{Peer, Selector, SelectorIndex};
use crate::object::{Object, Spec};

pub(super) fn of(spec: &Spec) -> Vec<&Selector> {
    match spec {
        Spec::SecurityPolicy(it) => {
            let peers = it.rules.all().filter_map(|rule| match &rule.peer {
                Some(Peer::Selector(selector)) => Some(selector),
                _ => None,
            });
            peers.chain([&it.applies_to]).collect()
        }
        Spec::Chain(it) => vec![&it.applies_to],
        Spec::LoadBalancer(it) => it.backends.selector.iter().collect(),
        _ => Vec::new(),
    }
}

/// The selectors of changed objects that match no endpoint or external machine after the changes.
#[must_use]
pub fn unmatched<'a>(before: &Contents, changes: &'a [Change]) -> Vec<(&'a Object, &'a Selector)> {
    let changed = changes
        .iter()
        .filter(|it| it.outcome != Outcome::Unchanged)
        .map(|it| &it.object);
    let mut selectors: Vec<_> = changed
        .flat_map(|it| {
            BTreeSet::from_iter(of(&it.spec))
                .into_iter()
                .map(move |selector| (it, selector))
        })
        .collect();
    selectors.retain(|(_, selector)| !selector.is_empty());
    if !selectors.is_empty() {
        let given = changes.iter().filter_map(|it| {
            if let Spec::Endpoint(spec) = &it.object.spec {
                Some((&it.object.name, spec))
            } else {
                None
            }
        });
        let given_networks = changes.iter().filter_map(|it| match &it.object.spec {
            Spec::Network(spec) => Some(spec),
            _ => None,
        });
        let networks = given_networks.chain(before.networks.values().map(|(spec, _)| spec));
        let mut seen = BTreeSet::new();
        let labels: BTreeSet<_> = given
            .chain(&before.endpoints)
            .filter(|(name, _)| seen.insert(*name))
            .map(|(_, it)| &it.labels)
            .chain(networks.filter_map(|it| Some(&it.evpn.as_ref()?.labels)))
            .collect();
        let distinct = Vec::from_iter(BTreeSet::from_iter(selectors.iter().map(|(_, it)| *it)));
        let (index, mut is_matched) = (
            SelectorIndex::from_iter(distinct.iter().copied()),
            vec![false; distinct.len()],
        );
        labels
            .iter()
            .flat_map(|it| index.matching(it))
            .for_each(|at| is_matched[at] = true);
        selectors.retain(|(_, it)| distinct.binary_search(it).is_ok_and(|at| !is_matched[at]));
    }
    selectors
}
