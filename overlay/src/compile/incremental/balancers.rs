//! The decoded load balancers of a domain. A change of only their backends needs no full compile.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use membership::hlc::Stamp;
use membership::id::Label;

use super::{IncrementalState, Records};
use crate::object::{Kind, LoadBalancerSpec, Spec};
use crate::view::View;

/// Saves decoding all load balancers for each change of an endpoint.
#[derive(Debug)]
pub(super) struct Balancers {
    specs: BTreeMap<(Stamp, Label), Arc<LoadBalancerSpec>>,
    unreadable: BTreeMap<(Kind, String), String>,
}

impl Balancers {
    pub(super) fn of(view: &View) -> Self {
        let mut unreadable = view.unreadable.clone();
        unreadable.retain(|(kind, _), _| *kind == Kind::LoadBalancer);
        Self {
            specs: view.edge.balancers.clone(),
            unreadable,
        }
    }

    /// Completes a view that has only the changed load balancers.
    pub(super) fn add_to(&self, view: &mut View) {
        let changed = std::mem::replace(&mut view.edge.balancers, self.specs.clone());
        let names = BTreeSet::from_iter(changed.keys().map(|(_, name)| name));
        view.edge.balancers.retain(|(_, name), _| !names.contains(name));
        view.edge.balancers.extend(changed);
        view.unreadable.extend(self.unreadable.clone());
    }
}

impl IncrementalState {
    /// The addresses that have joined or left a load balancer's backends, or `None` if more has changed.
    pub(super) fn changed_backends(&self, name: &Label, records: &dyn Records) -> Option<Vec<IpAddr>> {
        let old = &*self.forwarding.edge.balancers.get(name)?.spec;
        let [version] = Vec::from_iter(records.object(&Kind::LoadBalancer.key(name)))[..] else {
            return None;
        };
        let Ok(Spec::LoadBalancer(mut new)) = Spec::decode(Kind::LoadBalancer, version.body.as_ref()?) else {
            return None;
        };
        let backends = std::mem::replace(&mut new.backends, old.backends.clone());
        // `identities` knows the labels of only the endpoints that have an FDB entry.
        let selects_none = || {
            let mut selectors = backends.selector.iter().chain(&old.backends.selector);
            self.forwarding.edge.members.len() == self.primary.len()
                && !selectors.any(|it| self.identities.any_matches(it))
        };
        if new != *old
            || backends.same_host != old.backends.same_host
            || backends.selector != old.backends.selector && !selects_none()
        {
            return None;
        }
        let [before, after] = [&old.backends, &backends].map(|it| BTreeSet::from_iter(it.addresses.iter().copied()));
        Some(Vec::from_iter(&before ^ &after))
    }
}
