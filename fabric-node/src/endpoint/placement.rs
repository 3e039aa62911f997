//! Checks that an endpoint may be bound to an interface or namespace of this host.

use membership::id::{Label, Scope};
use membership::record::Fact;
use overlay::fact::{Attachment, Binding, Content as _, FactKind};
use overlay::object::Kind;
use overlay::view::{EndpointView, View};

use super::binding;
use super::local::LocalEndpoints;
use crate::api::types::error::ApiError;
use crate::display::object_not_found;
use overlay::view::workload::Standby;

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
