//! The rules for DNS settings and additional MAC addresses.

use super::holders::AssignedAddress;
use super::refusal::Rule;
use super::rules::Check;
use crate::object::kinds::services::RecordData;
use crate::object::{EndpointSpec, NetworkSpec};
use crate::types::address::router_mac;
use crate::types::name::EndpointName;

impl Check<'_> {
    pub(super) fn dns(&mut self, index: usize, given: &NetworkSpec) {
        let Some(dns) = &given.dns else { return };
        for address in dns
            .forwarders
            .iter()
            .map(|forwarder| forwarder.address().ip().to_canonical())
        {
            if self.lookup.subnets(address).next().is_some() {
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

    pub(super) fn allowed_macs(&mut self, index: usize, name: &EndpointName, given: &EndpointSpec) {
        let after = self.after;
        for &mac in given.allowed_macs.iter() {
            if let Some(other) = self
                .holders
                .others(after, (name, &given.network), AssignedAddress::Mac(mac))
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
