//! Exclusive claims, acknowledged by a quorum of anchors.
//!
//! A claimant asks each anchor. An anchor grants a key to the first requester, persists the grant before replying, and
//! refuses other requesters until the key is released. The caller defines what a key means, such as an address or
//! block.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, NodeId, Scope};
use crate::record::keyring::Keyring;
use crate::record::node::Anchors;
use crate::record::signed::{self, Signer};

/// An anchor's signed statement that it granted a key exclusively to one holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// The signing anchor.
    pub anchor: NodeId,
    /// The version of the anchor list that it applies to.
    pub list: u64,
    /// Ed25519 over (cluster id, scope, key, holder, list), 64 bytes.
    pub signature: Vec<u8>,
}

/// A key together with the proof that `holder` holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The scope within which the key is exclusive.
    pub scope: Scope,
    /// The exclusive key, 1 to 200 bytes.
    pub key: Box<str>,
    /// The node that holds the key.
    pub holder: NodeId,
    /// The acknowledgements, which include a quorum of one anchor list.
    pub witnesses: Vec<Acknowledgement>,
}

/// An anchor's decision on a claim request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantOutcome {
    /// The key was free and is granted to the requester.
    First,
    /// The requester already holds the key.
    Again,
    /// This other node holds the key, or may hold it.
    Held(NodeId),
    /// The key is free, but the requester already holds the maximum number of keys ([`HELD_MAX`]).
    TooMany,
}

/// Decides a claim request: the first requester gets the key. If `held` lists several possible holders, none of them
/// gets it until the others have released it.
#[must_use]
pub fn grant(held: &BTreeSet<NodeId>, asks: NodeId) -> GrantOutcome {
    match held.iter().find(|holder| **holder != asks) {
        Some(other) => GrantOutcome::Held(*other),
        None if held.is_empty() => GrantOutcome::First,
        None => GrantOutcome::Again,
    }
}

/// Maximum keys that an anchor grants to one node, so that one host cannot take a whole /16.
pub const HELD_MAX: usize = 50_000;

/// Maximum acknowledgements in a claim. It exceeds the number of anchors in any two lists.
const WITNESSES_MAX: usize = 16;
/// How many of the newest anchor lists [`Claim::is_firm`] considers: half of those retained.
const FIRM_LISTS_MAX: usize = 32;
/// Longest key that can be claimed, in bytes.
pub const KEY_MAX: usize = 200;

const CONTEXT: &str = "fabric claim";

impl Acknowledgement {
    /// Signs an acknowledgement. Call this only after the grant is persisted in the ledger.
    #[must_use]
    pub fn sign(signer: &dyn Signer, cluster: ClusterId, scope: &Scope, key: &str, holder: NodeId, list: u64) -> Self {
        let payload = payload(cluster, scope, key, holder, list);
        Self {
            anchor: signer.id(),
            list,
            signature: signed::sign_bytes(signer, CONTEXT, &payload).to_vec(),
        }
    }

    /// Whether the anchor signed it.
    #[must_use]
    pub fn verify(&self, keyring: &Keyring, cluster: ClusterId, scope: &Scope, key: &str, holder: NodeId) -> bool {
        let payload = payload(cluster, scope, key, holder, self.list);
        let signature = self.signature.as_slice().try_into();
        signature.is_ok_and(|signature| keyring.check(self.anchor, CONTEXT, &payload, signature))
    }
}

/// The signed payload. Strings are length-prefixed, so that different claims never encode alike.
fn payload(cluster: ClusterId, scope: &Scope, key: &str, holder: NodeId, list: u64) -> Vec<u8> {
    let (class, scope) = match scope {
        Scope::System => (0, ""),
        Scope::Domain(name) => (1, name.as_str()),
    };
    let mut payload = vec![class];
    for text in [cluster.to_string().as_str(), scope, key, holder.as_str()] {
        payload.extend(u64::try_from(text.len()).unwrap_or(u64::MAX).to_be_bytes());
        payload.extend(text.as_bytes());
    }
    payload.extend(list.to_be_bytes());
    payload
}

