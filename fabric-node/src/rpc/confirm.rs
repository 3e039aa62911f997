//! Waits until hosts have applied a write.

use std::collections::BTreeSet;

use futures::future::join_all;
use membership::id::NodeId;
use membership::service::{CallError, Liveness, Mark};
use tokio::time::Instant;

use super::client::{Client, RpcError};
use crate::api::types::Programmed;
use crate::context::Context;

enum HostState {
    Applied,
    Pending,
    Unreachable,
}

/// Waits until `hosts`, which may include this one, have applied the writes that `marks` identify, or until the
/// deadline.
pub(crate) async fn confirm(
    context: &Context,
    marks: &[Mark],
    hosts: &BTreeSet<NodeId>,
    deadline: Instant,
) -> Programmed {
    let members = context.membership.members();
    let waits = hosts.iter().map(|host| {
        let member = members.iter().find(|member| member.id == *host);
        let name = member.map_or_else(|| host.to_string(), |member| member.record.name.to_string());
        // A suspect node may still reply, and the call fails at once if there is no connection.
        let reachable = member.is_some_and(|member| member.liveness != Liveness::Dead);
        async move { (name, state(context, marks, *host, reachable, deadline).await) }
    });
    let mut states = join_all(waits).await;
    states.sort_by(|(first, _), (second, _)| first.cmp(second));
    let mut programmed = Programmed::default();
    for (name, state) in states {
        match state {
            HostState::Applied => programmed.hosts.push(name),
            HostState::Pending => programmed.pending.push(name),
            HostState::Unreachable => programmed.unreachable.push(name),
        }
    }
    programmed
}

async fn state(context: &Context, marks: &[Mark], host: NodeId, reachable: bool, deadline: Instant) -> HostState {
    let applied = if host == context.membership.id() {
        Ok(context.await_applied(marks, deadline).await)
    } else if reachable {
        let timeout = deadline.saturating_duration_since(Instant::now());
        Client::new(context, host, timeout).await_applied(marks).await
    } else {
        return HostState::Unreachable;
    };
    match applied {
        Ok(true) => HostState::Applied,
        Ok(false) => HostState::Pending,
        Err(RpcError::Call(CallError::NotConnected(_))) => HostState::Unreachable,
        Err(error) => {
            tracing::debug!(%host, %error, "no confirmation that the change is applied");
            HostState::Pending
        }
    }
}
