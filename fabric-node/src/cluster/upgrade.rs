//! Shows and raises the cluster version.

use membership::service;

use super::anchors::refusal;
use crate::api::types::error::ApiError;
use crate::api::types::upgrade::{Upgrade, UpgradeNode};
use crate::display::state;
use crate::reconcile::views::Sight;

/// The wire versions that each node supports, as known to this node.
pub(crate) fn show(sight: &Sight) -> Upgrade {
    let service::Upgrade { agreed, next, nodes } = sight.membership.upgrade();
    let told = |node: service::UpgradeNode| UpgradeNode {
        id: node.id.to_string(),
        name: node.name.to_string(),
        software: node.software,
        oldest: node.wire.0,
        newest: node.wire.1,
        state: state(node.liveness),
        // Obstacles are meaningless if there is no next version.
        obstacle: node.obstacle.filter(|_| next.is_some()),
    };
    let mut nodes: Vec<UpgradeNode> = nodes.into_iter().map(told).collect();
    nodes.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    Upgrade { agreed, next, nodes }
}

/// Raises the cluster version as far as all members allow.
pub(crate) async fn finish(sight: &Sight) -> Result<Upgrade, ApiError> {
    loop {
        let raised = sight.membership.finish_upgrade().await;
        raised.map_err(|error| refusal(sight, &error))?;
        let state = show(sight);
        if state
            .next
            .is_none_or(|next| state.nodes.iter().any(|member| member.newest < next))
        {
            return Ok(state);
        }
    }
}