impl Claim {
    /// Verifies that a quorum of one anchor list, current or earlier, acknowledged the claim, and returns the version
    /// of the newest such list. Acknowledgements from removed nodes do not count.
    ///
    /// Earlier lists count because each list inherits its predecessor's grants, so a claim does not depend on the
    /// current anchors. If two nodes have proofs, the later list wins, since former anchors can still sign for their
    /// old list.
    #[must_use]
    pub fn verify(&self, anchors: &Anchors, keyring: &Keyring, cluster: ClusterId) -> Option<u64> {
        if self.witnesses.len() > WITNESSES_MAX || !(1..=KEY_MAX).contains(&self.key.len()) {
            return None;
        }
        let words: Vec<&Acknowledgement> = self.witnesses.iter().collect();
        let proves = |list: &AnchorListRef<'_>| {
            // Signature checks are slow, so run them only if this list could reach a quorum.
            let of_list = |word: &&Acknowledgement| word.list == list.version && list.nodes.contains(&word.anchor);
            let is_signed =
                |word: &&Acknowledgement| word.verify(keyring, cluster, &self.scope, &self.key, self.holder);
            list.signers(&words).len() >= list.majority && {
                let signed: Vec<_> = words.iter().copied().filter(of_list).filter(is_signed).collect();
                list.signers(&signed).len() >= list.majority
            }
        };
        lists(anchors).find(proves).map(|list| list.version)
    }

    /// Whether the claim needs no further acknowledgements. It needs none if more than a quorum of a recent anchor list
    /// acknowledged it, so that it survives the removal of any one anchor, or if all current anchors did. Old lists do
    /// not qualify, because they are eventually discarded. Signatures are not checked.
    #[must_use]
    pub fn is_firm(&self, anchors: &Anchors) -> bool {
        let words: Vec<&Acknowledgement> = self.witnesses.iter().take(WITNESSES_MAX).collect();
        let all = signers(&words, anchors.version, &anchors.nodes).len() == anchors.nodes.len();
        all || lists(anchors)
            .take(FIRM_LISTS_MAX)
            .any(|list| list.signers(&words).len() > list.majority)
    }

    /// Returns this claim with `further` acknowledgements from the current anchors. Older acknowledgements are kept
    /// until the new ones satisfy [`Self::is_firm`], since they may be needed after an anchor is removed.
    #[must_use]
    pub fn with_acknowledgements(&self, anchors: &Anchors, further: Vec<Acknowledgement>) -> Self {
        let (mut witnesses, before): (Vec<_>, Vec<_>) = {
            let words = self.witnesses.iter().cloned();
            words.partition(|word| word.list == anchors.version)
        };
        witnesses.extend(further);
        let mut claim = Self {
            witnesses,
            ..self.clone()
        };
        if !claim.is_firm(anchors) {
            // Keep one earlier list: the one that proves the claim with the most acknowledgements.
            let words: Vec<&Acknowledgement> = before.iter().collect();
            let best = lists(anchors).skip(1).max_by_key(|list| {
                let given = list.signers(&words).len();
                (given >= list.majority, given)
            });
            let version = best.map(|list| list.version);
            claim
                .witnesses
                .extend(before.into_iter().filter(|word| Some(word.list) == version));
        }
        claim
    }
}

/// A current or earlier anchor list, with its quorum size.
struct AnchorListRef<'a> {
    version: u64,
    nodes: &'a [NodeId],
    majority: usize,
}

impl AnchorListRef<'_> {
    fn signers(&self, words: &[&Acknowledgement]) -> BTreeSet<NodeId> {
        signers(words, self.version, self.nodes)
    }
}

/// The current and earlier anchor lists, newest first.
fn lists(anchors: &Anchors) -> impl Iterator<Item = AnchorListRef<'_>> {
    let current = AnchorListRef {
        version: anchors.version,
        nodes: &anchors.nodes,
        majority: anchors.majority(),
    };
    let earlier = anchors.earlier.iter().map(|list| AnchorListRef {
        version: list.version,
        nodes: &list.nodes,
        majority: list.majority,
    });
    std::iter::once(current).chain(earlier)
}

/// The `nodes` that have an acknowledgement for list `version`.
fn signers(words: &[&Acknowledgement], version: u64, nodes: &[NodeId]) -> BTreeSet<NodeId> {
    let words = words.iter().filter(|word| word.list == version);
    let anchors = words.map(|word| word.anchor);
    anchors.filter(|anchor| nodes.contains(anchor)).collect()
}

