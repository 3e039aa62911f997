//! Fetches the conntrack entries of an endpoint that moves to this host, so that its connections survive the move.

use std::time::Duration;

use datapath::ZONE_SHIFT;
use futures::future::join_all;
use ipnet::IpNet;
use membership::id::{Label, NodeId, Scope};
use membership::service::Liveness;
use overlay::compile;
use overlay::fact::Attachment;
use overlay::forwarding::TrackedConnection;
use overlay::view::{EndpointView, View};

use super::attach::Cause;
use super::local::LocalEndpoints;
use crate::rpc::{CONNECTIONS_PAGE, Client, STEP_FLOWS_PAGE, TRANSLATIONS_PAGE};

/// Timeout for the first request to a host that may be down. It is short because a migrating VM has no network
/// meanwhile.
const CALL_MAX: Duration = Duration::from_secs(1);
/// Timeout for requests to the endpoint's previous host if it is live, and to any host that has answered. It is longer
/// than [`CALL_MAX`] because no other host has the endpoint's NAT and chain state.
const LIVE_CALL_MAX: Duration = Duration::from_secs(5);
/// Maximum number of pages of entries to fetch from a host. It bounds how long a migrating VM has no network.
const PAGES_MAX: usize = 32;

/// Imports an endpoint's conntrack, NAT and chain state from its previous host. If that host does not answer, fetches
/// only the conntrack entries from the domain's other hosts, which track the other end of each connection. Returns
/// whether the endpoint comes from another host.
pub(super) async fn transfer(local: &LocalEndpoints, view: &View, name: &Label, cause: Cause) -> bool {
    let (domain, here) = (&view.domain, local.membership.id());
    let Some(seen) = view
        .endpoints
        .get(name)
        .filter(|_| local.require_workload_facts().is_ok())
    else {
        return false;
    };
    let detached_on = || {
        local
            .membership
            .read(|replica| replica.last_origin(&Scope::Domain(domain.clone()), &Attachment::key(name)))
    };
    let source = seen
        .attachment
        .as_ref()
        .map(|(host, _)| *host)
        .or_else(detached_on)
        .filter(|host| *host != here);
    let prefixes = prefixes(seen);
    let from_source = match source {
        Some(host) => fetch(local, host, domain, &prefixes, source_timeout(local, host)).await,
        None if cause == Cause::Cutover => None,
        None => return false,
    };
    let translator =
        source.filter(|_| from_source.is_some() && !(view.edge.gateways.is_empty() && view.edge.balancers.is_empty()));
    let chained = source.filter(|_| from_source.is_some() && !view.chains.is_empty());
    let mut connections = match from_source {
        Some(connections) => connections,
        None => {
            let peers = local
                .context
                .hosts(domain)
                .into_iter()
                .filter(|host| *host != here && Some(*host) != source);
            join_all(peers.map(|host| fetch(local, host, domain, &prefixes, CALL_MAX)))
                .await
                .into_iter()
                .flatten()
                .flatten()
                .collect()
        }
    };
    // An endpoint in an overlapping subnet may have the same addresses.
    let zone = compile::networks(view)
        .get(&seen.spec.network)
        .map_or(0, |it| it.conntrack_zone);
    connections.retain(|it| it.tuple.2 >> ZONE_SHIFT == zone);
    if !connections.is_empty() {
        let (count, endpoint) = (connections.len(), (domain.clone(), name.clone()));
        let import = local.context.reconcile.with_datapath(move |datapath| {
            datapath.import_connections((&endpoint.0, &endpoint.1), &prefixes, &connections)
        });
        match import.await {
            Ok(()) => tracing::info!(%domain, endpoint = %name, count, "imported connections"),
            Err(error) => tracing::warn!(%domain, endpoint = %name, %error, "cannot import connections"),
        }
    }
    if let Some(host) = translator
        && let Err(error) = translations(local, host, domain, seen, zone).await
    {
        tracing::warn!(%domain, endpoint = %name, error, "cannot import translations");
    }
    if let Some((host, (_, blocks))) = translator.zip(view.edge.blocks.get(name))
        && let Ok(closed) = Client::new(&local.context, host, LIVE_CALL_MAX)
            .closed_connections(blocks.0.clone())
            .await
        && let Err(error) = local
            .context
            .reconcile
            .with_datapath(move |it| it.import_closed(&closed))
            .await
    {
        tracing::warn!(%domain, endpoint = %name, %error, "cannot import closed connections");
    }
    if let Some(host) = chained
        && let Err(error) = step_flows(local, host, domain, seen).await
    {
        tracing::warn!(%domain, endpoint = %name, error, "cannot import the flow state of chains");
    }
    true
}

