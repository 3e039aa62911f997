//! Ranks paths, worst first.

use std::cmp::Reverse;

use crate::api::types::{Path, Peer, PeerState};

/// The number of paths that `status` shows.
const SHOWN: usize = 10;

/// The peers with the worst paths: those that are down first, then by loss, then by RTT. Unprobed paths come last.
pub(crate) fn worst_paths(peers: &[Peer]) -> Vec<Peer> {
    let mut order: Vec<&Peer> = peers.iter().collect();
    order.sort_by_key(|peer| {
        let path = match peer.path {
            Path::Down => 0,
            Path::Unknown if peer.state == PeerState::Dead => 0,
            Path::Up => 1,
            Path::Unknown => 2,
        };
        (path, Reverse(peer.loss_percent), Reverse(peer.rtt_us))
    });
    order.into_iter().take(SHOWN).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str, path: Path, loss_percent: Option<u8>, rtt_us: Option<u64>) -> Peer {
        Peer {
            encryption: None,
            id: name.to_owned(),
            name: name.to_owned(),
            state: PeerState::Live,
            addresses: Vec::new(),
            rtt_us,
            path,
            loss_percent,
            path_mtu: None,
            certificate_left_s: None,
        }
    }

    #[test]
    fn worst_paths_come_first_and_the_list_is_truncated() {
        let mut peers: Vec<Peer> = (0..SHOWN)
            .map(|number| peer(&format!("good-{number}"), Path::Up, Some(0), Some(100)))
            .collect();
        peers.extend([
            peer("unknown", Path::Unknown, None, Some(9_000)),
            peer("slow", Path::Up, Some(0), Some(5_000)),
            peer("lossy", Path::Up, Some(3), Some(90)),
            peer("down", Path::Down, Some(100), None),
        ]);
        let names: Vec<String> = worst_paths(&peers).into_iter().map(|peer| peer.name).collect();
        assert_eq!(names[..4], ["down", "lossy", "slow", "good-0"]);
        assert_eq!(names.len(), SHOWN);
        assert!(!names.iter().any(|name| name == "unknown"));
    }
}
