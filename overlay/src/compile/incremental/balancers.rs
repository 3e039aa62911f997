//! A change of only a load balancer's backends needs no full compile.

use std::collections::BTreeSet;
use std::net::IpAddr;

use membership::id::Label;

use super::{IncrementalState, Records};
use crate::forwarding::edge::Balancer;
use crate::object::{Kind, Spec};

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
        // An edit can change which of two clashing load balancers is the older.
        let may_clash = |it: &Balancer| {
            let is_served = |address| it.frontends.iter().any(|frontend| frontend.address == address);
            !it.spec.all_addresses().all(is_served)
                && it
                    .spec
                    .all_addresses()
                    .any(|address| old.all_addresses().any(|it| it == address))
        };
        if new != *old
            || self.forwarding.edge.balancers.values().any(may_clash)
            || backends.same_host != old.backends.same_host
            || backends.selector != old.backends.selector && !selects_none()
        {
            return None;
        }
        let [before, after] = [&old.backends, &backends].map(|it| BTreeSet::from_iter(it.addresses.iter().copied()));
        Some(Vec::from_iter(&before ^ &after))
    }
}
