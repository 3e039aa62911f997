//! Raises the cluster version once all members support the next one.
//!
//! Until then, any node can be downgraded to the previous release.

use std::sync::Arc;

use futures::future::join_all;
use tokio::time::sleep;

use super::anchors::require_anchor;
use super::reconfigure::{self, ConfigChangeError, PAUSE_MAX, RETRIES};
use crate::consensus::config_change::ConfigAction;
use crate::id::{Label, NodeId};
use crate::mesh::Mesh;
use crate::record::node::NodeRecord;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::service::{Liveness, Membership};
use crate::wire::Versions;

/// The wire versions of the cluster and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upgrade {
    /// The current cluster version.
    pub agreed: u16,
    /// The next version, if this node supports it.
    pub next: Option<u16>,
    /// All members including this node, sorted by ID.
    pub nodes: Vec<UpgradeNode>,
}

/// The wire versions that a member supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeNode {
    /// The node ID.
    pub id: NodeId,
    /// The node name.
    pub name: Label,
    /// The software version, for display.
    pub software: String,
    /// The oldest and newest wire version that it advertises.
    pub wire: (u16, u16),
    /// Liveness as seen by this node.
    pub liveness: Liveness,
    /// Why this member blocks the next version, if it does.
    pub obstacle: Option<String>,
}

impl Membership {
    /// Reports each member's wire versions and whether it blocks the next cluster version.
    #[must_use]
    pub fn upgrade(&self) -> Upgrade {
        status(&self.0.state)
    }

    /// Raises the cluster version by one. Every member must be online and support the new version. Anchors only.
    pub async fn finish_upgrade(&self) -> Result<u16, ConfigChangeError> {
        finish(&self.0.state, &self.0.mesh).await
    }
}

fn status(state: &State) -> Upgrade {
    let roster = state.roster();
    let agreed = roster.config().wire();
    let wanted = agreed.saturating_add(1);
    let next = Some(wanted).filter(|next| state.wire.supports(*next));
    let node = |member: crate::service::Member| UpgradeNode {
        obstacle: obstacle(&member.record, member.liveness, wanted),
        id: member.id,
        name: member.record.name,
        software: member.record.software,
        wire: member.record.wire,
        liveness: member.liveness,
    };
    let nodes = roster.members(&Default::default()).into_iter().map(node).collect();
    Upgrade { agreed, next, nodes }
}

async fn finish(state: &Arc<State>, mesh: &Mesh) -> Result<u16, ConfigChangeError> {
    require_anchor(state)?;
    // A busy member may be suspected for a moment.
    for _ in 0..RETRIES {
        if status(state)
            .nodes
            .iter()
            .all(|node| node.liveness != Liveness::Suspect)
        {
            break;
        }
        sleep(PAUSE_MAX).await;
    }
    let Upgrade { agreed, next, nodes } = status(state);
    let version = next.ok_or(ConfigChangeError::Newest(agreed))?;
    let blocked = nodes.iter().filter_map(|node| {
        let obstacle = node.obstacle.as_ref()?;
        Some(format!("{} ({}) {obstacle}", node.name, node.id))
    });
    let who = blocked.collect::<Vec<_>>().join(", ");
    if !who.is_empty() {
        return Err(ConfigChangeError::Unspoken { version, who });
    }
    raise(state, mesh, version).await?;
    Ok(version)
}

/// Why a member blocks this version, if it does.
fn obstacle(record: &NodeRecord, liveness: Liveness, version: u16) -> Option<String> {
    unsupported(record, version).or_else(|| match liveness {
        Liveness::Live => None,
        Liveness::Suspect | Liveness::Dead => Some("is not there".to_owned()),
    })
}

fn unsupported(record: &NodeRecord, version: u16) -> Option<String> {
    match Versions::try_from(record.wire) {
        Ok(supported) if supported.supports(version) => None,
        Ok(supported) => Some(format!("speaks {supported}")),
        Err(()) => Some("announces its wire versions in an unknown format".to_owned()),
    }
}

/// Checks that this anchor and all members known to it support a version. The asking anchor may not know of every node
/// that joined.
pub(crate) fn objection(state: &State, version: u16) -> Option<String> {
    if !state.wire.supports(version) {
        return Some(format!("anchor {} supports wire version {}", state.id(), state.wire));
    }
    let roster = state.roster();
    let members = roster.members(&Default::default());
    members.iter().find_map(|member| {
        let what = unsupported(&member.record, version)?;
        Some(format!("{} ({}) {what}", member.record.name, member.id))
    })
}

