//! The cluster configuration at one version, and the rules for changing it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ed25519_dalek::VerifyingKey;
use serde::{Deserialize, Serialize};

use super::{
    ANCHORS_MAX, CONTEXT, ConfigAction, ConfigChange, DecidedChange, ROOT_BYTES_MAX, ROOTS_MAX, Removal, SignedAccept,
    encoded, payload,
};
use crate::id::{ClusterId, Label, NodeId};
use crate::record::node::{Anchors, Cluster, PreviousAnchors};
use crate::record::{Digest, signed};
use crate::wire::versions::FIRST;

/// Anchor lists retained, including the current one. Claims acknowledged under them remain valid.
const LISTS_MAX: usize = 64;
/// The versions that a recovery skips, so that it is later than any change that only the lost anchors know.
pub(crate) const RECOVERY_GAP: u64 = 1000;
/// The number of anchors that a cluster grows to automatically.
pub(crate) const DEFAULT_ANCHORS: usize = 3;

/// An anchor's entry in the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnchorEntry {
    /// The anchor's node ID.
    pub node: NodeId,
    /// Its public key.
    pub key: [u8; 32],
    /// The version that made it an anchor.
    pub since: u64,
}

/// The anchor list as of one version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnchorList {
    /// The version that introduced the list.
    pub version: u64,
    /// The anchors, in ascending order.
    pub nodes: Vec<NodeId>,
}

/// The cluster configuration at one version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConfig {
    version: u64,
    digest: Digest,
    id: ClusterId,
    name: Label,
    roots: Vec<Bytes>,
    /// The 1 to 7 anchors, sorted by node ID.
    anchors: Vec<AnchorEntry>,
    /// The retained anchor lists, the current one last.
    lists: Vec<AnchorList>,
    removed: BTreeMap<NodeId, Removal>,
    /// Disables automatic growth. Set once the anchor list reaches its default size or an anchor is dropped.
    grown: bool,
    /// The wire version that all members support. It is serialized separately, in [`super::Kept`].
    #[serde(skip, default = "first_wire")]
    wire: u16,
    /// Also serialized separately.
    #[serde(skip)]
    pub(super) recovery: Recovery,
}

/// What recoveries from a lost quorum have left in the configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    /// The version that the latest one made, or 0.
    version: u64,
    /// The nodes that were removed because they did not answer. The claims that they acknowledged stay valid.
    lost: BTreeSet<NodeId>,
}

fn first_wire() -> u16 {
    FIRST
}

/// Why a change cannot be applied to a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidChange {
    /// The change belongs to another cluster, has the wrong version, or references a different predecessor.
    #[error("the cluster record changed meanwhile, or the change belongs to another cluster")]
    NotNext,
    /// Too few anchors signed it.
    #[error("{0} valid signatures, {1} are needed")]
    Seals(usize, usize),
    /// The node is already an anchor.
    #[error("node {0} is an anchor already")]
    AnchorAlready(NodeId),
    /// The node is not an anchor.
    #[error("node {0} is not an anchor")]
    NoAnchor(NodeId),
    /// The change would leave no anchor.
    #[error(
        "node {0} is the only anchor: make another one first, with `fabricctl anchor add`; the last node of a cluster needs only `fabric-node reset`"
    )]
    LastAnchor(NodeId),
    /// The anchor list is full.
    #[error("there are {ANCHORS_MAX} anchors, which is the maximum: remove one first, with `fabricctl anchor remove`")]
    TooManyAnchors,
    /// The node was removed, which is permanent.
    #[error("node {0} was removed; the host can join again as another node, with another token")]
    Removed(NodeId),
    /// The key is invalid, or the node ID is not its hash.
    #[error("the key does not belong to the node")]
    Key,
    /// There would be no root or too many, or the root is too large, a duplicate or unknown.
    #[error("a cluster trusts 1 to {ROOTS_MAX} roots of at most {ROOT_BYTES_MAX} bytes, each once")]
    Roots,
    /// Versions are raised one at a time, and never lowered.
    #[error("the cluster uses wire version {0}; {1} is not the next one")]
    Wire(u16, u16),
}

