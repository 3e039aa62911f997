//! Map keys and values of routing.

use super::Address;

layouts! {
    /// Key of `ROUTES`, a trie.
    RouteKey {
        /// Number of the router, in network order.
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
        /// How many hops the set has.
        hops: u32,
    }

    /// Value of `HOPS`.
    Hop {
        /// Segment.
        vni: u32,
        /// A station's address in it.
        address: Address,
    }
}

/// `Route::kind`: to whoever has the destination in `Route::vni`.
pub const ROUTE_CONNECTED: u32 = 1;
/// `Route::kind`: to one of the hops of `Route::set`.
pub const ROUTE_VIA: u32 = 2;
/// `Route::kind`: nowhere.
pub const ROUTE_BLACKHOLE: u32 = 3;
/// `Route::kind`: to the outside.
pub const ROUTE_GATEWAY: u32 = 4;
