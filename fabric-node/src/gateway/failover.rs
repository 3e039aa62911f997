//! Runs the gateway monitor and programs its decisions; drains nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use datapath::{GATEWAY_INTERVAL, GatewayMonitor, WantedUplink};
use membership::id::NodeId;
use membership::service::Liveness;
use overlay::forwarding::Location;
use overlay::forwarding::edge::NodeState;
use overlay::view::edge::SINCE;
use tokio::time::sleep;

use crate::api::types::error::ApiError;
use crate::api::types::nodes::NodeDrained;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::gateways::is_drained;
use crate::rpc::Client;

const DRAIN_MAX: Duration = Duration::from_secs(10);
/// The shorter wait for probe replies after a gateway is added, so that it starts working quickly.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn run(local: &LocalEndpoints, mut monitor: GatewayMonitor) {
    let reconcile = &local.context.reconcile;
    let (mut applied, mut wanted, mut programmed) = (reconcile.applied(), BTreeMap::new(), BTreeMap::new());
    let (mut members, mut dead) = (local.membership.members_changed(), BTreeSet::new());
    applied.mark_changed();
    loop {
        let (before, mut changed) = (wanted.len(), applied.borrow_and_update().has_changed());
        if members.borrow_and_update().has_changed() || !dead.is_empty() {
            let all = local.membership.members().into_iter();
            dead = all.filter(|it| it.liveness == Liveness::Dead).map(|it| it.id).collect();
            changed = true;
        }
        if changed || wanted.is_empty() {
            let trusted = local.membership.may_act_on_liveness();
            wanted = uplinks(local, |host| trusted && dead.contains(host));
        }
        match monitor.round(&wanted, is_drained(&local.membership)).await {
            Ok(statuses) => {
                let uplinks: BTreeMap<_, _> = statuses.iter().map(|(id, it)| (*id, it.uplink)).collect();
                if uplinks != programmed {
                    match reconcile
                        .with_datapath(|datapath| datapath.set_uplinks(&uplinks).map(|()| uplinks))
                        .await
                    {
                        Ok(uplinks) => programmed = uplinks,
                        Err(error) => tracing::warn!(%error, "cannot program gateways"),
                    }
                }
                let old = std::mem::replace(&mut reconcile.directory.write().uplinks, statuses.clone());
                for (id, it) in statuses
                    .iter()
                    .filter(|(id, it)| old.get(id).is_some_and(|old| old.nodes != it.nodes))
                {
                    tracing::info!(interface = wanted[id].interface, nodes = ?it.nodes, problem = it.problem, "gateway nodes changed");
                }
            }
            Err(error) => tracing::warn!(%error, "cannot probe gateways"),
        }
        if !wanted.is_empty() {
            sleep(if wanted.len() > before {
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

fn uplinks(local: &LocalEndpoints, is_stopped: impl Fn(&NodeId) -> bool) -> BTreeMap<u64, WantedUplink> {
    let edges: Vec<_> = local
        .context
        .reconcile
        .directory
        .read()
        .domains
        .values()
        .map(|it| (it.edge.clone(), it.encryption))
        .collect();
    let mut uplinks = BTreeMap::new();
    for (edge, encryption) in edges {
        for gateway in edge.gateways.values().filter(|it| !it.nodes.is_empty()) {
            let vtep = |node: &Option<Location>| match node {
                Some(Location::Host(host)) => local.views.cluster().hosts.get(host).cloned(),
                _ => None,
            };
            let uplink = uplinks.entry(gateway.failover_group()).or_insert_with(|| WantedUplink {
                nodes: gateway.nodes.iter().map(vtep).collect(),
                stopped: (0..gateway.nodes.len())
                    .filter(|it| matches!(&gateway.nodes[*it], Some(Location::Host(host)) if is_stopped(host)))
                    .collect(),
                own: gateway.position(),
                interface: gateway.spec.interface.clone().unwrap_or_default(),
                next_hops: gateway.spec.next_hops.to_vec(),
                addresses: BTreeSet::new(),
                encryption,
            });
            uplink.encryption = uplink.encryption.max(encryption);
            uplink.addresses.extend(edge.announced(&gateway.spec));
        }
    }
    uplinks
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
                "{} stays active for Gateway {}/{}: no other node is ready",
                it.active.as_deref().unwrap_or("no node"),
                it.domain,
                it.gateway
            )
        })
        .collect();
    Ok(NodeDrained {
        name: name.to_string(),
        drained,
        warnings,
    })
}
