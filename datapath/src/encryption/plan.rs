//! Chooses the WireGuard device for each host, and computes the changes of a device's configuration.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use datapath_common::{Address, PEER_CONFIRMED, Peer};
use ipnet::IpNet;
use membership::id::NodeId;
use overlay::name::Mtu;
use overlay::view::keys::{PrivateKey, PublicKey, TunnelKey};

use super::{EncryptedTunnel, WantedEncryption};
use crate::lower::flag;
use crate::table::tables::address;

/// Seconds between keepalives. They keep NAT mappings open, and a session ready for the first packet.
pub(super) const KEEPALIVE: u16 = 25;

/// A WireGuard device's configuration, as it was read.
#[derive(Debug, Default)]
pub(super) struct Configuration {
    pub(super) private: Option<PrivateKey>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<PublicKey, PeerState>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PeerState {
    pub(super) allowed: Vec<IpNet>,
    pub(super) keepalive: u16,
    /// Since the Unix epoch.
    pub(super) handshake: Option<Duration>,
}

/// Changes of a device's configuration.
#[derive(Debug, Default)]
pub(super) struct Update {
    /// A new private key, which also removes all peers.
    pub(super) private: Option<PrivateKey>,
    pub(super) port: Option<u16>,
    pub(super) peers: Vec<(PublicKey, PeerUpdate)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerUpdate {
    Remove,
    /// Sets the endpoint and the keepalive, and makes the endpoint's address the only allowed one. It starts a handshake.
    Set(SocketAddr),
    /// Leaves the allowed address alone: WireGuard drops packets while it replaces one.
    Endpoint(SocketAddr),
}

/// A WireGuard device that is ready.
#[derive(Debug)]
pub(super) struct DeviceState {
    pub(super) key: TunnelKey,
    pub(super) ifindex: u32,
    pub(super) userspace: bool,
    /// Its peers before the last update.
    pub(super) peers: BTreeMap<PublicKey, PeerState>,
}

/// The route to a host inside the namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) local: IpAddr,
    pub(super) remote: IpAddr,
    /// The WireGuard device.
    pub(super) ifindex: u32,
    /// WireGuard pads packets up to it, so a larger one would fragment them.
    pub(super) mtu: u32,
    pub(super) tunnel: EncryptedTunnel,
}

impl Update {
    /// The changes that give a device its key, and the other hosts' keys of the same epoch as peers. An endpoint is set
    /// only with its address or for a silent host, because WireGuard learns the real one of a host behind NAT.
    pub(super) fn of(now: &Configuration, key: &TunnelKey, private: &PrivateKey, wanted: &WantedEncryption) -> Self {
        let keeps_key = now.private.as_ref() == Some(private);
        let mut stale = if keeps_key { now.peers.clone() } else { BTreeMap::new() };
        let mut peers = Vec::new();
        for (host, (vtep, keys)) in &wanted.hosts {
            let Some(((local, remote), theirs)) = wanted.own.path_to(vtep).zip(keys.of_epoch(key.epoch)) else {
                continue;
            };
            let endpoint = SocketAddr::new(remote, theirs.port);
            let update = match stale.remove(&theirs.public) {
                None if is_deferred(wanted, host, (local, remote)) => continue,
                None => PeerUpdate::Set(endpoint),
                Some(peer) if peer.allowed != [remote.into()] || peer.keepalive != KEEPALIVE => {
                    PeerUpdate::Set(endpoint)
                }
                Some(_) if wanted.silent.contains(host) => PeerUpdate::Endpoint(endpoint),
                Some(_) => continue,
            };
            peers.push((theirs.public, update));
        }
        let removed = stale.into_keys().map(|public| (public, PeerUpdate::Remove));
        Self {
            private: (!keeps_key).then(|| private.clone()),
            port: (now.port != key.port).then_some(key.port),
            peers: removed.chain(peers).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.private.is_none() && self.port.is_none() && self.peers.is_empty()
    }
}

/// Whether this host waits before it adds a host's new key. Two hosts often learn each other's keys at the same time,
/// and handshakes that cross fail for 5 s. With `wireguard-go` they may also yield a session that is dead for 15 s.
fn is_deferred(wanted: &WantedEncryption, host: &NodeId, (local, remote): (IpAddr, IpAddr)) -> bool {
    local > remote && wanted.recently_keyed.contains(host)
}

/// Routes each host through the newest device that has completed a handshake with it, or else the newest one that has
/// its key. A rotation thus moves no traffic to a tunnel that does not work yet.
pub(super) fn routes(wanted: &WantedEncryption, devices: &[DeviceState]) -> BTreeMap<NodeId, Route> {
    let routes = wanted.hosts.iter().filter_map(|(host, (vtep, keys))| {
        let (local, remote) = wanted.own.path_to(vtep)?;
        let candidates = devices.iter().filter_map(|device| {
            let peer = device.peers.get(&keys.of_epoch(device.key.epoch)?.public);
            let is_configured = peer.is_some() || !is_deferred(wanted, host, (local, remote));
            is_configured.then(|| Route {
                local,
                remote,
                ifindex: device.ifindex,
                mtu: device_mtu(wanted.own.underlay_mtu.min(vtep.underlay_mtu)),
                tunnel: EncryptedTunnel {
                    epoch: device.key.epoch,
                    handshake: peer.and_then(|it| it.handshake),
                },
            })
        });
        let best = candidates.max_by_key(|it| (it.tunnel.handshake.is_some(), it.tunnel.epoch))?;
        Some((*host, best))
    });
    routes.collect()
}

/// The MTU of a WireGuard device on an underlay.
pub(super) fn device_mtu(underlay: u16) -> u32 {
    underlay.saturating_sub(Mtu::ENCRYPTION_OVERHEAD).into()
}

/// The content of `ENCRYPTED_PEERS`. A confirmed host without a route keeps an entry without a device, so that its
/// packets are dropped instead of leaving in clear.
pub(super) fn peers(
    wanted: &WantedEncryption,
    routes: &BTreeMap<NodeId, Route>,
    device: u32,
) -> BTreeMap<Address, Peer> {
    let entries = wanted.hosts.iter().filter_map(|(host, (vtep, _))| {
        let ((local, remote), route) = (wanted.own.path_to(vtep)?, routes.get(host));
        let confirmed = wanted.confirmed.contains(host) || route.is_some_and(|it| it.tunnel.handshake.is_some());
        let peer = Peer {
            local: address(local),
            remote: address(remote),
            ifindex: flag(route.is_some(), device),
            mtu: route.map_or(0, |it| it.mtu),
            flags: flag(confirmed, PEER_CONFIRMED),
            ..Peer::ZERO
        };
        (confirmed || route.is_some()).then_some((peer.remote, peer))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use overlay::fact::Vtep;
    use overlay::view::keys::TunnelKeys;

    use super::*;

    const SHAKEN: Option<Duration> = Some(Duration::from_secs(1));

    fn host(number: u8) -> NodeId {
        NodeId::of_key(&[number; 32])
    }

    fn ip(number: u8) -> IpAddr {
        [192, 0, 2, number].into()
    }

    fn vtep(number: u8) -> Vtep {
        Vtep {
            ipv4: Some([192, 0, 2, number].into()),
            ipv6: None,
            port: 4789,
            underlay_mtu: if number == 2 { 9000 } else { 1500 },
        }
    }

    fn private(number: u8, epoch: u64) -> PrivateKey {
        PrivateKey::from([number * 16 + epoch as u8; 32])
    }

    fn key(number: u8, epoch: u64) -> TunnelKey {
        TunnelKey::new(epoch, &private(number, epoch), 7792)
    }

    /// Host 2, with other hosts and their epochs.
    fn wanted(hosts: &[(u8, &[u64])]) -> WantedEncryption {
        let keys = |number, epochs: &[u64]| TunnelKeys {
            keys: epochs.iter().map(|epoch| key(number, *epoch)).collect(),
            switched: false,
        };
        WantedEncryption {
            own: vtep(2),
            keys: Vec::new(),
            hosts: BTreeMap::from_iter(
                hosts
                    .iter()
                    .map(|&(it, epochs)| (host(it), (vtep(it), keys(it, epochs)))),
            ),
            confirmed: Default::default(),
            silent: Default::default(),
            recently_keyed: Default::default(),
            userspace: None,
        }
    }

    fn peer(number: u8, epoch: u64, keepalive: u16, handshake: Option<Duration>) -> (PublicKey, PeerState) {
        let state = PeerState {
            allowed: vec![ip(number).into()],
            keepalive,
            handshake,
        };
        (key(number, epoch).public, state)
    }

    #[test]
    fn update_touches_only_peers_that_differ() {
        let now = Configuration {
            private: Some(private(2, 1)),
            port: 7792,
            peers: [peer(4, 1, KEEPALIVE, SHAKEN), peer(5, 1, 0, None), peer(6, 1, 0, None)].into(),
        };
        let wanted = wanted(&[(1, &[1]), (3, &[1, 2]), (4, &[1]), (5, &[1]), (7, &[2]), (8, &[])]);
        let update = Update::of(&now, &key(2, 1), &private(2, 1), &wanted);
        let set = |number| PeerUpdate::Set((ip(number), 7792).into());
        let expected = [(1, set(1)), (3, set(3)), (5, set(5)), (6, PeerUpdate::Remove)];
        let expected = expected.map(|(number, update)| (key(number, 1).public, update));
        assert_eq!(BTreeMap::from_iter(update.peers), expected.into());
        assert_eq!((update.private, update.port), (None, None));
    }

    #[test]
    fn only_the_lower_address_adds_a_new_key_at_once() {
        let now = Configuration {
            private: Some(private(2, 1)),
            port: 7792,
            peers: [peer(0, 1, KEEPALIVE, SHAKEN)].into(),
        };
        let mut wanted = wanted(&[(0, &[1, 2]), (1, &[1]), (3, &[1])]);
        wanted.recently_keyed = [0, 1, 3].map(host).into();
        let update = Update::of(&now, &key(2, 1), &private(2, 1), &wanted);
        assert_eq!(
            update.peers,
            [(key(3, 1).public, PeerUpdate::Set((ip(3), 7792).into()))]
        );
        let device = DeviceState {
            key: key(2, 1),
            ifindex: 1,
            userspace: false,
            peers: now.peers,
        };
        let routes = routes(&wanted, &[device]);
        assert_eq!([0, 1, 3].map(|it| routes.contains_key(&host(it))), [true, false, true]);
    }

    #[test]
    fn silent_host_keeps_its_allowed_address() {
        let now = Configuration {
            private: Some(private(2, 1)),
            port: 7792,
            peers: [peer(4, 1, KEEPALIVE, SHAKEN)].into(),
        };
        let mut wanted = wanted(&[(4, &[1])]);
        wanted.silent.insert(host(4));
        let update = Update::of(&now, &key(2, 1), &private(2, 1), &wanted);
        assert_eq!(
            update.peers,
            [(key(4, 1).public, PeerUpdate::Endpoint((ip(4), 7792).into()))]
        );
    }

    #[test]
    fn another_private_key_configures_all_peers_again() {
        let now = Configuration {
            private: Some(private(2, 3)),
            port: 0,
            peers: [peer(4, 1, KEEPALIVE, SHAKEN)].into(),
        };
        let update = Update::of(&now, &key(2, 1), &private(2, 1), &wanted(&[(4, &[1])]));
        assert_eq!((update.private, update.port), (Some(private(2, 1)), Some(7792)));
        assert!(matches!(update.peers[..], [(_, PeerUpdate::Set(_))]));
    }

    #[test]
    fn routes_move_to_new_keys_only_after_a_handshake() {
        let device = |epoch, peers: &[(PublicKey, PeerState)]| DeviceState {
            key: key(2, epoch),
            ifindex: epoch as u32,
            userspace: false,
            peers: peers.iter().cloned().collect(),
        };
        let devices = [
            device(1, &[1, 3, 4].map(|number| peer(number, 1, 0, SHAKEN))),
            device(2, &[peer(3, 2, 0, None), peer(4, 2, 0, SHAKEN)]),
        ];
        let mut wanted = wanted(&[(1, &[1]), (3, &[1, 2]), (4, &[1, 2]), (5, &[1, 2]), (6, &[]), (7, &[])]);
        wanted.confirmed.insert(host(6));
        let routes = routes(&wanted, &devices);
        let device_of = |number| routes.get(&host(number)).map(|it| it.ifindex);
        assert_eq!(
            [1, 3, 4, 5, 6].map(device_of),
            [Some(1), Some(1), Some(2), Some(2), None]
        );
        let peers = peers(&wanted, &routes, 9);
        let entry = |number| peers.get(&address(ip(number))).map(|it| (it.ifindex, it.mtu, it.flags));
        let expected = [
            Some((9, 1420, PEER_CONFIRMED)),
            Some((9, 1420, 0)),
            Some((0, 0, PEER_CONFIRMED)),
            None,
        ];
        assert_eq!([4, 5, 6, 7].map(entry), expected);
    }
}
