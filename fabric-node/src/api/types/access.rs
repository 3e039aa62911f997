//! Who may join and who may call: tokens and users' certificates.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/tokens`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TokenRequest {
    /// How many nodes can join with it.
    #[schema(minimum = 1, maximum = 800)]
    pub uses: u32,
    /// Its life in seconds.
    #[schema(minimum = 1, maximum = 2_592_000)]
    pub ttl_s: u64,
}

impl Default for TokenRequest {
    fn default() -> Self {
        Self { uses: 1, ttl_s: 3600 }
    }
}

/// `POST /v1/users`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// Who shall be recorded as the author of what is done with the certificate.
    #[schema(pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
    pub name: String,
    /// A certificate request for an Ed25519 key (PKCS #10 as PEM). Of what it says only the key counts.
    pub request: String,
    /// The certificate's life in seconds; at most 90 days.
    #[schema(minimum = 1, maximum = 7_776_000, default = 86_400)]
    #[serde(default = "default_user_ttl")]
    pub ttl_s: u64,
    /// `admin` if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<UserRole>,
    /// The domains of an editor or viewer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(default)]
    pub domains: Vec<String>,
}

fn default_user_ttl() -> u64 {
    UserRequest::default().ttl_s
}

impl Default for UserRequest {
    fn default() -> Self {
        Self {
            name: String::new(),
            request: String::new(),
            ttl_s: 86_400,
            role: None,
            domains: Vec::new(),
        }
    }
}

/// A certificate with which its holder may use the API of every node over TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserCertificate {
    /// Whose it is.
    pub name: String,
    /// Until when it is good (RFC 3339).
    pub not_after: String,
    /// The certificate as PEM.
    pub certificate: String,
    /// The roots of the cluster as PEM: nodes show certificates that chain to them.
    pub roots: String,
}

/// A join token. It is a secret: who has it can join.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// The text for `fabric-node join`.
    pub token: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(…)")
    }
}

/// What a user may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    /// Everything
    Admin,
    /// Read and change the named domains, except what affects hosts or the outside
    Editor,
    /// Read the named domains
    Viewer,
}

/// A valid user certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserInfo {
    /// The user.
    pub name: String,
    /// Its role.
    pub role: UserRole,
    /// The domains of an editor or viewer.
    pub domains: Vec<String>,
    /// When it expires (RFC 3339).
    pub not_after: String,
}

/// `DELETE /v1/users/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserRevoked {
    /// The user.
    pub name: String,
    /// Nodes that do not know yet, or that the name had no listed certificate.
    pub warnings: Vec<String>,
}
