//! The rules for a network's router addresses and allocation ranges.

use std::net::IpAddr;

use super::refusal::Rule;
use super::rules::Check;
use crate::object::NetworkSpec;
use crate::types::name::NetworkName;

impl Check<'_> {
    pub(super) fn router_addresses(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        for (position, &address) in given.router_addresses.iter().enumerate() {
            let earlier = &given.router_addresses[..position];
            let rule = match given.subnet_of(address) {
                None => Rule::AddressOutside {
                    address,
                    network: name.clone(),
                    subnets: given.subnets.to_vec(),
                },
                Some(subnet) if earlier.iter().any(|it| subnet.contains(*it)) => Rule::SecondRouterAddress(subnet),
                Some(subnet) => match subnet.check_host_address(address) {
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
        let routers = given.subnets.iter().map(|it| given.router_address(*it));
        let moved: Vec<IpAddr> = routers.filter(|it| old.is_assignable(*it)).collect();
        if moved.is_empty() {
            return;
        }
        let mut used = self.addresses_in_use(name);
        for &(endpoint, spec) in self.lookup.endpoints_of(name) {
            if self.before.endpoints.get(endpoint) == Some(spec) {
                let allowed = spec.allowed_addresses.iter();
                let allowed = allowed.filter_map(|it| Some(given.router_address_in(*it)?.0));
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
