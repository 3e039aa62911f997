//! Finds the load balancers whose validity an apply can change, so that it need not check the thousands of others.

use std::collections::BTreeSet;

use membership::id::Label;

use crate::admission::state::contents::Contents;
use crate::object::{Kind, LoadBalancerSpec, Object};

/// Those that are in `part`, or extend or share an address or a node port with one of its objects, before or after the apply.
/// `None` stands for all.
pub(super) fn balancers<'a>(
    before: &Contents,
    after: &'a Contents,
    part: &[(usize, &Object)],
) -> Option<BTreeSet<&'a Label>> {
    if after.balancers.is_empty() {
        return None;
    }
    let (mut addresses, mut node_ports) = (BTreeSet::new(), BTreeSet::new());
    let given = BTreeSet::from_iter(part.iter().map(|(_, it)| (it.kind(), &it.name)));
    for &(kind, name) in &given {
        match kind {
            Kind::Endpoint => {
                for spec in [before, after].iter().filter_map(|it| it.endpoints.get(name)) {
                    addresses.extend(spec.addresses.iter().copied());
                    addresses.extend(spec.allowed_addresses.iter().filter_map(|it| it.host_address()));
                }
            }
            Kind::LoadBalancer => {
                for spec in [before, after].iter().filter_map(|it| it.balancers.get(name)) {
                    addresses.extend(spec.all_addresses());
                    node_ports.extend(spec.node_ports().map(|(_, port)| port));
                }
            }
            Kind::AddressSet | Kind::SecurityPolicy | Kind::Function | Kind::Chain => {}
            Kind::Domain | Kind::Network | Kind::Router | Kind::Gateway | Kind::FloatingIP => return None,
        }
    }
    let claimed = after
        .claimed
        .iter()
        .filter(|(_, name)| given.contains(&(Kind::Endpoint, name)));
    addresses.extend(claimed.map(|((_, address), _)| *address));
    let shares = |spec: &LoadBalancerSpec| {
        let mut used = spec.all_addresses().chain(spec.backends.addresses.iter().copied());
        let mut ports = spec.node_ports().map(|(_, port)| port);
        spec.extends
            .as_ref()
            .is_some_and(|base| given.contains(&(Kind::LoadBalancer, base)))
            || used.any(|it| addresses.contains(&it))
            || ports.any(|it| node_ports.contains(&it))
    };
    let affected = after
        .balancers
        .iter()
        .filter(|(name, it)| given.contains(&(Kind::LoadBalancer, name)) || shares(it));
    Some(affected.map(|(name, _)| name).collect())
}
