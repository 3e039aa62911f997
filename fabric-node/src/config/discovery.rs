//! The `[discovery]` and `[store]` sections, which configure etcd clients. This module checks which keys may be combined. The
//! files that they name are read on each use instead, so that they can be replaced while the node runs.

use std::path::PathBuf;

use axum::http::Uri;
use serde::Deserialize;

/// `[discovery]` or `[store]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Discovery {
    /// The servers of one etcd cluster. Discovery is off if the list is empty.
    #[serde(deserialize_with = "super::spelling::list")]
    pub etcd: Vec<Server>,
    /// The prefix of the etcd keys.
    pub prefix: String,
    /// The root certificates (PEM) for verifying the servers.
    pub ca_file: Option<PathBuf>,
    /// This client's certificate (PEM).
    pub certificate_file: Option<PathBuf>,
    /// The client certificate's private key (PEM).
    pub key_file: Option<PathBuf>,
    /// The etcd user name.
    pub user: Option<String>,
    /// The file with the user's password.
    pub password_file: Option<PathBuf>,
}

impl Default for Discovery {
    fn default() -> Self {
        Self {
            etcd: Vec::new(),
            prefix: "/fabric".to_owned(),
            ca_file: None,
            certificate_file: None,
            key_file: None,
            user: None,
            password_file: None,
        }
    }
}

/// `http://HOST:PORT` or `https://HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Server {
    url: String,
    is_https: bool,
}

impl Server {
    /// The URL as configured.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }
}

/// The error for a string that is not a valid [`Server`] URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not the address of an etcd server; write https://192.0.2.10:2379")]
pub struct ServerError;

impl TryFrom<String> for Server {
    type Error = ServerError;

    fn try_from(url: String) -> Result<Self, ServerError> {
        let read: Uri = url.parse().map_err(|_| ServerError)?;
        let is_https = match read.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(ServerError),
        };
        // Refuse credentials in the URL, because they would be logged.
        let bare = read.authority().is_some_and(|host| !host.as_str().contains('@'));
        let whole = matches!(read.path(), "" | "/") && read.query().is_none();
        if bare && whole {
            Ok(Self { url, is_https })
        } else {
            Err(ServerError)
        }
    }
}

/// The validated settings of the etcd client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Etcd {
    /// The servers; never empty.
    pub servers: Vec<Server>,
    /// The key prefix, without a trailing `/`.
    pub prefix: String,
    /// The TLS files; `None` with `http`.
    pub tls: Option<Tls>,
    /// The user name and the password file.
    pub login: Option<(String, PathBuf)>,
}

/// The files of a TLS client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// The root certificates.
    pub ca: PathBuf,
    /// Certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// An invalid combination of `[discovery]` keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    /// Some servers use `http` and others `https`.
    #[error("discovery.etcd has servers with http and with https: write all of them alike")]
    Mixed,
    /// The servers use `https`, but there are no roots to verify them.
    #[error("discovery.etcd has servers with https: set discovery.ca_file to their root certificates")]
    NoCa,
    /// With `http`, certificates would be ignored and a password sent in clear text.
    #[error("discovery.etcd has servers with http: certificates and a user's password are for https only")]
    Open,
    /// Only one of the certificate and the key is set.
    #[error("discovery.certificate_file and discovery.key_file go together: set both or none")]
    HalfIdentity,
    /// Only one of the user and the password file is set.
    #[error("discovery.user and discovery.password_file go together: set both or none")]
    HalfLogin,
}

impl Discovery {
    /// Validates the section. Returns `None` if no server is configured.
    pub fn etcd(&self) -> Result<Option<Etcd>, DiscoveryError> {
        let identity = both(&self.certificate_file, &self.key_file, DiscoveryError::HalfIdentity)?;
        let login = both(&self.user, &self.password_file, DiscoveryError::HalfLogin)?;
        let https = self.etcd.iter().filter(|server| server.is_https).count();
        let tls = match (https, &self.ca_file) {
            _ if self.etcd.is_empty() => return Ok(None),
            (0, None) if identity.is_none() && login.is_none() => None,
            (0, _) => return Err(DiscoveryError::Open),
            (some, _) if some < self.etcd.len() => return Err(DiscoveryError::Mixed),
            (_, None) => return Err(DiscoveryError::NoCa),
            (_, Some(ca)) => Some(Tls {
                ca: ca.clone(),
                identity,
            }),
        };
        Ok(Some(Etcd {
            servers: self.etcd.clone(),
            prefix: self.prefix.trim_end_matches('/').to_owned(),
            tls,
            login,
        }))
    }
}

/// Pairs two options, failing with `half` if only one is set.
fn both<A: Clone, B: Clone>(
    a: &Option<A>,
    b: &Option<B>,
    half: DiscoveryError,
) -> Result<Option<(A, B)>, DiscoveryError> {
    match (a, b) {
        (Some(a), Some(b)) => Ok(Some((a.clone(), b.clone()))),
        (None, None) => Ok(None),
        (Some(_), None) | (None, Some(_)) => Err(half),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etcd(keys: &str) -> Result<Option<Etcd>, DiscoveryError> {
        let discovery: Discovery = toml::from_str(keys).expect("valid");
        discovery.etcd()
    }

    #[test]
    fn invalid_key_combinations_are_refused() {
        const HTTPS: &str = "etcd = [\"https://192.0.2.1:2379\", \"https://[2001:db8::1]:2379/\"]\n";
        const HTTP: &str = "etcd = [\"http://etcd.example:2379\"]\n";
        let cases = [
            (HTTPS, "", Err(DiscoveryError::NoCa)),
            (HTTPS, "ca_file = \"a\"", Ok(true)),
            (
                HTTPS,
                "ca_file = \"a\"\nkey_file = \"k\"",
                Err(DiscoveryError::HalfIdentity),
            ),
            (HTTPS, "ca_file = \"a\"\nuser = \"u\"", Err(DiscoveryError::HalfLogin)),
            (HTTP, "", Ok(true)),
            (HTTP, "ca_file = \"a\"", Err(DiscoveryError::Open)),
            (HTTP, "user = \"u\"\npassword_file = \"p\"", Err(DiscoveryError::Open)),
            ("", "ca_file = \"a\"", Ok(false)),
            (
                "etcd = [\"http://a\", \"https://b\"]\n",
                "ca_file = \"a\"",
                Err(DiscoveryError::Mixed),
            ),
        ];
        for (servers, rest, wanted) in cases {
            let found = etcd(&format!("{servers}{rest}")).map(|found| found.is_some());
            assert_eq!(found, wanted, "{servers}{rest}");
        }
    }

    #[test]
    fn malformed_server_urls_are_refused() {
        for wrong in [
            "192.0.2.1:2379",
            "ftp://a",
            "https://u:p@a:1",
            "https://a/x",
            "https://a?b",
            "",
        ] {
            assert_eq!(Server::try_from(wrong.to_owned()), Err(ServerError), "{wrong}");
        }
    }
}
