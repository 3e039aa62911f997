//! Fetches the conntrack entries of an endpoint that moves to this host, so that its connections survive the move.

use std::fmt::Display;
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
use crate::blocking::blocking;
use crate::rpc::{Addresses, Client, ConnectionFilter, Transferable};

/// Timeout for the first request to a host that may be down. It is short because a migrating VM has no network
/// meanwhile.
pub(super) const CALL_MAX: Duration = Duration::from_secs(1);
/// Timeout for requests to the endpoint's previous host if it is live, and to any host that has answered. It is longer
/// than [`CALL_MAX`] because no other host has the endpoint's NAT and chain state.
const LIVE_CALL_MAX: Duration = Duration::from_secs(5);

/// The transfer of an endpoint that comes from another host. It has the importer if that got all connections.
pub(super) struct Transfer(Option<Importer>);

impl Transfer {
    /// Cleans up, once the endpoint has its network back.
    pub(super) fn finish(self) {
        if let Some(Err(error)) = blocking(|| self.0.map(Importer::remove_leftovers)) {
            tracing::warn!(%error, "cannot remove the ended connections of a migrated endpoint");
        }
    }
}

/// Imports an endpoint's conntrack, NAT and chain state. Returns `None` unless the endpoint comes from another host.
pub(super) async fn transfer(local: &LocalEndpoints, view: &View, name: &Label, cause: Cause) -> Option<Transfer> {
    local.require_workload_facts().ok()?;
    let scope = Scope::Domain(view.domain.clone());
    let detached_on = || {
        local
            .membership
            .read(|replica| replica.last_origin(&scope, &Attachment::key(name)))
    };
    let last_host = view.endpoints[name]
        .attachment
        .as_ref()
        .map(|(host, _)| *host)
        .or_else(detached_on);
    let source = last_host.filter(|host| *host != local.membership.id());
    if source.is_none() && cause != Cause::Cutover {
        return None;
    }
    let (round, (pages, fetched)) = (Round::new(local, view, name), mpsc::channel());
    let (importer, count, _) = tokio::join!(
        round.import(fetched, false),
        round.fetch_all(source, pages),
        round.copy_dns_answers(source)
    );
    tracing::info!(domain = %view.domain, endpoint = %name, count, precopied = round.since.is_some(), "fetched connections");
    Some(Transfer(count.and(importer)))
}

type ImportPage = Box<dyn FnOnce(&mut Importer) -> Result<(), datapath::Error> + Send>;

/// Identifies an endpoint's connections, and where they are.
#[derive(Debug, PartialEq)]
pub(super) struct Selection {
    pub(super) addresses: Addresses,
    /// The conntrack zone. An endpoint in an overlapping subnet may have the same addresses.
    zone: u32,
    attachment: Option<(NodeId, Attachment)>,
}

/// One pass over an endpoint's state. Each page is imported while the next one is fetched.
pub(super) struct Round<'a> {
    local: &'a LocalEndpoints,
    view: &'a View,
    name: &'a Label,
    pub(super) selection: Selection,
    /// Earlier rounds have copied the connections that are idle since this second of the source's clock.
    pub(super) since: Option<u32>,
}

impl<'a> Round<'a> {
    pub(super) fn new(local: &'a LocalEndpoints, view: &'a View, name: &'a Label) -> Self {
        let endpoint = &view.endpoints[name];
        let selection = Selection {
            addresses: Addresses {
                domain: view.domain.clone(),
                prefixes: prefixes(endpoint),
            },
            zone: compile::networks(view)
                .get(&endpoint.spec.network)
                .map_or(0, |segment| segment.conntrack_zone),
            attachment: endpoint.attachment.clone(),
        };
        let since = local.precopies.take_checkpoint(name, &selection);
        Self {
            local,
            view,
            name,
            selection,
            since,
        }
    }

    /// Imports the idle connections of an endpoint that still runs on `source`. Returns how many it has examined.
    pub(super) async fn copy_idle(&self, source: NodeId) -> Option<usize> {
        let (pages, fetched) = mpsc::channel();
        let fetch = async move { self.fetch_connections(source, self.since, CALL_MAX, &pages).await };
        let (importer, count) = tokio::join!(self.import(fetched, true), fetch);
        Transfer(Some(count.and(importer)?)).finish();
        count
    }

    pub(super) async fn importer(&self) -> Option<Importer> {
        let Addresses { domain, prefixes } = &self.selection.addresses;
        let reconcile = &self.local.context.reconcile;
        let opened = reconcile
            .with_datapath(|datapath| datapath.importer(domain, self.name, prefixes))
            .await;
        opened.map_err(|error| self.warn(&error)).ok()
    }

