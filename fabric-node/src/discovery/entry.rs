//! A node's entry in etcd: the key `PREFIX/CLUSTER-ID/peers/NODE-ID`, with the node's addresses as JSON.
//!
//! ```text
//! /fabric/db2dd8506ca10a44d4a6bdca5d2eba64/peers/g5qyputdffj5   {"addresses":["192.0.2.1:7790"]}
//! ```

use std::net::SocketAddr;

use membership::id::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

/// Further addresses of a node are ignored.
const ADDRESSES_MAX: usize = 4;
/// Size limit of a value, in bytes.
const VALUE_MAX: usize = 1024;

/// The key prefix of one cluster's entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyPrefix(String);

/// The JSON value. Unknown fields are ignored, so that later versions can add some.
#[derive(Serialize, Deserialize)]
struct Entry {
    addresses: Vec<SocketAddr>,
}

impl KeyPrefix {
    pub(super) fn new(prefix: &str, cluster: ClusterId) -> Self {
        Self(format!("{prefix}/{cluster}/peers/"))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// A node's key.
    pub(super) fn key(&self, node: NodeId) -> String {
        format!("{}{node}", self.0)
    }

    /// Strips the prefix from a key.
    pub(super) fn strip<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(self.0.as_bytes())
    }
}

/// Encodes a node's addresses.
pub(super) fn encode(addresses: &[SocketAddr]) -> String {
    let addresses = addresses.iter().take(ADDRESSES_MAX).copied().collect();
    // Serializing addresses cannot fail.
    serde_json::to_string(&Entry { addresses }).unwrap_or_default()
}

/// Decodes a value into its dialable addresses.
pub(super) fn decode(value: &[u8]) -> Result<Vec<SocketAddr>, &'static str> {
    if value.len() > VALUE_MAX {
        return Err("it is too long");
    }
    let entry: Entry = serde_json::from_slice(value).map_err(|_| "it has no valid addresses")?;
    let dialable = entry.addresses.into_iter().filter(dialable);
    let addresses: Vec<_> = dialable.take(ADDRESSES_MAX).collect();
    if addresses.is_empty() {
        return Err("it has no usable address");
    }
    Ok(addresses)
}

/// Whether a peer could have this address. Loopback is excluded: it would only reach other services on this host.
fn dialable(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let broadcast = matches!(ip, std::net::IpAddr::V4(ip) if ip.is_broadcast());
    !(ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() || broadcast || address.port() == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_and_unknown_fields_are_ignored() {
        let own: Vec<SocketAddr> = (1..=6).map(|n| SocketAddr::from(([192, 0, 2, n], 7790))).collect();
        let value = encode(&own);
        assert!(value.starts_with("{\"addresses\":[\"192.0.2.1:7790\","), "{value}");
        assert_eq!(decode(value.as_bytes()), Ok(own[..ADDRESSES_MAX].to_vec()));
        let later = r#"{"addresses":["[2001:db8::1]:1"],"site":"b"}"#;
        assert_eq!(
            decode(later.as_bytes()),
            Ok(vec!["[2001:db8::1]:1".parse().expect("an address")])
        );
    }

    #[test]
    fn malformed_or_undialable_values_are_rejected() {
        let long = format!(r#"{{"addresses":["192.0.2.1:1"],"x":"{}"}}"#, "x".repeat(VALUE_MAX));
        for wrong in [
            "",
            "192.0.2.1:7790",
            "{}",
            r#"{"addresses":[]}"#,
            r#"{"addresses":["host:1"]}"#,
            r#"{"addresses":["0.0.0.0:1","224.0.0.1:1","[ff02::1]:1","127.0.0.1:1","[::1]:1","192.0.2.1:0"]}"#,
            r#"{"addresses":["[::ffff:127.0.0.1]:1","255.255.255.255:1"]}"#,
            &long,
        ] {
            assert!(decode(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