/// Why a claim was not granted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// Another node holds the key; choose a different one.
    #[error("{key} is held by node {holder}")]
    Held {
        /// The key.
        key: Box<str>,
        /// Its holder.
        holder: NodeId,
    },
    /// The key is empty, or longer than [`KEY_MAX`] bytes.
    #[error("a key that is claimed has 1 to {KEY_MAX} bytes, not {0}")]
    Key(usize),
    /// Too few anchors answered in time.
    #[error("{answered} of {} anchors answered, {} are needed: {}; check that they run and can be reached, and their alarms in `fabricctl status --all`", anchors.nodes.len(), anchors.majority(), format_anchors(anchors))]
    NoMajority {
        /// The number of anchors that answered.
        answered: usize,
        /// The anchors that were asked.
        anchors: Anchors,
    },
    /// Enough anchors answered, but under another anchor list than this node's.
    #[error(
        "the anchors use another anchor list than this node; if this lasts, compare `fabricctl anchor list` on them"
    )]
    ListChanged,
}

fn format_anchors(anchors: &Anchors) -> String {
    anchors
        .nodes
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::node::PreviousAnchors;
    use crate::sim::fixture::{Host, domain};

    fn cluster(number: u8) -> ClusterId {
        ClusterId::from_random([number; 16])
    }

    #[test]
    fn claim_needs_matching_acknowledgements_from_quorum() {
        let hosts: Vec<Host> = (1..=4).map(Host::new).collect();
        let mut keyring = Keyring::default();
        for host in &hosts {
            assert_eq!(keyring.insert(&host.public()), Some(host.id()));
        }
        let holder = hosts[3].id();
        let mut anchors = Anchors::new(2, hosts[..3].iter().map(Signer::id).collect());
        let scope = domain("red");
        let ack = |host: &Host, list| Acknowledgement::sign(host, cluster(1), &scope, "10.0.0.1", holder, list);
        let claim = |witnesses: Vec<Acknowledgement>| Claim {
            scope: scope.clone(),
            key: "10.0.0.1".into(),
            holder,
            witnesses,
        };
        let good = claim(vec![ack(&hosts[0], 2), ack(&hosts[1], 2)]);
        assert!(good.verify(&anchors, &keyring, cluster(1)).is_some());
        assert!(good.verify(&anchors, &keyring, cluster(2)).is_none(), "another cluster");
        assert!(
            good.verify(&anchors, &Keyring::default(), cluster(1)).is_none(),
            "unknown signers"
        );
        for (claim, why) in [
            (claim(vec![ack(&hosts[0], 2)]), "one of three"),
            (
                claim(vec![ack(&hosts[0], 2), ack(&hosts[0], 1)]),
                "the same anchor twice",
            ),
            (claim(vec![ack(&hosts[0], 2), ack(&hosts[3], 2)]), "not an anchor"),
            (
                claim(vec![ack(&hosts[0], 2), ack(&hosts[1], 1)]),
                "acknowledgements for different lists",
            ),
            (
                claim(vec![ack(&hosts[0], 2), ack(&hosts[1], 3)]),
                "a list that does not exist yet",
            ),
            (
                Claim {
                    holder: hosts[2].id(),
                    ..good.clone()
                },
                "another holder",
            ),
            (
                Claim {
                    key: "10.0.0.2".into(),
                    ..good.clone()
                },
                "another key",
            ),
            (
                Claim {
                    scope: Scope::System,
                    ..good.clone()
                },
                "another scope",
            ),
        ] {
            assert_eq!(claim.verify(&anchors, &keyring, cluster(1)), None, "{why}");
        }
        // After a list change, earlier acknowledgements stay valid unless their signers were removed.
        let nodes = anchors.nodes.clone();
        anchors = Anchors::new(5, vec![hosts[2].id(), hosts[3].id()]);
        assert!(
            good.verify(&anchors, &keyring, cluster(1)).is_none(),
            "the earlier list is unknown"
        );
        let earlier = |nodes: Vec<NodeId>| PreviousAnchors {
            version: 2,
            nodes,
            majority: 2,
        };
        anchors.earlier = vec![earlier(nodes.clone())];
        assert!(good.verify(&anchors, &keyring, cluster(1)).is_some());
        let later = claim(vec![ack(&hosts[0], 2), ack(&hosts[1], 3)]);
        assert!(
            later.verify(&anchors, &keyring, cluster(1)).is_none(),
            "the signer was not an anchor in that list"
        );
        anchors.earlier = vec![earlier(vec![nodes[0], nodes[2]])];
        assert!(
            good.verify(&anchors, &keyring, cluster(1)).is_none(),
            "one signer was removed"
        );
    }

    #[test]
    fn claim_keeps_old_acknowledgements_until_new_ones_suffice() {
        let ids: Vec<NodeId> = (1..=4).map(|n| Host::new(n).id()).collect();
        let word = |anchor: usize, list| Acknowledgement {
            anchor: ids[anchor],
            list,
            signature: Vec::new(),
        };
        let claim = |witnesses| Claim {
            scope: domain("red"),
            key: "10.0.0.1".into(),
            holder: ids[3],
            witnesses,
        };
        let of = |version, nodes: &[usize]| Anchors::new(version, nodes.iter().map(|at| ids[*at]).collect());
        let earlier = |version, nodes: &[usize], majority| PreviousAnchors {
            version,
            nodes: nodes.iter().map(|at| ids[*at]).collect(),
            majority,
        };
        let three = of(5, &[0, 1, 2]);
        let (two_words, all) = (
            claim(vec![word(0, 5), word(1, 5)]),
            claim((0..3).map(|at| word(at, 5)).collect()),
        );
        assert!(!two_words.is_firm(&three) && all.is_firm(&three));
        assert_eq!(two_words.with_acknowledgements(&three, vec![word(2, 5)]), all);
        // One of the three stops being an anchor but stays a member. The old proof still survives any one removal.
        let mut two = of(6, &[0, 1]);
        two.earlier = vec![earlier(5, &[0, 1, 2], 2)];
        assert!(all.is_firm(&two) && !two_words.is_firm(&two));
        // Acknowledgements from three of four anchors are a quorum with none to spare, so the claim also keeps its two
        // acknowledgements from the earlier list of three anchors.
        let mut four = of(7, &[0, 1, 2, 3]);
        four.earlier = vec![earlier(5, &[0, 1, 2], 2), earlier(1, &[0], 1)];
        let both = two_words.with_acknowledgements(&four, vec![word(0, 7), word(2, 7), word(3, 7)]);
        assert_eq!(both.witnesses.len(), 5);
        assert!(!both.is_firm(&four));
        let mut later = of(9, &[2, 3]);
        later.earlier = vec![earlier(7, &[0, 1, 2, 3], 5), earlier(5, &[0, 1, 2], 2)];
        let proof = both.with_acknowledgements(&later, Vec::new());
        assert_eq!(proof, two_words, "three of nine are no quorum");
        // In a single-anchor cluster, one acknowledgement satisfies `is_firm`, but only until more anchors are added.
        let first = claim(vec![word(0, 1)]);
        assert!(first.is_firm(&of(1, &[0])) && !first.is_firm(&four));
        let firm = first.with_acknowledgements(&four, (0..4).map(|at| word(at, 7)).collect());
        assert_eq!(firm.witnesses.len(), 4, "a firm claim drops older acknowledgements");
        // Acknowledgements for an old anchor list do not satisfy `is_firm`, because that list will be discarded.
        let mut late = of(99, &[3]);
        late.earlier = (0..40).map(|n| earlier(98 - n, &[3], 1)).collect();
        late.earlier.push(earlier(5, &[0, 1, 2], 2));
        assert!(!all.is_firm(&late));
    }

    #[test]
    fn first_requester_gets_key() {
        let [a, b] = [Host::new(1).id(), Host::new(2).id()];
        assert_eq!(grant(&BTreeSet::new(), a), GrantOutcome::First);
        assert_eq!(grant(&BTreeSet::from([a]), a), GrantOutcome::Again);
        assert_eq!(grant(&BTreeSet::from([a]), b), GrantOutcome::Held(a));
        let either = BTreeSet::from([a, b]);
        assert_eq!(
            (grant(&either, a), grant(&either, b)),
            (GrantOutcome::Held(b), GrantOutcome::Held(a))
        );
    }
}
