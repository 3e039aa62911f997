//! The rules for the fields of a network that must agree with its subnets.

use std::net::IpAddr;

use super::Check;
use super::refusal::Rule;
use crate::object::{NetworkSpec, SpecError};
use crate::types::name::NetworkName;
use crate::types::subnet::unusable_address;

impl Check<'_> {
    pub(super) fn subnet_lists(&mut self, index: usize, given: &NetworkSpec) {
        if given.subnets.is_empty() && given.allocate_addresses {
            self.refuse(
                index,
                "spec.subnets",
                Rule::Inconsistent(SpecError::NoSubnet.to_string()),
            );
        }
        let served = given.dhcp.as_ref().map_or(&[][..], |it| &it.subnets);
        for (path, list) in [
            ("spec.unroutedSubnets", &*given.unrouted_subnets),
            ("spec.dhcp.subnets", served),
        ] {
            if let Some(other) = list.iter().find(|it| !given.subnets.contains(it)) {
                self.refuse(
                    index,
                    path,
                    Rule::Inconsistent(format!("{other} is not one of `subnets`")),
                );
            }
        }
    }

    pub(super) fn dhcp_routes(&mut self, index: usize, given: &NetworkSpec) {
        for (position, route) in given.dhcp.iter().flat_map(|it| it.routes.iter()).enumerate() {
            let (prefix, via) = (route.prefix, IpAddr::from(route.via));
            let is_host = given
                .subnet_of(via)
                .is_some_and(|it| it.check_host_address(via).is_ok());
            let why = if prefix.net().addr().is_ipv6() {
                format!("{prefix} is not IPv4, and DHCPv6 has no routes")
            } else if !is_host && !via.is_unspecified() {
                format!("{via} is neither a host address in one of the subnets, nor 0.0.0.0")
            } else {
                continue;
            };
            self.refuse(index, format!("spec.dhcp.routes[{position}]"), Rule::Inconsistent(why));
        }
    }

    pub(super) fn metadata_address(&mut self, index: usize, given: &NetworkSpec) {
        let Some(address) = given.metadata.as_ref().and_then(|it| it.address) else {
            return;
        };
        let is_link_local = match address {
            IpAddr::V4(it) => it.is_link_local(),
            IpAddr::V6(it) => it.is_unicast_link_local(),
        };
        let inside = given.subnet_of(address).map(|_| "it lies in one of the subnets");
        if let Some(why) = inside.or(unusable_address(address).filter(|_| !is_link_local)) {
            let rule = Rule::Inconsistent(format!("{address} cannot be used: {why}"));
            self.refuse(index, "spec.metadata.address", rule);
        }
    }

    pub(super) fn router_addresses(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        for (position, &address) in given.router_addresses.iter().enumerate() {
            let earlier = &given.router_addresses[..position];
            let rule = match given.subnet_of(address) {
                None => Rule::AddressOutside {
                    address,
                    network: name.clone(),
                    subnets: given.subnets.to_vec(),
                },
                Some(subnet) if given.unrouted_subnets.contains(&subnet) => {
                    Rule::Inconsistent(format!("{subnet} is unrouted, so it has no router address"))
                }
                Some(subnet) if earlier.iter().any(|it| subnet.contains(*it)) => Rule::SecondRouterAddress(subnet),
                // Some guests refuse such a gateway, so it is only for networks of load balancer addresses.
                Some(subnet) if address.is_ipv4() && address == subnet.net().network() && given.allocate_addresses => {
                    Rule::Inconsistent(format!(
                        "{address} is the network address, which needs `allocateAddresses: false`"
                    ))
                }
                Some(subnet) => match subnet.check_router_address(address) {
                    Err(why) => Rule::AddressUnusable { address, subnet, why },
                    Ok(()) => continue,
                },
            };
            self.refuse(index, format!("spec.routerAddresses[{position}]"), rule);
        }
        self.check_moved_router(index, name, given);
    }

    /// Refuses to give the router an address that an endpoint uses. Changed endpoints are checked separately.
    fn check_moved_router(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        let Some((old, _)) = self.before.networks.get(name) else {
            return;
        };
        let routers = given.routed_subnets().map(|it| given.router_address(it));
        let moved: Vec<IpAddr> = routers.filter(|it| old.is_assignable(*it)).collect();
        if moved.is_empty() {
            return;
        }
        let mut used = self.addresses_in_use(name);
        for &(endpoint, spec) in self.lookup.endpoints_of(name) {
            if self.before.endpoints.get(endpoint) == Some(spec) {
                let allowed = spec.allowed_addresses.iter();
                let allowed = allowed.filter_map(|it| it.host_address());
                used.extend(
                    spec.addresses
                        .iter()
                        .copied()
                        .chain(allowed)
                        .map(|it| (endpoint.clone(), it)),
                );
            }
        }
        if let Some((endpoint, address)) = used.into_iter().find(|(_, address)| moved.contains(address)) {
            self.refuse(index, "spec.routerAddresses", Rule::AddressTaken { address, endpoint });
        }
    }

    pub(super) fn allocation_ranges(&mut self, index: usize, given: &NetworkSpec) {
        for (position, &range) in given.allocation_ranges.iter().enumerate() {
            let (first, last) = range.bounds();
            let mut earlier = given.allocation_ranges[..position].iter();
            let rule = match earlier.find(|it| it.bounds().0 <= last && first <= it.bounds().1) {
                Some(&other) => Rule::RangesOverlap(range, other),
                None if given.subnet_of(first).is_some_and(|it| it.contains(last)) => continue,
                None => Rule::RangeOutside(range),
            };
            self.refuse(index, format!("spec.allocationRanges[{position}]"), rule);
        }
    }
}
