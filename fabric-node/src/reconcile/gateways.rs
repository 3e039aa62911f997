//! Builds this host's gateway status reports and stores its drain flag.

use std::time::Duration;

use membership::id::Scope;
use membership::service::{FactWrite, Membership};
use overlay::fact::Content as _;
use overlay::forwarding::edge::NodeState;
use overlay::view::edge::Drained;

use super::directory::Directory;
use crate::api::types::edge::{GatewayNode, Report};
use crate::api::types::error::ApiError;

/// Long enough for all hosts to probe this node, and for its successor to announce the addresses.
const HANDOVER: Duration = Duration::from_millis(600);

pub(crate) fn reports(directory: &Directory) -> Vec<Report> {
    let content = directory.read();
    let gateways = content
        .domains
        .iter()
        .flat_map(|(domain, it)| it.edge.gateways.iter().map(move |it| (domain, it)));
    let reports = gateways.map(|(domain, (name, gateway))| {
        let status = content.uplinks.get(&gateway.failover_group());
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
        let local = content
            .workloads
            .values()
            .filter(|it| it.domain == *domain && gateway.networks.contains(&it.port.network));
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
            ports: local
                .filter_map(|it| content.ports.get(&it.id.endpoint).cloned())
                .collect(),
            nodes,
        }
    });
    reports.collect()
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
