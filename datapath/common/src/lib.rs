//! Definitions shared by the eBPF programs and user space: map keys and values, drop reasons and flags.
//!
//! Logic that needs no kernel is here too, so that its tests run on the host: header arithmetic ([`checksum`], [`ecn`],
//! [`entropy`]), conntrack states ([`connection`]), flow cache invalidation ([`slot`]), quotas ([`limit`]) and the
//! keyed checksum of flow cache entries ([`seal`]).
//!
//! Layouts are `repr(C)` without padding. Numbers are in host byte order, and addresses in network order. An IPv4
//! address is stored as an IPv4-mapped IPv6 address (RFC 4291 section 2.5.5.2).
//!
//! ```text
//!  ifindex ─► PORTS ─► Port{domain, endpoint, vni, mac}        the sending endpoint
//!  vni,mac ─► STATIONS ─► Station{local port | peer}           FDB: switching and source validation
//!  vni,ip  ─► NEIGHBOURS ─► Neighbour{mac}                     ARP/ND replies and address ownership
//!  peer    ─► PEERS ─► Peer{outer addresses, next hop}         tunnel encapsulation
//!  outer source ─► VTEPS ─► peer                               permitted tunnel sources
//!  vni     ─► SEGMENTS ─► Segment{domain, mtu, router}         per-network settings
//!  vni,prefix ─► PREFIXES ─► Neighbour{mac}                    additional source prefixes
//!  router,prefix ─► ROUTES ─► Route ─► HOPS ─► Hop             routing
//!  domain  ─► DOMAINS ─► Domain ─► GROUPS ─► RULES ─► Rule     security policy
//!  slot    ─► CHAIN (a program), FUNCTIONS ─► Function         a domain's functions
//!  set     ─► FLOODS ─► FloodTarget                            receivers of BUM frames
//!  tuple   ─► CONNECTIONS, HALF_OPEN, CROWDED ─► Connection    conntrack
//!  packet  ─► FLOWS ─► Flow{where to, slots of GENERATIONS}    flow cache
//!  remote  ─► PROBES ─► Probed{answers}                        path probe results
//!  vni,protocol,port ─► PUNT_RULES ─► PuntRule ─► PUNTS        packets punted to user space
//!  domain,endpoint,reason ─► DROPS ─► Count (per CPU)
//! ```

#![no_std]

#[macro_use]
mod layout;

pub mod abi;
pub mod bgp;
pub mod checksum;
pub mod connection;
pub mod dns;
pub mod drop;
pub mod ecn;
pub mod entropy;
pub mod gateway;
pub mod history;
pub mod limit;
pub mod nat;
pub mod observe;
pub mod probe;
pub mod program;
pub mod punt;
pub mod seal;
pub mod slot;
pub mod step;
pub mod table;
pub mod vlan;

pub use drop::Reason;
pub use limit::*;
pub use program::*;
pub use seal::*;
pub use table::*;
