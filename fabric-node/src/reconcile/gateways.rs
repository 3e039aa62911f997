//! Builds this host's gateway status reports and stores its drain flag.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use datapath::{BgpStatus, UplinkStatus};
use membership::id::{Label, Scope};
use membership::service::{FactWrite, Membership};
use overlay::fact::Content as _;
use overlay::forwarding::Location;
use overlay::forwarding::edge::{Gateway, NodeState};
use overlay::view::edge::Drained;

use super::Handle;
use crate::api::reports::BgpReport;
use crate::api::reports::Report;
use crate::api::types::edge::{EndpointPorts, GatewayNode};
use crate::api::types::error::ApiError;

/// Long enough for all hosts to probe this node, and for its successor to announce the addresses.
const HANDOVER: Duration = Duration::from_millis(600);
const LISTED_ROUTES_MAX: usize = 32;

/// The live state of this host's gateways, which the gateway task writes. Lock it after the directory.
#[derive(Debug, Default)]
pub(crate) struct GatewayState {
    /// The state of gateway nodes, by uplink.
    pub(crate) uplinks: BTreeMap<u64, UplinkStatus>,
    /// The state of the gateway nodes that use BGP.
    pub(crate) bgp: BgpStatus,
    /// SNAT ports by endpoint number.
    pub(crate) ports: BTreeMap<u32, EndpointPorts>,
}

pub(crate) fn reports(reconcile: &Handle) -> Vec<Report> {
    let (content, state) = (reconcile.directory.read(), reconcile.gateways.read());
    let gateways = content
        .domains
        .iter()
        .flat_map(|(domain, it)| it.edge.gateways.iter().map(move |it| (domain, it)));
    let reports = gateways.map(|(domain, (name, gateway))| {
        let status = state.uplinks.get(&gateway.failover_group());
        let local = content
            .workloads
            .values()
            .filter(|it| it.domain == *domain && gateway.networks.contains(&it.port.network));
        let ports = local
            .filter_map(|it| state.ports.get(&it.id.endpoint).cloned())
            .collect();
        if gateway.spec.bgp.is_some() {
            return bgp_report(domain, name, gateway, &state.bgp, ports);
        }
        let nodes = gateway.spec.nodes.iter().zip(status.iter().flat_map(|it| &it.nodes));
        let nodes: Vec<_> = nodes
            .map(|(name, state)| GatewayNode {
                name: name.to_string(),
                state: (*state).to_owned(),
            })
            .collect();
        let active = status
            .and_then(|it| nodes.get(it.uplink.active as usize))
            .filter(|it| it.state().is_some_and(NodeState::forwards));
        Report {
            domain: domain.clone(),
            gateway: name.clone(),
            announces: active.and(status).is_some_and(|it| it.uplink.announces != 0),
            active: active.map(|it| it.name.clone()),
            problem: status.and_then(|it| it.problem.clone()).or_else(|| {
                // In mode `host`, no monitor watches the interface.
                let name = gateway
                    .spec
                    .interface
                    .as_deref()
                    .filter(|_| gateway.spec.nodes.is_empty())?;
                nix::net::if_::if_nametoindex(name)
                    .is_err()
                    .then(|| format!("interface {name} does not exist"))
            }),
            ports,
            nodes,
        }
    });
    reports.collect()
}

/// A node's state is that of its best address family. All nodes in the best state are active.
fn bgp_report(domain: &Label, name: &Label, gateway: &Gateway, bgp: &BgpStatus, ports: Vec<EndpointPorts>) -> Report {
    let rank = |state: &NodeState| (!state.forwards(), *state != NodeState::Ready);
    let families = BTreeSet::from_iter(
        gateway
            .spec
            .external_prefixes()
            .map(|(_, it)| usize::from(it.addr().is_ipv4())),
    );
    let has_default = |node: &Option<Location>, family: usize| {
        let known = node.and_then(|it| bgp.has_default.get(&it));
        known.is_some_and(|it| it[family])
    };
    let states = Vec::from_iter(gateway.nodes.iter().map(|node| {
        let is_outranked =
            |family| !has_default(node, family) && gateway.nodes.iter().any(|it| has_default(it, family));
        let state = |states: &[NodeState; 2], family: usize| match states[family] {
            state if state.forwards() && is_outranked(family) => NodeState::Down,
            state => state,
        };
        let states = node.and_then(|it| bgp.nodes.get(&it));
        let best = states.and_then(|states| families.iter().map(|it| state(states, *it)).min_by_key(rank));
        best.unwrap_or(NodeState::Unreachable)
    }));
    let is_active = |state: &NodeState| state.forwards() && states.iter().all(|it| rank(state) <= rank(it));
    let nodes = gateway.spec.nodes.iter().zip(&states);
    let active = Vec::from_iter(
        nodes
            .clone()
            .filter(|(_, it)| is_active(it))
            .map(|(name, _)| name.as_str()),
    );
    Report {
        domain: domain.clone(),
        gateway: name.clone(),
        announces: gateway.position().is_some_and(|it| is_active(&states[it])),
        active: (!active.is_empty()).then(|| active.join(",")),
        nodes: nodes
            .map(|(name, state)| GatewayNode {
                name: name.to_string(),
                state: state.name().to_owned(),
            })
            .collect(),
        problem: gateway.position().and_then(|_| bgp.problem.clone()),
        ports,
    }
}

/// Lists the shortest learned routes, or the longest that contain `destination`.
pub(crate) fn routing_report(reconcile: &Handle, destination: Option<IpAddr>) -> BgpReport {
    let bgp = &reconcile.gateways.read().bgp;
    let routes = bgp.learned.routes.iter();
    let mut listed = Vec::from_iter(routes.filter(|(prefix, _)| destination.is_none_or(|it| prefix.contains(&it))));
    listed.sort_by_key(|(prefix, _)| prefix.prefix_len());
    if destination.is_some() {
        listed.reverse();
    }
    let listed = listed.into_iter().take(LISTED_ROUTES_MAX);
    BgpReport {
        announced: bgp.announced.clone(),
        table: bgp.learned.table,
        has_router: bgp.learned.has_router,
        has_default: bgp.learned.has_default,
        learned: listed.map(|(prefix, hops)| (*prefix, hops.clone())).collect(),
        learned_count: bgp.learned.routes.len(),
    }
}

pub(crate) fn is_drained(membership: &Membership) -> bool {
    let here = membership.id();
    membership.read(|replica| {
        replica
            .fact(&Scope::System, here, &Drained::key())
            .is_some_and(|fact| fact.body.is_some())
    })
}

/// Stores the flag and waits for the handover.
pub(crate) async fn set_drained(membership: &Membership, drained: bool) -> Result<(), ApiError> {
    if drained != is_drained(membership) {
        let body = drained.then(|| Drained(true).encode()).transpose()?;
        membership
            .write_facts(
                Scope::System,
                vec![FactWrite {
                    key: Drained::key(),
                    body,
                }],
            )
            .await?;
        tokio::time::sleep(HANDOVER).await;
    }
    Ok(())
}
