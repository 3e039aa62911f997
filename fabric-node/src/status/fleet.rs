//! The status of all nodes.

use std::time::Duration;

use futures::future::join_all;
use membership::service::{Liveness, Member};

use crate::api::types::nodes::NodeSummary;
use crate::context::Context;
use crate::display::peer_state;
use crate::{rpc, wallclock};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks all nodes at once. Of one that does not answer, it reports what this node knows.
pub(crate) async fn summaries(context: &Context) -> Vec<NodeSummary> {
    let (membership, anchors) = (&context.membership, &context.membership.cluster().anchors.nodes);
    let summarize = |member: Member| async move {
        let health = match member.liveness {
            Liveness::Dead => None,
            _ => rpc::health(membership, member.id, TIMEOUT).await.ok(),
        };
        let last_contact = health
            .as_ref()
            .map(|_| Duration::ZERO)
            .or_else(|| membership.last_contact(member.id));
        NodeSummary {
            id: member.id.to_string(),
            name: member.record.name.to_string(),
            state: peer_state(member.liveness),
            anchor: anchors.contains(&member.id),
            addresses: member.record.addresses.iter().map(ToString::to_string).collect(),
            last_contact_s: last_contact.map(|age| age.as_secs()),
            certificate_left_s: member
                .certificate_left(wallclock::since_epoch())
                .map(|left| left.as_secs()),
            version: member.record.software,
            endpoints: health.as_ref().map(|health| health.endpoints),
            alarms: health.map(|health| health.alarms),
        }
    };
    let mut nodes = join_all(membership.members().into_iter().map(summarize)).await;
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}
