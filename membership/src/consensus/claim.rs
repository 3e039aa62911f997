//! Exclusive claims, witnessed by a quorum of anchors.
//!
//! A claimant asks each anchor; an anchor acknowledges a key to the first that asks, persists that before it answers,
//! and from then on refuses all others. What a key means (an address, a block of them) is the caller's affair.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, NodeId, Scope};
use crate::record::keyring::Keyring;
use crate::record::node::Anchors;
use crate::record::signed::{self, Signer};

/// An anchor's signed word that it gave the key to this holder and to nobody else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// Who says so.
    pub anchor: NodeId,
    /// The version of the list of anchors that it counts for.
    pub list: u64,
    /// Ed25519 over (cluster id, scope, key, holder, list), 64 bytes.
    pub signature: Vec<u8>,
}

/// A key together with the proof that `holder` holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Within which scope the key is exclusive.
    pub scope: Scope,
    /// The exclusive key, 1 to 200 bytes.
    pub key: Box<str>,
    /// Who holds it.
    pub holder: NodeId,
    /// A majority of the anchors of one list.
    pub witnesses: Vec<Acknowledgement>,
}

/// What an anchor's ledger says to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Granted {
    /// The key was free and is the asker's from here on.
    First,
    /// The asker had it already.
    Again,
    /// This node has it, or may have it.
    Held(NodeId),
    /// The key is free, but the asker has as many as a node may have ([`HELD_MAX`]).
    TooMany,
}

/// An anchor's rule: the first that asks gets the key, for good. Where it is not known which of several nodes has it, none of
/// them gets it before the others gave it back.
#[must_use]
pub fn grant(held: &BTreeSet<NodeId>, asks: NodeId) -> Granted {
    match held.iter().find(|holder| **holder != asks) {
        Some(other) => Granted::Held(*other),
        None if held.is_empty() => Granted::First,
        None => Granted::Again,
    }
}

/// Keys that an anchor gives to one node: all addresses of a /16 are not one host's.
pub const HELD_MAX: usize = 50_000;

/// Most acknowledgements of a claim: more anchors than that there are never.
const WITNESSES_MAX: usize = 16;
/// Lists by which a claim is firm: half of those that are remembered.
const RECENT: usize = 32;
/// Longest key that can be claimed, in bytes.
pub const KEY_MAX: usize = 200;

const CONTEXT: &str = "fabric claim";

