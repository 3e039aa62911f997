//! Plans the writes of an apply, and collects its warnings.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use membership::id::Label;
use overlay::admission::order::{self, Batches};
use overlay::admission::privilege::protected_objects;
use overlay::admission::{self, Change, DeleteError, Outcome, Verdicts, dns_names, hazards, selectors};
use overlay::catalogue::{Catalogue, Contents};
use overlay::manifest::Document;
use overlay::name::DomainName;
use overlay::object::{Kind, Object, Spec};

use super::request::{admitted, title};
use crate::api::backend::Author;
use crate::api::types::error::ApiError;
use crate::display;
use crate::encryption::warning::lowered_mtus;
use crate::objects::store::ObjectStore;
use crate::objects::{delete, read, version};

/// The unmatched selectors that get a warning each.
const UNMATCHED_MAX: usize = 20;

pub(super) type Pruned = BTreeMap<DomainName, Vec<(Kind, Label)>>;

/// One domain's part of an apply.
pub(super) struct Plan {
    pub(super) domain: DomainName,
    /// It shares the objects with the cache, so it is cheaper than a copy of one domain.
    stored: Catalogue,
    pub(super) changes: Vec<Change>,
    pub(super) pruned: Vec<(Kind, Label)>,
    pub(super) order: Batches,
}

/// Finds the stored objects of `owner` that are missing from the manifests, and removes them from the snapshot
/// `catalogue`.
pub(super) fn prune(
    catalogue: &mut Catalogue,
    author: &Author,
    objects: &[Object],
    owner: Option<&Label>,
) -> Result<Pruned, ApiError> {
    let (mut parts, mut pruned) = (BTreeMap::<_, Vec<_>>::new(), Pruned::new());
    objects
        .iter()
        .for_each(|it| parts.entry(&it.domain).or_default().push(it));
    for (domain, given) in parts {
        if owner.is_none() && !given.iter().any(|it| it.kind() == Kind::Domain) {
            return Err(ApiError::refused(format!(
                "pruning needs the whole domain, but the manifests lack Domain {domain}; nothing was changed"
            )));
        }
        let gone = catalogue
            .domain(domain)
            .map_or(Ok(Vec::new()), |contents| {
                let kept = match author {
                    Author::Restricted(..) => stored_protected(domain, contents),
                    _ => Vec::new(),
                };
                admission::prune_owned(contents, &Vec::from_iter(given.iter().copied().chain(&kept)), owner)
            })
            .map_err(|error| match &error {
                DeleteError::Needed { kind, name, dependants } if let [(user, user_name), ..] = &dependants[..] => {
                    ApiError::refused(format!(
                        "cannot prune {}: {user} {user_name} needs it; nothing was changed",
                        display::title(*kind, domain, name)
                    ))
                }
                error => ApiError::refused(error.to_string()),
            })?;
        gone.iter()
            .for_each(|(kind, name)| catalogue.remove(domain, *kind, name));
        pruned.insert(domain.clone(), gone);
    }
    Ok(pruned)
}

fn stored_protected(domain: &DomainName, contents: &Contents) -> Vec<Object> {
    let objects = protected_objects(contents).into_iter().filter_map(|(kind, name)| {
        Some(Object {
            domain: domain.clone(),
            spec: contents.get(kind, &name)?,
            name,
        })
    });
    objects.collect()
}

pub(super) fn plans(
    store: &ObjectStore,
    verdicts: Verdicts,
    mut pruned: Pruned,
    documents: &[Document],
) -> Result<Vec<Plan>, ApiError> {
    let plans = admitted(verdicts, documents)?.into_iter().map(|(domain, mut changes)| {
        changes.iter_mut().for_each(|change| mark_if_conflicted(store, change));
        let stored = store.views.catalogue([&domain]);
        let pruned = pruned.remove(&domain).unwrap_or_default();
        Plan {
            order: order::batches(contents(&stored, &domain), &changes, &pruned),
            domain,
            stored,
            changes,
            pruned,
        }
    });
    Ok(plans.collect())
}

