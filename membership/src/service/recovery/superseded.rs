//! Finds out that the cluster was recovered without this node. The mesh only reports refused certificates, so the node
//! asks the join listeners of other members, which it knows by their keys.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use rand::seq::IteratorRandom as _;

use crate::consensus::config_change::RECOVERY_GAP;
use crate::id::NodeId;
use crate::join::{Denied, JoinError, RecoveryNotice};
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
        crate::timer::sleep(INTERVAL).await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let before = std::mem::replace(&mut refusals, renewal::refusals(&state));
        if before == refusals {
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

/// How a member's daemon answers, whatever its certificate is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Silent,
    Running,
    Recovered(RecoveryNotice),
}

pub(super) async fn probe(state: &State, mesh: &Mesh, node: NodeId) -> Answer {
    let Some(key) = maintenance::key_of(state, node) else {
        return Answer::Silent;
    };
    let version = state.roster().config().version();
    match renewal::ask_listener(state, mesh, &key, &[]).await {
        // This node may have joined the recovered cluster meanwhile.
        Err(JoinError::Denied(Denied::Superseded(notice))) if state.roster().config().version() == version => {
            if state.superseded().as_ref() != Some(&notice) {
                tracing::warn!("{notice}");
                state.set_superseded(Some(notice.clone()));
                state.members_changed();
            }
            Answer::Recovered(notice)
        }
        Ok(_) | Err(JoinError::Denied(_)) => Answer::Running,
        Err(_) => rpc::ask::<u64>(mesh, node, &Request::Time)
            .await
            .map_or(Answer::Silent, |_| Answer::Running),
    }
}

/// Whether a member runs on a disk from before this node's last recovery, as after it was reverted to a snapshot.
pub(super) async fn missed_recovery(state: &State, mesh: &Mesh, node: NodeId) -> bool {
    let was_recovered = state.roster().config().recovered_at() > 0;
    match maintenance::key_of(state, node) {
        Some(key) if was_recovered => !knows_recovery(state, mesh, &key, &[]).await,
        _ => false,
    }
}

/// Whether a node has been through as many recoveries as this one.
pub(super) async fn knows_recovery(state: &State, mesh: &Mesh, key: &[u8; 32], hints: &[SocketAddr]) -> bool {
    let since = state.roster().config().recovered_at().saturating_sub(RECOVERY_GAP / 2);
    let answer = renewal::ask_listener_since(state, mesh, key, hints, since).await;
    matches!(answer, Err(JoinError::Denied(Denied::Superseded(_))))
}
