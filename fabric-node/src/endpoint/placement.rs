//! Checks that an endpoint may be bound to an interface or namespace of this host.

use membership::id::{Label, Scope};
use membership::record::{Fact, Key};
use overlay::fact::{Attachment, Binding, Content as _, FactKind, Subject};
use overlay::object::Kind;
use overlay::view::{EndpointView, View};

use super::binding;
use super::local::LocalEndpoints;
use crate::api::types::error::ApiError;
use crate::display::{domain_not_found, object_not_found};
use overlay::view::workload::Standby;

/// The view that attaching an endpoint needs. Unless an address must be allocated, that has no policies, and no other
/// endpoints but those that name the same interface or namespace. It therefore does not grow with the domain.
pub(super) fn view(local: &LocalEndpoints, domain: &Label, name: &Label, binding: &Binding) -> Result<View, ApiError> {
    let rivals = local.membership.read(|replica| {
        let scope = Scope::Domain(domain.clone());
        let own = replica.facts_from(&scope, local.membership.id());
        Vec::from_iter(
            own.filter(|it| bound_to(it).as_ref() == Some(binding))
                .map(|it| it.key.name.clone()),
        )
    });
    let is_wanted = |key: &Key| {
        let subject = FactKind::of(key).map(FactKind::subject);
        if subject == Some(Subject::Endpoint) || &*key.kind == Kind::Endpoint.as_str() {
            return &*key.name == name.as_str() || rivals.contains(&key.name);
        }
        subject != Some(Subject::Address) && &*key.kind != Kind::SecurityPolicy.as_str()
    };
    let part = local.views.read_matching(domain, is_wanted).view;
    let is_enough = |view: &View| {
        let network = view
            .endpoints
            .get(name)
            .and_then(|it| view.networks.get(&it.spec.network));
        network.is_some() && view.subnets_without_address(name).is_empty()
    };
    let view = part
        .filter(is_enough)
        .or_else(|| local.views.read_without_policies(domain));
    view.ok_or_else(|| domain_not_found(domain))
}

/// Returns the endpoint if it is allowed on this host, and no other endpoint uses the requested interface or namespace.
pub(super) fn check<'a>(
    local: &LocalEndpoints,
    view: &'a View,
    name: &Label,
    binding: &Binding,
) -> Result<&'a EndpointView, ApiError> {
    let domain = &view.domain;
    let seen = view
        .endpoints
        .get(name)
        .ok_or_else(|| object_not_found(Kind::Endpoint, domain, name))?;
    allowed(local, domain, name, seen)?;
    match other_user(local, view, name, binding) {
        None => Ok(seen),
        Some(other) if *binding == Binding::Host => Err(ApiError::refused(format!(
            "a host has only one host port, and here that is {other}; detach it first"
        ))),
        Some(other) => Err(ApiError::refused(format!(
            "{} carries endpoint {other} already; detach that first or give another interface name",
            binding::describe(binding)
        ))),
    }
}

fn allowed(local: &LocalEndpoints, domain: &Label, name: &Label, seen: &EndpointView) -> Result<(), ApiError> {
    let names = local.views.node_names();
    if seen.spec.allowed_hosts.allow(names.get(&local.membership.id())) {
        return Ok(());
    }
    let hosts: Vec<String> = seen.spec.allowed_hosts.iter().map(ToString::to_string).collect();
    Err(ApiError::refused(format!(
        "{domain}/{name} may not be attached on {}: its allowedHosts are {}",
        local.views.node_name(),
        hosts.join(", ")
    )))
}

/// Finds another endpoint that uses the same interface or namespace on this host. This includes inactive attachments
/// and standby ports of other domains, because they could take the interface later.
fn other_user(local: &LocalEndpoints, view: &View, name: &Label, binding: &Binding) -> Option<String> {
    let here = local.membership.id();
    let uses = |seen: &EndpointView| {
        seen.standby.get(&here) == Some(binding)
            || seen
                .attachment
                .as_ref()
                .is_some_and(|(host, it)| *host == here && it.binding == *binding)
    };
    if let Some((other, _)) = view.endpoints.iter().find(|(other, seen)| *other != name && uses(seen)) {
        return Some(format!("{}/{other}", view.domain));
    }
    local.membership.read(|replica| {
        replica.scopes().find_map(|scope| match scope {
            Scope::Domain(other) if *other != view.domain => {
                let fact = replica
                    .facts_from(scope, here)
                    .find(|fact| bound_to(fact).as_ref() == Some(binding))?;
                Some(format!("{other}/{}", fact.key.name))
            }
            _ => None,
        })
    })
}

/// The interface or namespace that `fact` names, if the fact is an endpoint's attachment or standby port.
pub(super) fn bound_to(fact: &Fact) -> Option<Binding> {
    match FactKind::of(&fact.key) {
        Some(FactKind::Attachment) => Some(Attachment::decode(fact.body.as_ref()?).ok()?.binding),
        Some(FactKind::Standby) => Some(Standby::decode(fact.body.as_ref()?).ok()?.binding),
        _ => None,
    }
}
