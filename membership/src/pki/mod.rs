//! The cluster's PKI: an Ed25519 CA created by `init`, whose key is stored only on anchors; one leaf certificate per
//! node, which binds its key to a node and cluster ID; and short-lived certificates for API users. Callers supply the
//! time and do the file I/O.
//!
//! A node's certificate is identified by its only URI, `spiffe://<cluster>/node/<node>` (X509-SVID). It also carries
//! the DNS names `<node>.<cluster>.fabric.internal` and `peer.<cluster>.fabric.internal`, because TLS libraries check
//! only those. A user's certificate carries only the URI `spiffe://<cluster>/user/<name>` and cannot authenticate a
//! server. Neither kind is accepted as the other.

mod authority;
pub mod identity;
mod leaf;
mod pinned;
pub mod request;
mod roots;
pub mod tls;
mod user;

pub(crate) use authority::BACKDATE;
pub use authority::{Authority, LEAF_LIFETIME, USER_LIFETIME_MAX};
pub use leaf::{Leaf, root_key, root_validity};
pub(crate) use pinned::PinnedKeyVerifier;
pub use roots::Roots;
pub use user::{Role, User};

use ed25519_dalek::pkcs8::spki::der::pem::{self, LineEnding};
use sha2::{Digest as _, Sha256};

pub use crate::compat::pki::*;
use crate::id::{ClusterId, NodeId};

/// Why a certificate was rejected or could not be issued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// Not a certificate, or one with parts we do not use.
    #[error("not a certificate of a node: {0}")]
    Malformed(&'static str),
    /// The certificate does not identify an API user.
    #[error("not a certificate of an API user: {0}")]
    NotUser(&'static str),
    /// It does not chain to a root of this cluster, or is outside its validity period.
    #[error("the certificate is not valid here: {0}")]
    Untrusted(String),
    /// It belongs to another cluster.
    #[error("the certificate belongs to cluster {0}")]
    OtherCluster(ClusterId),
    /// Its node ID is not the hash of its key.
    #[error("the certificate names node {named}, but its key belongs to node {actual}")]
    NotItsKey {
        /// The ID in the URI.
        named: NodeId,
        /// The ID derived from the key.
        actual: NodeId,
    },
    /// A certificate request is malformed, or was not signed with its own key.
    #[error("not a signed request for a certificate of an Ed25519 key (PKCS #10): {0}")]
    Request(String),
    /// The lifetime requested for a user's certificate is zero or above the maximum.
    #[error("a user certificate's lifetime must be between 1 s and {} days, or a year for a monitor", USER_LIFETIME_MAX.as_secs() / 86_400)]
    Life,
    /// The certificate could not be generated.
    #[error("the certificate could not be made: {0}")]
    Issue(String),
}

/// The TLS server name used to connect to a specific node.
#[must_use]
pub fn dns_name(node: NodeId, cluster: ClusterId) -> String {
    format!("{node}.{cluster}.fabric.internal")
}

/// The TLS server name that every node's certificate in a cluster includes.
#[must_use]
pub fn any_peer_name(cluster: ClusterId) -> String {
    format!("peer.{cluster}.fabric.internal")
}

fn spiffe_uri(node: NodeId, cluster: ClusterId) -> String {
    format!("spiffe://{cluster}/node/{node}")
}

/// A certificate (DER) as PEM (RFC 7468 section 5).
pub fn to_pem(der: &[u8]) -> Result<String, PkiError> {
    encode_pem("CERTIFICATE", der)
}

/// The SHA-256 fingerprint of a certificate (DER), as colon-separated hexadecimal bytes.
#[must_use]
pub fn fingerprint(der: &[u8]) -> String {
    let pairs: Vec<String> = Sha256::digest(der).iter().map(|byte| format!("{byte:02X}")).collect();
    pairs.join(":")
}

fn encode_pem(label: &str, der: &[u8]) -> Result<String, PkiError> {
    pem::encode_string(label, LineEnding::LF, der).map_err(|error| PkiError::Issue(error.to_string()))
}
