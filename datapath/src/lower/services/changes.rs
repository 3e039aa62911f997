//! Finds the load balancers that an update has to lower again.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::Label;
use overlay::forwarding::edge::Edge;

use super::{external_backends, host_ports};
use crate::lower::edge::LocalEdge;

/// Includes the new and the deleted ones. `None` stands for all.
pub(super) fn changed_balancers<'a>(old: &'a LocalEdge, new: &'a LocalEdge) -> Option<BTreeSet<&'a Label>> {
    let hosts = |edge: &'a Edge| host_ports(edge).map(|port| (port.host, &port.addresses, &port.host_labels));
    if old.ids.domain != new.ids.domain || old.segments != new.segments {
        return None;
    }
    let (old, new) = (&*old.edge, &*new.edge);
    if old.health.unreachable != new.health.unreachable
        || hosts(old).ne(hosts(new))
        || external_backends(old) != external_backends(new)
    {
        return None;
    }
    let mut changed = BTreeSet::from_iter(changed_keys(&old.balancers, &new.balancers));
    changed.extend(changed_keys(&old.health.checks, &new.health.checks));
    for endpoint in changed_keys(&old.members, &new.members) {
        match [old, new].map(|edge| edge.members.get(endpoint)) {
            [Some(before), Some(after)] if before.host == after.host && before.network == after.network => {
                let [before, after] = [before, after].map(|member| BTreeSet::from_iter(&member.serves));
                changed.extend(before.symmetric_difference(&after).copied().map(|(name, ..)| name));
            }
            members => {
                let served = members.into_iter().flatten().flat_map(|member| &member.serves);
                changed.extend(served.map(|(name, ..)| name));
            }
        }
    }
    let versions = changed
        .iter()
        .flat_map(|name| [old, new].map(|edge| edge.balancers.get(*name)));
    let bases = Vec::from_iter(versions.filter_map(|balancer| balancer?.spec.extends.as_ref()));
    changed.extend(bases);
    Some(changed)
}

/// The edge with only these load balancers and their extensions.
pub(super) fn excerpt(edge: &Edge, names: &BTreeSet<&Label>) -> Edge {
    let needed = edge.balancers.iter().filter(|(name, balancer)| {
        names.contains(name) || balancer.spec.extends.as_ref().is_some_and(|base| names.contains(base))
    });
    Edge {
        balancers: needed
            .map(|(name, balancer)| (name.clone(), balancer.clone()))
            .collect(),
        members: edge.members.clone(),
        health: edge.health.clone(),
        ..Edge::default()
    }
}

/// Walks both maps once.
fn changed_keys<'a, V: Eq>(old: &'a BTreeMap<Label, V>, new: &'a BTreeMap<Label, V>) -> Vec<&'a Label> {
    let (mut old, mut changed) = (old.iter().peekable(), Vec::new());
    for (key, value) in new {
        while let Some((deleted, _)) = old.next_if(|(other, _)| *other < key) {
            changed.push(deleted);
        }
        if old
            .next_if(|(other, _)| *other == key)
            .is_none_or(|(_, before)| before != value)
        {
            changed.push(key);
        }
    }
    changed.extend(old.map(|(deleted, _)| deleted));
    changed
}
