//! The rules for provider networks and trunks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Check;
use super::refusal::Rule;
use crate::admission::state::holders::AssignedAddress;
use crate::object::domain::Encryption;
use crate::object::{DomainSpec, EndpointSpec, Kind, NetworkSpec, RouterSpec};
use crate::types::name::{EndpointName, NetworkName};

const UNENCRYPTED: &str = "a VLAN is not encrypted, so `provider` excludes `encryption: required`";
const UNROUTED: &str = "the site's own router serves a provider network, so no Router can join it";

impl Check<'_> {
    pub(super) fn provider(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        let Some(provider) = &given.provider else { return };
        let vlan = provider.key();
        let own = self.after.networks.iter().filter(|(other, (spec, _))| {
            spec.provider.is_some()
                && self.is_blamed(index, (Kind::Network, other))
                && spec.vlan().as_ref() == Some(&vlan)
        });
        let foreign = self
            .catalogue
            .networks_on(&vlan)
            .filter(|(domain, _)| *domain != self.domain);
        let is_new = self
            .before
            .networks
            .get(name)
            .and_then(|(stored, _)| stored.vlan())
            .as_ref()
            != Some(&vlan);
        let rival = own
            .map(|(other, _)| (self.domain, other))
            .chain(foreign)
            .next()
            .filter(|_| is_new);
        let (path, why) = if let Some((domain, network)) = rival {
            ("spec.provider", format!("{vlan} belongs to network {domain}/{network}"))
        } else if self
            .after
            .spec
            .as_ref()
            .is_some_and(|domain| domain.encryption == Encryption::Required)
        {
            ("spec.provider", UNENCRYPTED.into())
        } else if let Some((router, _)) = self.lookup.routers_of(name).first() {
            ("spec.provider", format!("{UNROUTED}; remove it from Router {router}"))
        } else if given.evpn.is_some() {
            ("spec.evpn", "it excludes `provider`".into())
        } else if !given.router_addresses.is_empty() {
            (
                "spec.routerAddresses",
                "list the site's routers in provider.gateways instead".into(),
            )
        } else if let Some(why) = self.gateway_fault(name, given, &provider.gateways) {
            ("spec.provider.gateways", why)
        } else {
            return;
        };
        self.refuse(index, path, Rule::Inconsistent(why));
    }

    fn gateway_fault(&self, name: &NetworkName, given: &NetworkSpec, gateways: &[IpAddr]) -> Option<String> {
        let (used, mut served) = (self.addresses_in_use(name), BTreeSet::new());
        gateways.iter().find_map(|&gateway| match given.subnet_of(gateway) {
            None if matches!(gateway, IpAddr::V6(address) if address.is_unicast_link_local()) => None,
            Some(subnet) if !served.insert(subnet.net()) => Some(format!("{subnet} may have only one gateway")),
            Some(subnet) if subnet.check_host_address(gateway).is_ok() => {
                let (endpoint, _) = used.iter().find(|(_, address)| *address == gateway)?;
                Some(format!("endpoint {endpoint} has {gateway}"))
            }
            _ => Some(format!("{gateway} is no host address in spec.subnets")),
        })
    }

    pub(super) fn unencrypted_providers(&mut self, index: usize, given: &DomainSpec) {
        let provider = self.stored_provider(self.after.networks.keys());
        if let Some(name) = provider.filter(|_| given.encryption == Encryption::Required) {
            self.refuse(
                index,
                "spec.encryption",
                Rule::Inconsistent(format!("Network {name}: {UNENCRYPTED}")),
            );
        }
    }

    pub(super) fn routed_providers(&mut self, index: usize, given: &RouterSpec) {
        if let Some(name) = self.stored_provider(given.networks.iter()) {
            self.refuse(
                index,
                "spec.networks",
                Rule::Inconsistent(format!("Network {name}: {UNROUTED}")),
            );
        }
    }

    /// The first of these networks that has a provider before and after the apply.
    fn stored_provider<'a>(&self, mut names: impl Iterator<Item = &'a NetworkName>) -> Option<&'a NetworkName> {
        names.find(|name| {
            [self.before, self.after].iter().all(|contents| {
                contents
                    .networks
                    .get(*name)
                    .is_some_and(|(spec, _)| spec.provider.is_some())
            })
        })
    }

    pub(super) fn trunk(&mut self, index: usize, name: &EndpointName, given: &EndpointSpec) {
        let Some(trunk) = &given.trunk else { return };
        let (after, parent) = (self.after, &trunk.parent);
        let mut rivals = after.holders.of(AssignedAddress::Tag(trunk.vlan.get()));
        let rival = rivals.find(|other| {
            after.endpoints[*other].trunk == given.trunk && self.is_blamed(index, (Kind::Endpoint, other))
        });
        let is_parent = || {
            after
                .endpoints
                .values()
                .any(|other| other.trunk.as_ref().is_some_and(|trunk| trunk.parent == *name))
        };
        let why = match (after.endpoints.get(parent), rival) {
            (None, _) => format!("there is no endpoint {parent}"),
            (Some(spec), _) if spec.trunk.is_some() || self.before.endpoints.contains_key(name) && is_parent() => {
                "a subport cannot have subports".into()
            }
            (Some(spec), _) if spec.container.is_some() => {
                format!("{parent} belongs to a container plugin; add a network to the container instead")
            }
            _ if given.binding.is_some() || given.container.is_some() => {
                "a subport is attached with its parent, so it takes no `binding`".into()
            }
            (_, Some(other)) => format!("endpoint {other} has VLAN {} on {parent}", trunk.vlan.get()),
            _ => return,
        };
        self.refuse(index, "spec.trunk", Rule::Inconsistent(why));
    }
}
