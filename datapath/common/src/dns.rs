//! The maps behind rules by DNS name. Both are tries with full-length keys, which take no memory while they are empty.

use crate::Address;

/// The capacity of `DNS_ANSWERS`.
pub const ANSWERS_MAX: u32 = 262_144;
/// The prefix length of every key.
pub const KEY_BITS: u32 = 8 * size_of::<DnsKey>() as u32;

layouts! {
    /// Key of `DNS_GRANTS` and `DNS_ANSWERS`.
    DnsKey {
        /// The endpoint that has looked up the address.
        endpoint: u32,
        /// The address in the answer.
        address: Address,
        /// In a grant, the hash of a rule's list of names. In an answer, a number that makes the key unique.
        id: [u32; 2],
    }

    /// Value of `DNS_ANSWERS`.
    StoredAnswer {
        /// The endpoint's domain.
        domain: u32,
        /// In seconds of the conntrack clock.
        expires: u32,
        /// The name in the question, padded with zeros.
        name: [u8; 256],
    }
}
