//! The rules for DNS settings, bindings and additional MAC addresses.

use super::Check;
use super::refusal::Rule;
use crate::admission::state::holders::AssignedAddress;
use crate::object::kinds::services::RecordData;
use crate::object::{EndpointSpec, NetworkSpec};
use crate::types::address::router_mac;
use crate::types::name::EndpointName;
use crate::view::fact::Binding;

impl Check<'_> {
    pub(super) fn dns(&mut self, index: usize, given: &NetworkSpec) {
        let Some(dns) = &given.dns else { return };
        for address in dns
            .forwarders
            .iter()
            .map(|forwarder| forwarder.address().ip().to_canonical())
        {
            let is_tunnelled = |network| {
                self.after
                    .networks
                    .get(network)
                    .is_some_and(|(spec, _)| spec.provider.is_none())
            };
            if self.lookup.subnets(address).any(|(network, _)| is_tunnelled(network)) {
                self.refuse(index, "spec.dns.forwarders", Rule::ForwarderInside(address));
            }
        }
        let names: Vec<String> = dns
            .records
            .iter()
            .map(|record| record.name().qualified(self.domain.as_str()))
            .collect();
        for (position, (record, name)) in dns.records.iter().zip(&names).enumerate() {
            if matches!(record.data(), RecordData::Cname(_)) && names.iter().filter(|other| *other == name).count() > 1
            {
                self.refuse(
                    index,
                    format!("spec.dns.records[{position}]"),
                    Rule::AliasNotAlone(name.clone()),
                );
            }
        }
    }

    pub(super) fn binding(&mut self, index: usize, given: &EndpointSpec) {
        let Some(binding) = &given.binding else { return };
        let name = binding.interface.clone();
        let mut nodes = binding.fixed_node().into_iter().chain(&binding.standby_node);
        let (path, why) = if binding.host && (!name.is_empty() || binding.standby_node.is_some()) {
            (
                "spec.binding.host",
                "it excludes `interface` and `standbyNode`".to_owned(),
            )
        } else if binding.transparent && !binding.host {
            ("spec.binding.transparent", "it requires `host`".to_owned())
        } else if !binding.forward_from.is_empty() && !binding.transparent {
            ("spec.binding.forwardFrom", "it requires `transparent`".to_owned())
        } else if binding.fixed_node().is_none() && (binding.host || binding.standby_node.is_some()) {
            ("spec.binding.node", "`host` and `standbyNode` need it".to_owned())
        } else if !binding.host && name.is_empty() {
            (
                "spec.binding.interface",
                "specify either `interface` or `host`".to_owned(),
            )
        } else if let (false, Err(error)) = (binding.host, Binding::Interface { name }.check()) {
            ("spec.binding.interface", error.to_string())
        } else if binding.standby_node.as_ref() == Some(&binding.node) {
            ("spec.binding.standbyNode", "it must differ from `node`".to_owned())
        } else if let Some(node) = nodes.find(|it| !given.allowed_hosts.allow(Some(it))) {
            ("spec.binding", format!("allowedHosts does not include {node}"))
        } else if given.container.is_some() {
            (
                "spec.binding",
                "a container's endpoint is attached by its plugin".to_owned(),
            )
        } else {
            return;
        };
        self.refuse(index, path, Rule::Inconsistent(why));
    }

    pub(super) fn allowed_macs(&mut self, index: usize, name: &EndpointName, given: &EndpointSpec) {
        let after = self.after;
        for &mac in given.allowed_macs.iter() {
            if let Some(other) = after
                .other_holders(name, &given.network, AssignedAddress::Mac(mac))
                .next()
            {
                self.refuse(
                    index,
                    "spec.allowedMacs",
                    Rule::MacTaken {
                        mac,
                        endpoint: other.clone(),
                    },
                );
            }
            if let Some(&(router, _)) = self
                .lookup
                .routers_of(&given.network)
                .iter()
                .find(|(router, _)| router_mac(self.domain, router) == mac)
            {
                self.refuse(
                    index,
                    "spec.allowedMacs",
                    Rule::MacOfRouter {
                        mac,
                        router: router.clone(),
                    },
                );
            }
        }
    }
}
