//! Reports the connections from outside to this host's backends to the gateway nodes, which reset their clients if this host
//! is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use datapath::{InboundConnection, NatTables};
use futures::future::join_all;
use membership::id::NodeId;
use membership::service::Liveness;
use overlay::forwarding::Location;
use overlay::name::{DomainName, Mac, Vni};
use overlay::object::load_balancer::ServiceProtocol;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::context::Context;
use crate::reconcile::Handle;
use crate::rpc::Client;

/// As many as fit in one frame.
const CONNECTIONS_PER_CALL: usize = 8192;
/// The cluster version that has the call.
const SINCE: u16 = 8;
/// Minimum interval between scans.
const REST: Duration = Duration::from_secs(1);
/// The pause after a scan is at least this many times its duration, which limits CPU use.
const SHARE: u32 = 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

type Connections = Arc<BTreeSet<InboundConnection>>;

/// A domain that has a gateway and a backend on this host.
struct Domain {
    name: DomainName,
    local_id: u32,
    /// The FDB keys of its endpoints on this host.
    endpoints: BTreeSet<(Vni, Mac)>,
    gateway_nodes: BTreeSet<NodeId>,
}

pub(super) async fn run(context: &Context, tables: Arc<NatTables>) {
    // A node that is not live has no entry, so it is told everything again after a reboot.
    let mut reported = BTreeMap::<(DomainName, NodeId), Connections>::new();
    let mut pause = REST;
    loop {
        membership::timer::sleep(pause).await;
        let mut domains = domains(&context.reconcile, context.membership.id());
        if domains.is_empty() || context.membership.upgrade().agreed < SINCE {
            reported.clear();
            continue;
        }
        let (tables, started) = (tables.clone(), Instant::now());
        let mut scans = match spawn_blocking(move || tables.inbound_connections()).await {
            Ok(Ok(scans)) => scans,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read the connections from outside");
                continue;
            }
            Err(_) => return,
        };
        pause = REST.max(started.elapsed() * SHARE);
        let members = context.membership.members().into_iter();
        let live = BTreeSet::from_iter(
            members
                .filter(|member| member.liveness == Liveness::Live)
                .map(|member| member.id),
        );
        let mut updates = Vec::new();
        for domain in &mut domains {
            let scan = scans.remove(&domain.local_id).unwrap_or_default();
            domain.endpoints.retain(|endpoint| scan.backends.contains(endpoint));
            let (domain, open) = (&*domain, Arc::new(scan.open));
            for node in domain.gateway_nodes.intersection(&live) {
                let (key, open) = ((domain.name.clone(), *node), open.clone());
                let before = reported.remove(&key).unwrap_or_default();
                updates.push(async move {
                    let is_sent = report(context, domain, *node, &before, &open).await;
                    (key, if is_sent { open } else { before })
                });
            }
        }
        reported = join_all(updates).await.into_iter().collect();
    }
}

/// Whether this host may take over UDP sessions from another gateway node. It would hash an unreported session again, and
/// so move it if the backends have changed.
pub(super) fn takes_udp_sessions(reconcile: &Handle) -> bool {
    let content = reconcile.directory.read();
    let edges = content.domains.values().map(|domain| &domain.edge);
    edges
        .filter(|edge| {
            edge.gateways
                .values()
                .any(|it| it.position().is_some() && it.nodes.len() > 1)
        })
        .filter(|edge| edge.frontends().any(|it| it.network.is_none()))
        .flat_map(|edge| edge.balancers.values())
        .any(|balancer| balancer.spec.ports.iter().any(|it| it.protocol == ServiceProtocol::Udp))
}

fn domains(reconcile: &Handle, here: NodeId) -> Vec<Domain> {
    let (content, local_ids) = (reconcile.directory.read(), reconcile.local_ids.read());
    let domains = content.domains.iter().filter_map(|(name, domain)| {
        let nodes = content
            .gateways(name)
            .flat_map(|gateway| gateway.nodes.iter().flatten());
        let gateway_nodes = BTreeSet::from_iter(nodes.filter_map(|location| match location {
            Location::Host(node) => Some(*node),
            Location::Here | Location::External(_) | Location::Unknown => None,
        }));
        let mut frontends = domain.edge.balancers.values().flat_map(|balancer| &balancer.frontends);
        if gateway_nodes.is_empty() || frontends.all(|frontend| frontend.network.is_some()) {
            return None;
        }
        let local = domain.edge.members.values().filter(|member| member.host == here);
        let endpoints = BTreeSet::from_iter(local.map(|member| member.station));
        let local_id = local_ids.get(name).filter(|_| !endpoints.is_empty())?.domain;
        Some(Domain {
            name: name.clone(),
            local_id,
            endpoints,
            gateway_nodes,
        })
    });
    domains.collect()
}

/// Sends the difference between two lists, and returns whether the node has recorded all of it.
async fn report(context: &Context, domain: &Domain, node: NodeId, before: &Connections, open: &Connections) -> bool {
    // The connections of a backend that has no port here are not closed: they have migrated, or need a reset.
    let closed = before
        .difference(open)
        .filter(|connection| domain.endpoints.contains(&connection.backend));
    let changes = [
        (closed.copied().collect(), true),
        (Vec::from_iter(open.difference(before).copied()), false),
    ];
    for (connections, are_closed) in changes {
        for page in connections.chunks(CONNECTIONS_PER_CALL) {
            let call = Client::new(context, node, CALL_TIMEOUT).inbound(domain.name.clone(), page.to_vec(), are_closed);
            if !matches!(call.await, Ok(true)) {
                return false;
            }
        }
    }
    true
}
