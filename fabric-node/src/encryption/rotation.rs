//! Finds the hosts that delay a key rotation.

use datapath::AppliedEncryption;
use membership::id::NodeId;
use overlay::view::keys::ClusterKeys;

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
