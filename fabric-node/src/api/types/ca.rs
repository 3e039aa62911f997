//! The JSON types for the certificate authority.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /v1/ca`. It holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ca {
    /// The roots that are trusted, the former one first: one, or two while one takes the place of the other.
    pub roots: Vec<CaRoot>,
    /// How many nodes the cluster has.
    pub nodes: usize,
    /// Names of the nodes that have no certificate of the root that issues.
    pub pending: Vec<String>,
}

/// A trusted root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CaRoot {
    /// SHA-256 of the certificate, as `openssl x509 -fingerprint -sha256` shows it.
    pub fingerprint: String,
    /// From when it is good (RFC 3339).
    pub not_before: String,
    /// Until when it is good (RFC 3339).
    pub not_after: String,
    /// How many nodes have a certificate of it.
    pub certificates: usize,
    /// Whether certificates are made with it.
    pub issues: bool,
    /// Whether its key lies on the node that answers.
    pub key_here: bool,
    /// The certificate.
    pub pem: String,
}

/// What is done about the roots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CaStep {
    /// Trust another one as well, and give all nodes certificates of it.
    Begin,
    /// Trust the former one no more.
    Finish,
    /// Trust the latter one no more.
    Cancel,
}

/// `POST /v1/ca/rotate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CaRotate {
    /// Which step.
    pub step: CaStep,
    /// Finish even if nodes have no certificate of the latter root.
    #[serde(default)]
    pub force: bool,
}
