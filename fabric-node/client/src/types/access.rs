//! The JSON types for join tokens and user certificates.

use membership::pki::Role;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/tokens`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TokenRequest {
    /// How many nodes can join with it.
    #[schema(minimum = 1, maximum = 800)]
    pub uses: u32,
    /// The token's lifetime in seconds.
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
    /// The user name, which is recorded as the author of changes made with the certificate.
    #[schema(pattern = "^[A-Za-z0-9]([A-Za-z0-9._@-]{0,61}[A-Za-z0-9])?$")]
    pub name: String,
    /// A certificate signing request for an Ed25519 key (PKCS #10 as PEM). Only its public key is used.
    pub request: String,
    /// The certificate's lifetime in seconds; at most 90 days, or a year for a monitor.
    #[schema(minimum = 1, maximum = 31_622_400, default = 86_400)]
    #[serde(default = "default_user_ttl")]
    pub ttl_s: u64,
    /// If unset, a known user keeps the role and domains of its latest certificate, and a new one is an `admin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<UserRole>,
    /// The domains of an editor or viewer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(default)]
    pub domains: Vec<String>,
    /// Refuses a name that is unknown or revoked, instead of creating the user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renew: bool,
    /// Gives a known user's certificate the lifetime of the previous one, in place of `ttl_s`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_ttl: bool,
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
            renew: false,
            keep_ttl: false,
        }
    }
}

/// A certificate with which its holder may use the API of every node over TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserCertificate {
    /// The user name.
    pub name: String,
    /// The expiry time (RFC 3339).
    pub not_after: String,
    /// The certificate as PEM.
    pub certificate: String,
    /// The cluster's root certificates as PEM, for verifying the nodes.
    pub roots: String,
    /// Reports that a new user has become an admin by default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A join token. Keep it secret: anyone who has it can join the cluster.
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

/// A join token that can still be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenInfo {
    /// Identifies the token. It is not secret.
    pub id: String,
    /// How many more nodes it admits.
    pub uses_left: u32,
    /// When it expires (RFC 3339).
    pub expires: String,
}

/// What a user may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    /// Everything
    Admin,
    /// Read and change the named domains, except what affects hosts or the outside
    Editor,
    /// Read the named domains
    Viewer,
    /// Read only metrics and status
    Monitor,
}

impl std::fmt::Display for UserRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// `GET /v1/whoami`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Caller {
    /// The user of the certificate, or of the unix socket.
    pub name: String,
    /// Its role.
    pub role: UserRole,
    /// The domains of an editor or viewer.
    pub domains: Vec<String>,
}

impl UserRole {
    /// The role and domains of a certificate's restrictions.
    pub fn of(role: Option<&Role>) -> (Self, Vec<String>) {
        let Some(Role { edits, domains }) = role else {
            return (Self::Admin, Vec::new());
        };
        let role = if *edits {
            Self::Editor
        } else if domains.is_empty() {
            Self::Monitor
        } else {
            Self::Viewer
        };
        (role, domains.iter().map(ToString::to_string).collect())
    }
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
    /// Reports nodes that have not yet received the revocation, or that the user had no listed certificate.
    pub warnings: Vec<String>,
}
