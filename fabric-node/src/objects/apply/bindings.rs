//! Warns if an apply binds an endpoint to an interface that another endpoint uses.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::{Label, Scope};
use overlay::fact::Binding;
use overlay::object::{Kind, Spec};

use super::plan::Plan;
use crate::endpoint::binding::describe;
use crate::endpoint::bound::target;
use crate::endpoint::placement::bound_to;
use crate::objects::store::ObjectStore;

/// Of the domains that the apply does not touch, only the attached endpoints are considered.
pub(super) fn shared_interfaces(store: &ObjectStore, plans: &[Plan]) -> Vec<String> {
    let mut users: BTreeMap<&Label, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    let mut replaced = BTreeSet::new();
    for object in plans.iter().flat_map(|plan| &plan.changes).map(|change| &change.object) {
        let Spec::Endpoint(spec) = &object.spec else { continue };
        replaced.insert((&object.domain, object.name.as_str()));
        if let Some(binding) = &spec.binding {
            let interface = users
                .entry(&binding.node)
                .or_default()
                .entry(describe(&target(binding)));
            interface
                .or_default()
                .insert(format!("{}/{}", object.domain, object.name));
        }
    }
    if users.is_empty() {
        return Vec::new();
    }
    for plan in plans {
        let pruned = plan.pruned.iter().filter(|(kind, _)| *kind == Kind::Endpoint);
        replaced.extend(pruned.map(|(_, name)| (&plan.domain, name.as_str())));
    }
    let mut nodes = store.views.node_names();
    nodes.retain(|_, name| users.contains_key(name));
    let mut add = |node: &Label, binding: Binding, domain: &Label, name: &str| {
        if let Some(names) = users
            .get_mut(node)
            .and_then(|interfaces| interfaces.get_mut(&describe(&binding)))
            && !replaced.contains(&(domain, name))
        {
            names.insert(format!("{domain}/{name}"));
        }
    };
    for plan in plans {
        for (name, spec) in plan.before().endpoints.iter() {
            spec.binding
                .iter()
                .for_each(|binding| add(&binding.node, target(binding), &plan.domain, name.as_str()));
        }
    }
    for (id, node) in &nodes {
        store.membership.read(|replica| {
            for fact in replica.scopes().flat_map(|scope| replica.facts_from(scope, *id)) {
                if let (Scope::Domain(domain), Some(binding)) = (&fact.scope, bound_to(fact)) {
                    add(node, binding, domain, &fact.key.name);
                }
            }
        });
    }
    let warnings = users.into_iter().flat_map(|(node, interfaces)| {
        let shared = interfaces.into_iter().filter(|(_, names)| names.len() > 1);
        let node = node.as_str().replace('_', " ");
        shared.map(move |(interface, names)| {
            format!(
                "{interface} on {node} can carry only one of the endpoints {}",
                Vec::from_iter(names).join(", ")
            )
        })
    });
    warnings.collect()
}
