//! Adds the state of encrypted tunnels to a trace.

use std::collections::BTreeMap;

use membership::id::NodeId;
use overlay::model::trace::{Path, Stage};
use overlay::object::domain::Encryption;

use super::remote::HostHealth;
use crate::api::types::Path as PathState;
use crate::api::types::encryption::PeerEncryption;

/// Replaces the state of each clear path by that of the encrypted tunnel, where the domain's packets take that.
pub(super) fn select_paths(encryption: Encryption, health: &mut BTreeMap<NodeId, HostHealth>) {
    for peer in health.values_mut().flat_map(|(peers, _)| peers) {
        peer.path = match (encryption, peer.encryption) {
            (Encryption::Preferred | Encryption::Required, Some(PeerEncryption::Encrypted)) => PathState::Up,
            (Encryption::Required, Some(PeerEncryption::Down)) => PathState::Down,
            _ => peer.path,
        };
    }
}

/// Says of each tunnel on the path whether it is encrypted, and ends a predicted path where that is impossible.
pub(super) fn annotate(encryption: Encryption, path: &mut Path, health: &BTreeMap<NodeId, HostHealth>, live: bool) {
    let hosts = path.hosts.clone();
    let mut hops = hosts.windows(2);
    for index in 0..path.steps.len() {
        let step = &mut path.steps[index];
        let Some(&[from, to]) = (step.stage == Stage::Tunnel)
            .then(|| hops.find(|it| Some(it[0]) == step.host))
            .flatten()
        else {
            continue;
        };
        let peer = health
            .get(&from)
            .and_then(|(peers, _)| peers.iter().find(|it| it.id == to.to_string()));
        step.message += match (encryption, peer.and_then(|it| it.encryption)) {
            (Encryption::None, None) => "",
            (Encryption::None, Some(_)) => ", in clear",
            (Encryption::Required, Some(PeerEncryption::NoKey)) if !live => {
                path.steps.truncate(index);
                (path.reason, path.hosts) = (None, vec![from]);
                path.deny(
                    "no_encryption",
                    None,
                    "WireGuard is not ready on this host or the next".into(),
                );
                path.hosts = hosts;
                return;
            }
            (Encryption::Required, _) | (Encryption::Preferred, Some(PeerEncryption::Encrypted)) => {
                ", encrypted by WireGuard"
            }
            (Encryption::Preferred, _) => {
                ", not encrypted: in clear if WireGuard has never worked between them, else lost"
            }
        };
    }
}
