//! The wire form of a [`Peer`] up to cluster version 6.

use serde::{Deserialize, Serialize};

use crate::api::types::{Path, Peer, PeerState};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PeerV6 {
    id: String,
    name: String,
    state: PeerState,
    addresses: Vec<String>,
    rtt_us: Option<u64>,
    path: Path,
    loss_percent: Option<u8>,
    path_mtu: Option<u16>,
    certificate_left_s: Option<u64>,
}

impl From<Peer> for PeerV6 {
    fn from(peer: Peer) -> Self {
        Self {
            id: peer.id,
            name: peer.name,
            state: peer.state,
            addresses: peer.addresses,
            rtt_us: peer.rtt_us,
            path: peer.path,
            loss_percent: peer.loss_percent,
            path_mtu: peer.path_mtu,
            certificate_left_s: peer.certificate_left_s,
        }
    }
}

impl From<PeerV6> for Peer {
    fn from(peer: PeerV6) -> Self {
        Self {
            id: peer.id,
            name: peer.name,
            state: peer.state,
            addresses: peer.addresses,
            rtt_us: peer.rtt_us,
            path: peer.path,
            loss_percent: peer.loss_percent,
            path_mtu: peer.path_mtu,
            certificate_left_s: peer.certificate_left_s,
            encryption: None,
        }
    }
}
