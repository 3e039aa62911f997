//! Runs the gateway monitor and programs its decisions; drains nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use datapath::{GATEWAY_INTERVAL, GatewayMonitor, WantedBgp, WantedBgpNode, WantedUplink};
use membership::id::NodeId;
use membership::service::Liveness;
use overlay::forwarding::Location;
use overlay::forwarding::edge::NodeState;
use overlay::view::edge::SINCE;
use tokio::time::{Instant, sleep};

use super::inbound::takes_udp_sessions;
use crate::api::types::error::ApiError;
use crate::api::types::nodes::NodeDrained;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::gateways::is_drained;
use crate::rpc::Client;

const DRAIN_MAX: Duration = Duration::from_secs(10);
/// The shorter wait for probe replies after a gateway is added, so that it starts working quickly.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);
/// How long a starting node waits for its encrypted tunnels. WireGuard repeats a lost handshake every 5 s.
const TUNNEL_WAIT: Duration = Duration::from_secs(15);
/// How long a node waits after a boot for the hosts to connect and report their UDP sessions, which takes about 2 s.
const SESSION_WAIT: Duration = Duration::from_secs(5);

/// `was_node`: only the daemon has restarted, so the maps are already those of a gateway node.
pub(super) async fn run(local: &LocalEndpoints, mut monitor: GatewayMonitor, was_node: bool) {
    let reconcile = &local.context.reconcile;
    let (mut applied, mut wanted, mut programmed) = (reconcile.applied(), BTreeMap::new(), BTreeMap::new());
    let (mut members, mut dead) = (local.membership.members_changed(), BTreeSet::new());
    let (mut bgp, mut bgp_changed, started) = (WantedBgp::default(), false, Instant::now());
    let count = |wanted: &BTreeMap<_, _>, bgp: &WantedBgp| wanted.len() + bgp.nodes.len() + bgp.prefixes.len();
    let lacks_sessions = !was_node && takes_udp_sessions(reconcile);
    applied.mark_changed();
    loop {
        let (before, mut changed) = (count(&wanted, &bgp), applied.borrow_and_update().has_changed());
        if members.borrow_and_update().has_changed() || !dead.is_empty() {
            let all = local.membership.members().into_iter();
            dead = all.filter(|it| it.liveness == Liveness::Dead).map(|it| it.id).collect();
            changed = true;
        }
        if changed || before == 0 {
            let trusted = local.membership.may_act_on_liveness();
            // It is read first, so that the domains are at least as recent.
            let is_complete = {
                let state = applied.borrow();
                state.started && state.unapplied.is_empty()
            };
            (wanted, bgp) = match local.membership.check_member() {
                Ok(()) => uplinks(local, |host| trusted && dead.contains(host)),
                // No other gateway node answers a removed one, which would therefore take their addresses.
                Err(_) => Default::default(),
            };
            bgp.is_complete = is_complete;
        }
        let is_starting = started.elapsed() < SESSION_WAIT && lacks_sessions
            || started.elapsed() < TUNNEL_WAIT && lacks_tunnel(local, &dead);
        let drained = is_starting || is_drained(&local.membership);
        let statuses = monitor.round(&wanted, drained).await;
        bgp_changed |= bgp_round(local, &mut monitor, &bgp, drained).await;
        match statuses {
            Ok(statuses) => {
                let uplinks: BTreeMap<_, _> = statuses.iter().map(|(id, it)| (*id, it.uplink)).collect();
                // It also makes cached flows choose their node again.
                if uplinks != programmed || bgp_changed {
                    match reconcile
                        .with_datapath(|datapath| datapath.set_uplinks(&uplinks).map(|()| uplinks))
                        .await
                    {
                        Ok(uplinks) => (programmed, bgp_changed) = (uplinks, false),
                        Err(error) => tracing::warn!(%error, "cannot program gateways"),
                    }
                }
                let old = std::mem::replace(&mut reconcile.gateways.write().uplinks, statuses.clone());
                for (id, it) in statuses
                    .iter()
                    .filter(|(id, it)| old.get(id).is_some_and(|old| old.nodes != it.nodes))
                {
                    tracing::info!(interface = wanted[id].interface, nodes = ?it.nodes, problem = it.problem, "gateway nodes changed");
                }
            }
            Err(error) => tracing::warn!(%error, "cannot probe gateways"),
        }
        if count(&wanted, &bgp) > 0 {
            sleep(if count(&wanted, &bgp) > before {
                FIRST_INTERVAL
            } else {
                GATEWAY_INTERVAL
            })
            .await;
        } else if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Whether an encrypted tunnel to a live host has had no handshake. As the active node, this host would lose that
/// host's inbound packets.
fn lacks_tunnel(local: &LocalEndpoints, dead: &BTreeSet<NodeId>) -> bool {
    let tunnels = local.context.reconcile.encryption().unwrap_or_default().tunnels;
    tunnels
        .iter()
        .any(|(host, it)| it.handshake.is_none() && !dead.contains(host))
}

/// Returns whether a node's state has changed.
async fn bgp_round(local: &LocalEndpoints, monitor: &mut GatewayMonitor, wanted: &WantedBgp, drained: bool) -> bool {
    let status = monitor.bgp_round(wanted, drained).await;
    let Ok(status) = status.inspect_err(|error| tracing::warn!(%error, "cannot probe the gateway nodes that use BGP"))
    else {
        return false;
    };
    let known = &mut local.context.reconcile.gateways.write().bgp;
    let has_changed = known.nodes != status.nodes || known.programmed != status.programmed;
    if has_changed || known.problem != status.problem {
        tracing::info!(nodes = ?status.nodes, problem = status.problem, "gateway nodes changed");
    }
    *known = status;
    has_changed
}

fn uplinks(local: &LocalEndpoints, is_stopped: impl Fn(&NodeId) -> bool) -> (BTreeMap<u64, WantedUplink>, WantedBgp) {
    let edges: Vec<_> = local
        .context
        .reconcile
        .directory
        .read()
        .domains
        .values()
        .map(|it| (it.edge.clone(), it.encryption))
        .collect();
    let (mut uplinks, mut bgp) = (BTreeMap::new(), WantedBgp::default());
    for (edge, encryption) in edges {
        for gateway in edge.gateways.values().filter(|it| !it.nodes.is_empty()) {
            let vtep = |node: &Option<Location>| match node {
                Some(Location::Host(host)) => local.views.cluster().hosts.get(host).cloned(),
                _ => None,
            };
            if gateway.spec.bgp.is_some() {
                let own = gateway
                    .spec
                    .external_prefixes()
                    .filter(|_| gateway.position().is_some());
                bgp.prefixes.extend(own.map(|(_, prefix)| prefix));
                for node in &gateway.nodes {
                    if let (Some(Location::Host(host)), Some(vtep)) = (node, vtep(node)) {
                        let is_stopped = is_stopped(host);
                        let node = bgp.nodes.entry(*host).or_insert(WantedBgpNode {
                            vtep,
                            encryption,
                            is_stopped,
                        });
                        node.encryption = node.encryption.max(encryption);
                    }
                }
                continue;
            }
            let uplink = uplinks.entry(gateway.failover_group()).or_insert_with(|| WantedUplink {
                nodes: gateway.nodes.iter().map(vtep).collect(),
                stopped: (0..gateway.nodes.len())
                    .filter(|it| matches!(&gateway.nodes[*it], Some(Location::Host(host)) if is_stopped(host)))
                    .collect(),
                own: gateway.position(),
                interface: gateway.spec.device().unwrap_or_default(),
                next_hops: gateway.spec.next_hops.to_vec(),
                route_hops: BTreeSet::new(),
                addresses: BTreeSet::new(),
                encryption,
            });
            uplink.encryption = uplink.encryption.max(encryption);
            uplink
                .route_hops
                .extend(gateway.spec.routes.iter().map(|route| route.via));
            uplink.addresses.extend(edge.announced(&gateway.spec));
        }
    }
    (uplinks, bgp)
}

/// Sets a node's drain flag. The node stores it, so it must be running.
pub(crate) async fn drain(local: &LocalEndpoints, node: &str, drained: bool) -> Result<NodeDrained, ApiError> {
    local.require_version(SINCE)?;
    let found = local
        .views
        .node_names()
        .into_iter()
        .find(|(id, name)| [id.as_str(), name.as_str()].contains(&node));
    let (id, name) =
        found.ok_or_else(|| ApiError::not_found(format!("there is no node {node:?}; see `fabricctl peers`")))?;
    let reports = Client::new(&local.context, id, DRAIN_MAX).drain(drained).await;
    let reports = reports.map_err(|error| ApiError::try_again(format!("cannot reach node {name}: {error}")))?;
    let kept = reports.iter().filter(|it| {
        drained
            && it.nodes.iter().any(|it| it.name == name.as_str())
            && it.nodes.iter().all(|it| it.state() != Some(NodeState::Ready))
    });
    let warnings = kept
        .map(|it| {
            format!(
                "Gateway {}/{} stays active on {}: no other node is ready",
                it.domain,
                it.gateway,
                it.active.as_deref().unwrap_or("no node")
            )
        })
        .collect();
    Ok(NodeDrained {
        name: name.to_string(),
        drained,
        warnings,
    })
}
