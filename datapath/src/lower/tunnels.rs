//! Chooses the addresses and IDs of the tunnels to remote hosts.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use datapath_common as map;
use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::forwarding::Forwarding;

use crate::table::tables::address;

/// The tunnels to a domain's remote hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tunnels {
    /// The tunnel ID of each host that has a tunnel.
    pub(crate) hosts: BTreeMap<NodeId, u32>,
    /// The tunnel ID of each external VTEP.
    pub(crate) external: BTreeMap<Ipv4Addr, u32>,
    /// The tunnels, by ID.
    pub(crate) peers: BTreeMap<u32, map::Peer>,
}

impl Tunnels {
    /// Assigns IDs to the tunnels that a domain needs. Returns them without `peers`, and the local and remote address of each ID.
    pub(crate) fn plan(
        wanted: &Forwarding,
        local: &LocalVtep,
        installed: &BTreeMap<u32, map::Peer>,
    ) -> (Self, BTreeMap<u32, (IpAddr, IpAddr)>) {
        let hosts = Vec::from_iter(
            wanted
                .hosts
                .iter()
                .filter_map(|(host, vtep)| Some((*host, local.tunnel(vtep)?))),
        );
        let vteps = wanted
            .networks
            .values()
            .flat_map(|it| &it.stretch)
            .flat_map(|it| &it.vteps);
        let external = Vec::from_iter(vteps.filter_map(|it| Some((*it, (local.ipv4?.into(), IpAddr::from(*it))))));
        let all = hosts.iter().map(|it| it.1).chain(external.iter().map(|it| it.1));
        let numbers = assign_tunnel_ids(installed, all.clone().map(|(_, remote)| remote));
        let number = |(_, remote): &(IpAddr, IpAddr)| numbers.get(remote).copied();
        let tunnels = Self {
            hosts: hosts
                .iter()
                .filter_map(|(host, ends)| Some((*host, number(ends)?)))
                .collect(),
            external: external
                .iter()
                .filter_map(|(vtep, ends)| Some((*vtep, number(ends)?)))
                .collect(),
            peers: BTreeMap::new(),
        };
        (tunnels, all.filter_map(|ends| Some((number(&ends)?, ends))).collect())
    }
}

/// This host's tunnel addresses and UDP ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalVtep {
    pub(crate) ipv4: Option<Ipv4Addr>,
    pub(crate) ipv6: Option<Ipv6Addr>,
    pub(crate) port: u16,
    pub(crate) geneve_port: u16,
    /// See [`crate::config::Config::strict_vxlan`].
    pub(crate) strict_vxlan: bool,
}

impl LocalVtep {
    /// The local and remote address of the tunnel to a host: IPv4 if both have it, else IPv6. Returns `None` if the
    /// host has no address family in common with us, claims our own address, or uses another UDP port.
    pub(crate) fn tunnel(&self, theirs: &Vtep) -> Option<(IpAddr, IpAddr)> {
        let v4 = self.ipv4.zip(theirs.ipv4).map(|(a, b)| (IpAddr::V4(a), IpAddr::V4(b)));
        let v6 = self.ipv6.zip(theirs.ipv6).map(|(a, b)| (IpAddr::V6(a), IpAddr::V6(b)));
        v4.or(v6)
            .filter(|(ours, remote)| ours != remote && theirs.port == self.port)
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6))
    }
}

/// Assigns a tunnel ID to each remote address. Installed tunnels keep their IDs, and new ones get the lowest free ones.
fn assign_tunnel_ids(
    installed: &BTreeMap<u32, map::Peer>,
    remotes: impl IntoIterator<Item = IpAddr>,
) -> BTreeMap<IpAddr, u32> {
    let known: BTreeMap<_, _> = installed.iter().map(|(number, peer)| (peer.remote, *number)).collect();
    let mut free = (map::HERE + 1..).filter(|number| !installed.contains_key(number));
    let mut numbers = BTreeMap::new();
    for remote in remotes {
        if !numbers.contains_key(&remote)
            && let Some(number) = known.get(&address(remote)).copied().or_else(|| free.next())
        {
            numbers.insert(remote, number);
        }
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lower::sim::{ip, peer};

    #[test]
    fn tunnel_uses_ipv4_if_both_hosts_have_an_ipv4_address() {
        let v4 = |last| Some(Ipv4Addr::new(192, 0, 2, last));
        let v6 = |last| Some(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last));
        let vtep = |ipv4, ipv6, port| Vtep {
            ipv4,
            ipv6,
            port,
            underlay_mtu: 1500,
        };
        let both = LocalVtep {
            ipv4: v4(1),
            ipv6: v6(1),
            port: 4789,
            geneve_port: 6081,
            strict_vxlan: false,
        };
        let table = [
            (both, vtep(v4(2), v6(2), 4789), Some((ip("192.0.2.1"), ip("192.0.2.2")))),
            (
                both,
                vtep(None, v6(2), 4789),
                Some((ip("2001:db8::1"), ip("2001:db8::2"))),
            ),
            (LocalVtep { ipv6: None, ..both }, vtep(None, v6(2), 4789), None),
            (both, vtep(v4(2), None, 8472), None),
            (both, vtep(v4(1), None, 4789), None),
        ];
        for (ours, theirs, expected) in table {
            assert_eq!(ours.tunnel(&theirs), expected, "{theirs:?}");
        }
    }

    #[test]
    fn tunnels_keep_their_ids() {
        let installed = [(2, peer("192.0.2.2"))].into();
        let numbers = assign_tunnel_ids(
            &installed,
            [ip("192.0.2.3"), ip("192.0.2.2"), ip("192.0.2.4"), ip("192.0.2.3")],
        );
        assert_eq!(
            numbers,
            [(ip("192.0.2.2"), 2), (ip("192.0.2.3"), 1), (ip("192.0.2.4"), 3)].into()
        );
    }
}
