//! The end of a key rotation: when the old key is deleted, and which hosts delay that.

use std::time::Duration;

use datapath::AppliedEncryption;
use membership::id::NodeId;
use overlay::view::keys::ClusterKeys;
use tokio::time::Instant;

/// How long an old key outlives the last host's switch. Its device may still have packets to encrypt or decrypt.
const DRAIN: Duration = Duration::from_secs(2);

/// Delays the deletion of an old key by [`DRAIN`].
#[derive(Debug, Default)]
pub(crate) struct Retirement {
    unused_since: Option<Instant>,
}

impl Retirement {
    /// The epochs whose keys a host keeps, oldest first, if it has keys of the epochs `own`.
    pub(crate) fn kept_epochs(&mut self, keys: &ClusterKeys, own: &[u64], now: Instant) -> Vec<u64> {
        let needed = keys.needed_epochs(own);
        let is_retiring = own.len() > 1 && needed == own[1..];
        self.unused_since = is_retiring.then(|| self.unused_since.unwrap_or(now));
        match self.unused_since {
            Some(since) if now < since + DRAIN => own.to_vec(),
            _ => needed,
        }
    }
}

/// The hosts at the earliest unfinished step of the rotation to `epoch`. One of them keeps all others from finishing
/// the later steps, so those are not named.
pub(crate) fn awaited_hosts(keys: &ClusterKeys, epoch: u64, local: Option<&AppliedEncryption>) -> Vec<NodeId> {
    let (published, tunnels) = (|| keys.0.iter(), local.iter().flat_map(|it| &it.tunnels));
    let without_new_key = published().filter(|(_, it)| it.epoch() < Some(epoch));
    let without_handshake = tunnels.filter(|(_, it)| it.epoch < epoch);
    let with_old_key = published().filter(|(_, it)| it.keys.len() > 1);
    let steps: [Vec<NodeId>; 4] = [
        without_new_key.map(|(host, _)| *host).collect(),
        without_handshake.map(|(host, _)| *host).collect(),
        keys.behind(epoch).collect(),
        with_old_key.map(|(host, _)| *host).collect(),
    ];
    steps.into_iter().find(|hosts| !hosts.is_empty()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use overlay::view::keys::{TunnelKey, TunnelKeys};

    use super::*;

    fn cluster(epochs: [u64; 2], switched: bool) -> ClusterKeys {
        let keys = epochs.map(|epoch| TunnelKey::new(epoch, &[1; 32].into(), 7792)).into();
        ClusterKeys([(NodeId::of_key(&[1; 32]), TunnelKeys { keys, switched })].into())
    }

    #[test]
    fn old_key_drains_after_the_last_switch() {
        let (mut retirement, start) = (Retirement::default(), Instant::now());
        let mut kept = |keys, own: [u64; 2], after| retirement.kept_epochs(&keys, &own, start + after);
        assert_eq!(kept(cluster([4, 5], false), [4, 5], Duration::ZERO), [4, 5]);
        assert_eq!(kept(cluster([4, 5], true), [4, 5], DRAIN), [4, 5]);
        assert_eq!(kept(cluster([4, 5], true), [4, 5], 2 * DRAIN), [5]);
        assert_eq!(kept(cluster([5, 6], false), [5, 6], 3 * DRAIN), [5, 6]);
        assert_eq!(kept(cluster([5, 6], true), [5, 6], 4 * DRAIN), [5, 6]);
        assert_eq!(
            kept(cluster([6, 7], false), [5, 6], 4 * DRAIN),
            [6, 7],
            "the next rotation needs the device"
        );
    }
}
