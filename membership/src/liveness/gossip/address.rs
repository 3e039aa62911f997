//! The synthetic address that identifies a node to chitchat: a unique local IPv6 address (RFC 4193) derived from the
//! node ID, so that it does not change when the node moves. No packet is ever sent to it.
//!
//! ```text
//!  fd66:6162:7269:6300 | 60 bits of the id, high bits zero
//! ```

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::id::NodeId;

const PREFIX: u64 = 0xfd66_6162_7269_6300;
const PORT: u16 = 1;
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
/// Characters of a node id, five bits each.
const CHARACTERS: u32 = 12;

/// The address of a node.
pub(crate) fn of(node: NodeId) -> SocketAddr {
    let digit = |c: u8| ALPHABET.iter().position(|letter| *letter == c).unwrap_or_default() as u128;
    let bits = node.as_str().bytes().fold(0, |bits, c| bits << 5 | digit(c));
    SocketAddr::new(IpAddr::V6(Ipv6Addr::from_bits(u128::from(PREFIX) << 64 | bits)), PORT)
}

/// The node with this address, or `None` if it is not a synthetic address.
pub(crate) fn node(address: SocketAddr) -> Option<NodeId> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    let bits = ip.to_bits();
    let letter = |n: u32| {
        ALPHABET
            .get((bits >> (5 * n)) as usize & 0x1f)
            .map(|letter| char::from(*letter))
    };
    let text: Option<String> = (0..CHARACTERS).rev().map(letter).collect();
    let node = text?.parse().ok()?;
    (of(node) == address).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips_to_node_id() {
        for seed in 0..=255 {
            let id = NodeId::of_key(&[seed; 32]);
            assert_eq!(node(of(id)), Some(id));
        }
        assert_eq!(
            of("aaaaaaaaaaab".parse().unwrap()).to_string(),
            "[fd66:6162:7269:6300::1]:1"
        );
    }

    #[test]
    fn other_addresses_map_to_no_node() {
        for text in [
            "192.0.2.1:1",
            "[fd66:6162:7269:6300::1]:2",
            "[2001:db8::1]:1",
            "[fd66:6162:7269:6300:f000::1]:1",
        ] {
            assert_eq!(node(text.parse().unwrap()), None, "{text}");
        }
    }
}
