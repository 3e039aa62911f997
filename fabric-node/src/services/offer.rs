//! The settings that DHCP and router advertisements offer to a workload.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::reconcile::directory::Workload;

/// Encoded values by option code. An empty value suppresses the option.
pub(super) type CustomOptions<'a> = BTreeMap<u16, &'a [u8]>;

impl Workload {
    /// The fully qualified host name.
    pub(super) fn fqdn(&self) -> String {
        match &self.port.options.hostname {
            Some(hostname) => hostname.qualified(self.domain.as_str()),
            None => format!("{}.{}", self.name, self.network.zone),
        }
    }

    /// The domain of the host name. Fabric's own zone is offered only with its resolver.
    pub(super) fn search_domain(&self) -> Option<String> {
        let domain = self.fqdn().split_once('.')?.1.to_owned();
        (self.network.services.dns.is_some() || domain != self.network.zone).then_some(domain)
    }

    pub(super) fn custom_options(&self, ipv6: bool) -> CustomOptions<'_> {
        let options = self.port.options.dhcp.iter().flat_map(|dhcp| dhcp.options.iter());
        options
            .filter(|option| option.is_ipv6() == ipv6)
            .map(|option| (option.code(), option.data()))
            .collect()
    }

    /// In each family, the endpoint's resolvers, or else the network's.
    pub(crate) fn resolvers(&self) -> Vec<IpAddr> {
        let own = self
            .port
            .options
            .dhcp
            .as_ref()
            .map_or(&[][..], |dhcp| &dhcp.dns_servers);
        let mut resolvers = self.network_resolvers();
        resolvers.retain(|shared| own.iter().all(|server| server.is_ipv4() != shared.is_ipv4()));
        resolvers.extend(own.iter().filter(|server| !server.is_unspecified()));
        resolvers
    }

    /// The configured resolvers, or else Fabric's, one per family.
    fn network_resolvers(&self) -> Vec<IpAddr> {
        let services = &self.network.services;
        if let Some(dhcp) = services.dhcp.as_ref().filter(|dhcp| !dhcp.dns_servers.is_empty()) {
            return dhcp.dns_servers.to_vec();
        }
        let addresses = self.port.addresses.keys().filter(|_| services.dns.is_some());
        let mut own: Vec<IpAddr> = addresses
            .filter_map(|address| self.network.service_address(*address))
            .collect();
        own.dedup_by_key(|address| address.is_ipv4());
        own
    }
}
