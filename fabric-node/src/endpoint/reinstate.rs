//! Gives endpoints their former addresses and ports after a rollback or a restore.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Body, Key};
use membership::service::{IntentWrite, Mark};
use overlay::object::{Kind, Spec};
use tokio::time::Instant;

use super::attach::{self, Cause};
use super::local::LocalEndpoints;
use super::{address_claim, binding, bound};
use crate::api::types::error::ApiError;
use crate::display::title;
use crate::retained::Entry;
use crate::rpc;

const CONCURRENT_MAX: usize = 32;
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// Has every host reinstate the endpoints that were deleted after `since`, once it has the writes in `marks`. Returns
/// what could not be brought back.
pub(crate) async fn on_all_hosts(
    local: &Arc<LocalEndpoints>,
    domain: &Label,
    since: Stamp,
    marks: &[Mark],
) -> Vec<String> {
    let ask = |host: NodeId| async move {
        let confirmed = rpc::confirm(
            &local.context,
            marks,
            &BTreeSet::from([host]),
            Instant::now() + CONFIRM_TIMEOUT,
        )
        .await;
        confirmed.hosts.first()?;
        match host == local.membership.id() {
            true => tokio::time::timeout(CALL_TIMEOUT, after_rollback(local.clone(), domain.clone(), since))
                .await
                .ok(),
            false => rpc::endpoints(
                &local.membership,
                host,
                rpc::EndpointCall::Reinstate(domain.clone(), since),
                CALL_TIMEOUT,
            )
            .await
            .ok(),
        }
    };
    let hosts = local.views.node_names();
    let answers = join_all(hosts.keys().copied().map(ask)).await;
    let silent = |host| {
        vec![format!(
            "{host} has not confirmed that its workloads are attached again; when it answers, attach them there, \
             or repeat the rollback, which also undoes later changes"
        )]
    };
    answers
        .into_iter()
        .zip(hosts.values())
        .flat_map(|(answer, host)| answer.unwrap_or_else(|| silent(host)))
        .collect()
}

/// This host's part of [`on_all_hosts`]. It continues if the caller stops waiting.
pub(crate) async fn after_rollback(local: Arc<LocalEndpoints>, domain: Label, since: Stamp) -> Vec<String> {
    let mut entries = local.retained.matching(&domain, |entry| entry.deleted > Some(since));
    if entries.is_empty() {
        return Vec::new();
    }
    // A port from after an earlier deletion belongs to another endpoint of the same name, possibly another tenant's.
    let (deletions, mut warnings) = (first_deletions(&local, &domain, since).await, Vec::new());
    entries.retain(|(name, entry)| {
        let first = [Kind::Endpoint.key(name), Kind::Domain.key(&domain)]
            .iter()
            .filter_map(|key| deletions.get(key).copied())
            .min();
        let is_later = entry
            .port
            .as_ref()
            .zip(first)
            .is_some_and(|(port, deleted)| port.attached > deleted);
        warnings.extend(is_later.then(|| {
            format!(
                "{} stays detached, because its name was used again after that time",
                title(Kind::Endpoint, &domain, name)
            )
        }));
        !is_later
    });
    let task = tokio::spawn(async move { reinstate_all(&local, &domain, entries).await });
    warnings.extend(task.await.unwrap_or_else(|error| vec![error.to_string()]));
    warnings
}

/// When each object was first deleted after `since`.
pub(crate) async fn first_deletions(local: &LocalEndpoints, domain: &Label, since: Stamp) -> BTreeMap<Key, Stamp> {
    let history = local
        .membership
        .history(&Scope::Domain(domain.clone()))
        .await
        .unwrap_or_default();
    let versions = history.iter().map(|version| version.value());
    let mut deletions = Vec::from_iter(versions.filter(|version| version.body.is_none() && version.stamp > since));
    deletions.sort_by_key(|version| Reverse(version.stamp));
    deletions
        .into_iter()
        .map(|version| (version.key.clone(), version.stamp))
        .collect()
}

/// Claims the addresses of a restored backup. Each claim moves to the host on which its endpoint is attached.
pub(crate) async fn after_restore(local: &LocalEndpoints) {
    for domain in local.views.domains() {
        let entries = local.retained.matching(&domain, |entry| entry.deleted.is_none());
        for warning in reinstate_all(local, &domain, entries).await {
            tracing::warn!("{warning}");
        }
    }
}

async fn reinstate_all(local: &LocalEndpoints, domain: &Label, entries: Vec<(Label, Entry)>) -> Vec<String> {
    let attempts = stream::iter(entries).map(|(name, entry)| async move {
        let error = reinstate(local, domain, &name, entry).await.err()?;
        Some(format!(
            "{} on {}: {}",
            title(Kind::Endpoint, domain, &name),
            local.views.node_name(),
            error.message
        ))
    });
    let warnings: Vec<_> = attempts.buffered(CONCURRENT_MAX).collect().await;
    warnings.into_iter().flatten().collect()
}

/// The entry stays for another attempt after a failure that may pass.
async fn reinstate(local: &LocalEndpoints, domain: &Label, name: &Label, entry: Entry) -> Result<(), ApiError> {
    if let Some(port) = entry.port.as_ref().filter(|port| port.exists())
        && let Some(body) = &port.hosted
    {
        recreate_hosted(local, domain, name, body).await?;
    }
    let current = || local.views.endpoint(domain, name)?.endpoints.get(name).cloned();
    let Some(endpoint) = current() else { return Ok(()) };
    let addresses = address_claim::claim_former(local, domain, name).await?;
    let mut losses = Vec::new();
    if let Some(port) = entry.port
        && endpoint.attachment.is_none()
        && bound::refuse_if_bound(local, domain, name).is_ok()
    {
        match port.exists() {
            true => drop(attach::bind(local, domain, name, port.binding, Cause::Request).await?),
            false => losses.push(format!(
                "it stays detached, because its {} is gone or was replaced",
                binding::describe(&port.binding)
            )),
        }
    }
    let is_lost =
        |former: &&_| !current().is_some_and(|endpoint| endpoint.addresses().any(|address| address == **former));
    losses.extend(
        addresses
            .iter()
            .filter(is_lost)
            .map(|address| format!("it did not get {address} back")),
    );
    local.retained.forget(domain, name);
    match losses.is_empty() {
        true => Ok(()),
        false => Err(ApiError::refused(losses.join("; "))),
    }
}

/// Writes a running container's Endpoint again, if its network is back.
async fn recreate_hosted(local: &LocalEndpoints, domain: &Label, name: &Label, body: &Body) -> Result<(), ApiError> {
    let _guard = local.writes.lock_domain(domain).await;
    if let Ok(Spec::Endpoint(spec)) = Spec::decode(Kind::Endpoint, body)
        && let Some(view) = local.views.endpoint(domain, name)
        && view.networks.contains_key(&spec.network)
        && !view.endpoints.contains_key(name)
    {
        let write = IntentWrite {
            key: Kind::Endpoint.key(name),
            body: Some(body.clone()),
        };
        let (scope, author) = (
            Scope::Domain(domain.clone()),
            format!("fabric-node@{}", local.views.node_name()),
        );
        local
            .membership
            .write_hosted(scope, &author, (write, Vec::new()), Vec::new())
            .await?;
    }
    Ok(())
}
