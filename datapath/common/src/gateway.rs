//! Map keys and values of gateways, and the transit format.
//!
//! A transit frame carries a packet with its external addresses between a gateway node and a workload's host. Its
//! source MAC is the workload's. Its destination MAC is 0x02, a `FRAME_*` byte and a 32-bit number. Outbound, the
//! number is the workload's VNI. Inbound, it is the [`crate::nat::backend_id`] of the inner address, or a position in
//! the list of hosts that are searched for a connection.

use crate::Address;

layouts! {
    /// Value of `GATEWAYS`, keyed by the VNI of each segment of the gateway's router.
    Gateway {
        /// Its key in `UPLINKS`. With `GATEWAY_HOST`, the only `HostRoute::interface` to use, or 0 for any.
        uplink: u64,
        /// Domain.
        domain: u32,
        /// `GATEWAY_*`.
        flags: u32,
        /// Peer numbers of its nodes.
        nodes: [u32; NODES_MAX],
    }

    /// Value of `UPLINKS`: the live state of gateways that have the same nodes, interface and next hops.
    Uplink {
        /// Position of the node that this host sends through.
        active: u32,
        /// That node's external MTU.
        active_mtu: u32,
        /// This node's reply to readiness probes.
        readiness: u32,
        /// 1 while this node answers ARP and ND.
        announces: u32,
        /// This node's external interface; 0 if it is not a gateway node.
        ifindex: u32,
        /// That interface's MAC address.
        mac: [u8; 6],
        /// MAC addresses of the IPv6 and the IPv4 next hop; zero if unknown.
        next_hops: [[u8; 6]; 2],
        /// External MAC addresses of the nodes that are unreachable on the underlay; otherwise zero.
        relays: [[u8; 6]; NODES_MAX],
        /// Zero.
        zero: u16,
    }

    /// Value of `EXTERNALS`, a trie of external addresses.
    External {
        /// Domain.
        domain: u32,
        /// A segment of the gateway's router.
        vni: u32,
        /// `EXTERNAL_*`.
        kind: u32,
        /// Ports per block of an SNAT address.
        block_size: u32,
        /// The inner address of a floating IP.
        inner: Address,
    }

    /// Value of `HOST_ROUTES`, a trie of the host's routes and all nodes' addresses. `RouteKey::router` is 0 for the main
    /// table, [`RULE_TABLES`], or a table that the host's routing rules have been flattened into.
    HostRoute {
        /// A hash of the interface's name.
        interface: u64,
        /// The interface; 0 if the destination is unreachable. For an address of this host, the interface that has it.
        /// Under [`RULE_TABLES`], the table.
        ifindex: u32,
        /// MTU of the route.
        mtu: u32,
        /// `HOST_ROUTE_*`.
        flags: u32,
        /// The lowest port for masquerading.
        first_port: u32,
        /// The host's source address.
        source: Address,
        /// The next hop on that interface, unless the destination is on the link.
        next_hop: Address,
    }

    /// Value of `ON_LINK`, keyed by interface and address: a possible neighbour on a gateway's external segment.
    OnLink {
        /// Its MAC address; zero while packets go to the next hop.
        mac: [u8; 6],
        /// Zero.
        zero: u16,
        /// When a packet was last sent to it, in seconds of the coarse monotonic clock.
        used: u32,
    }

    /// Key of `READINESS`. The value is the last reply's `Uplink::readiness`; user space removes what it has read.
    ReadinessKey {
        /// Key of `UPLINKS`.
        uplink: u64,
        /// The tunnel address that replied; zero records that a request arrived.
        node: Address,
    }
}

/// The maximum number of nodes of a gateway.
pub const NODES_MAX: usize = 8;
/// The reserved VNI from a gateway node to a workload's host.
pub const TRANSIT_IN: u32 = 0xff_fffd;
/// The reserved VNI from a workload's host to a gateway node.
pub const TRANSIT_OUT: u32 = 0xff_fffc;

