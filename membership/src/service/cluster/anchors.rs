//! Lists, adds and removes anchors.

use std::sync::Arc;

use super::maintenance;
use super::reconfigure::{self, ConfigChangeError};
use crate::consensus::config_change::ConfigAction;
use crate::id::{Label, NodeId};
use crate::mesh::Mesh;
use crate::service::shared::state::State;
use crate::service::{Liveness, Membership};

/// The anchors and their quorum size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnchorList {
    /// Version of the cluster configuration. Each change increments it.
    pub version: u64,
    /// Number of anchors that form a quorum.
    pub majority: usize,
    /// Sorted by ID.
    pub anchors: Vec<Anchor>,
}

/// An anchor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anchor {
    /// The node ID.
    pub id: NodeId,
    /// The node name, if known.
    pub name: Option<Label>,
    /// The configuration version in which it became an anchor.
    pub since: u64,
    /// Liveness as seen by this node.
    pub liveness: Liveness,
}

impl Membership {
    /// The anchors and their quorum size.
    #[must_use]
    pub fn anchors(&self) -> AnchorList {
        list(&self.0.state)
    }

    /// Whether a quorum of the anchors is live according to gossip, or connected to this node.
    #[must_use]
    pub fn is_quorum_reachable(&self) -> bool {
        let (list, connected) = (self.anchors(), self.0.mesh.peers());
        let is_there = |anchor: &&Anchor| anchor.liveness == Liveness::Live || connected.contains_key(&anchor.id);
        list.anchors.iter().filter(is_there).count() >= list.majority
    }

    /// Whether a live member will become an anchor automatically, because the list is short and no operator chose it.
    #[must_use]
    pub fn lacks_anchors(&self) -> bool {
        self.0.state.roster().lacks_anchors()
    }

    /// Promotes a member, given by ID or name, to an anchor. Must be called on an anchor.
    pub async fn add_anchor(&self, who: &str) -> Result<NodeId, ConfigChangeError> {
        add(&self.0.state, &self.0.mesh, who).await
    }

    /// Demotes an anchor, given by ID or name, to an ordinary member. Must be called on an anchor.
    pub async fn drop_anchor(&self, who: &str) -> Result<NodeId, ConfigChangeError> {
        demote(&self.0.state, &self.0.mesh, who).await
    }
}

/// This node's view of the anchor list.
pub(crate) fn list(state: &State) -> AnchorList {
    let roster = state.roster();
    let config = roster.config();
    let anchors = config.anchors().iter().map(|anchor| Anchor {
        id: anchor.node,
        name: roster.record(anchor.node).map(|record| record.name.clone()),
        since: anchor.since,
        liveness: roster.liveness(anchor.node),
    });
    AnchorList {
        version: config.version(),
        majority: config.majority(),
        anchors: anchors.collect(),
    }
}

/// Finds a member by ID or name.
pub(crate) fn find(state: &State, who: &str) -> Result<NodeId, ConfigChangeError> {
    let roster = state.roster();
    if let Ok(node) = who.parse::<NodeId>()
        && roster.has(node)
    {
        return Ok(node);
    }
    let members = roster.members(&Default::default());
    let mut called = members.into_iter().filter(|member| member.record.name.as_str() == who);
    match (called.next(), called.next()) {
        (Some(member), None) => Ok(member.id),
        (None, _) => {
            let mut removed = roster.config().removed().values();
            let is_gone = removed.any(|removal| removal.node.as_str() == who || removal.name.as_str() == who);
            let who = who.to_owned();
            Err(if is_gone {
                ConfigChangeError::Gone(who)
            } else {
                ConfigChangeError::Unknown(who)
            })
        }
        (Some(_), Some(_)) => Err(ConfigChangeError::Ambiguous(who.to_owned())),
    }
}

/// Makes a member an anchor.
pub(crate) async fn add(state: &Arc<State>, mesh: &Mesh, who: &str) -> Result<NodeId, ConfigChangeError> {
    require_anchor(state)?;
    let node = find(state, who)?;
    let key = maintenance::key_of(state, node).ok_or_else(|| ConfigChangeError::Unknown(who.to_owned()))?;
    let there = node == state.id() || reconfigure::send_changes_with_retries(state, mesh, node).await;
    if !there {
        return Err(ConfigChangeError::NotReady(node));
    }
    reconfigure::decide(state, mesh, ConfigAction::AddAnchor(key)).await?;
    Ok(node)
}

/// Makes an anchor an ordinary member.
pub(crate) async fn demote(state: &Arc<State>, mesh: &Mesh, who: &str) -> Result<NodeId, ConfigChangeError> {
    require_anchor(state)?;
    let node = find(state, who)?;
    reconfigure::decide(state, mesh, ConfigAction::DropAnchor(node)).await?;
    Ok(node)
}

/// Fails unless this node is an anchor. Access to an anchor host's API socket is the only authorization for the caller.
pub(crate) fn require_anchor(state: &State) -> Result<(), ConfigChangeError> {
    let roster = state.roster();
    if roster.config().anchor(state.id()).is_some() {
        return Ok(());
    }
    Err(ConfigChangeError::NotAnchor(roster.cluster().anchors.nodes.clone()))
}
