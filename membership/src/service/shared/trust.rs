//! The currently trusted roots and node keys.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::state::lock;
use crate::id::{ClusterId, Label, NodeId, Scope};
use crate::pki::{Leaf, PkiError, Roots};
use crate::record::keyring::{self, Certify};
use crate::record::node::NodeRecord;
use crate::replica::Replica;
use crate::store::data_dir::Bootstrap;

/// The trust store, shared by everything that verifies certificates.
#[derive(Debug)]
pub(crate) struct Trust {
    roots: Mutex<(Vec<Bytes>, Roots)>,
    /// Nodes whose certificate was verified once. Their records stay valid after its root is dropped.
    known: Mutex<BTreeMap<NodeId, CertifiedNode>>,
}

/// A node's verified key and name.
#[derive(Debug, Clone)]
struct CertifiedNode {
    key: [u8; 32],
    /// The certified name, if any. It never changes, so that a node cannot impersonate a host that is referenced by
    /// name.
    name: Option<Label>,
}

impl CertifiedNode {
    fn of(leaf: &Leaf) -> Self {
        Self {
            key: leaf.key,
            name: leaf.name.clone(),
        }
    }
}

impl Trust {
    /// Trusts these roots, and the keys of the nodes in the local replica and in the bootstrap data from the admitting
    /// anchor.
    pub(crate) fn new(
        cluster: ClusterId,
        roots: &[Bytes],
        bootstrap: &Bootstrap,
        replica: &Replica,
    ) -> Result<Self, PkiError> {
        let bootstrapped = bootstrap.nodes.iter().map(|(_, record)| record.clone());
        let replicated = replica.facts(&Scope::System).filter_map(keyring::node_record);
        let known = bootstrapped.chain(replicated).filter_map(|record| {
            let leaf = Leaf::parse(&record.certificate).ok()?;
            // Stored records were already verified, including their names.
            let name = Some(record.name);
            (leaf.cluster == cluster).then_some((leaf.node, CertifiedNode { key: leaf.key, name }))
        });
        Ok(Self {
            roots: Mutex::new((roots.to_vec(), usable_roots(cluster, roots)?)),
            known: Mutex::new(known.collect()),
        })
    }

    /// The roots that are trusted.
    pub(crate) fn roots(&self) -> Roots {
        lock(&self.roots).1.clone()
    }

    /// Replaces the trusted roots. Returns whether they changed.
    pub(crate) fn set_roots(&self, roots: &[Bytes]) -> Result<bool, PkiError> {
        let mut held = lock(&self.roots);
        if held.0 == roots {
            return Ok(false);
        }
        let cluster = held.1.cluster();
        *held = (roots.to_vec(), usable_roots(cluster, roots)?);
        Ok(true)
    }
}

/// Skips roots that cannot be parsed, so that they do not affect certificates from the other roots.
fn usable_roots(cluster: ClusterId, roots: &[Bytes]) -> Result<Roots, PkiError> {
    let good = roots
        .iter()
        .filter(|root| Roots::new(cluster, std::slice::from_ref(*root)).is_ok());
    Roots::new(cluster, &good.cloned().collect::<Vec<_>>())
}

/// Verifies node records against the trust store.
#[derive(Debug)]
pub(crate) struct Certifier(pub(crate) Arc<Trust>);

