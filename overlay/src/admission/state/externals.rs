//! The external prefixes and next hops of gateways, indexed for the overlap checks.

use ipnet::IpNet;
use membership::id::Label;

use crate::object::GatewaySpec;
use crate::types::name::DomainName;
use crate::types::prefix_index::PrefixIndex;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Externals {
    next_hops: PrefixIndex<(DomainName, Label)>,
    prefixes: PrefixIndex<(DomainName, Label)>,
}

impl Externals {
    /// Adds or removes a gateway.
    pub(crate) fn set(&mut self, domain: &DomainName, name: &Label, spec: &GatewaySpec, present: bool) {
        for hop in spec.next_hops.iter() {
            self.next_hops
                .set((*hop).into(), (domain.clone(), name.clone()), present);
        }
        for (_, prefix) in spec.external_prefixes() {
            self.prefixes.set(prefix, (domain.clone(), name.clone()), present);
        }
    }

    /// Describes what a prefix of the gateway `own` overlaps.
    pub(crate) fn clash(&self, own: (&DomainName, &Label), prefix: IpNet) -> Option<String> {
        if let Some((hop, (domain, name))) = self.next_hops.overlapping(prefix).next() {
            return Some(format!("the next hop {} of Gateway {domain}/{name}", hop.addr()));
        }
        let mut others = self.prefixes.overlapping(prefix);
        let (other, (domain, name)) = others.find(|(_, (domain, name))| (domain, name) != own)?;
        Some(format!("{other} of Gateway {domain}/{name}"))
    }
}
