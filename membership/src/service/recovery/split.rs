//! Finds hosts that this node's recovery removed, but that carry on as a cluster of their own. Neither side dials the
//! other, so the node that recovered keeps their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use rand::seq::IteratorRandom as _;

use super::superseded;
use crate::id::NodeId;
use crate::join::{Denied, JoinError};
use crate::mesh::{Mesh, WeakMesh};
use crate::service::ca::renewal;
use crate::service::shared::state::State;
use crate::store::data_dir::DataDirError;

const INTERVAL: Duration = Duration::from_secs(10);
const PROBES_PER_ROUND: usize = 3;

pub(super) fn remember(state: &State, lost: &BTreeSet<NodeId>) -> Result<(), DataDirError> {
    let mut addresses = state.roster().addresses();
    addresses.retain(|node, _| lost.contains(node));
    state.data_dir.store_lost_nodes(&addresses)
}

pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    loop {
        crate::timer::sleep(INTERVAL).await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let chosen = candidates(&state)
            .into_iter()
            .choose_multiple(&mut rand::rng(), PROBES_PER_ROUND);
        let probes = join_all(
            chosen
                .iter()
                .map(|(node, addresses)| probe(&state, &mesh, *node, addresses)),
        );
        if state.stop.run_until_cancelled(probes).await.is_none() {
            return;
        }
    }
}

/// The lost nodes whose addresses no member has taken over.
fn candidates(state: &State) -> BTreeMap<NodeId, Vec<SocketAddr>> {
    let mut lost = state.data_dir.lost_nodes();
    if !lost.is_empty() {
        let taken = BTreeSet::from_iter(state.roster().addresses().into_values().flatten());
        lost.retain(|_, addresses| addresses.iter().all(|address| !taken.contains(address)));
    }
    lost
}

async fn probe(state: &State, mesh: &Mesh, node: NodeId, addresses: &[SocketAddr]) {
    let Some(removal) = state.roster().config().removed().get(&node).cloned() else {
        return;
    };
    // A token is accepted only if its cluster's recovery is at least as recent.
    let (issuer, redeemer) = match renewal::ask_listener(state, mesh, &removal.key, addresses).await {
        Err(JoinError::Denied(Denied::Superseded(_))) => ("that", "this"),
        Err(JoinError::Denied(Denied::Removed(_))) => ("this", "that"),
        Ok(_) | Err(JoinError::Denied(_)) if superseded::knows_recovery(state, mesh, &removal.key, addresses).await => {
            ("this", "that")
        }
        _ => return,
    };
    let message = format!(
        "{} runs in a separate cluster with the same domains and addresses: run `fabricctl token create` in {issuer} \
         cluster for each host of {redeemer} one, and pass it to `fabricctl cluster recover --token` on that host",
        removal.name
    );
    state.raise_alarm("cluster-split", message);
}
