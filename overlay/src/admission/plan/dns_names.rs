//! Finds the rules by DNS name that cannot match.

use membership::hlc::Stamp;

use crate::admission::state::contents::Contents;
use crate::admission::{Change, Outcome};
use crate::object::policy::Rule;
use crate::object::{EndpointSpec, Kind, SecurityPolicySpec, Spec};
use crate::types::name::{DomainName, EndpointName};

/// Why a policy's `dnsNames` have no effect, on some endpoints or on all.
#[must_use]
pub fn problem(domain: &DomainName, contents: &Contents, policy: &SecurityPolicySpec) -> Option<String> {
    local_name(domain, contents, policy).or_else(|| missing_resolver(contents, policy, contents.endpoints.iter()))
}

/// The problems of changed policies, and those that changed networks and endpoints cause.
#[must_use]
pub fn warnings(domain: &DomainName, before: &Contents, changes: &[Change]) -> Vec<String> {
    let changed = changes
        .iter()
        .filter(|change| change.outcome != Outcome::Unchanged)
        .map(|change| &change.object);
    let has_names = |policy: &SecurityPolicySpec| names(policy).next().is_some();
    if !before.policies.values().any(has_names)
        && !changed
            .clone()
            .any(|object| matches!(&object.spec, Spec::SecurityPolicy(policy) if has_names(policy)))
    {
        return Vec::new();
    }
    let (mut after, mut endpoints, mut changes_network) = (before.clone(), Vec::new(), false);
    for object in changed {
        after.insert(object.name.clone(), object.spec.clone(), Stamp::default());
        changes_network |= object.kind() == Kind::Network;
        if let Spec::Endpoint(spec) = &object.spec {
            endpoints.push((&object.name, spec));
        }
    }
    let warnings = after.policies.iter().filter_map(|(name, policy)| {
        let message = match changes_network || before.policies.get(name) != Some(policy) {
            true => problem(domain, &after, policy)?,
            false => missing_resolver(&after, policy, endpoints.iter().copied())?,
        };
        Some(format!("SecurityPolicy {domain}/{name}: {message}"))
    });
    warnings.collect()
}

fn names(policy: &SecurityPolicySpec) -> impl Iterator<Item = &str> {
    policy
        .rules
        .egress()
        .iter()
        .filter_map(Rule::dns_names)
        .flat_map(|names| names.iter())
}

fn local_name(domain: &DomainName, contents: &Contents, policy: &SecurityPolicySpec) -> Option<String> {
    let resolvers = contents.networks.values().flat_map(|(network, _)| &network.dns);
    let records = resolvers.flat_map(|dns| dns.records.iter());
    let name = names(policy).find(|name| {
        name.ends_with(&format!(".{domain}.internal"))
            || name
                .parse::<EndpointName>()
                .is_ok_and(|name| contents.endpoints.contains_key(&name) || contents.balancers.contains_key(&name))
            || records
                .clone()
                .any(|record| record.name().qualified(domain.as_str()) == *name)
    })?;
    Some(format!(
        "the domain itself answers for {name}, and dnsNames match only forwarded answers; use a selector or cidrs"
    ))
}

fn missing_resolver<'a>(
    contents: &Contents,
    policy: &SecurityPolicySpec,
    endpoints: impl Iterator<Item = (&'a EndpointName, &'a EndpointSpec)>,
) -> Option<String> {
    names(policy).next()?;
    let mut selected = endpoints.filter(|(_, endpoint)| policy.applies_to.selects(&endpoint.labels));
    let (name, remedy) = selected.find_map(|(name, endpoint)| Some((name, remedy(contents, endpoint)?)))?;
    Some(format!(
        "its dnsNames match nothing for endpoints such as {name}, which do not use Fabric's resolver; {remedy}"
    ))
}

/// What it takes for the endpoint to use Fabric's resolver, unless it does.
fn remedy(contents: &Contents, endpoint: &EndpointSpec) -> Option<String> {
    let (network, _) = contents.networks.get(&endpoint.network)?;
    if endpoint
        .labels
        .get(crate::object::kinds::labels::POD_NAMESPACE)
        .is_some()
    {
        return Some("pods ask the cluster's DNS, so use cidrs or addressSets".into());
    }
    if !network.dns.as_ref().is_some_and(|dns| dns.enabled) {
        return Some(format!("enable dns on network {}", endpoint.network));
    }
    let own = endpoint.dhcp.iter().flat_map(|dhcp| dhcp.dns_servers.iter());
    let shared = network
        .dhcp
        .iter()
        .filter(|dhcp| dhcp.enabled)
        .flat_map(|dhcp| dhcp.dns_servers.iter());
    let other = own.chain(shared).find(|server| {
        !server.is_unspecified()
            && network
                .subnet_of(**server)
                .is_none_or(|subnet| network.router_address(subnet) != **server)
    })?;
    Some(format!(
        "move {other} from dhcp.dnsServers to dns.forwarders of network {}",
        endpoint.network
    ))
}
