//! The metadata service: its settings in a Network, and what it tells an Endpoint.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use http::{HeaderName, HeaderValue, Uri};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::object::bounded::Bounded;

/// Where cloud images look for the service.
const DEFAULT_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
];

/// An HTTP service from which cloud images read their host name, SSH keys and user data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MetadataService {
    /// Whether to answer requests. A manifest may omit it, which means true.
    pub enabled: bool,
    /// An address outside the network's subnets; 169.254.169.254 and fe80::a9fe:a9fe if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
    /// An HTTP or HTTPS server that answers in place of the host. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub proxy: Option<ProxyUrl>,
}

impl MetadataService {
    #[must_use]
    pub fn addresses(&self) -> &[IpAddr] {
        match &self.address {
            Some(address) => std::slice::from_ref(address),
            None => &DEFAULT_ADDRESSES,
        }
    }
}

/// What the metadata service tells an endpoint.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct InstanceMetadata {
    /// Public keys for the image's default user, as in `authorized_keys`.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub ssh_keys: Bounded<SshKey, 32>,
    /// A cloud-config document or a script.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user_data: String,
    /// Headers that identify the endpoint to the network's `metadata.proxy`. Only an admin may change them.
    #[serde(default, skip_serializing_if = "ProxyHeaders::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub proxy_headers: ProxyHeaders,
}

/// Shows no content, because user data and headers may hold secrets.
impl fmt::Debug for InstanceMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceMetadata").finish_non_exhaustive()
    }
}

/// Why a metadata setting is invalid. The messages do not repeat the value, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error("expected a URL such as http://192.0.2.10:8775, without a user, a query or a fragment")]
    Url,
    #[error("expected one public key on one line, such as \"ssh-ed25519 AAAA… user@host\"")]
    SshKey,
    #[error("{0:?} is not a header that can be set, or its value is not printable ASCII")]
    Header(String),
}

/// An absolute HTTP or HTTPS URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ProxyUrl(Uri);

impl ProxyUrl {
    #[must_use]
    pub fn uri(&self) -> &Uri {
        &self.0
    }
}

impl TryFrom<String> for ProxyUrl {
    type Error = MetadataError;

    fn try_from(given: String) -> Result<Self, MetadataError> {
        let is_usable = |uri: &Uri| {
            let (Some("http" | "https"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
                return false;
            };
            let has_valid_port = authority.port_u16().is_some_and(|port| port != 0);
            !authority.host().is_empty() && (has_valid_port || authority == authority.host())
        };
        let uri = given.parse().ok().filter(|_| !given.contains(['@', '?', '#']));
        uri.filter(is_usable).map(Self).ok_or(MetadataError::Url)
    }
}

impl From<ProxyUrl> for String {
    fn from(url: ProxyUrl) -> Self {
        url.0.to_string()
    }
}

/// A line of `authorized_keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct SshKey(String);

impl SshKey {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for SshKey {
    type Error = MetadataError;

    fn try_from(given: String) -> Result<Self, MetadataError> {
        let line = given.trim();
        // The Base64 of a key starts with the 32-bit length of its type's name.
        let has_key = line.split(' ').skip(1).any(|word| word.starts_with("AAAA"));
        match has_key && !line.contains(char::is_control) {
            true => Ok(Self(line.to_owned())),
            false => Err(MetadataError::SshKey),
        }
    }
}

/// Valid HTTP headers that do not affect a message's framing.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>")]
pub struct ProxyHeaders(BTreeMap<String, String>);

impl ProxyHeaders {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        self.0.iter().filter_map(|(name, value)| header(name, value))
    }
}

impl fmt::Debug for ProxyHeaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl TryFrom<BTreeMap<String, String>> for ProxyHeaders {
    type Error = MetadataError;

    fn try_from(given: BTreeMap<String, String>) -> Result<Self, MetadataError> {
        match given.iter().find(|(name, value)| header(name, value).is_none()) {
            Some((name, _)) => Err(MetadataError::Header(name.clone())),
            None => Ok(Self(given)),
        }
    }
}

fn header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    let name = HeaderName::try_from(name).ok()?;
    let is_framing = matches!(
        name.as_str(),
        "connection" | "content-length" | "transfer-encoding" | "upgrade"
    );
    (!is_framing && value.is_ascii()).then_some((name, value.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_must_be_a_plain_http_url() {
        let parse = |text: &str| ProxyUrl::try_from(text.to_owned());
        for good in [
            "http://nova:8775",
            "https://[2001:db8::1]/metadata/",
            "HTTP://192.0.2.1",
        ] {
            assert!(parse(good).is_ok(), "{good}");
        }
        let bad = "nova:8775 /path ftp://nova http:// http://:80 http://nova:0 http://nova:99999 http://nova:x \
                   http://user:secret@nova http://nova/?a http://nova/#a";
        for bad in bad.split_whitespace() {
            assert_eq!(parse(bad), Err(MetadataError::Url), "{bad}");
        }
    }

    #[test]
    fn ssh_key_is_one_public_key() {
        let parse = |text: &str| SshKey::try_from(text.to_owned());
        assert_eq!(parse("ssh-rsa AAAAB3 a@b\n").unwrap().as_str(), "ssh-rsa AAAAB3 a@b");
        assert!(parse("no-pty,from=\"10.0.0.1\" ssh-ed25519 AAAAC3").is_ok());
        let private = "-----BEGIN OPENSSH PRIVATE KEY-----\nb3Bl\n AAAA";
        for bad in ["", "~/.ssh/id_rsa.pub", "ssh-rsa AAAAB3\nssh-rsa AAAAB4", private] {
            assert_eq!(parse(bad), Err(MetadataError::SshKey), "{bad}");
        }
    }

    #[test]
    fn headers_cannot_change_the_framing() {
        assert!(header("X-Instance-ID", "1").is_some());
        for (name, value) in [("Content-Length", "0"), ("a b", "c"), ("a", "b\r\nc: d"), ("a", "é")] {
            assert!(header(name, value).is_none(), "{name}");
        }
    }
}
