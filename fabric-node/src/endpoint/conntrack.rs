//! Fetches the conntrack entries of an endpoint that moves to this host, so that its connections survive the move.

use std::sync::mpsc;
use std::time::Duration;

use datapath::Importer;
use futures::future::join_all;
use ipnet::IpNet;
use membership::id::{Label, NodeId, Scope};
use membership::service::Liveness;
use overlay::compile;
use overlay::fact::Attachment;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::object::Kind;
use overlay::view::{EndpointView, View};

use super::attach::Cause;
use super::local::LocalEndpoints;
use crate::rpc::{Addresses, Client, Transferable};

/// Timeout for the first request to a host that may be down. It is short because a migrating VM has no network
/// meanwhile.
const CALL_MAX: Duration = Duration::from_secs(1);
/// Timeout for requests to the endpoint's previous host if it is live, and to any host that has answered. It is longer
/// than [`CALL_MAX`] because no other host has the endpoint's NAT and chain state.
const LIVE_CALL_MAX: Duration = Duration::from_secs(5);

/// The transfer of an endpoint that comes from another host. It has the importer if that got all connections.
pub(super) struct Transfer(Option<Importer>);

impl Transfer {
    /// Cleans up in the background, once the endpoint has its network back.
    pub(super) fn finish(self) {
        tokio::task::spawn_blocking(|| {
            if let Some(Err(error)) = self.0.map(Importer::remove_leftovers) {
                tracing::warn!(%error, "cannot remove the ended connections of a migrated endpoint");
            }
        });
    }
}

type ImportPage = Box<dyn FnOnce(&mut Importer) -> Result<(), datapath::Error> + Send>;

/// Imports an endpoint's conntrack, NAT and chain state. Each page is imported while the next one is fetched. Returns
/// `None` unless the endpoint comes from another host.
pub(super) async fn transfer(local: &LocalEndpoints, view: &View, name: &Label, cause: Cause) -> Option<Transfer> {
    local.require_workload_facts().ok()?;
    let (domain, endpoint) = (&view.domain, &view.endpoints[name]);
    let scope = Scope::Domain(domain.clone());
    let detached_on = || {
        local
            .membership
            .read(|replica| replica.last_origin(&scope, &Attachment::key(name)))
    };
    let last_host = endpoint.attachment.as_ref().map(|(host, _)| *host).or_else(detached_on);
    let source = last_host.filter(|host| *host != local.membership.id());
    if source.is_none() && cause != Cause::Cutover {
        return None;
    }
    let addresses = Addresses {
        domain: domain.clone(),
        prefixes: prefixes(endpoint),
    };
    let reconcile = &local.context.reconcile;
    let importer = match reconcile
        .with_datapath(|datapath| datapath.importer(domain, name, &addresses.prefixes))
        .await
    {
        Ok(importer) => importer,
        Err(error) => {
            tracing::warn!(%domain, endpoint = %name, %error, "cannot import connections");
            return Some(Transfer(None));
        }
    };
    let (pages, fetched) = mpsc::channel();
    let span = tracing::warn_span!("migration", %domain, endpoint = %name);
    let importing = tokio::task::spawn_blocking(move || span.in_scope(|| import(importer, fetched)));
    let zone = compile::networks(view)
        .get(&endpoint.spec.network)
        .map_or(0, |segment| segment.conntrack_zone);
    let is_complete = Fetcher {
        local,
        view,
        name,
        zone,
        pages,
    }
    .fetch_all(source, &addresses)
    .await;
    Some(Transfer(importing.await.ok().flatten().filter(|_| is_complete)))
}

/// Returns the importer if no page failed.
fn import(mut importer: Importer, pages: mpsc::Receiver<ImportPage>) -> Option<Importer> {
    let mut result = importer.connections(&[]);
    for import_page in pages {
        result = result.and(import_page(&mut importer));
    }
    result
        .inspect_err(|error| tracing::warn!(%error, "cannot import all connections"))
        .ok()
        .map(|()| importer)
}

