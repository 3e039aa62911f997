//! Waits until this node has a peer's records.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::id::{NodeId, Scope};
use crate::mesh::Mesh;
use crate::record::Digest;
use crate::service::rpc::{self, Request, UNKNOWN_REQUEST};
use crate::service::shared::state::State;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Answers [`Request::Roots`].
pub(crate) fn roots(state: &State) -> Result<Vec<(Scope, Digest)>, String> {
    if state.data_dir.is_store_incomplete() {
        return Err("this node is rebuilding its store".to_owned());
    }
    let core = state.core();
    Ok(core
        .replica()
        .scopes()
        .map(|scope| (scope.clone(), core.replica().root(scope)))
        .collect())
}

/// Returns once each scope has equalled a peer's. In a busy cluster, they are never all equal at once.
pub(super) async fn wait(state: &State, mesh: &Mesh, choose_peer: impl Fn() -> Option<NodeId>) {
    let mut matched = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(peer) = choose_peer() else { continue };
        let is_complete = match rpc::ask::<Vec<(Scope, Digest)>>(mesh, peer, &Request::Roots).await {
            Ok(roots) => {
                let core = state.core();
                let equal = roots.iter().filter(|(scope, root)| core.replica().root(scope) == *root);
                matched.extend(equal.map(|(scope, _)| scope.clone()));
                roots.iter().all(|(scope, _)| matched.contains(scope))
            }
            Err(why) => why.contains(UNKNOWN_REQUEST),
        };
        if is_complete && state.is_initial_sync_done() {
            return;
        }
    }
}