impl Certify for Certifier {
    fn public_key(&self, record: &NodeRecord) -> Option<[u8; 32]> {
        let roots = self.0.roots();
        let leaf = Leaf::parse(&record.certificate).ok()?;
        if leaf.name.as_ref().is_some_and(|name| *name != record.name) {
            return None;
        }
        let known = lock(&self.0.known).get(&leaf.node).cloned();
        let known = known.filter(|known| leaf.cluster == roots.cluster() && known.key == leaf.key);
        if let Some(CertifiedNode { key, name }) = &known
            && (name.is_some() || leaf.name.is_none())
        {
            // Anchors of earlier releases omit the name when renewing.
            return name.as_ref().is_none_or(|name| *name == record.name).then_some(*key);
        }
        match roots.check_record(&record.certificate) {
            Ok(leaf) => {
                lock(&self.0.known).insert(leaf.node, CertifiedNode::of(&leaf));
                Some(leaf.key)
            }
            // Accept a known key: the certificate that added the node's name may be from a root that was since dropped.
            Err(_) => known.map(|known| known.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::pki::identity::NodeKey;
    use crate::pki::{Authority, LEAF_LIFETIME};
    use crate::record::node::{Anchors, Cluster};

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn record(certificate: Bytes) -> NodeRecord {
        NodeRecord {
            name: "one".parse().unwrap(),
            certificate,
            addresses: Vec::new(),
            wire: (1, 1),
            intent: true,
            software: String::new(),
        }
    }

    fn bootstrap(cluster: ClusterId, roots: &[Bytes], nodes: Vec<(NodeId, NodeRecord)>) -> Bootstrap {
        Bootstrap {
            cluster: Cluster {
                id: cluster,
                name: "lab".parse().unwrap(),
                roots: roots.to_vec(),
                anchors: Anchors::new(1, Vec::new()),
            },
            nodes,
            decrees: None,
        }
    }

    /// Node names must be authentic, because endpoints can be restricted to hosts by name.
    #[test]
    fn node_cannot_use_another_nodes_name() {
        let cluster = ClusterId::from_random([1; 16]);
        let authority = Authority::create(cluster, NodeKey::from_seed(&[1; 32]), NOW).unwrap();
        let roots = [authority.certificate().clone()];
        let (key, one, other) = (
            NodeKey::from_seed(&[2; 32]),
            "one".parse().unwrap(),
            "other".parse().unwrap(),
        );
        let issued =
            |by: &Authority, name: Option<&Label>| record(by.issue(name, &key.public(), LEAF_LIFETIME, NOW).unwrap());
        let bootstrap = bootstrap(cluster, &roots, Vec::new());
        let certifier = || {
            Certifier(Arc::new(
                Trust::new(cluster, &roots, &bootstrap, &Replica::default()).unwrap(),
            ))
        };
        let renamed = |record: NodeRecord| NodeRecord {
            name: "other".parse().unwrap(),
            ..record
        };
        let good = issued(&authority, Some(&one));
        // A node can sign certificates with its own key, but they have no trusted root.
        let own = Authority::create(cluster, NodeKey::from_seed(&[2; 32]), NOW).unwrap();
        let bad = [
            renamed(good.clone()),
            renamed(issued(&own, Some(&other))),
            renamed(issued(&own, None)),
        ];
        for knows in [false, true] {
            let certifier = certifier();
            if knows {
                assert_eq!(certifier.public_key(&good), Some(key.public()));
            }
            for bad in &bad {
                assert_eq!(certifier.public_key(bad), None, "{knows}");
            }
            assert_eq!(certifier.public_key(&good), Some(key.public()));
            let renewed = issued(&authority, None);
            assert!(
                certifier.public_key(&renewed).is_some(),
                "renewal by an anchor of an earlier release is accepted"
            );
            assert_eq!(certifier.public_key(&renamed(renewed)), None);
        }
        // A certificate from an earlier release has no name, so any name passes until one is certified.
        let (certifier, early) = (certifier(), issued(&authority, None));
        assert!(certifier.public_key(&early).is_some() && certifier.public_key(&renamed(early.clone())).is_some());
        assert!(certifier.public_key(&good).is_some() && certifier.public_key(&renamed(early)).is_none());
    }

    #[test]
    fn dropped_root_keeps_known_nodes_and_rejects_new_ones() {
        let cluster = ClusterId::from_random([1; 16]);
        let [old, new] = [1, 2].map(|seed| Authority::create(cluster, NodeKey::from_seed(&[seed; 32]), NOW).unwrap());
        let roots = [old.certificate().clone(), new.certificate().clone()];
        let record_of = |authority: &Authority, seed: u8| {
            let key = NodeKey::from_seed(&[seed; 32]);
            record(authority.issue(None, &key.public(), LEAF_LIFETIME, NOW).unwrap())
        };
        let (member, guest, thief) = (record_of(&old, 10), record_of(&old, 11), record_of(&old, 12));
        let nodes = vec![(NodeKey::from_seed(&[10; 32]).id(), member.clone())];
        let bootstrap = bootstrap(cluster, &roots, nodes);
        let trust = Arc::new(Trust::new(cluster, &roots, &bootstrap, &Replica::default()).unwrap());
        let certifier = Certifier(trust.clone());
        assert!(certifier.public_key(&guest).is_some(), "both roots are trusted");
        assert_eq!(trust.set_roots(&roots), Ok(false));
        assert_eq!(trust.set_roots(&roots[1..]), Ok(true));
        assert!(certifier.public_key(&member).is_some() && certifier.public_key(&guest).is_some());
        assert_eq!(
            certifier.public_key(&thief),
            None,
            "the dropped root admits no new nodes"
        );
        assert!(certifier.public_key(&record_of(&new, 12)).is_some());
        assert_eq!(
            trust.set_roots(&[roots[1].clone(), Bytes::from_static(b"junk")]),
            Ok(true)
        );
        assert!(
            certifier.public_key(&record_of(&new, 13)).is_some(),
            "the valid root is still trusted"
        );
        assert!(
            trust.roots().check(&member.certificate, NOW).is_err(),
            "a certificate from the dropped root cannot open a connection"
        );
    }
}