impl Acknowledgement {
    /// The anchor's word, to be signed only after its ledger was written.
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

/// Texts come with their lengths, so that no two claims have one payload.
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
    /// Whether a majority of these anchors, or of an earlier list of them, gave the key to the holder, all of them for that
    /// one list. Each list begins with what the one before witnessed; so no later one gives it to another node, and what
    /// exists does not depend on who the anchors are at the moment. The word of a node that was removed from the cluster
    /// does not count. Tells the latest list that proves it: where two have proofs, the one of the later list has the key, for
    /// whoever was an anchor once can sign for that time still.
    #[must_use]
    pub fn verify(&self, anchors: &Anchors, keyring: &Keyring, cluster: ClusterId) -> Option<u64> {
        if self.witnesses.len() > WITNESSES_MAX || !(1..=KEY_MAX).contains(&self.key.len()) {
            return None;
        }
        let words: Vec<&Acknowledgement> = self.witnesses.iter().collect();
        let proves = |list: &List<'_>| {
            // Signatures take long to check: only those are that can decide.
            let of_list = |word: &&Acknowledgement| word.list == list.version && list.nodes.contains(&word.anchor);
            let is_signed =
                |word: &&Acknowledgement| word.verify(keyring, cluster, &self.scope, &self.key, self.holder);
            list.given(&words).len() >= list.majority && {
                let signed: Vec<_> = words.iter().copied().filter(of_list).filter(is_signed).collect();
                list.given(&signed).len() >= list.majority
            }
        };
        lists(anchors).find(proves).map(|list| list.version)
    }

    /// Whether it still counts when any one of its witnesses is removed from the cluster, as far as that can be: so many of one
    /// list gave their word, or all that there are. Does not look at signatures. What only old lists witnessed is not firm, for
    /// they are forgotten some day.
    #[must_use]
    pub fn is_firm(&self, anchors: &Anchors) -> bool {
        let words: Vec<&Acknowledgement> = self.witnesses.iter().take(WITNESSES_MAX).collect();
        let all = given(&words, anchors.version, &anchors.nodes).len() == anchors.nodes.len();
        all || lists(anchors)
            .take(RECENT)
            .any(|list| list.given(&words).len() > list.majority)
    }

    /// This claim with further words of the current anchors. Those that it had stay until the others make it firm: each may be
    /// what still counts when an anchor is removed.
    #[must_use]
    pub fn with(&self, anchors: &Anchors, further: Vec<Acknowledgement>) -> Self {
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
            // Of earlier lists one is kept: that which proves the claim, and with the most to spare.
            let words: Vec<&Acknowledgement> = before.iter().collect();
            let best = lists(anchors).skip(1).max_by_key(|list| {
                let given = list.given(&words).len();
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

/// A list of anchors as claims are judged by it.
struct List<'a> {
    version: u64,
    nodes: &'a [NodeId],
    majority: usize,
}

impl List<'_> {
    fn given(&self, words: &[&Acknowledgement]) -> BTreeSet<NodeId> {
        given(words, self.version, self.nodes)
    }
}

/// The current list and those before it, the latest first.
fn lists(anchors: &Anchors) -> impl Iterator<Item = List<'_>> {
    let current = List {
        version: anchors.version,
        nodes: &anchors.nodes,
        majority: anchors.majority(),
    };
    let earlier = anchors.earlier.iter().map(|list| List {
        version: list.version,
        nodes: &list.nodes,
        majority: list.majority,
    });
    std::iter::once(current).chain(earlier)
}

/// Who of these nodes gave their word for a list.
fn given(words: &[&Acknowledgement], version: u64, nodes: &[NodeId]) -> BTreeSet<NodeId> {
    let words = words.iter().filter(|word| word.list == version);
    let anchors = words.map(|word| word.anchor);
    anchors.filter(|anchor| nodes.contains(anchor)).collect()
}

/// Why a claim was not granted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// Somebody else holds the key; choose another one.
    #[error("{key} is held by node {holder}")]
    Held {
        /// The key.
        key: Box<str>,
        /// Its holder.
        holder: NodeId,
    },
    /// Not a key: empty, or longer than [`KEY_MAX`] bytes.
    #[error("a key that is claimed has 1 to {KEY_MAX} bytes, not {0}")]
    Key(usize),
    /// Too few anchors answered in time.
    #[error("{answered} of {} anchors answered, {} are needed: {}; check that they run and can be reached", anchors.nodes.len(), anchors.majority(), list(anchors))]
    NoMajority {
        /// How many did.
        answered: usize,
        /// The list that was asked.
        anchors: Anchors,
    },
}

