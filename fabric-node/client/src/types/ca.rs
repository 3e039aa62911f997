//! The JSON types for the certificate authority.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /v1/ca`. It holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ca {
    /// The trusted roots, oldest first. There is one, or two during a rotation.
    pub roots: Vec<CaRoot>,
    /// How many nodes the cluster has.
    pub nodes: usize,
    /// The names of the nodes that have no certificate from the issuing root.
    pub pending: Vec<String>,
}

/// A trusted root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CaRoot {
    /// SHA-256 of the certificate, as `openssl x509 -fingerprint -sha256` shows it.
    pub fingerprint: String,
    /// The start of its validity (RFC 3339).
    pub not_before: String,
    /// The end of its validity (RFC 3339).
    pub not_after: String,
    /// How many nodes have a certificate from this root.
    pub certificates: usize,
    /// Whether this root issues new certificates.
    pub issues: bool,
    /// Whether the responding node holds its private key.
    pub key_here: bool,
    /// The certificate as PEM.
    pub pem: String,
}

/// A step of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CaStep {
    /// Trust a new root as well, and issue certificates from it to all nodes.
    Begin,
    /// Stop trusting the old root.
    Finish,
    /// Stop trusting the new root.
    Cancel,
}

/// `POST /v1/ca/rotate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CaRotate {
    /// The step to perform.
    pub step: CaStep,
    /// Finish even if some nodes have no certificate from the new root.
    #[serde(default)]
    pub force: bool,
}