/// Treats an unchanged object as changed if it has conflicting versions, because writing it resolves the conflict.
fn mark_if_conflicted(store: &ObjectStore, change: &mut Change) {
    let (scope, key) = (change.object.scope(), change.object.key());
    if change.outcome == Outcome::Unchanged
        && store
            .membership
            .read(|replica| version::has_conflict(replica, &scope, &key))
    {
        change.outcome = Outcome::Configured;
    }
}

fn contents<'a>(catalogue: &'a Catalogue, domain: &DomainName) -> &'a Contents {
    static EMPTY: LazyLock<Contents> = LazyLock::new(Contents::default);
    catalogue.domain(domain).unwrap_or(&EMPTY)
}

impl Plan {
    /// The domain's objects before the apply.
    pub(super) fn before(&self) -> &Contents {
        contents(&self.stored, &self.domain)
    }

    /// Warns of addresses that were written with another prefix length than their subnet's.
    pub(super) fn prefix_warnings(&self, documents: &[Document]) -> Vec<String> {
        let given = self.changes.iter().filter_map(|it| match &it.object.spec {
            Spec::Network(spec) => Some((&it.object.name, spec)),
            _ => None,
        });
        let stored = self.before().networks.iter().map(|(name, (spec, _))| (name, spec));
        let (networks, mut warnings) = (BTreeMap::from_iter(stored.chain(given)), Vec::new());
        for change in &self.changes {
            for written in documents.get(change.index).iter().flat_map(|it| &it.prefix_lengths) {
                let subnet = match &change.object.spec {
                    Spec::Endpoint(spec) => networks.get(&spec.network).and_then(|it| it.subnet_of(written.addr())),
                    _ => networks.values().find_map(|it| it.subnet_of(written.addr())),
                };
                warnings.extend(subnet.filter(|it| it.net() != written.trunc()).map(|subnet| {
                    format!(
                        "{}: the prefix length of {written} is ignored, because its subnet is {subnet}",
                        title(&change.object)
                    )
                }));
            }
        }
        warnings
    }

    pub(super) fn warnings(&self, store: &ObjectStore) -> Vec<String> {
        let (domain, unmatched) = (&self.domain, selectors::unmatched(self.before(), &self.changes));
        let mut warnings: Vec<_> = unmatched
            .iter()
            .take(UNMATCHED_MAX)
            .map(|(object, it)| {
                format!(
                    "{}: the selector {} matches no endpoint",
                    title(object),
                    serde_json::json!(it)
                )
            })
            .collect();
        if unmatched.len() > UNMATCHED_MAX {
            warnings.push(format!(
                "domain {domain}: {} more selectors match no endpoint",
                unmatched.len() - UNMATCHED_MAX
            ));
        }
        warnings.extend(
            hazards::of(self.before(), &self.changes)
                .into_iter()
                .chain(hazards::released_ports(self.before(), &self.changes, &self.pruned))
                .chain(lowered_mtus(self.before(), &self.changes, || {
                    store.views.read(domain).view
                }))
                .map(|it| format!("domain {domain}: {it}")),
        );
        warnings.extend(dns_names::warnings(domain, self.before(), &self.changes));
        if self.order.fenced && !self.before().endpoints.is_empty() {
            warnings.push(format!("domain {domain}: more than one batch of changes affects policy, so its traffic is denied while they are written"));
        }
        let removes_fence = || {
            self.order
                .batches
                .iter()
                .flatten()
                .any(|(key, _)| &*key.name == order::FENCE)
        };
        if self.before().policies.keys().any(|it| it.as_str() == order::FENCE) && !removes_fence() {
            warnings.push(format!(
                "domain {domain}: an earlier apply is unfinished, so all traffic is denied until it is repeated"
            ));
        }
        let endpoints: Vec<_> = self
            .pruned
            .iter()
            .filter(|(kind, _)| *kind == Kind::Endpoint)
            .map(|(_, name)| name)
            .collect();
        if !endpoints.is_empty() {
            warnings.extend(
                read::attachments(store, domain, &endpoints)
                    .iter()
                    .map(|(name, at)| delete::warning(domain, name, at)),
            );
        }
        warnings
    }
}
