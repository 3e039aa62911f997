//! Cascading deletion and pruning.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use membership::id::Label;

use super::order::FENCE;
use crate::admission::rules::refusal::listed;
use crate::admission::state::catalogue::{Catalogue, Contents};
use crate::object::{Kind, Object, Spec};
use crate::types::name::DomainName;

/// Why an object is not deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    #[error("there is no {kind} {name} in domain {domain}")]
    NotFound { domain: Label, kind: Kind, name: Label },
    /// Other objects refer to the object.
    #[error("{kind} {name} is still needed by {}; delete these first, or all with --cascade", listed(dependants.iter().map(|(k, n)| format!("{k} {n}"))))]
    Needed {
        kind: Kind,
        name: Label,
        /// The objects that depend on it, in deletion order.
        dependants: Vec<(Kind, Label)>,
    },
}

/// Orders deletions so that no reference dangles, and no workload outlives a chain or policy that selects it.
///
/// A chain refers to its appliance ports and mirror targets, so it must go before them. It goes after all other
/// endpoints and networks.
#[derive(Debug)]
pub struct DeletionOrder {
    /// The chains, and what they need.
    postponed: BTreeSet<(Kind, Label)>,
    /// The objects that others of their kind refer to.
    parents: BTreeSet<(Kind, Label)>,
}

impl DeletionOrder {
    /// The order for these objects of one domain.
    pub fn of<'a>(objects: impl Iterator<Item = (&'a Label, &'a Spec)>) -> Self {
        let mut objects = Vec::from_iter(objects);
        // References lead to earlier kinds, so one pass from the last kind finds all.
        objects.sort_by_key(|(_, spec)| Reverse(spec.kind()));
        let (mut postponed, mut parents) = (BTreeSet::new(), BTreeSet::new());
        for (name, spec) in objects {
            let alike = spec.references().into_iter().filter(|(kind, _)| *kind == spec.kind());
            parents.extend(alike.map(|(kind, name)| (kind, name.clone())));
            let object = (spec.kind(), name.clone());
            if spec.kind() == Kind::Chain || postponed.contains(&object) {
                let needed = spec
                    .references()
                    .into_iter()
                    .filter(|(kind, _)| *kind != Kind::Function);
                postponed.extend(needed.map(|(kind, name)| (kind, name.clone())).chain([object]));
            }
        }
        Self { postponed, parents }
    }

    /// The sort key of an object.
    #[must_use]
    pub fn rank(&self, kind: Kind, name: &Label) -> (u8, u8) {
        let order = kind.info().deletion_order;
        let object = (kind, name.clone());
        match self.postponed.contains(&object) {
            true => (Kind::Network.info().deletion_order, order),
            false => (order, self.parents.contains(&object).into()),
        }
    }

    /// The sort key of an object if each deletion cascades. A chain then goes with the network of its targets, after that
    /// network's other endpoints.
    #[must_use]
    pub fn cascading_rank(&self, kind: Kind, name: &Label) -> (u8, u8) {
        let (first, second) = self.rank(kind, name);
        (first, second.wrapping_neg())
    }
}

/// Lists the objects to delete, ordered so that no reference ever dangles. Dependants are included with `cascade`, and
/// are an error without it.
pub fn delete(
    catalogue: &Catalogue,
    domain: &DomainName,
    kind: Kind,
    name: &Label,
    cascade: bool,
) -> Result<Vec<(Kind, Label)>, DeleteError> {
    let exists = catalogue
        .domain(domain)
        .filter(|contents| contents.get(kind, name).is_some());
    let Some(contents) = exists.filter(|_| kind != Kind::Domain || name == domain) else {
        return Err(DeleteError::NotFound {
            domain: domain.clone(),
            kind,
            name: name.clone(),
        });
    };
    let mut order = dependants(contents, kind, name);
    if !cascade && !order.is_empty() {
        return Err(DeleteError::Needed {
            kind,
            name: name.clone(),
            dependants: order,
        });
    }
    order.push((kind, name.clone()));
    Ok(order)
}

