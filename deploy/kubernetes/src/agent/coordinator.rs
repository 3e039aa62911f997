//! The duties of one anchor: it publishes join tokens, removes the members of deleted Nodes, and chooses the anchors.

use std::collections::BTreeMap;
use std::time::Duration;

use fabric_client::Client;
use fabric_client::types::anchors::{Anchor, AnchorRequest, Anchors};
use fabric_client::types::{PeerState, Token, TokenRequest};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use serde::de::IgnoredAny;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::anchors::{self, Candidate, Rank, Step};
use super::registry::Registry;
use super::retry;

const INTERVAL: Duration = Duration::from_secs(5);
const TOKEN_INTERVAL: Duration = Duration::from_secs(300);
const TOKEN: TokenRequest = TokenRequest { uses: 800, ttl_s: 900 };

struct Coordinator<'a> {
    id: &'a str,
    api: &'a Client,
    registry: &'a Registry,
    nodes: Store<Node>,
    _watch: JoinSet<()>,
    token: Option<String>,
    token_due: Instant,
}

/// Coordinates whenever this node is the first live anchor that has an agent. Never returns.
pub(super) async fn run(id: &str, api: &Client, registry: &Registry, anchor_label: Option<&str>) {
    let (mut current, mut members) = (None, BTreeMap::new());
    let mut step = async || {
        let Anchors { anchors, .. } = api.get("/v1/anchors").await?;
        let is_anchor = anchors.iter().any(|anchor| anchor.id == id);
        let stored = match is_anchor {
            true => registry.members().await?,
            false => BTreeMap::new(),
        };
        if is_anchor && members.contains_key(id) && !stored.contains_key(id) {
            tracing::warn!("restoring the ConfigMap of the members");
            return Ok(registry.merge_members(serde_json::json!(members)).await?);
        }
        members = stored;
        let live = Vec::from_iter(anchors.iter().filter(|anchor| anchor.state == PeerState::Live));
        let first = live
            .iter()
            .map(|anchor| &*anchor.id)
            .filter(|other| *other == id || members.contains_key(*other))
            .min();
        if first != Some(id) {
            current = None;
            return Ok(());
        }
        anyhow::ensure!(2 * live.len() > anchors.len(), "most anchors are unreachable");
        let coordinator = current.get_or_insert_with(|| Coordinator::new(id, api, registry));
        coordinator.publish_token().await?;
        coordinator.reconcile(&members, &anchors, anchor_label).await
    };
    loop {
        retry("cannot update the cluster's members", &mut step).await;
        sleep(INTERVAL).await;
    }
}

impl<'a> Coordinator<'a> {
    fn new(id: &'a str, api: &'a Client, registry: &'a Registry) -> Self {
        let (nodes, writer) = reflector::store();
        let events = watcher(registry.nodes.clone(), watcher::Config::default()).default_backoff();
        let events = events.modify(|node: &mut Node| (node.status, node.metadata.managed_fields) = (None, None));
        let watch = events.reflect(writer).for_each(|event| async {
            if let Err(error) = event {
                tracing::warn!(%error, "cannot watch the Nodes");
            }
        });
        Self {
            id,
            api,
            registry,
            nodes,
            _watch: JoinSet::from_iter([watch]),
            token: None,
            token_due: Instant::now(),
        }
    }

    async fn publish_token(&mut self) -> anyhow::Result<()> {
        if Instant::now() >= self.token_due {
            let Token { token } = self.api.post("/v1/tokens", &TOKEN).await?;
            (self.token, self.token_due) = (Some(token), Instant::now() + TOKEN_INTERVAL);
        }
        if let Some(token) = &self.token
            && self.registry.token().await? != self.token
        {
            self.registry.set_token(token).await?;
        }
        Ok(())
    }

    async fn reconcile(
        &self,
        members: &BTreeMap<String, String>,
        anchors: &[Anchor],
        label: Option<&str>,
    ) -> anyhow::Result<()> {
        self.nodes.wait_until_ready().await?;
        let mut states = BTreeMap::from_iter(self.api.peers().await?.into_iter().map(|peer| (peer.id, peer.state)));
        states.insert(self.id.into(), PeerState::Live);
        let node = |id: &String| self.nodes.get(&ObjectRef::new(members.get(id)?));
        for (id, name) in members {
            // A deleted Node whose daemon still runs may register again, with its pods.
            let is_down = states.get(id).is_none_or(|state| *state == PeerState::Dead);
            if is_down && node(id).is_none() && !self.registry.has_node(name).await? {
                self.remove(id).await?;
            }
        }
        // A deleted ConfigMap would make members look as if they had no Node, until they have registered again.
        let Some(label) = label.filter(|_| members.contains_key(self.id)) else {
            return Ok(());
        };
        let candidates = Vec::from_iter(states.into_iter().map(|(id, state)| Candidate {
            rank: node(&id).map_or(Rank::Outside, |node| Rank::of(&node, label)),
            is_live: state == PeerState::Live,
            is_anchor: anchors.iter().any(|anchor| anchor.id == id),
            id,
        }));
        let step = anchors::next_step(&candidates);
        let IgnoredAny = match step {
            Some(Step::Add(id)) => self.api.post("/v1/anchors", &AnchorRequest { node: id.into() }).await?,
            Some(Step::Remove(id)) => self.api.delete(&format!("/v1/anchors/{id}")).await?,
            None => return Ok(()),
        };
        tracing::info!(?step, "changed the anchors");
        Ok(())
    }

    async fn remove(&self, id: &str) -> anyhow::Result<()> {
        match self.api.delete(&format!("/v1/nodes/{id}")).await {
            Ok(IgnoredAny) => tracing::info!(id, "removed the member of a deleted or reinstalled Node"),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
        Ok(self.registry.set_member(id, None).await?)
    }
}
