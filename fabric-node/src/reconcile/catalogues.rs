//! The decoded objects against which admission checks. Each domain is refreshed by those who ask for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use membership::id::Scope;
use overlay::catalogue::Catalogue;
use overlay::name::DomainName;

use super::caches::{CLUSTER_WIDE, ClaimRules, is_cluster_wide};
use super::records::{DomainRecords, RecordList};
use super::views::ViewReader;
use crate::blocking::blocking;
use crate::changes::ChangeCursor;
use crate::locks::lock;

#[derive(Debug, Default)]
pub(super) struct Catalogues {
    cursor: ChangeCursor,
    /// The networks and gateways of all domains.
    cluster_wide: Catalogue,
    domains: BTreeMap<DomainName, Arc<Mutex<DomainCatalogue>>>,
}

#[derive(Debug, Default)]
struct DomainCatalogue {
    rules: ClaimRules,
    /// The position in the domain's changelog; `None` unless `catalogue` is complete.
    position: Option<u64>,
    catalogue: Catalogue,
}

impl ViewReader {
    /// The current objects of these domains, and the networks and gateways of all others.
    pub(crate) fn catalogue<'a>(&self, domains: impl IntoIterator<Item = &'a DomainName>) -> Catalogue {
        blocking(|| {
            let (inputs, cluster_version) = (self.inputs(), self.membership.upgrade().agreed);
            let mut catalogue = lock(&self.catalogues).refresh(self);
            for domain in domains {
                let Some(own) = lock(&self.catalogues).domains.get(domain).cloned() else {
                    continue;
                };
                catalogue.complete(domain, lock(&own).refresh(self, domain, inputs.claim_rules));
            }
            catalogue.disjoint_subnets = cluster_version < 7;
            catalogue.exclusive_sources = cluster_version < overlay::view::workload::SINCE;
            catalogue.small_policies = cluster_version < 7;
            catalogue.node_addresses = inputs.cluster.addresses.clone();
            catalogue
        })
    }
}

impl Catalogues {
    fn refresh(&mut self, views: &ViewReader) -> Catalogue {
        let mut changed = Vec::new();
        views.membership.read(|replica| {
            for (scope, keys) in self.cursor.advance_matching(replica, is_cluster_wide) {
                let Scope::Domain(domain) = scope else { continue };
                let keys = keys.unwrap_or_else(|| {
                    self.cluster_wide.remove_domain(domain);
                    let objects = CLUSTER_WIDE
                        .iter()
                        .flat_map(|kind| replica.intents_of(scope, kind.as_str()));
                    BTreeSet::from_iter(objects.map(|(key, _)| key.clone()))
                });
                changed.push((domain.clone(), RecordList::with_keys(replica, scope, &keys), keys));
            }
        });
        for (domain, records, keys) in changed {
            if !keys.is_empty() {
                self.cluster_wide
                    .refresh(&domain, &DomainRecords::new(records), &keys, &|_| None);
            }
            self.domains.entry(domain).or_default();
        }
        self.cluster_wide.clone()
    }
}

impl DomainCatalogue {
    fn refresh(&mut self, views: &ViewReader, domain: &DomainName, rules: ClaimRules) -> &Catalogue {
        let (scope, since) = (
            Scope::Domain(domain.clone()),
            self.position.take().filter(|_| self.rules == rules),
        );
        let (keys, records, position) = views.membership.read(|replica| {
            let keys = since.and_then(|since| replica.changed_since(&scope, since));
            let records = match &keys {
                Some(keys) => RecordList::with_keys(replica, &scope, keys),
                None => RecordList::all(replica, &scope, |_| true),
            };
            (keys, records, replica.changelog_position(&scope))
        });
        let records = DomainRecords::new(records);
        match keys {
            Some(keys) if keys.is_empty() => {}
            Some(keys) => self.catalogue.refresh(domain, &records, &keys, &views.verifier()),
            None => {
                self.catalogue = Catalogue::default();
                self.catalogue
                    .refresh(domain, &records, records.keys(), &views.verifier());
            }
        }
        (self.rules, self.position) = (rules, Some(position));
        &self.catalogue
    }
}
