//! Splits a large change into atomic batches, so that no state in between allows traffic that both the old and the new
//! state deny.
//!
//! 1. Endpoint deletions. Each intermediate state is a subset of the old state.
//! 2. Everything that can change a verdict, as one batch. If that is too large, a temporary deny-all policy (the
//!    *fence*) covers these batches.
//! 3. New objects and changes that do not affect policy. Each intermediate state is a subset of the new state.

use std::cell::LazyCell;
use std::ops::Range;

use membership::id::Label;
use membership::record::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, Body, Key};
use serde_json::json;

use super::selectors;
use crate::admission::state::contents::Contents;
use crate::admission::{Change, Outcome};
use crate::object::kinds::endpoint::Labels;
pub use crate::object::policy::FENCE;
use crate::object::{EndpointSpec, Kind, Spec};
use crate::types::hash::Hash;

/// Bytes of a record besides its body.
const OVERHEAD: usize = 1024;

/// A record; without a body, a deletion.
pub type Write = (Key, Option<Body>);

/// How to write the changes of one domain.
#[derive(Debug)]
pub struct Batches {
    /// The batches in write order.
    pub batches: Vec<Vec<Write>>,
    /// Whether the domain's traffic is denied during some batches.
    pub fenced: bool,
    /// The positions of the batches that must stay whole. The others may be written in smaller parts.
    pub indivisible: Range<usize>,
}

/// Orders changes and deletions.
#[must_use]
pub fn batches(before: &Contents, changes: &[Change], deleted: &[(Kind, Label)]) -> Batches {
    let [first, mut middle, last] = phases(before, changes, deleted);
    let fence = |body| (Key::new(Kind::SecurityPolicy.as_str(), FENCE), body);
    let fenced = !fits(middle.iter());
    let mut batches = Vec::new();
    // Only a repetition of an interrupted apply removes its fence.
    let interrupted = || {
        before
            .policies
            .iter()
            .any(|(name, it)| name.as_str() == FENCE && Spec::SecurityPolicy(it.clone()) == fence_for(changes))
    };
    if fenced || interrupted() {
        batches.extend(fenced.then(|| vec![fence(Some(fence_for(changes).encode()))]));
        middle.push(fence(None));
    }
    let indivisible = if fits(first.iter().chain(&middle).chain(&last)) {
        batches.extend(split([first, middle, last].concat()));
        0..batches.len()
    } else {
        batches.extend(split(first));
        let start = if fenced { 0 } else { batches.len() };
        batches.extend(split(middle));
        let end = batches.len();
        batches.extend(split(last));
        start..end
    };
    Batches {
        batches,
        fenced,
        indivisible,
    }
}

fn phases(before: &Contents, changes: &[Change], deleted: &[(Kind, Label)]) -> [Vec<Write>; 3] {
    let mut changed: Vec<_> = changes
        .iter()
        .filter(|it| it.outcome != Outcome::Unchanged)
        .map(|it| &it.object)
        .collect();
    changed.sort_by_key(|it| it.kind());
    let stored = LazyCell::new(|| {
        let kinds = [Kind::SecurityPolicy, Kind::Chain, Kind::LoadBalancer].into_iter();
        let of_kind = |kind| {
            before
                .names(kind)
                .into_iter()
                .filter_map(move |name| before.get(kind, name))
        };
        Vec::from_iter(kinds.flat_map(of_kind))
    });
    let selectors = LazyCell::new(|| {
        let specs = stored.iter().chain(changed.iter().map(|it| &it.spec));
        Vec::from_iter(specs.flat_map(selectors::of))
    });
    let selects_alike =
        |old: &Labels, new: &Labels| old == new || selectors.iter().all(|it| it.selects(old) == it.selects(new));
    let mut phases = [Vec::new(), Vec::new(), Vec::new()];
    for (kind, name) in deleted {
        phases[usize::from(*kind != Kind::Endpoint)].push((kind.key(name), None));
    }
    for object in &changed {
        let mut old = before.get(object.kind(), &object.name);
        let changes_owner = old.as_ref().is_some_and(|it| it.owner() != object.spec.owner());
        old.iter_mut().for_each(|it| it.set_owner(object.spec.owner().cloned()));
        let decides = match (old, &object.spec) {
            (Some(old), new) if changes_owner && old == *new => false,
            (Some(Spec::Endpoint(old)), Spec::Endpoint(new)) => {
                !(selects_alike(&old.labels, &new.labels) && is_cosmetic(old, new))
            }
            (old, new) => {
                old.is_some()
                    || matches!(
                        new.kind(),
                        Kind::Domain | Kind::AddressSet | Kind::SecurityPolicy | Kind::Function | Kind::Chain
                    )
            }
        };
        phases[if decides { 1 } else { 2 }].push((object.key(), Some(object.spec.encode())));
    }
    phases
}

/// Whether the specs differ only in their labels, and in fields that decide no verdict.
fn is_cosmetic(old: EndpointSpec, new: &EndpointSpec) -> bool {
    *new == EndpointSpec {
        labels: new.labels.clone(),
        description: new.description.clone(),
        binding: new.binding.clone(),
        metadata: new.metadata.clone(),
        hostname: new.hostname.clone(),
        dhcp: new.dhcp.clone(),
        ..old
    }
}

/// Builds the deny-all policy. Its description identifies the apply by a hash of the object names.
fn fence_for(changes: &[Change]) -> Spec {
    let id = changes.iter().fold(0, |id, it| {
        id ^ Hash::of(it.object.kind().as_str(), &[it.object.name.as_str()]).to_u64()
    });
    let deny = json!([{"action": "deny", "description": format!("Repeat the interrupted apply ({id:x}) to remove this policy")}]);
    let spec = json!({"priority": u16::MAX, "appliesTo": {}, "ingress": deny, "egress": deny});
    Spec::SecurityPolicy(serde_json::from_value(spec).expect("a valid policy"))
}

fn size((_, body): &Write) -> usize {
    OVERHEAD + body.as_ref().map_or(0, |it| it.bytes.len())
}

fn fits<'a>(writes: impl Iterator<Item = &'a Write> + Clone) -> bool {
    writes.clone().count() <= BATCH_RECORDS_MAX && writes.map(size).sum::<usize>() <= BATCH_BYTES_MAX
}

fn split(writes: Vec<Write>) -> Vec<Vec<Write>> {
    let (mut batches, mut bytes) = (Vec::<Vec<Write>>::new(), 0);
    for write in writes {
        bytes += size(&write);
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_RECORDS_MAX && bytes <= BATCH_BYTES_MAX => batch.push(write),
            _ => {
                bytes = size(&write);
                batches.push(vec![write]);
            }
        }
    }
    batches
}