impl ClusterConfig {
    /// The initial configuration, as created by `init`. It needs no signatures, because each node gets it at setup.
    /// Returns `None` if `keys` lacks the public key of an anchor.
    #[must_use]
    pub fn initial(cluster: &Cluster, keys: &BTreeMap<NodeId, [u8; 32]>) -> Option<Self> {
        let since = cluster.anchors.version;
        let to_entry = |node: &NodeId| {
            keys.get(node).map(|key| AnchorEntry {
                node: *node,
                key: *key,
                since,
            })
        };
        let seats: Vec<AnchorEntry> = cluster.anchors.nodes.iter().map(to_entry).collect::<Option<_>>()?;
        let fields = (cluster.id, &cluster.name, &cluster.roots, since, &seats);
        Some(Self {
            version: since,
            digest: Digest::of(&[b"fabric founding\0", &encoded(&fields)]),
            id: cluster.id,
            name: cluster.name.clone(),
            roots: cluster.roots.clone(),
            lists: vec![AnchorList {
                version: since,
                nodes: cluster.anchors.nodes.clone(),
            }],
            anchors: seats,
            removed: BTreeMap::new(),
            grown: false,
            wire: FIRST,
            recovery: Recovery::default(),
        })
    }

    /// The configuration after a recovery, with one anchor and one root. No quorum signs it, so it begins a new chain.
    pub(crate) fn recovered(&self, key: [u8; 32], root: Bytes, lost: Vec<Removal>) -> Self {
        let version = self.version.saturating_add(RECOVERY_GAP);
        let mut after = Self {
            version,
            digest: Digest::of(&[b"fabric recovery\0", &self.digest.0, &root]),
            roots: vec![root],
            anchors: vec![AnchorEntry {
                node: NodeId::of_key(&key),
                key,
                since: version,
            }],
            grown: false,
            ..self.clone()
        };
        after.recovery.version = version;
        after.recovery.lost.extend(lost.iter().map(|removal| removal.node));
        after
            .removed
            .extend(lost.into_iter().map(|removal| (removal.node, removal)));
        after.record_anchor_list();
        after
    }

    /// The version that the latest recovery made, or 0.
    pub(crate) fn recovered_at(&self) -> u64 {
        self.recovery.version
    }

    /// Whether an operator has removed the node, rather than a recovery.
    pub(crate) fn is_removed_for_good(&self, node: NodeId) -> bool {
        self.removed.contains_key(&node) && !self.recovery.lost.contains(&node)
    }

    /// The configuration's version.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Identifies this version and, through the hash chain, all earlier ones.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The anchors, ascending.
    #[must_use]
    pub fn anchors(&self) -> &[AnchorEntry] {
        &self.anchors
    }

    /// The entry of `node`, if it is an anchor.
    #[must_use]
    pub fn anchor(&self, node: NodeId) -> Option<&AnchorEntry> {
        self.anchors.iter().find(|anchor| anchor.node == node)
    }