/// The objects that need this one, directly or not, in deletion order.
fn dependants(contents: &Contents, kind: Kind, name: &Label) -> Vec<(Kind, Label)> {
    let mut gone = BTreeSet::from([(kind, name)]);
    // References lead to earlier kinds, except those of subports and `extends`, so one pass finds all.
    for later in Kind::ALL.into_iter().filter(|later| *later >= kind) {
        for other in if later == kind {
            Default::default()
        } else {
            contents.names(later)
        } {
            let needs = |spec: Spec| {
                spec.references()
                    .into_iter()
                    .chain(pools(contents, &spec))
                    .any(|needed| gone.contains(&needed))
            };
            if kind == Kind::Domain || contents.get(later, other).is_some_and(needs) {
                gone.insert((later, other));
            }
        }
        if later == Kind::LoadBalancer {
            for (extension, spec) in contents.balancers.iter() {
                if spec.extends.as_ref().is_some_and(|base| gone.contains(&(later, base))) {
                    gone.insert((later, extension));
                }
            }
        }
        if later == Kind::Endpoint {
            for (subport, spec) in contents.endpoints.iter() {
                if spec
                    .trunk
                    .as_ref()
                    .is_some_and(|trunk| gone.contains(&(later, &trunk.parent)))
                {
                    gone.insert((later, subport));
                }
            }
        }
    }
    gone.remove(&(kind, name));
    in_deletion_order(contents, gone)
}

fn in_deletion_order(contents: &Contents, objects: BTreeSet<(Kind, &Label)>) -> Vec<(Kind, Label)> {
    let specs = objects
        .iter()
        .filter_map(|(kind, name)| Some((*name, contents.get(*kind, name)?)));
    let specs = Vec::from_iter(specs);
    let order = DeletionOrder::of(specs.iter().map(|(name, spec)| (*name, spec)));
    let mut objects = Vec::from_iter(objects.into_iter().map(|(kind, name)| (kind, name.clone())));
    objects.sort_by_cached_key(|(kind, name)| order.rank(*kind, name));
    objects
}

/// The gateways that a load balancer has addresses from.
fn pools<'a>(contents: &'a Contents, spec: &'a Spec) -> impl Iterator<Item = (Kind, &'a Label)> {
    let addresses = if let Spec::LoadBalancer(it) = spec {
        &it.addresses[..]
    } else {
        &[]
    };
    let used = contents
        .gateways
        .iter()
        .filter(|(_, gateway)| addresses.iter().any(|it| gateway.pool_contains(*it)));
    used.map(|(name, _)| (Kind::Gateway, name))
}

/// Like [`prune_owned`], for the objects without an owner.
pub fn prune(contents: &Contents, given: &[&Object]) -> Result<Vec<(Kind, Label)>, DeleteError> {
    prune_owned(contents, given, None)
}

/// The objects of `owner` in a domain that `given` lacks, in deletion order. Objects that no manifest creates stay:
/// Functions and the endpoints of containers.
pub fn prune_owned(
    contents: &Contents,
    given: &[&Object],
    owner: Option<&Label>,
) -> Result<Vec<(Kind, Label)>, DeleteError> {
    let listed: BTreeSet<_> = given.iter().map(|it| (it.kind(), &it.name)).collect();
    let all = Kind::ALL
        .into_iter()
        .flat_map(|kind| contents.names(kind).into_iter().map(move |name| (kind, name)));
    let (kept, gone): (BTreeSet<_>, BTreeSet<_>) =
        all.filter(|it| !listed.contains(it))
            .partition(|(kind, name)| match kind {
                _ if contents.owner(*kind, name) != owner => true,
                Kind::Endpoint => contents.endpoints[*name].container.is_some(),
                Kind::SecurityPolicy => name.as_str() == FENCE,
                _ => *kind == Kind::Function,
            });
    let kept: Vec<_> = kept
        .into_iter()
        .filter_map(|(kind, name)| Some((name, contents.get(kind, name)?)))
        .collect();
    for (user, spec) in given
        .iter()
        .map(|it| (&it.name, &it.spec))
        .chain(kept.iter().map(|(name, spec)| (*name, spec)))
    {
        if let Some((kind, name)) = spec
            .references()
            .into_iter()
            .chain(pools(contents, spec))
            .find(|it| gone.contains(it))
        {
            return Err(DeleteError::Needed {
                kind,
                name: name.clone(),
                dependants: vec![(spec.kind(), user.clone())],
            });
        }
    }
    Ok(in_deletion_order(contents, gone))
}
