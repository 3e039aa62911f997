//! Admission control: checks the rules between objects across all domains, and fills in the values that a manifest
//! omits. Each domain's part of an apply is accepted or refused as a whole, independently of other domains.
//!
//! Concurrent writes on two nodes can still violate these rules. [`crate::compile()`] then lets the older object win.
//!
//! `fill` chooses values, `rules` validates them against `state`, and `plan` orders the writes.

mod fill;
mod plan;
mod rules;
mod state;

use std::collections::{BTreeMap, BTreeSet};

use membership::hlc::Stamp;
use membership::record::RECORD_MAX;

use self::catalogue::{Catalogue, Contents};
pub use self::plan::delete::{self, DeleteError, DeletionOrder, delete, prune, prune_owned};
pub use self::plan::{dns_names, hazards, order, selectors};
pub use self::rules::chains::ChainFault;
pub use self::rules::edge_fault::EdgeFault;
pub use self::rules::refusal::{self, Refusal, Rule};
pub use self::rules::{privilege, quota};
pub use self::state::catalogue;
use self::state::externals::Externals;
use crate::object::{Object, Spec};
use crate::types::name::DomainName;
use crate::view::vni::{Owner, Owners};

/// Maximum size of an object's body, in bytes. It leaves room for the record's other fields (under 1 KB) and its causal
/// context.
pub const BODY_MAX: usize = RECORD_MAX - 4096;

/// The effect of an apply on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The object is new.
    Created,
    /// The object existed with a different spec.
    Configured,
    /// The stored object is identical, so nothing is written.
    Unchanged,
}

impl Outcome {
    /// The name shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
        }
    }
}

/// An admitted object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The object's index in the input.
    pub index: usize,
    /// The object, with omitted values filled in.
    pub object: Object,
    pub outcome: Outcome,
}

/// The result of an apply for each domain: all changes in input order, or all refusals.
pub type Verdicts = BTreeMap<DomainName, Result<Vec<Change>, Vec<Refusal>>>;

/// Validates and completes the objects of one apply. The caller writes the changes that are not [`Outcome::Unchanged`],
/// in the batches of [`order`].
#[must_use]
pub fn admit(catalogue: &Catalogue, objects: &[Object]) -> Verdicts {
    let mut parts: BTreeMap<&DomainName, Vec<(usize, &Object)>> = BTreeMap::new();
    for (index, object) in objects.iter().enumerate() {
        parts.entry(&object.domain).or_default().push((index, object));
    }
    let (mut vnis, mut externals) = (catalogue.vnis(), catalogue.externals.clone());
    let empty = Contents::default();
    // The same, with the provider networks that this apply has admitted so far.
    let mut current = catalogue.clone();
    let mut verdicts = Verdicts::new();
    for (domain, part) in parts {
        let before = catalogue.domain(domain).unwrap_or(&empty);
        let verdict = admit_domain(domain, before, &part, &vnis, &externals, &current);
        for Change { object, .. } in verdict.iter().flatten() {
            reserve_vni(&mut vnis, object);
            if matches!(&object.spec, Spec::Network(spec) if spec.provider.is_some()) {
                current.insert(object.clone(), Stamp::default());
            }
            if let Spec::Gateway(spec) = &object.spec {
                if let Some(stored) = before.gateways.get(&object.name) {
                    externals.set(domain, &object.name, stored, false);
                }
                externals.set(domain, &object.name, spec, true);
            }
        }
        verdicts.insert(domain.clone(), verdict);
    }
    verdicts
}

/// Reserves a network's VNI with the latest possible timestamp, so that any existing owner keeps it.
fn reserve_vni(vnis: &mut Owners, object: &Object) {
    if let Spec::Network(spec) = &object.spec
        && let Some(vni) = spec.vni
    {
        let stamp = Stamp {
            millis: u64::MAX,
            logical: u32::MAX,
        };
        vnis.insert(
            vni,
            Owner {
                stamp,
                domain: object.domain.clone(),
                network: object.name.clone(),
            },
        );
    }
}

fn admit_domain(
    domain: &DomainName,
    before: &Contents,
    part: &[(usize, &Object)],
    vnis: &Owners,
    externals: &Externals,
    catalogue: &Catalogue,
) -> Result<Vec<Change>, Vec<Refusal>> {
    let refusals = find_duplicates(part);
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let after = fill::fill(domain, before, part, vnis, &catalogue.contested);
    let mut refusals = rules::check(domain, before, &after, part, vnis, catalogue);
    refusals.extend(quota::check(before, &after, part, catalogue));
    let outside = rules::edge::Outside {
        nodes: &catalogue.node_addresses,
        externals,
    };
    refusals.extend(rules::edge::check(domain, before, &after, part, &outside));
    refusals.extend(rules::chains::check(before, &after, part));
    let changes: Vec<Change> = part
        .iter()
        .filter_map(|(index, given)| change(*index, given, before, &after))
        .collect();
    if refusals.is_empty() {
        Ok(changes)
    } else {
        Err(refusals)
    }
}

fn find_duplicates(part: &[(usize, &Object)]) -> Vec<Refusal> {
    let mut seen = BTreeSet::new();
    let again = part
        .iter()
        .filter(|(_, object)| !seen.insert((object.kind(), &object.name)));
    again
        .map(|(index, _)| Refusal::new(*index, "name", Rule::Repeated))
        .collect()
}

fn change(index: usize, given: &Object, before: &Contents, after: &Contents) -> Option<Change> {
    let (kind, name) = (given.kind(), &given.name);
    let spec = after.get(kind, name)?;
    let outcome = match before.get(kind, name) {
        None => Outcome::Created,
        Some(old) if old == spec => Outcome::Unchanged,
        Some(_) => Outcome::Configured,
    };
    Some(Change {
        index,
        object: Object { spec, ..given.clone() },
        outcome,
    })
}

#[cfg(test)]
mod tests;