    /// The quorum size: the number of signed accepts that a change needs.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.anchors.len() / 2 + 1
    }

    /// The removed nodes.
    #[must_use]
    pub fn removed(&self) -> &BTreeMap<NodeId, Removal> {
        &self.removed
    }

    /// The trusted roots (DER).
    #[must_use]
    pub fn roots(&self) -> &[Bytes] {
        &self.roots
    }

    /// The wire version that the cluster agreed on.
    #[must_use]
    pub fn wire(&self) -> u16 {
        self.wire
    }

    /// Restores the wire version, which is serialized separately.
    pub(crate) fn with_wire(self, wire: u16) -> Self {
        Self { wire, ..self }
    }

    /// Whether the anchor list has yet to reach its default size for the first time.
    #[must_use]
    pub fn wants_more_anchors(&self) -> bool {
        !self.grown && self.anchors.len() < DEFAULT_ANCHORS
    }

    /// Whether the retained anchor lists show an operator's choice: more anchors than the default, or a member that
    /// was dropped from the list.
    pub(crate) fn has_chosen_anchors(&self) -> bool {
        let mut lists = self.lists.iter().filter(|list| list.version >= self.recovery.version);
        let mut former = lists.clone().flat_map(|list| &list.nodes);
        lists.any(|list| list.nodes.len() > DEFAULT_ANCHORS)
            || former.any(|node| self.anchor(*node).is_none() && !self.removed.contains_key(node))
    }

    /// The retained anchor lists, the current one last.
    #[must_use]
    pub fn lists(&self) -> &[AnchorList] {
        &self.lists
    }

    /// Converts to the cluster record that the rest of the node uses.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        let mut lists = self.lists.iter().rev();
        let current = lists.next();
        let earlier = lists.map(|list| {
            let nodes = Vec::from_iter(list.nodes.iter().copied().filter(|id| !self.is_removed_for_good(*id)));
            PreviousAnchors {
                version: list.version,
                // If less than a quorum remains, all who remain must have signed. Two claims cannot both have that.
                majority: nodes.len().clamp(1, list.nodes.len() / 2 + 1),
                nodes,
            }
        });
        Cluster {
            id: self.id,
            name: self.name.clone(),
            roots: self.roots.clone(),
            anchors: Anchors {
                version: current.map_or(self.version, |list| list.version),
                nodes: self.anchors.iter().map(|anchor| anchor.node).collect(),
                earlier: earlier.collect(),
            },
        }
    }

    /// Builds the change that applies `act` to this version.
    #[must_use]
    pub fn next_change(&self, act: ConfigAction) -> ConfigChange {
        ConfigChange {
            cluster: self.id,
            version: self.version.saturating_add(1),
            previous: self.digest,
            act,
        }
    }

    /// Returns the configuration after `change`, without checking signatures.
    pub fn apply(&self, change: &ConfigChange) -> Result<Self, InvalidChange> {
        let next = self.version.checked_add(1) == Some(change.version);
        if change.cluster != self.id || !next || change.previous != self.digest {
            return Err(InvalidChange::NotNext);
        }
        let mut after = self.clone();
        (after.version, after.digest) = (change.version, change.digest());
        match &change.act {
            ConfigAction::AddAnchor(key) => after.add_anchor(*key)?,
            ConfigAction::DropAnchor(node) => {
                after.drop_anchor(*node)?;
                after.grown = true;
            }
            ConfigAction::Remove(removal) => after.remove(removal)?,
            ConfigAction::AddRoot(root) => after.roots.push(root.clone()),
            ConfigAction::DropRoot(digest) => after.roots.retain(|root| root_digest(root) != *digest),
            ConfigAction::RaiseWire(version) => after.raise_wire(*version)?,
            ConfigAction::Readmit(node) => {
                after.recovery.lost.take(node).ok_or(InvalidChange::Removed(*node))?;
                after.removed.remove(node);
            }
        }
        after.check_roots(self, &change.act)?;
        Ok(after)
    }

    /// Returns the configuration after a change, verifying that a quorum of this version's anchors signed it.
    pub fn verify_and_apply(&self, decided: &DecidedChange) -> Result<Self, InvalidChange> {
        let after = self.apply(&decided.decree)?;
        let message = payload(decided.ballot, &decided.decree);
        // Each anchor signs once, so any further signatures can be ignored.
        let accepts = decided.seals.iter().take(ANCHORS_MAX);
        let valid: BTreeSet<_> = accepts
            .filter(|accept| self.verify_signature(accept, &message))
            .map(|accept| accept.anchor)
            .collect();
        if valid.len() < self.majority() {
            return Err(InvalidChange::Seals(valid.len(), self.majority()));
        }
        Ok(after)
    }

    /// Whether `accept` is a current anchor's valid signature over this ballot and change.
    #[must_use]
    pub fn is_valid_accept(&self, accept: &SignedAccept, ballot: super::Ballot, change: &ConfigChange) -> bool {
        self.verify_signature(accept, &payload(ballot, change))
    }

    fn verify_signature(&self, accept: &SignedAccept, message: &[u8]) -> bool {
        let signature = accept.signature.as_slice().try_into();
        let key = self
            .anchor(accept.anchor)
            .and_then(|anchor| VerifyingKey::from_bytes(&anchor.key).ok());
        match (key, signature) {
            (Some(key), Ok(signature)) => signed::check(&key, CONTEXT, message, signature),
            _ => false,
        }
    }

    fn add_anchor(&mut self, key: [u8; 32]) -> Result<(), InvalidChange> {
        let node = NodeId::of_key(&key);
        VerifyingKey::from_bytes(&key).map_err(|_| InvalidChange::Key)?;
        if self.removed.contains_key(&node) {
            return Err(InvalidChange::Removed(node));
        }
        let Err(place) = self.anchors.binary_search_by_key(&node, |anchor| anchor.node) else {
            return Err(InvalidChange::AnchorAlready(node));
        };
        if self.anchors.len() >= ANCHORS_MAX {
            return Err(InvalidChange::TooManyAnchors);
        }
        let since = self.version;
        self.anchors.insert(place, AnchorEntry { node, key, since });
        self.grown |= self.anchors.len() >= DEFAULT_ANCHORS;
        self.record_anchor_list();
        Ok(())
    }

    fn drop_anchor(&mut self, node: NodeId) -> Result<(), InvalidChange> {
        if self.anchor(node).is_none() {
            return Err(InvalidChange::NoAnchor(node));
        }
        if self.anchors.len() == 1 {
            return Err(InvalidChange::LastAnchor(node));
        }
        self.anchors.retain(|anchor| anchor.node != node);
        self.record_anchor_list();
        Ok(())
    }

    fn remove(&mut self, removal: &Removal) -> Result<(), InvalidChange> {
        if self.removed.contains_key(&removal.node) {
            return Err(InvalidChange::Removed(removal.node));
        }
        if NodeId::of_key(&removal.key) != removal.node || VerifyingKey::from_bytes(&removal.key).is_err() {
            return Err(InvalidChange::Key);
        }
        if self.anchor(removal.node).is_some() {
            self.drop_anchor(removal.node)?;
        }
        self.removed.insert(removal.node, removal.clone());
        Ok(())
    }

    fn raise_wire(&mut self, version: u16) -> Result<(), InvalidChange> {
        if self.wire.checked_add(1) != Some(version) {
            return Err(InvalidChange::Wire(self.wire, version));
        }
        self.wire = version;
        Ok(())
    }

    fn record_anchor_list(&mut self) {
        self.lists.push(AnchorList {
            version: self.version,
            nodes: self.anchors.iter().map(|anchor| anchor.node).collect(),
        });
        if self.lists.len() > LISTS_MAX {
            self.lists.remove(0);
        }
    }

    fn check_roots(&self, before: &Self, act: &ConfigAction) -> Result<(), InvalidChange> {
        let about_roots = matches!(act, ConfigAction::AddRoot(_) | ConfigAction::DropRoot(_));
        let distinct: BTreeSet<_> = self.roots.iter().collect();
        let sizes = self.roots.iter().all(|root| (1..=ROOT_BYTES_MAX).contains(&root.len()));
        let good = (1..=ROOTS_MAX).contains(&self.roots.len()) && distinct.len() == self.roots.len() && sizes;
        if about_roots && (!good || self.roots == before.roots) {
            return Err(InvalidChange::Roots);
        }
        Ok(())
    }
}

/// The digest that identifies a root certificate.
#[must_use]
pub fn root_digest(root: &[u8]) -> Digest {
    Digest::of(&[root])
}
