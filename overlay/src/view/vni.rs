//! VNI ownership across all domains.
//!
//! If two networks have the same VNI, the older one keeps it.

use membership::hlc::Stamp;
use membership::id::Label;
use rpds::RedBlackTreeMapSync;

use crate::types::hash::Hash;
use crate::types::name::{DomainName, NetworkName, Vni};

/// A network that has a VNI.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// When the network acquired the VNI. The earliest wins.
    pub stamp: Stamp,
    pub domain: DomainName,
    pub network: NetworkName,
}

/// The networks that have each VNI, the owner first. It is cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Owners(RedBlackTreeMapSync<Vni, Vec<Owner>>);

impl Owners {
    /// Resolves ownership among the networks of all domains: the older timestamp wins, then the lower (domain,
    /// network).
    pub fn of(networks: impl IntoIterator<Item = (Vni, Owner)>) -> Self {
        let mut owners = Self::default();
        for (vni, owner) in networks {
            owners.insert(vni, owner);
        }
        owners
    }

    /// Adds a network.
    pub fn insert(&mut self, vni: Vni, owner: Owner) {
        let mut all = self.all(vni).to_vec();
        all.insert(all.partition_point(|it| *it < owner), owner);
        self.0.insert_mut(vni, all);
    }

    /// Removes a network.
    pub(crate) fn remove(&mut self, vni: Vni, domain: &Label, network: &Label) {
        let mut all = self.all(vni).to_vec();
        all.retain(|it| (&it.domain, &it.network) != (domain, network));
        match all.is_empty() {
            true => drop(self.0.remove_mut(&vni)),
            false => self.0.insert_mut(vni, all),
        }
    }

    #[must_use]
    pub fn get(&self, vni: Vni) -> Option<&Owner> {
        self.all(vni).first()
    }

    pub(crate) fn all(&self, vni: Vni) -> &[Owner] {
        self.0.get(&vni).map_or(&[], Vec::as_slice)
    }

    /// The owner of a VNI, unless it is the given network.
    #[must_use]
    pub fn other_owner(&self, vni: Vni, domain: &Label, network: &Label) -> Option<&Owner> {
        self.get(vni)
            .filter(|owner| (&owner.domain, &owner.network) != (domain, network))
    }

    /// Picks a free VNI by linear probing from the hash of the names. Returns `None` if all are in use.
    #[must_use]
    pub fn choose(&self, domain: &Label, network: &Label) -> Option<Vni> {
        let count = u64::from(Vni::MAX - Vni::MIN) + 1;
        let start = Hash::of("vni", &[domain.as_str(), network.as_str()]).to_u64() % count;
        let probes = (0..count).map(|n| u64::from(Vni::MIN) + (start + n) % count);
        probes
            .filter_map(|n| Vni::try_from(n).ok())
            .find(|vni| self.get(*vni).is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(millis: u64, domain: &str, network: &str) -> Owner {
        let stamp = Stamp { millis, logical: 0 };
        Owner {
            stamp,
            domain: domain.parse().unwrap(),
            network: network.parse().unwrap(),
        }
    }

    fn vni(n: u64) -> Vni {
        Vni::try_from(n).unwrap()
    }

    #[test]
    fn older_network_then_lower_name_owns_the_vni() {
        let (old, b, c) = (owner(1, "z", "z"), owner(2, "a", "b"), owner(2, "a", "c"));
        let one = Owners::of([
            (vni(7), b.clone()),
            (vni(7), old.clone()),
            (vni(8), c.clone()),
            (vni(8), b.clone()),
        ]);
        let two = Owners::of([
            (vni(8), b.clone()),
            (vni(8), c),
            (vni(7), old.clone()),
            (vni(7), b.clone()),
        ]);
        assert_eq!(one, two);
        assert_eq!((one.get(vni(7)), one.get(vni(8))), (Some(&old), Some(&b)));
        assert_eq!(one.other_owner(vni(8), &b.domain, &b.network), None);
        assert_eq!(one.other_owner(vni(7), &b.domain, &b.network), Some(&old));
    }

    #[test]
    fn choose_hashes_the_name_and_skips_used_vnis() {
        let [red, blue, lan]: [Label; 3] = ["red", "blue", "lan"].map(|n| n.parse().unwrap());
        let mut owners = Owners::default();
        let first = owners.choose(&red, &lan).unwrap();
        assert_eq!(owners.choose(&red, &lan), Some(first));
        assert_ne!(owners.choose(&blue, &lan), Some(first));
        owners.insert(first, owner(1, "x", "y"));
        let next = owners.choose(&red, &lan).unwrap();
        assert_eq!(u64::from(next), (u64::from(first) - 1 + 1) % u64::from(Vni::MAX) + 1);
    }
}
