//! Parses the address of the API.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use hyper::Uri;

/// TCP port of the API over TLS.
pub const API_PORT: u16 = 7791;
/// The default unix socket of the API.
pub const DEFAULT_SOCKET: &str = "/run/fabric/api.sock";

/// The address of the API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Api {
    /// A unix socket of this host.
    Unix(PathBuf),
    /// A node's API over TLS.
    Https {
        /// Name or address, without brackets.
        host: String,
        /// TCP port.
        port: u16,
    },
    /// Several nodes of one cluster, in order of preference. As text, these are `https` URLs separated by commas.
    Any(Vec<Self>),
}

impl Default for Api {
    fn default() -> Self {
        Self::Unix(PathBuf::from(DEFAULT_SOCKET))
    }
}

impl fmt::Display for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Https { host, port } if host.contains(':') => write!(f, "https://[{host}]:{port}"),
            Self::Https { host, port } => write!(f, "https://{host}:{port}"),
            Self::Any(nodes) => f.write_str(&Vec::from_iter(nodes.iter().map(Self::to_string)).join(",")),
        }
    }
}

impl FromStr for Api {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "write unix:PATH, as unix:/run/fabric/api.sock, or https://HOST[:PORT][,https://…]".to_owned();
        match text.strip_prefix("unix:") {
            Some(path) if !path.is_empty() => Ok(Self::Unix(PathBuf::from(path))),
            Some(_) => Err(wrong()),
            None if text.starts_with('/') => Ok(Self::Unix(text.into())),
            None if text.contains(',') => {
                let nodes = text.split_terminator(',').map(|url| https(url.trim()));
                nodes.collect::<Option<_>>().map(Self::Any).ok_or_else(wrong)
            }
            None => https(text).ok_or_else(wrong),
        }
    }
}

/// Parses `https://HOST[:PORT]`, refusing credentials, paths and queries.
fn https(text: &str) -> Option<Api> {
    let uri: Uri = text.parse().ok()?;
    let (authority, bare) = (uri.authority()?, uri.path_and_query().is_none_or(|path| path == "/"));
    if uri.scheme_str() != Some("https") || !bare || authority.as_str().contains('@') {
        return None;
    }
    let port = match authority.as_str().strip_prefix(authority.host())? {
        "" => API_PORT,
        port => port.strip_prefix(':')?.parse().ok()?,
    };
    let host = authority
        .host()
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    (!host.is_empty() && port != 0).then_some(Api::Https { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_address_parses_and_displays() {
        for (text, shown) in [
            ("unix:/a", "unix:/a"),
            ("unix:/a,b", "unix:/a,b"),
            ("https://h1/, https://[::1]:1,", "https://h1:7791,https://[::1]:1"),
            ("https://h1:1", "https://h1:1"),
            ("https://h1", "https://h1:7791"),
            ("https://h1.example/", "https://h1.example:7791"),
            ("https://192.0.2.1:443", "https://192.0.2.1:443"),
            ("https://[2001:db8::1]", "https://[2001:db8::1]:7791"),
            ("https://[2001:db8::1]:1", "https://[2001:db8::1]:1"),
        ] {
            assert_eq!(
                text.parse::<Api>().map(|api| api.to_string()),
                Ok(shown.to_owned()),
                "{text}"
            );
        }
        for text in [
            "",
            "unix:",
            "h1",
            ",",
            "https://h1,h2",
            "https://h1,unix:/a",
            "http://h1",
            "https://",
            "https://h1:0",
            "https://h1:99999",
            "https://h1:x",
            "https://a@h1",
            "https://h1/v1",
            "https://h1?a",
            "https://2001:db8::1",
        ] {
            assert!(text.parse::<Api>().is_err(), "{text}");
        }
    }
}