/// Raises the cluster version unless another anchor objects. Objections are collected before proposing: later Paxos
/// proposers must adopt an accepted value, so rejecting it at that stage would block all further configuration changes.
async fn raise(state: &Arc<State>, mesh: &Mesh, version: u16) -> Result<(), ConfigChangeError> {
    let anchors: Vec<NodeId> = state
        .roster()
        .config()
        .anchors()
        .iter()
        .map(|entry| entry.node)
        .collect();
    let mut retries = 0..RETRIES;
    loop {
        let others = anchors.iter().filter(|anchor| **anchor != state.id());
        let asked = others.map(|anchor| async move {
            match rpc::ask(mesh, *anchor, &Request::Obstacle { version }).await {
                Ok(obstacle) => obstacle,
                Err(why) => Some(format!("anchor {anchor} could not be asked: {why}")),
            }
        });
        match join_all(asked).await.into_iter().flatten().next() {
            // Another anchor has raised it meanwhile.
            _ if state.roster().config().wire() >= version => return Ok(()),
            None => return reconfigure::decide(state, mesh, ConfigAction::RaiseWire(version)).await,
            // That anchor may not have heard of the last member's restart yet.
            Some(_) if retries.next().is_some() => sleep(PAUSE_MAX).await,
            Some(why) => return Err(ConfigChangeError::Refused(why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use futures::future::BoxFuture;

    use super::*;
    use crate::service::{Config, join, setup};

    fn config(dir: &tempfile::TempDir, newest: u16) -> Config {
        Config {
            data: dir.path().join("data"),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: Vec::new(),
            certificate_life: crate::pki::LEAF_LIFETIME,
            intent: true,
            wire: Versions::up_to(newest).unwrap(),
        }
    }

    async fn started(config: &Config) -> Membership {
        let silent = |_: NodeId, _: Bytes| -> BoxFuture<'static, Result<Bytes, String>> {
            Box::pin(std::future::ready(Ok(Bytes::new())))
        };
        Membership::start(config.clone(), Arc::new(silent)).await.unwrap()
    }

    async fn joined(config: &Config, name: &str, anchor: &Membership) -> Membership {
        let token = anchor.create_token(1, Duration::from_secs(60)).await.unwrap();
        join(config, name.parse().unwrap(), &token).await.unwrap();
        started(config).await
    }

    async fn until(what: &str, mut holds: impl FnMut() -> bool) {
        let waits = async {
            while !holds() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let met = tokio::time::timeout(Duration::from_secs(30), waits).await;
        assert!(met.is_ok(), "timed out: {what}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn version_that_was_raised_meanwhile_is_no_error() {
        let dir = tempfile::tempdir().unwrap();
        setup::init(&config(&dir, 1), "one".parse().unwrap(), "lab".parse().unwrap(), None).unwrap();
        let a = started(&config(&dir, 2)).await;
        assert_eq!(a.finish_upgrade().await.unwrap(), 2);
        raise(&a.0.state, &a.0.mesh, 2).await.unwrap();
        assert_eq!(a.upgrade().agreed, 2);
    }

    /// Only the second anchor knows that the version is unsupported.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rejected_upgrade_does_not_block_later_changes() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let config = |at: usize, newest: u16| config(&dirs[at], newest);
        setup::init(&config(0, 1), "one".parse().unwrap(), "lab".parse().unwrap(), None).unwrap();
        let a = started(&config(0, 2)).await;
        let b = joined(&config(1, 1), "two", &a).await;
        let met = || a.0.mesh.is_connected(b.id()) && a.members().len() == 2 && b.members().len() == 2;
        until("both nodes are connected members", met).await;
        a.add_anchor("two").await.unwrap();

        let refused = raise(&a.0.state, &a.0.mesh, 2).await;
        let expected = format!("anchor {} supports wire version 1", b.id());
        assert!(
            matches!(&refused, Err(ConfigChangeError::Refused(why)) if *why == expected),
            "{refused:?}"
        );
        // The third node is promoted automatically, which takes a configuration change by both anchors.
        let c = joined(&config(2, 2), "three", &a).await;
        until("the third node is an anchor", || a.anchors().anchors.len() == 3).await;
        let removed = a.remove_node("three").await;
        assert!(matches!(removed, Ok(node) if node == c.id()), "{removed:?}");
        assert_eq!((a.upgrade().agreed, b.upgrade().agreed), (1, 1));
    }
}
