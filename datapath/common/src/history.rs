//! The map in which connections wait for the daemon to add them to the traffic history.

use crate::Address;

layouts! {
    /// Key of `HISTORY`. Only a counter's value has a meaning.
    HistoryKey {
        /// The identities of the client and the server, as the policy saw them.
        identities: [u64; 2],
        /// The client, before SNAT.
        client: Address,
        /// The server, after DNAT.
        server: Address,
        /// The domain's local ID.
        domain: u32,
        /// The local IDs of the client and the server; 0 for one whose rules this host has not evaluated.
        endpoints: [u32; 2],
        /// The server's port; for ICMP, type << 8 | code.
        port: u16,
        /// The IP protocol.
        protocol: u8,
        /// The flags of this module.
        flags: u8,
    }
}

/// The server has not replied yet.
pub const UNANSWERED: u8 = 1;
/// Client and server may be swapped.
pub const MIDSTREAM: u8 = 2;
/// The client is no workload.
pub const FROM_OUTSIDE: u8 = 4;
/// The entry counts a domain's attempts to add an entry with the same other flags.
pub const COUNTER: u8 = 8;
/// The most entries for each counter until the daemon empties the map.
pub const QUOTA: u32 = 8192;

/// Whether the ports of a connection whose start was not seen suggest that its supposed server is the client.
#[must_use]
#[inline(always)]
pub const fn may_be_swapped(is_tcp: bool, client: u16, server: u16) -> bool {
    let is_ephemeral = server >= 32_768;
    // UDP has no handshake that could settle a doubt later, so it takes more to raise one.
    if is_tcp {
        is_ephemeral || server > client
    } else {
        is_ephemeral && client < 1024
    }
}
