//! Finds out that the cluster was recovered without this node. The mesh only reports refused certificates, so the node
//! asks the join listeners of other members, which it knows by their keys.

use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use rand::seq::IteratorRandom as _;

use crate::id::NodeId;
use crate::join::{Denied, JoinError};
use crate::mesh::{Mesh, WeakMesh};
use crate::service::ca::renewal;
use crate::service::cluster::maintenance;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;

const INTERVAL: Duration = Duration::from_secs(1);
const PROBES_PER_ROUND: usize = 3;

/// Probes some disconnected members whenever a certificate was refused.
pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    let mut refusals = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let before = std::mem::replace(&mut refusals, renewal::refusals(&state));
        if before == refusals || state.superseded().is_some() {
            continue;
        }
        let absent = state
            .roster()
            .others()
            .into_iter()
            .filter(|node| !mesh.is_connected(*node));
        let chosen = absent.choose_multiple(&mut rand::rng(), PROBES_PER_ROUND);
        let probes = join_all(chosen.into_iter().map(|node| probe(&state, &mesh, node)));
        if state.stop.run_until_cancelled(probes).await.is_none() {
            return;
        }
    }
}

/// Returns whether the member's daemon answers, whatever its certificate is.
pub(super) async fn probe(state: &State, mesh: &Mesh, node: NodeId) -> bool {
    let Some(key) = maintenance::key_of(state, node) else {
        return false;
    };
    let version = state.roster().config().version();
    match renewal::ask_listener(state, mesh, &key, &[]).await {
        // This node may have joined the recovered cluster meanwhile.
        Err(JoinError::Denied(Denied::Superseded(notice))) if state.roster().config().version() == version => {
            tracing::warn!("{notice}");
            state.set_superseded(Some(notice));
            state.members_changed();
            true
        }
        Ok(_) | Err(JoinError::Denied(_)) => true,
        Err(_) => rpc::ask::<u64>(mesh, node, &Request::Time).await.is_ok(),
    }
}