/// A transit frame straight from a gateway node or from the workload's host.
pub const FRAME_DIRECT: u8 = 0;
/// Inbound: a workload's former host has passed the frame on.
pub const FRAME_FORWARDED: u8 = 1;
/// Inbound: a host returns the frame to the gateway node, because it does not know the connection. The number in the
/// destination MAC is the position in the search list at which to continue.
pub const FRAME_RETURNED: u8 = 2;
/// Inbound: the gateway node is searching for the host that has this connection, and only that host accepts the frame.
/// The number in the destination MAC is the receiver's position in the search list.
pub const FRAME_SEARCH: u8 = 3;
/// Outbound: a reply in a connection that was opened from outside, so its destination may be a node's address.
pub const FRAME_REPLY: u8 = 1;

/// `Gateway::flags`: the gateway is in mode `host`.
pub const GATEWAY_HOST: u32 = 1;
/// `Gateway::flags`: the gateway has an IPv4 SNAT address.
pub const GATEWAY_SNAT4: u32 = 2;
/// `Gateway::flags`: the gateway has an IPv6 SNAT address.
pub const GATEWAY_SNAT6: u32 = 4;
/// `Gateway::flags`: all nodes are active, and use learned routes.
pub const GATEWAY_BGP: u32 = 8;
/// `Gateway::flags`: the gateway has entries of the kind [`EXTERNAL_ROUTE`].
pub const GATEWAY_ROUTES: u32 = 16;

/// An SNAT address.
pub const EXTERNAL_SNAT: u32 = 1;
/// A floating IP.
pub const EXTERNAL_FLOATING: u32 = 2;
/// A load balancer's address.
pub const EXTERNAL_SERVICE: u32 = 3;
/// An untranslated inner prefix.
pub const EXTERNAL_ROUTED: u32 = 4;
/// The upstream router's next hop to routed prefixes.
pub const EXTERNAL_VIRTUAL: u32 = 5;
/// A static route on the external segment. `RouteKey::router` is the sender's VNI, and `External::inner` the next hop.
pub const EXTERNAL_ROUTE: u32 = 6;

/// The address belongs to a node.
pub const HOST_ROUTE_NODE: u32 = 1;
/// The destination needs no next hop.
pub const HOST_ROUTE_ON_LINK: u32 = 2;
/// The route has several next hops.
pub const HOST_ROUTE_MULTIPATH: u32 = 4;
/// This node announces the prefix by BGP.
pub const HOST_ROUTE_ANNOUNCED: u32 = 8;
/// The interface has no Ethernet headers.
pub const HOST_ROUTE_BARE: u32 = 16;
/// The route is in a table other than the main one.
pub const HOST_ROUTE_BY_RULE: u32 = 32;

/// The part of `HOST_ROUTES` that gives mode `host` its table, by [`traffic_key`]. Without an entry it is the main table.
pub const RULE_TABLES: u32 = u32::MAX;

/// An IP protocol and a destination port in the form of an IPv4 address, so that prefixes can cover port ranges.
#[must_use]
#[inline(always)]
pub const fn traffic_key(protocol: u8, port: u16) -> u32 {
    (protocol as u32) << 16 | port as u32
}

/// `Actions::exit`: send on the interface `Flow::target`, with the MAC addresses `Flow::leaves`.
pub const EXIT_LINK: u32 = 1;
/// `Actions::exit`: send on the interface `Flow::target`, to the neighbour that the host's routing table selects.
pub const EXIT_ROUTE: u32 = 2;
/// `Actions::exit`: loop the packet back to the ingress of the interface `Flow::target`.
pub const EXIT_HAIRPIN: u32 = 3;
/// `Actions::exit`: send on the interface `Flow::target`, to `HostRoute::next_hop`. The kernel's own route lookup might
/// select a next hop on another interface.
pub const EXIT_NEXT_HOP: u32 = 4;
/// `Actions::exit`: send to a next hop in `LEARNED_ROUTES`.
pub const EXIT_LEARNED: u32 = 5;
/// `Actions::exit`: like [`EXIT_NEXT_HOP`], for a route with [`HOST_ROUTE_BY_RULE`].
pub const EXIT_BY_RULE: u32 = 6;