fn source_timeout(local: &LocalEndpoints, host: NodeId) -> Duration {
    let mut members = local.membership.members().into_iter();
    match members.any(|member| member.id == host && member.liveness == Liveness::Live) {
        true => LIVE_CALL_MAX,
        false => CALL_MAX,
    }
}

/// The prefixes that select the endpoint's connections: all source addresses that it may use.
fn prefixes(seen: &EndpointView) -> Vec<IpNet> {
    if !seen.spec.port_security {
        return vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())];
    }
    let own = seen.addresses().chain(seen.spec.mac.map(|mac| mac.link_local().into()));
    own.map(IpNet::from)
        .chain(seen.spec.allowed_addresses.iter().map(|prefix| prefix.net()))
        .collect()
}

async fn fetch(
    local: &LocalEndpoints,
    host: NodeId,
    domain: &Label,
    prefixes: &[IpNet],
    first_timeout: Duration,
) -> Option<Vec<TrackedConnection>> {
    let mut all = Vec::new();
    for _ in 0..PAGES_MAX {
        let timeout = if all.is_empty() { first_timeout } else { LIVE_CALL_MAX };
        let client = Client::new(&local.context, host, timeout);
        let page = client
            .connections(domain.clone(), prefixes.to_vec(), all.last().copied())
            .await;
        let page = page
            .inspect_err(|error| tracing::warn!(%domain, %host, %error, "cannot fetch connections"))
            .ok()?;
        all.extend_from_slice(&page);
        if page.len() < CONNECTIONS_PAGE {
            break;
        }
    }
    Some(all)
}

/// Imports the endpoint's NAT entries, which only its previous host has.
async fn translations(
    local: &LocalEndpoints,
    host: NodeId,
    domain: &Label,
    seen: &EndpointView,
    zone: u32,
) -> Result<(), String> {
    let (client, mut after) = (Client::new(&local.context, host, LIVE_CALL_MAX), None);
    for _ in 0..PAGES_MAX {
        let domain = domain.clone();
        let page = client.translations(domain.clone(), prefixes(seen), after).await;
        let mut page = page.map_err(|error| error.to_string())?;
        after = page.get(TRANSLATIONS_PAGE - 1).copied();
        page.retain(|it| it.original.2 >> ZONE_SHIFT == zone);
        let import = local
            .context
            .reconcile
            .with_datapath(move |datapath| datapath.import_translations(&domain, &page));
        import.await.map_err(|error| error.to_string())?;
        if after.is_none() {
            break;
        }
    }
    Ok(())
}

/// Imports, from the endpoint's previous host, the per-connection state of the Chains that its traffic passes through.
async fn step_flows(local: &LocalEndpoints, host: NodeId, domain: &Label, seen: &EndpointView) -> Result<(), String> {
    let (client, mut after) = (Client::new(&local.context, host, LIVE_CALL_MAX), None);
    loop {
        let domain = domain.clone();
        let page = client.step_flows(domain.clone(), prefixes(seen), after).await;
        let page = page.map_err(|error| error.to_string())?;
        after = page.get(STEP_FLOWS_PAGE - 1).copied();
        local
            .context
            .reconcile
            .with_datapath(move |it| it.import_steps(&domain, &page))
            .await
            .map_err(|error| error.to_string())?;
        if after.is_none() {
            return Ok(());
        }
    }
}
