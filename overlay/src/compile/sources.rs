//! Grants endpoints their `allowedAddresses`, except those that conflict with a router or another endpoint.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::endpoints::{AddressOwners, CompiledEndpoint};
use crate::forwarding::condition::{Cause, Report};
use crate::object::kinds::endpoint::Source;
use crate::types::name::EndpointName;
use crate::types::prefix::Prefix;
use crate::view::{EndpointView, View};

pub(super) fn allow<'a>(
    view: &'a View,
    by_age: &[(&'a EndpointName, &'a EndpointView)],
    taken: &AddressOwners<'a>,
    admitted: &mut BTreeMap<EndpointName, CompiledEndpoint<'a>>,
    report: &mut Report,
) {
    for (name, seen) in by_age.iter().filter(|(_, it)| !it.spec.allowed_addresses.is_empty()) {
        let Some(endpoint) = admitted.get_mut(*name) else {
            continue;
        };
        for &prefix in seen.spec.allowed_addresses.iter() {
            match conflict(view, name, endpoint, prefix, taken) {
                Some(cause) => report.endpoint(name, &cause),
                None => {
                    endpoint.prefixes.insert(prefix.net());
                }
            }
        }
    }
}

fn conflict(
    view: &View,
    name: &EndpointName,
    endpoint: &CompiledEndpoint<'_>,
    prefix: Prefix,
    taken: &AddressOwners<'_>,
) -> Option<Cause> {
    let source = Source(prefix);
    let network = view.networks.get(endpoint.network)?;
    if let Some((gateway, subnet)) = prefix.host_address().and(network.spec.router_address_in(prefix)) {
        return Some(Cause::PrefixOfGateway {
            prefix: source,
            gateway,
            subnet,
        });
    }
    let holder = |address: IpAddr| taken.addresses.get(&(endpoint.network, address)).copied();
    let other = prefix
        .host_address()
        .and_then(holder)
        .filter(|other| *other != name)?
        .clone();
    Some(Cause::PrefixOfOther { prefix: source, other })
}
