//! The hosts' WireGuard keys, and the rules of their rotation.
//!
//! Keys belong to an epoch, and two hosts use keys of the same one. A rotation needs no coordinator:
//!
//! 1. One host publishes a key of the next epoch, and every host that sees it does the same.
//! 2. A host switches a tunnel to the new keys once they have completed a handshake, and says when it has switched all.
//! 3. When all hosts have said so, each deletes its old key, after a pause for packets in flight. A host whose daemon
//!    is down thus keeps its tunnels.

use std::collections::BTreeMap;
use std::fmt;

use curve25519_dalek::montgomery::MontgomeryPoint;
use curve25519_dalek::scalar::clamp_integer;
use data_encoding::BASE64;
use membership::id::{NodeId, Scope};
use membership::record::Key;
use membership::replica::Replica;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::fact::{Content, FactError, FactKind};

/// An X25519 private key. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey(Zeroizing<[u8; 32]>);

/// An X25519 public key. It is displayed in Base64, as by `wg`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublicKey(pub [u8; 32]);

/// A host's key of one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelKey {
    pub epoch: u64,
    pub public: PublicKey,
    /// The UDP port of the key's WireGuard device.
    pub port: u16,
}

/// A host's fact that its WireGuard devices are ready.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelKeys {
    /// Oldest first: two during a rotation.
    pub keys: Vec<TunnelKey>,
    /// The host sends only with its newest key.
    pub switched: bool,
}

/// The keys of all hosts that have some.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterKeys(pub BTreeMap<NodeId, TunnelKeys>);

impl From<[u8; 32]> for PrivateKey {
    /// Clamps the bytes as WireGuard does (RFC 7748 section 5), so that a key that is read back compares equal.
    fn from(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(clamp_integer(bytes)))
    }
}

impl PrivateKey {
    /// The secret bytes.
    #[must_use]
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64.encode(&self.0))
    }
}

impl TunnelKey {
    /// The public half of a key. Odd epochs use `first_port` and even ones the next, so that both can listen at once.
    #[must_use]
    pub fn new(epoch: u64, private: &PrivateKey, first_port: u16) -> Self {
        Self {
            epoch,
            public: PublicKey(MontgomeryPoint::mul_base_clamped(*private.expose()).to_bytes()),
            port: first_port.saturating_add(epoch.is_multiple_of(2).into()),
        }
    }
}

impl TunnelKeys {
    /// The key of the fact, in the system scope.
    #[must_use]
    pub fn key() -> Key {
        FactKind::TunnelKeys.key("wireguard")
    }

    #[must_use]
    pub fn of_epoch(&self, epoch: u64) -> Option<&TunnelKey> {
        self.keys.iter().find(|key| key.epoch == epoch)
    }

    /// The epoch of its newest key.
    #[must_use]
    pub fn epoch(&self) -> Option<u64> {
        self.keys.last().map(|key| key.epoch)
    }
}

impl Content for TunnelKeys {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

impl ClusterKeys {
    /// Reads the keys of `hosts`.
    pub fn read(replica: &Replica, hosts: impl IntoIterator<Item = NodeId>) -> Self {
        let key = TunnelKeys::key();
        let published = |host| TunnelKeys::decode(replica.fact(&Scope::System, host, &key)?.body.as_ref()?).ok();
        Self(BTreeMap::from_iter(
            hosts.into_iter().filter_map(|host| Some((host, published(host)?))),
        ))
    }

    /// The newest epoch of any host; 1 before the first key.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.values().filter_map(TunnelKeys::epoch).max().unwrap_or(1)
    }

    /// The hosts that may still send with keys from before `epoch`.
    pub fn behind(&self, epoch: u64) -> impl Iterator<Item = NodeId> {
        let behind = self
            .0
            .iter()
            .filter(move |(_, it)| it.epoch() < Some(epoch) || !it.switched);
        behind.map(|(host, _)| *host)
    }

    /// The epochs for which a host needs keys, oldest first, if it has keys of the epochs `own`.
    #[must_use]
    pub fn needed_epochs(&self, own: &[u64]) -> Vec<u64> {
        let newest = own.iter().copied().fold(self.epoch(), u64::max);
        let is_in_use = !own.contains(&newest) || self.behind(newest).next().is_some();
        let previous = newest.checked_sub(1).filter(|it| own.contains(it) && is_in_use);
        previous.into_iter().chain([newest]).collect()
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    fn cluster(hosts: &[(&[u64], bool)]) -> ClusterKeys {
        let keys = hosts.iter().zip(1..).map(|(&(epochs, switched), number)| {
            let key = |epoch: &u64| TunnelKey::new(*epoch, &[number; 32].into(), 7792);
            let keys = epochs.iter().map(key).collect();
            (NodeId::of_key(&[number; 32]), TunnelKeys { keys, switched })
        });
        ClusterKeys(keys.collect())
    }

    #[test]
    fn public_key_matches_rfc_7748() {
        let bytes = |hex: &str| <[u8; 32]>::try_from(HEXLOWER.decode(hex.as_bytes()).unwrap()).unwrap();
        let private = bytes("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a").into();
        let public = bytes("8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a");
        assert_eq!(TunnelKey::new(1, &private, 7792).public, PublicKey(public));
        assert_eq!(
            [1, 2, 3].map(|it| TunnelKey::new(it, &private, 7792).port),
            [7792, 7793, 7792]
        );
        assert_eq!(format!("{private:?}"), "PrivateKey(..)");
    }

    #[test]
    fn old_key_stays_until_all_hosts_have_switched() {
        let needed = |own: &[u64], hosts: &[(&[u64], bool)]| cluster(hosts).needed_epochs(own);
        assert_eq!(needed(&[], &[]), [1]);
        assert_eq!(needed(&[], &[(&[4], true), (&[4, 5], false)]), [5], "a new host");
        assert_eq!(
            needed(&[4], &[(&[4], true), (&[4, 5], false)]),
            [4, 5],
            "another host rotates"
        );
        assert_eq!(
            needed(&[4, 5], &[(&[4], true), (&[4], true)]),
            [4, 5],
            "this host rotates"
        );
        assert_eq!(
            needed(&[4, 5], &[(&[4, 5], true), (&[4], true)]),
            [4, 5],
            "a daemon is down"
        );
        assert_eq!(needed(&[4, 5], &[(&[4, 5], true), (&[4, 5], false)]), [4, 5]);
        assert_eq!(needed(&[4, 5], &[(&[4, 5], true), (&[5], true)]), [5]);
        assert_eq!(
            needed(&[4, 5], &[(&[4, 5], true), (&[5, 6], false)]),
            [5, 6],
            "the next rotation"
        );
        assert_eq!(needed(&[2], &[(&[5], true)]), [5], "a host that missed rotations");
    }
}
