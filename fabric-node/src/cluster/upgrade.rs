//! Shows and raises the cluster version.

use membership::service;

use super::anchors::api_error;
use crate::api::types::error::ApiError;
use crate::api::types::upgrade::{Upgrade, UpgradeNode};
use crate::display::peer_state;
use crate::reconcile::views::ViewReader;

/// The wire versions that each node supports, as known to this node.
pub(crate) fn show(view_reader: &ViewReader) -> Upgrade {
    let service::Upgrade { agreed, next, nodes } = view_reader.membership.upgrade();
    let to_api = |node: service::UpgradeNode| UpgradeNode {
        id: node.id.to_string(),
        name: node.name.to_string(),
        software: node.software,
        oldest: node.wire.0,
        newest: node.wire.1,
        state: peer_state(node.liveness),
        // Obstacles are meaningless if there is no next version.
        obstacle: node.obstacle.filter(|_| next.is_some()),
    };
    let mut nodes: Vec<UpgradeNode> = nodes.into_iter().map(to_api).collect();
    nodes.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    Upgrade { agreed, next, nodes }
}

/// Raises the cluster version as far as all members allow.
pub(crate) async fn finish(view_reader: &ViewReader) -> Result<Upgrade, ApiError> {
    let before = show(view_reader).agreed;
    loop {
        if let Err(error) = view_reader.membership.finish_upgrade().await {
            let (mut error, reached) = (api_error(view_reader, &error), show(view_reader).agreed);
            if reached > before {
                error.message = format!(
                    "the cluster is now at version {reached}, and got no further: {}",
                    error.message
                );
            }
            return Err(error);
        }
        let state = show(view_reader);
        if state
            .next
            .is_none_or(|next| state.nodes.iter().any(|member| member.newest < next))
        {
            return Ok(state);
        }
    }
}
