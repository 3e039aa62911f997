//! The public keys of the members.
//!
//! A node's own record proves its key, so this is derived from the replica and never replicated itself.

use std::collections::BTreeMap;

use ed25519_dalek::VerifyingKey;

use super::node::{NODE_KIND, NodeRecord};
use super::signed::{self, SIGNATURE_LEN};
use super::{Fact, Key};
use crate::id::NodeId;

/// Key name of a node's record about itself.
pub const NODE_NAME: &str = "node";

/// Checks whether the cluster admitted a node.
pub trait Certify {
    /// Returns the Ed25519 public key in the record's certificate, or `None` if this cluster did not issue it. Must
    /// ignore the validity period, because a record outlives its certificate.
    fn public_key(&self, record: &NodeRecord) -> Option<[u8; 32]>;
}

/// Public keys of known nodes.
#[derive(Debug, Clone, Default)]
pub struct Keyring(BTreeMap<NodeId, VerifyingKey>);

impl Keyring {
    /// Adds a node's public key and returns its ID, or `None` if the bytes are not an Ed25519 key.
    pub fn insert(&mut self, public: &[u8; 32]) -> Option<NodeId> {
        let key = VerifyingKey::from_bytes(public).ok()?;
        let id = NodeId::of_key(public);
        self.0.insert(id, key);
        Some(id)
    }

    /// The key of a node.
    #[must_use]
    pub fn key(&self, node: NodeId) -> Option<&VerifyingKey> {
        self.0.get(&node)
    }

    /// Whether `node` signed `payload` under `context`. False for an unknown node.
    #[must_use]
    pub fn check(&self, node: NodeId, context: &str, payload: &[u8], signature: &[u8; SIGNATURE_LEN]) -> bool {
        self.key(node)
            .is_some_and(|key| signed::check(key, context, payload, signature))
    }

    /// The number of known nodes. Keys are never removed.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// The known nodes, in ascending order.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }
}

/// Decodes a fact of the system scope as its origin's node record, if it is one.
#[must_use]
pub fn node_record(fact: &Fact) -> Option<NodeRecord> {
    if fact.key != Key::new(NODE_KIND, NODE_NAME) {
        return None;
    }
    postcard::from_bytes(&fact.body.as_ref()?.bytes).ok()
}

/// Returns the origin's public key, if the fact is a node record with a valid certificate for that origin.
#[must_use]
pub fn certified_key(fact: &Fact, certify: &dyn Certify) -> Option<[u8; 32]> {
    let key = certify.public_key(&node_record(fact)?)?;
    (NodeId::of_key(&key) == fact.origin).then_some(key)
}
