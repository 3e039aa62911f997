//! Calls the agents of local and remote hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use membership::id::NodeId;
use serde::de::DeserializeOwned;

use super::agent::{Agent, Call};
use super::peer_v6::PeerV6;
use crate::api::reports::Report;
use crate::api::types::Peer;
use crate::api::types::observe::{Coverage, NodePaths, PathMatrix};
use crate::display::node_names;
use crate::rpc;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The response to [`Call::HealthWithEncryption`].
pub(super) type HostHealth = (Vec<Peer>, Vec<Report>);

impl Agent {
    /// Returns the agent's response or error, or `None` if the host does not respond.
    pub(super) async fn call<T: DeserializeOwned>(&self, host: NodeId, call: &Call) -> Option<Result<T, String>> {
        let (call, membership) = (rpc::encode(call).ok()?, &self.node.membership);
        let answer = match host == membership.id() {
            true => self.answer(&call).await.ok()?,
            false => rpc::observe(membership, host, call, CALL_TIMEOUT).await.ok()?,
        };
        let answer: Result<T, String> = rpc::decode(&answer).ok()?;
        Some(answer.map_err(|error| format!("{}: {error}", self.name(host))))
    }

    /// Calls all these hosts and returns the successful responses. Hosts that fail are recorded in `coverage`.
    pub(super) async fn call_all<T: DeserializeOwned>(
        &self,
        hosts: &BTreeSet<NodeId>,
        call: &Call,
        coverage: &mut Coverage,
    ) -> BTreeMap<NodeId, T> {
        let mut answers = BTreeMap::new();
        for (host, answer) in hosts
            .iter()
            .zip(join_all(hosts.iter().map(|it| self.call(*it, call))).await)
        {
            if let Some(Ok(answer)) = answer {
                answers.insert(*host, answer);
            } else {
                coverage.partial = true;
                coverage.unreachable.insert(self.name(*host));
            }
        }
        answers
    }

    pub(super) fn name(&self, host: NodeId) -> String {
        node_names(&[host], &self.node.views.node_names()).concat()
    }

    /// The peers and gateways of each host that answers.
    pub(super) async fn health(
        &self,
        hosts: &BTreeSet<NodeId>,
        coverage: &mut Coverage,
    ) -> BTreeMap<NodeId, HostHealth> {
        if self.node.membership.upgrade().agreed >= 7 {
            return self.call_all(hosts, &Call::HealthWithEncryption, coverage).await;
        }
        let answers = self
            .call_all::<(Vec<PeerV6>, Vec<Report>)>(hosts, &Call::Health, coverage)
            .await;
        let converted = answers
            .into_iter()
            .map(|(host, (peers, reports))| (host, (peers.into_iter().map(Peer::from).collect(), reports)));
        converted.collect()
    }

    pub(crate) async fn path_matrix(&self) -> PathMatrix {
        let (names, mut coverage) = (self.node.views.node_names(), Coverage::default());
        let rows = self.health(&names.keys().copied().collect(), &mut coverage).await;
        let mut nodes = Vec::from_iter(rows.into_iter().map(|(id, (peers, _))| NodePaths {
            name: names[&id].to_string(),
            peers,
        }));
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        PathMatrix { nodes, coverage }
    }
}

/// Stops a session on its hosts when the request ends or its client goes away.
pub(super) struct SessionGuard {
    pub(super) agent: Arc<Agent>,
    pub(super) id: u64,
    hosts: BTreeSet<NodeId>,
}

impl SessionGuard {
    pub(super) fn new(agent: &Arc<Agent>, hosts: BTreeSet<NodeId>) -> Self {
        Self {
            agent: agent.clone(),
            id: rand::random(),
            hosts,
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        let (agent, stop, hosts) = (self.agent.clone(), Call::Stop(self.id), std::mem::take(&mut self.hosts));
        tokio::spawn(async move { agent.call_all::<()>(&hosts, &stop, &mut Coverage::default()).await });
    }
}