struct Fetcher<'a> {
    local: &'a LocalEndpoints,
    view: &'a View,
    name: &'a Label,
    /// The conntrack zone. An endpoint in an overlapping subnet may have the same addresses.
    zone: u32,
    pages: mpsc::Sender<ImportPage>,
}

impl Fetcher<'_> {
    /// Returns whether the previous host has sent all connections. If not, the domain's other hosts are asked, which
    /// track the other end of each connection.
    async fn fetch_all(self, source: Option<NodeId>, addresses: &Addresses) -> bool {
        let Self { local, view, name, .. } = self;
        if let Some(host) = source
            && self
                .fetch::<TrackedConnection>(host, addresses, source_timeout(local, host))
                .await
        {
            if !view.edge.gateways.is_empty() || has_balancers(local, &view.domain) {
                self.fetch::<TrackedTranslation>(host, addresses, LIVE_CALL_MAX).await;
            }
            if let Some((_, blocks)) = view.edge.blocks.get(name) {
                self.fetch::<ClosedConnection>(host, &blocks.0, LIVE_CALL_MAX).await;
            }
            if !view.chains.is_empty() {
                self.fetch::<TrackedStep>(host, addresses, LIVE_CALL_MAX).await;
            }
            return true;
        }
        let hosts = local.context.hosts(&view.domain).into_iter();
        let peers = hosts.filter(|host| *host != local.membership.id() && Some(*host) != source);
        join_all(peers.map(|host| self.fetch::<TrackedConnection>(host, addresses, CALL_MAX))).await;
        false
    }

    /// Returns whether the host has sent all entries.
    async fn fetch<T: Transferable>(&self, host: NodeId, filter: &T::Filter, mut timeout: Duration) -> bool {
        let (domain, endpoint) = (&self.view.domain, self.name);
        let (mut after, mut count) = (None, 0);
        loop {
            let mut page: Vec<T> = match Client::new(&self.local.context, host, timeout)
                .page(filter, after)
                .await
            {
                Ok(page) => page,
                Err(error) => {
                    tracing::warn!(%domain, %endpoint, %host, count, %error, "cannot fetch all {}", T::NAME);
                    return false;
                }
            };
            (after, timeout) = (page.get(T::PAGE - 1).copied(), LIVE_CALL_MAX);
            page.retain(|entry| entry.zone().is_none_or(|zone| zone == self.zone));
            count += page.len();
            let is_sent = self
                .pages
                .send(Box::new(move |importer| T::import(importer, &page)))
                .is_ok();
            if after.is_none() || !is_sent {
                tracing::info!(%domain, %endpoint, count, "fetched {}", T::NAME);
                return is_sent;
            }
        }
    }
}

fn has_balancers(local: &LocalEndpoints, domain: &Label) -> bool {
    let scope = Scope::Domain(domain.clone());
    local.membership.read(|replica| {
        let mut balancers = replica.intents_of(&scope, Kind::LoadBalancer.as_str());
        balancers.any(|(_, versions)| versions.visible().body.is_some())
    })
}

fn source_timeout(local: &LocalEndpoints, host: NodeId) -> Duration {
    let mut members = local.membership.members().into_iter();
    match members.any(|member| member.id == host && member.liveness == Liveness::Live) {
        true => LIVE_CALL_MAX,
        false => CALL_MAX,
    }
}

/// The prefixes that select the endpoint's connections: all source addresses that it may use.
fn prefixes(endpoint: &EndpointView) -> Vec<IpNet> {
    if !endpoint.spec.port_security {
        return vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())];
    }
    let own = endpoint
        .addresses()
        .chain(endpoint.spec.mac.map(|mac| mac.link_local().into()));
    own.map(IpNet::from)
        .chain(endpoint.spec.allowed_addresses.iter().map(|prefix| prefix.net()))
        .collect()
}
