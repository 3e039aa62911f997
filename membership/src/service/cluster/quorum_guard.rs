//! Refuses to shorten the anchor list if the remaining anchors would have no quorum.

use std::time::Duration;

use futures::future::join_all;

use super::reconfigure::ConfigChangeError;
use crate::consensus::config_change::{ClusterConfig, Reply, Request as Asked};
use crate::id::NodeId;
use crate::mesh::Mesh;
use crate::service::rpc::{self, Request};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes the anchors, because one that has crashed stays connected and live for several seconds.
pub(super) async fn check(
    own: NodeId,
    mesh: &Mesh,
    before: &ClusterConfig,
    after: &ClusterConfig,
) -> Result<(), ConfigChangeError> {
    if after.anchors().len() >= before.anchors().len() {
        return Ok(());
    }
    let probes = before.anchors().iter().map(|anchor| async move {
        let is_reachable = anchor.node == own || answers(mesh, anchor.node).await;
        (!is_reachable).then_some(anchor.node)
    });
    let mut silent = Vec::from_iter(join_all(probes).await.into_iter().flatten());
    let agreed = before.anchors().len() - silent.len();
    silent.retain(|node| after.anchor(*node).is_some());
    if after.anchors().len() - silent.len() >= after.majority() {
        Ok(())
    } else if agreed >= before.majority() {
        Err(ConfigChangeError::Stranded(silent))
    } else {
        let anchors = before.cluster().anchors;
        Err(ConfigChangeError::NoMajority { agreed, anchors })
    }
}

async fn answers(mesh: &Mesh, node: NodeId) -> bool {
    let probe = Request::Decree(Asked::Learn(Vec::new()));
    mesh.is_connected(node)
        && rpc::ask_with_timeout::<Reply>(mesh, node, &probe, PROBE_TIMEOUT)
            .await
            .is_ok()
}