    /// Rules by DNS name need these for the open connections, and for the addresses that the guest has cached.
    async fn copy_dns_answers(&self, source: Option<NodeId>) -> Option<()> {
        let Self { local, view, name, .. } = *self;
        local.require_version(8).ok()?;
        view.networks
            .get(&view.endpoints[name].spec.network)?
            .spec
            .dns
            .as_ref()?;
        let (client, reconcile) = (
            Client::new(&local.context, source?, source_timeout(local, source?)),
            &local.context.reconcile,
        );
        let answers = client
            .dns_answers(&view.domain, name)
            .await
            .map_err(|error| self.warn(&error))
            .ok()?;
        let port = reconcile
            .with_datapath(|datapath| datapath.endpoint_ids(&view.domain, name))
            .await;
        let port = port.map_err(|error| self.warn(&error)).ok()?;
        let answers = answers
            .iter()
            .map(|answer| (answer.name.as_str(), answer.address, answer.ttl));
        blocking(|| reconcile.dns.learn(port, answers))
            .map_err(|error| self.warn(&error))
            .ok()
    }

    fn warn(&self, error: &dyn Display) {
        tracing::warn!(domain = %self.view.domain, endpoint = %self.name, %error, "cannot import all connections");
    }

    /// Returns the importer if no page failed.
    async fn import(&self, pages: mpsc::Receiver<ImportPage>, only_idle: bool) -> Option<Importer> {
        let mut importer = self.importer().await?;
        (importer.only_idle, importer.is_incremental) = (only_idle, self.since.is_some());
        let import = move || {
            let mut result = importer.connections(&[]);
            for import_page in pages {
                result = result.and(import_page(&mut importer));
            }
            result.map(|()| importer)
        };
        tokio::task::spawn_blocking(import)
            .await
            .ok()?
            .map_err(|error| self.warn(&error))
            .ok()
    }

    /// Returns the number of connections if the previous host has sent all. If not, the domain's other hosts are asked,
    /// which track the other end of each connection.
    async fn fetch_all(&self, source: Option<NodeId>, pages: mpsc::Sender<ImportPage>) -> Option<usize> {
        let Self {
            local,
            view,
            name,
            since,
            ..
        } = *self;
        let addresses = &self.selection.addresses;
        if let Some(host) = source
            && let Some(count) = self
                .fetch_connections(host, since, source_timeout(local, host), &pages)
                .await
        {
            if !view.edge.gateways.is_empty() || has_balancers(local, &view.domain) {
                self.fetch::<TrackedTranslation>(host, addresses, LIVE_CALL_MAX, &pages)
                    .await;
            }
            if let Some((_, blocks)) = view.edge.blocks.get(name) {
                self.fetch::<ClosedConnection>(host, &blocks.0, LIVE_CALL_MAX, &pages)
                    .await;
            }
            if !view.chains.is_empty() {
                self.fetch::<TrackedStep>(host, addresses, LIVE_CALL_MAX, &pages).await;
            }
            return Some(count);
        }
        let hosts = local.context.hosts(&view.domain).into_iter();
        let peers = hosts.filter(|host| *host != local.membership.id() && Some(*host) != source);
        join_all(peers.map(|host| self.fetch_connections(host, None, CALL_MAX, &pages))).await;
        None
    }

    async fn fetch_connections(
        &self,
        host: NodeId,
        since: Option<u32>,
        timeout: Duration,
        pages: &mpsc::Sender<ImportPage>,
    ) -> Option<usize> {
        let addresses = self.selection.addresses.clone();
        self.fetch::<TrackedConnection>(host, &ConnectionFilter { addresses, since }, timeout, pages)
            .await
    }

    /// Returns the number of entries if the host has sent all.
    async fn fetch<T: Transferable>(
        &self,
        host: NodeId,
        filter: &T::Filter,
        mut timeout: Duration,
        pages: &mpsc::Sender<ImportPage>,
    ) -> Option<usize> {
        let (domain, endpoint) = (&self.view.domain, self.name);
        let (mut after, mut count) = (None, 0);
        loop {
            let mut page: Vec<T> = Client::new(&self.local.context, host, timeout)
                .page(filter, after)
                .await
                .map_err(
                    |error| tracing::warn!(%domain, %endpoint, %host, count, %error, "cannot fetch all {}", T::NAME),
                )
                .ok()?;
            (after, timeout) = (page.get(T::PAGE - 1).copied(), LIVE_CALL_MAX);
            page.retain(|entry| entry.zone().is_none_or(|zone| zone == self.selection.zone));
            count += page.len();
            pages.send(Box::new(move |importer| T::import(importer, &page))).ok()?;
            if after.is_none() {
                return Some(count);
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
pub(super) fn prefixes(endpoint: &EndpointView) -> Vec<IpNet> {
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
