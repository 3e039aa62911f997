//! Map values of gateways that use BGP.

use crate::Address;

layouts! {
    /// Value of `LEARNED_ROUTES`, a trie of the routes that the routing daemon has learned.
    LearnedRoute {
        /// The number of valid `hops`; 0 if the destination is unreachable.
        count: u32,
        /// Equal-cost next hops.
        hops: [LearnedHop; HOPS_MAX],
    }

    /// A next hop of a learned route.
    LearnedHop {
        /// The outgoing interface.
        ifindex: u32,
        /// The router, in either family; zero if the destination is on the link.
        address: Address,
    }

    /// Value of `BGP_NODES`, keyed by tunnel address, or by zero for this host. It is also a node's reply to probes.
    BgpNode {
        /// The node's smallest external MTU.
        mtu: u16,
        /// `LEVEL_*` for IPv6 and for IPv4.
        levels: [u8; 2],
    }
}

impl BgpNode {
    /// Encodes it for a probe reply.
    #[must_use]
    #[inline(always)]
    pub const fn to_word(self) -> u32 {
        (self.levels[1] as u32) << 24 | (self.levels[0] as u32) << 16 | self.mtu as u32
    }

    /// Decodes a probe reply.
    #[must_use]
    pub const fn from_word(word: u32) -> Self {
        Self {
            mtu: word as u16,
            levels: [(word >> 16) as u8, (word >> 24) as u8],
        }
    }
}

/// The maximum number of next hops of a learned route.
pub const HOPS_MAX: usize = 8;
/// Takes the place of a key of `UPLINKS` in readiness probes, and in `Gateway::uplink`.
pub const BGP_UPLINK: u64 = 1;
/// The MAC address of the devices that hold the announced routes.
pub const EXPORT_MAC: [u8; 6] = [0x02, 0x66, 0x61, 0x62, 0x00, 0x4d];

/// The node has no route. One that does not reply, or is no gateway node, has level 0.
pub const LEVEL_DOWN: u8 = 1;
/// The node is drained, or its daemon is down.
pub const LEVEL_STANDBY: u8 = 2;
/// The node takes its share of the flows.
pub const LEVEL_READY: u8 = 3;
/// Added to the last two levels if the node has a default route. Even a drained node then outranks one that has lost it.
pub const LEVEL_DEFAULT_ROUTE: u8 = 4;
