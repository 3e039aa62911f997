//! Adds the live status to gateways, floating IPs, load balancers, and networks that use EVPN.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use membership::id::{Label, NodeId};
use overlay::forwarding::ConditionReason;
use overlay::forwarding::backends::{BackendState, Health};
use overlay::forwarding::edge::NodeState;
use overlay::forwarding::targets::Targets;
use overlay::object::Kind;
use tokio::time::Instant;

use super::routing;
use crate::api::reports::Report;
use crate::api::types::edge::BackendStatus;
use crate::api::types::{Condition, Object, ObjectStatus};
use crate::context::Context;
use crate::display::node_names;
use crate::rpc::Client;

pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// Adds the live status to `objects`, which must all be of this `kind` and grouped by domain. A host is not asked
/// again within `max_age`.
pub(crate) async fn complete(context: &Context, kind: Kind, objects: &mut [Object], max_age: Duration) {
    match kind {
        Kind::Gateway => {
            gateways(context, objects, max_age).await;
            routing::add_bgp_status(context, objects).await;
        }
        Kind::Network => routing::add_evpn_status(context, objects).await,
        Kind::FloatingIP | Kind::LoadBalancer => objects
            .chunk_by_mut(|a, b| a.domain == b.domain)
            .for_each(|it| _ = from_replica(context, kind, it)),
        _ => {}
    }
}

/// Fetches the gateways' status from the hosts by RPC, because port use and failover state are not replicated.
async fn gateways(context: &Context, objects: &mut [Object], max_age: Duration) {
    let domains: BTreeSet<Label> = objects.iter().filter_map(|it| it.domain.parse().ok()).collect();
    let hosts = Vec::from_iter(BTreeSet::from_iter(domains.iter().flat_map(|it| context.hosts(it))));
    let answers = join_all(hosts.iter().map(|host| fetch_reports(context, *host, max_age))).await;
    let mut reports: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (host, answer) in node_names(&hosts, &context.views.node_names()).into_iter().zip(answers) {
        for report in answer.iter().filter(|it| domains.contains(&it.domain)) {
            reports
                .entry((report.domain.to_string(), report.gateway.to_string()))
                .or_default()
                .push((host.clone(), report.clone()));
        }
    }
    for object in objects {
        gateway(
            &mut object.status,
            &reports
                .remove(&(object.domain.clone(), object.name.clone()))
                .unwrap_or_default(),
        );
    }
}

/// A host that does not answer has no reports.
async fn fetch_reports(context: &Context, host: NodeId, max_age: Duration) -> Arc<[Report]> {
    let cache = || context.gateway_reports.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, reports)) = cache().get(&host).filter(|(at, _)| at.elapsed() < max_age) {
        return reports.clone();
    }
    let reports = Client::new(context, host, RPC_TIMEOUT).gateways().await;
    let reports = Arc::<[Report]>::from(reports.unwrap_or_default());
    if !max_age.is_zero() {
        cache().insert(host, (Instant::now(), reports.clone()));
    }
    reports
}

fn gateway(status: &mut ObjectStatus, reports: &[(String, Report)]) {
    if let Some((_, best)) = reports.iter().max_by_key(|(_, it)| (it.announces, it.active.is_some())) {
        (status.active, status.nodes) = (best.active.clone(), best.nodes.clone());
    }
    if status.active.is_none() && !status.nodes.is_empty() {
        add(
            status,
            ConditionReason::NoActiveNode,
            "no gateway node reaches a next hop",
        );
    }
    for node in status.nodes.clone() {
        let name = &node.name;
        match (node.state(), status.is_active(name)) {
            (Some(NodeState::Drained), true) => add(
                status,
                ConditionReason::DrainedNodeActive,
                "the active node is drained, because no other node is ready",
            ),
            (Some(NodeState::Drained), false) => add(
                status,
                ConditionReason::NodeDrained,
                &format!("{name} is drained; `fabricctl node undrain {name}` returns it to service"),
            ),
            (Some(NodeState::Stopped), _) => add(
                status,
                ConditionReason::NodeNotReady,
                &format!("{name}: its daemon is down, so its link is not monitored"),
            ),
            _ => {}
        }
    }
    for (host, report) in reports {
        status.ports.extend_from_slice(&report.ports);
        if let Some(problem) = &report.problem {
            add(status, ConditionReason::NodeNotReady, &format!("{host}: {problem}"));
        }
    }
    status.ports.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
    status.ports_used = Some(status.ports.iter().map(|it| it.used).sum());
    let exhausted: Vec<_> = status
        .ports
        .iter()
        .filter(|it| it.exhausted)
        .map(|it| &*it.endpoint)
        .take(10)
        .collect();
    if !exhausted.is_empty() {
        let advice = "if this persists, remove maxPortBlocks if it is set; otherwise add snatAddresses or restore the anchors' quorum";
        let message = format!(
            "{} ran out of SNAT ports within the last minute; {advice}",
            exhausted.join(", ")
        );
        add(status, ConditionReason::PortsExhausted, &message);
    }
}

fn from_replica(context: &Context, kind: Kind, objects: &mut [Object]) -> Option<()> {
    let domain: Label = objects.first()?.domain.parse().ok()?;
    let view = context.views.read_without_policies(&domain)?;
    let mut edge = overlay::compile::edge(&view, context.membership.id());
    let unreachable = context
        .reconcile
        .directory
        .edge(&domain)
        .map(|it| it.health.unreachable.clone())
        .unwrap_or_default();
    edge.health = context
        .membership
        .read(|replica| Health::read(replica, &domain, &edge, unreachable));
    let targets = Targets::new(&edge);
    for object in objects {
        if kind == Kind::LoadBalancer {
            let draining = object.spec["backends"]["draining"].as_array().into_iter().flatten();
            for name in draining
                .filter_map(|it| it.as_str()?.parse::<Label>().ok())
                .filter(|it| !view.endpoints.contains_key(it))
            {
                add(
                    &mut object.status,
                    ConditionReason::UnknownEndpoint,
                    &format!("backends.draining names {name}, which does not exist"),
                );
            }
            balancer(&mut object.status, &targets, &object.name.parse().ok()?);
        } else if let Some(endpoint) = object.spec["endpoint"].as_str()
            && !edge.members.contains_key(&endpoint.parse::<Label>().ok()?)
        {
            add(
                &mut object.status,
                ConditionReason::NotAttached,
                &format!("endpoint {endpoint} does not exist or is not attached"),
            );
        }
    }
    Some(())
}

fn balancer(status: &mut ObjectStatus, targets: &Targets<'_>, name: &Label) {
    for (spec, backends) in targets.parts(name) {
        status.backends.extend(backends.iter().map(|backend| BackendStatus {
            endpoint: backend.endpoint.to_string(),
            address: backend.address.to_string(),
            state: backend.state,
        }));
        status
            .backends
            .extend(spec.backends.external.iter().map(|address| BackendStatus {
                endpoint: String::new(),
                address: address.to_string(),
                state: BackendState::Healthy,
            }));
    }
    match status.backends.iter().map(|backend| backend.state).min() {
        Some(BackendState::Healthy) => {}
        None | Some(BackendState::Draining) => add(
            status,
            ConditionReason::NoBackend,
            "no attached endpoint within reach matches spec.backends, or all are draining",
        ),
        Some(_) => add(
            status,
            ConditionReason::NoHealthyBackend,
            "no backend is healthy, so all are used",
        ),
    }
}

pub(super) fn add(status: &mut ObjectStatus, reason: ConditionReason, message: &str) {
    status.conditions.push(Condition::new(reason, message));
}
