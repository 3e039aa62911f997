//! Grants endpoints their `allowedAddresses`, except those that conflict with a router or another endpoint.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::endpoints::{Admitted, Taken};
use crate::forwarding::condition::{Cause, Report};
use crate::object::kinds::endpoint::Source;
use crate::types::name::EndpointName;
use crate::types::prefix::Prefix;
use crate::view::{SeenEndpoint, View};

pub(super) fn allow<'a>(
    view: &'a View,
    by_age: &[(&'a EndpointName, &'a SeenEndpoint)],
    taken: &Taken<'a>,
    admitted: &mut BTreeMap<EndpointName, Admitted<'a>>,
    report: &mut Report,
) {
    for (name, seen) in by_age.iter().filter(|(_, it)| !it.spec.allowed_addresses.is_empty()) {
        let Some(endpoint) = admitted.get_mut(*name) else {
            continue;
        };
        for &prefix in seen.spec.allowed_addresses.iter() {
            match refusal(view, name, endpoint, prefix, taken) {
                Some(cause) => report.endpoint(name, &cause),
                None => {
                    endpoint.prefixes.insert(prefix.net());
                }
            }
        }
    }
}

fn refusal(
    view: &View,
    name: &EndpointName,
    endpoint: &Admitted<'_>,
    prefix: Prefix,
    taken: &Taken<'_>,
) -> Option<Cause> {
    let source = Source(prefix);
    let network = view.networks.get(endpoint.network)?;
    if let Some((gateway, subnet)) = network.spec.gateway_in(prefix) {
        return Some(Cause::PrefixOfGateway {
            prefix: source,
            gateway,
            subnet,
        });
    }
    let holder = |address: IpAddr| taken.addresses.get(&(endpoint.network, address)).copied();
    let other = prefix.single().and_then(holder).filter(|other| *other != name)?.clone();
    Some(Cause::PrefixOfOther { prefix: source, other })
}
