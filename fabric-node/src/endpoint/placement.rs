//! Checks that an endpoint may be bound to an interface or namespace of this host.

use membership::id::{Label, Scope};
use membership::record::Fact;
use overlay::fact::{Attachment, Binding, Content as _, FactKind};
use overlay::object::Kind;
use overlay::view::workload::Standby;
use overlay::view::{EndpointView, View};

use super::binding;
use super::local::LocalEndpoints;
use crate::api::types::error::ApiError;
use crate::display::{domain_not_found, object_not_found};
use crate::write_lock::{Guard, Item};

/// Keeps the result of [`check`] valid.
pub(super) async fn lock(local: &LocalEndpoints, domain: &Label, name: &Label, binding: &Binding) -> [Guard; 2] {
    let interface = local.writes.lock(Item::Interface(binding::describe(binding))).await;
    [interface, local.writes.lock_facts(domain, name).await]
}

/// Returns a view with the endpoint if it is allowed on this host, and no other endpoint uses the requested interface or
/// namespace. Inactive attachments and standby ports of other domains count too, because they could take it later.
pub(super) fn check(local: &LocalEndpoints, domain: &Label, name: &Label, binding: &Binding) -> Result<View, ApiError> {
    let (here, users) = (local.membership.id(), users(local, binding));
    let names = Vec::from_iter(users.iter().map(|(_, user)| user).chain([name]).cloned());
    let view = local
        .views
        .endpoints(domain, &names)
        .ok_or_else(|| domain_not_found(domain))?;
    let endpoint = view
        .endpoints
        .get(name)
        .ok_or_else(|| object_not_found(Kind::Endpoint, domain, name))?;
    allowed(local, domain, name, endpoint)?;
    let is_active = |user: &EndpointView| {
        let attachment = user.attachment.as_ref().filter(|(host, _)| *host == here);
        user.standby.get(&here) == Some(binding) || attachment.is_some_and(|(_, own)| own.binding == *binding)
    };
    let other = users
        .iter()
        .find(|(of, user)| of != domain || user != name && view.endpoints.get(user).is_some_and(is_active));
    match other.map(|(domain, user)| format!("{domain}/{user}")) {
        None => Ok(view),
        Some(other) if *binding == Binding::Host => Err(ApiError::refused(format!(
            "a host has only one host port, and here that is {other}; detach it first"
        ))),
        Some(other) => Err(ApiError::refused(format!(
            "{} carries endpoint {other} already; detach that first or give another interface name",
            binding::describe(binding)
        ))),
    }
}

fn allowed(local: &LocalEndpoints, domain: &Label, name: &Label, endpoint: &EndpointView) -> Result<(), ApiError> {
    let names = local.views.node_names();
    if endpoint.spec.allowed_hosts.allow(names.get(&local.membership.id())) {
        return Ok(());
    }
    let hosts: Vec<String> = endpoint.spec.allowed_hosts.iter().map(ToString::to_string).collect();
    Err(ApiError::refused(format!(
        "{domain}/{name} may not be attached on {}: its allowedHosts are {}",
        local.views.node_name(),
        hosts.join(", ")
    )))
}

/// The domains and endpoints for which this host has published the binding.
fn users(local: &LocalEndpoints, binding: &Binding) -> Vec<(Label, Label)> {
    local.membership.read(|replica| {
        let own = replica
            .scopes()
            .flat_map(|scope| replica.facts_from(scope, local.membership.id()));
        let matching = own.filter(|fact| bound_to(fact).as_ref() == Some(binding));
        let users = matching.filter_map(|fact| match &fact.scope {
            Scope::Domain(domain) => Some((domain.clone(), fact.key.name.parse().ok()?)),
            Scope::System => None,
        });
        users.collect()
    })
}

/// The interface or namespace that `fact` names, if the fact is an endpoint's attachment or standby port.
pub(crate) fn bound_to(fact: &Fact) -> Option<Binding> {
    match FactKind::of(&fact.key) {
        Some(FactKind::Attachment) => Some(Attachment::decode(fact.body.as_ref()?).ok()?.binding),
        Some(FactKind::Standby) => Some(Standby::decode(fact.body.as_ref()?).ok()?.binding),
        _ => None,
    }
}
