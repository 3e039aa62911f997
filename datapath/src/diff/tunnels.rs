//! Map operations for the tunnels, which all domains share. A tunnel is added before a domain's update and removed after
//! one. That permits nothing: a host may send only for the FDB entries that point to it.

use super::installed::Installed;
use super::{never, writes};
use crate::lower::Tunnels;
use crate::table::registry::{Entry, Key, Operation};

impl Installed {
    pub(crate) fn tunnel_additions(&self, wanted: &Tunnels) -> Vec<Operation> {
        let is_host = |id: &u32| !wanted.external.values().any(|external| external == id);
        let hosts = wanted.peers.iter().filter(|(id, _)| is_host(id));
        let vteps = hosts.map(|(id, peer)| (peer.remote, *id)).collect();
        let peers = writes(&self.tables().peers, &wanted.peers, never).map(|(id, peer)| Entry::Peer(id, peer));
        let vteps = writes(&self.tables().vteps, &vteps, never).map(|(remote, id)| Entry::Vtep(remote, id));
        peers.chain(vteps).map(Operation::Put).collect()
    }

    /// Removes the tunnels that are neither in use nor `reserved`.
    pub(crate) fn tunnel_removals(&self, reserved: impl IntoIterator<Item = u32>) -> Vec<Operation> {
        let mut kept = self.tunnels_in_use();
        kept.extend(reserved);
        let vteps = self.tables().vteps.iter().filter(|(_, id)| !kept.contains(id));
        let peers = self.tables().peers.keys().filter(|id| !kept.contains(id));
        let keys = vteps
            .map(|(remote, _)| Key::Vtep(*remote))
            .chain(peers.copied().map(Key::Peer));
        keys.map(Operation::Remove).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lower::sim::{ip, lower_onto, peer, routed, tunnels};
    use crate::table::registry::Tables;
    use crate::table::tables::address;

    #[test]
    fn used_and_reserved_tunnels_stay() {
        let mut installed = Installed::new(lower_onto(&Tables::default(), &routed("red")));
        let mut wanted = tunnels();
        wanted.peers.extend([(7, peer("192.0.2.7")), (8, peer("192.0.2.8"))]);
        for operation in installed.tunnel_additions(&wanted) {
            installed.record(&operation);
        }
        assert_eq!(
            (installed.tables().vteps.len(), installed.tunnel_additions(&wanted)),
            (3, vec![])
        );
        let unused = [Key::Vtep(address(ip("192.0.2.8"))), Key::Peer(8)];
        assert_eq!(installed.tunnel_removals([7]), unused.map(Operation::Remove));
    }
}
