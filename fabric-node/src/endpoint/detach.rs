//! Detaches endpoints from this host, and removes the standby ports that were prepared for live migrations.

use membership::id::{Label, Scope};
use membership::service::FactWrite;
use overlay::fact::{Attachment, Binding};
use overlay::object::Kind;
use overlay::view::workload::Standby;
use tokio::time::Instant;

use super::attach::LOCAL_TIMEOUT;
use super::local::LocalEndpoints;
use super::placement::bound_to;
use crate::api::types::Detached;
use crate::api::types::Release;
use crate::api::types::error::ApiError;
use crate::display::title;
use crate::reconcile::withdraw::LocalFacts;

/// Detaches an endpoint from this host. Fails if the endpoint is attached on another host or does not exist.
pub(crate) async fn detach(local: &LocalEndpoints, domain: &Label, name: &Label) -> Result<Detached, ApiError> {
    super::bound::refuse_if_bound(local, domain, name)?;
    let released = release(local, domain, name, &Release::default()).await?;
    if released.was_attached {
        return Ok(released);
    }
    let view = local.views.endpoint(domain, name);
    let endpoint = view.as_ref().and_then(|view| view.endpoints.get(name));
    let endpoint = endpoint.ok_or_else(|| {
        let what = title(Kind::Endpoint, domain, name);
        ApiError::not_found(format!("there is no {what}, so it is attached nowhere"))
    })?;
    match &endpoint.attachment {
        Some((host, _)) => {
            let host = local
                .views
                .node_names()
                .get(host)
                .map_or_else(|| host.to_string(), ToString::to_string);
            Err(ApiError::refused(format!(
                "{domain}/{name} is attached on {host}; detach it there, or attach it on another host if that one is down"
            )))
        }
        None => Ok(released),
    }
}

/// Removes an endpoint's attachment and its standby port for live migration from this host, where they exist. If `only`
/// names an interface, only what is bound to that interface is removed.
pub(crate) async fn release(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    only: &Release,
) -> Result<Detached, ApiError> {
    let guard = local.writes.lock_facts(domain, name).await;
    let (scope, here) = (Scope::Domain(domain.clone()), local.membership.id());
    let only = only.interface.clone().map(|name| Binding::Interface { name });
    let writes: Vec<FactWrite> = local.membership.read(|replica| {
        let own = LocalFacts {
            replica,
            scope: &scope,
            here,
        };
        let binding = |key: &_| replica.fact(&scope, here, key).and_then(bound_to);
        let standby = Some(Standby::key(name)).filter(|key| binding(key).is_some());
        let writes = own
            .detach(&Attachment::key(name))
            .into_iter()
            .chain(standby.map(|key| FactWrite { key, body: None }));
        writes
            .filter(|write| only.is_none() || binding(&write.key) == only)
            .collect()
    });
    let was_attached = !writes.is_empty();
    if was_attached {
        let mark = local.membership.write_facts(scope, writes).await?;
        drop(guard);
        if !local
            .context
            .await_applied(&[mark], Instant::now() + LOCAL_TIMEOUT)
            .await
        {
            return Err(ApiError::try_again(
                "withdrawn, but its interface is not detached yet; see `fabricctl status`",
            ));
        }
    }
    Ok(Detached {
        domain: domain.to_string(),
        endpoint: name.to_string(),
        was_attached,
    })
}
