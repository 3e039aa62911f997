//! The size of this host, which the loader sets.

use datapath_common::CONNECTIONS_MAX;

macro_rules! globals {
    ($($(#[doc = $text:literal])+ $getter:ident: $name:ident = $default:expr;)+) => {$(
        #[unsafe(no_mangle)]
        static $name: u32 = $default;

        $(#[doc = $text])+
        #[inline(always)]
        pub fn $getter() -> u32 {
            // SAFETY: it is set before the programs are loaded and never after.
            unsafe { core::ptr::read_volatile(&raw const $name) }
        }
    )+};
}

globals! {
    /// The configured number of connections.
    connections: CAPACITY = CONNECTIONS_MAX;
    /// The CPUs that are online.
    cpus: CPUS = 1;
    /// The size of the flow caches, as a multiple of the default.
    cache_scale: CACHE_SCALE = 1;
    /// The same for the LRU maps of conntrack and NAT.
    state_scale: STATE_SCALE = 1;
}