fn list(anchors: &Anchors) -> String {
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
    use crate::record::node::Earlier;
    use crate::sim::fixture::{Host, domain};

    fn cluster(number: u8) -> ClusterId {
        ClusterId::from_random([number; 16])
    }

    #[test]
    fn a_claim_needs_distinct_words_of_a_majority_for_exactly_this() {
        let hosts: Vec<Host> = (1..=4).map(Host::new).collect();
        let mut keyring = Keyring::default();
        for host in &hosts {
            assert_eq!(keyring.insert(&host.public()), Some(host.id()));
        }
        let holder = hosts[3].id();
        let mut anchors = Anchors::of(2, hosts[..3].iter().map(Signer::id).collect());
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
        assert!(
            good.verify(&anchors, &keyring, cluster(2)).is_none(),
            "of another cluster"
        );
        assert!(
            good.verify(&anchors, &Keyring::default(), cluster(1)).is_none(),
            "of unknown nodes"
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
                "the words of two lists",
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
                "somebody else's",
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
        // The list became another one: what the one before witnessed counts, if those who did were not removed.
        let nodes = anchors.nodes.clone();
        anchors = Anchors::of(5, vec![hosts[2].id(), hosts[3].id()]);
        assert!(
            good.verify(&anchors, &keyring, cluster(1)).is_none(),
            "nobody says who was an anchor"
        );
        let earlier = |nodes: Vec<NodeId>| Earlier {
            version: 2,
            nodes,
            majority: 2,
        };
        anchors.earlier = vec![earlier(nodes.clone())];
        assert!(good.verify(&anchors, &keyring, cluster(1)).is_some());
        let later = claim(vec![ack(&hosts[0], 2), ack(&hosts[1], 3)]);
        assert!(
            later.verify(&anchors, &keyring, cluster(1)).is_none(),
            "it was no anchor by then"
        );
        anchors.earlier = vec![earlier(vec![nodes[0], nodes[2]])];
        assert!(
            good.verify(&anchors, &keyring, cluster(1)).is_none(),
            "one of them was removed"
        );
    }

    #[test]
    fn what_outlives_any_one_witness_is_firm_and_is_not_given_up_for_less() {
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
        let of = |version, nodes: &[usize]| Anchors::of(version, nodes.iter().map(|at| ids[*at]).collect());
        let earlier = |version, nodes: &[usize], majority| Earlier {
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
        assert_eq!(two_words.with(&three, vec![word(2, 5)]), all);
        // One of the three is an anchor no more, and stays a member: what they said outlives any one of them.
        let mut two = of(6, &[0, 1]);
        two.earlier = vec![earlier(5, &[0, 1, 2], 2)];
        assert!(all.is_firm(&two) && !two_words.is_firm(&two));
        // A bare majority of four beside two of three: whoever is removed, one of both counts.
        let mut four = of(7, &[0, 1, 2, 3]);
        four.earlier = vec![earlier(5, &[0, 1, 2], 2), earlier(1, &[0], 1)];
        let both = two_words.with(&four, vec![word(0, 7), word(2, 7), word(3, 7)]);
        assert_eq!(both.witnesses.len(), 5);
        assert!(!both.is_firm(&four));
        let mut later = of(9, &[2, 3]);
        later.earlier = vec![earlier(7, &[0, 1, 2, 3], 5), earlier(5, &[0, 1, 2], 2)];
        let proof = both.with(&later, Vec::new());
        assert_eq!(proof, two_words, "three of nine prove nothing");
        // The only anchor there was says all that there is to say, until there are more.
        let first = claim(vec![word(0, 1)]);
        assert!(first.is_firm(&of(1, &[0])) && !first.is_firm(&four));
        let firm = first.with(&four, (0..4).map(|at| word(at, 7)).collect());
        assert_eq!(firm.witnesses.len(), 4, "what is firm needs nothing else");
        // Lists are forgotten some day.
        let mut late = of(99, &[3]);
        late.earlier = (0..40).map(|n| earlier(98 - n, &[3], 1)).collect();
        late.earlier.push(earlier(5, &[0, 1, 2], 2));
        assert!(!all.is_firm(&late));
    }

    #[test]
    fn the_first_that_asks_gets_the_key() {
        let [a, b] = [Host::new(1).id(), Host::new(2).id()];
        assert_eq!(grant(&BTreeSet::new(), a), Granted::First);
        assert_eq!(grant(&BTreeSet::from([a]), a), Granted::Again);
        assert_eq!(grant(&BTreeSet::from([a]), b), Granted::Held(a));
        let either = BTreeSet::from([a, b]);
        assert_eq!(
            (grant(&either, a), grant(&either, b)),
            (Granted::Held(b), Granted::Held(a))
        );
    }
}
