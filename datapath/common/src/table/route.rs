//! Map keys and values of routing.

use super::Address;

layouts! {
    /// Key of `ROUTES`, a trie.
    RouteKey {
        /// The router's local ID, in network order.
        router: [u8; 4],
        /// 4 or 6.
        family: [u8; 4],
        /// Destination.
        address: Address,
    }

    /// Value of `ROUTES`.
    Route {
        /// `ROUTE_*`.
        kind: u32,
        /// `ROUTE_CONNECTED`: the segment; else 0.
        vni: u32,
        /// `ROUTE_VIA`: the set of next hops in `HOPS`; else 0.
        set: u32,
        /// The number of next hops in the set.
        hops: u32,
    }

    /// Value of `HOPS`.
    Hop {
        /// Segment.
        vni: u32,
        /// The next hop's address in that segment.
        address: Address,
    }
}

/// `Route::kind`: the destination is on-link in the segment `Route::vni`.
pub const ROUTE_CONNECTED: u32 = 1;
/// `Route::kind`: through one of the next hops in `Route::set`.
pub const ROUTE_VIA: u32 = 2;
/// `Route::kind`: the packet is dropped.
pub const ROUTE_BLACKHOLE: u32 = 3;
/// `Route::kind`: through the router's gateway to the outside.
pub const ROUTE_GATEWAY: u32 = 4;
