//! Map keys and values of ports, the FDB and flooding.

use super::{Address, Groups};

layouts! {
    /// Value of `PORTS` (key: ifindex): a workload's interface.
    Port {
        /// The domain's number on this host.
        domain: u32,
        /// The endpoint's number on this host.
        endpoint: u32,
        /// VNI of its segment.
        vni: u32,
        /// `PORT_*`.
        flags: u32,
        /// Its station's slot of `GENERATIONS`.
        slot: u32,
        /// The endpoint's MAC address.
        mac: [u8; 6],
        /// The MAC address of the host side of its interface, zero if it has none of its own (a tap).
        host_mac: [u8; 6],
    }

    /// Key of `STATIONS`.
    StationKey {
        /// Segment.
        vni: u32,
        /// MAC address.
        mac: [u8; 6],
        /// Zero.
        zero: [u8; 2],
    }

    /// Value of `STATIONS`: where a MAC address lives.
    Station {
        /// Number of the host it lives on, `HERE` for this one, `ROUTER` for the segment's router.
        peer: u32,
        /// Here: its interface; else 0.
        ifindex: u32,
        /// Here: the endpoint's number; else 0.
        endpoint: u32,
        /// `PORT_*` of the interface.
        flags: u32,
        /// Its slot of `GENERATIONS`.
        slot: u32,
        /// Zero.
        zero: u32,
        /// The selectors of the domain's rules that its endpoint matches, bit by bit.
        groups: Groups,
    }

    /// Key of `NEIGHBOURS`.
    NeighbourKey {
        /// Segment.
        vni: u32,
        /// IP address.
        address: Address,
    }

    /// Value of `NEIGHBOURS` and `PREFIXES`: whose an address is.
    Neighbour {
        /// Its MAC address.
        mac: [u8; 6],
        /// `NEIGHBOUR_*`.
        flags: u16,
    }

    /// Key of `PREFIXES`, a trie: extra addresses and prefixes that a station may use as a source.
    PrefixKey {
        /// Segment, in network order.
        vni: [u8; 4],
        /// 4 or 6.
        family: [u8; 4],
        /// IP address.
        address: Address,
    }

    /// Value of `SEGMENTS` (key: VNI).
    Segment {
        /// The domain's number on this host.
        domain: u32,
        /// `SEGMENT_*`.
        flags: u32,
        /// MTU of its interfaces: the largest IP packet, in bytes.
        mtu: u32,
        /// Number of its router; 0 if it has none.
        router: u32,
        /// MAC address of its router; zero if it has none.
        router_mac: [u8; 6],
        /// Zero.
        zero: [u8; 2],
        /// The router's IPv4 address in it, mapped: whom its ICMP errors come from; zero if it has none.
        gateway4: Address,
        /// The router's IPv6 address in it; zero if it has none.
        gateway6: Address,
        /// Set in `FLOODS` of who gets its group frames; 0 if nobody does.
        flood: u32,
        /// How many they are.
        flood_targets: u32,
    }

    /// Value of `FLOODS` (key: `MemberKey`): one of those who get a segment's group frames. The sender is among them.
    FloodTarget {
        /// `FLOOD_PORT`, `FLOOD_PEER`.
        kind: u32,
        /// Of a port, its interface; of a peer, its number.
        target: u32,
        /// Of a port, its endpoint's number; else 0.
        endpoint: u32,
        /// Zero.
        zero: u32,
        /// Of a port, its endpoint's groups; else none.
        groups: Groups,
    }
}

/// `Station::peer` of a station on this host.
pub const HERE: u32 = 0;
/// The other end is in another namespace: `bpf_redirect_peer` may be used.
pub const PORT_NAMESPACE: u32 = 1;
/// `Station::peer` of the router of a segment.
pub const ROUTER: u32 = u32::MAX;
/// Tunnels of the segment are Geneve (RFC 8926), not VXLAN.
pub const SEGMENT_GENEVE: u32 = 1;
/// Frames for a MAC address that nobody has, and questions for such an address, go to all of the segment.
pub const SEGMENT_FLOOD: u32 = 2;
/// `FloodTarget::kind`: an interface of this host.
pub const FLOOD_PORT: u32 = 1;
/// `FloodTarget::kind`: another host.
pub const FLOOD_PEER: u32 = 2;
/// The address is one of the router's own.
pub const NEIGHBOUR_ROUTER: u16 = 1;
/// In `PREFIXES`: other stations may take addresses of this prefix.
pub const NEIGHBOUR_SHARED: u16 = 2;
/// In `PREFIXES`: the holder announced this address.
pub const NEIGHBOUR_LEARNED: u16 = 4;
/// With `NEIGHBOUR_ROUTER`: the address is a load balancer's.
pub const NEIGHBOUR_SERVICE: u16 = 8;
/// From this bit of `Neighbour::flags` on: the host bits of the shared prefix.
pub const NEIGHBOUR_SCOPE_SHIFT: u16 = 8;
/// The port waits for a migrating guest.
pub const PORT_STANDBY: u32 = 2;
/// The port's endpoint came from another host.
pub const PORT_MOVED: u32 = 4;
/// The port may use additional MAC addresses.
pub const PORT_MORE_MACS: u32 = 8;
/// The port belongs to an appliance and carries only steered packets.
pub const PORT_APPLIANCE: u32 = 64;
/// The port receives mirrored packets.
pub const PORT_MIRROR: u32 = 128;
/// `Station::flags`: it shares addresses with other stations.
pub const STATION_SHARES: u32 = 16;
/// `Station::flags`: it is an additional MAC address, which another port may take over.
pub const STATION_SECONDARY: u32 = 32;
/// `Station::flags`: it may send DHCP replies and router advertisements.
pub const STATION_SERVER: u32 = 256;
/// The daemon answers DHCP and router solicitations.
pub const SEGMENT_DHCP: u32 = 4;
/// The daemon answers DNS at the router's addresses.
pub const SEGMENT_DNS: u32 = 8;
/// The domain has a gateway or a load balancer.
pub const SEGMENT_NAT: u32 = 16;
/// From this bit of `Segment::flags` on: BUM frames per second and endpoint, or 0 for the default.
pub const SEGMENT_RATE_SHIFT: u32 = 8;

/// `PrefixKey::family` of the prefixes that a MAC address may send from without holding them. It is a hash, so the entry's
/// value must be checked. Its first bit tells it from a plain family.
#[must_use]
#[inline(always)]
pub const fn sharer_family([a, b, c, d, e, f]: [u8; 6], v4: bool) -> [u8; 4] {
    let hash = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 34;
    (1 << 31 | (hash as u32) << 1 | v4 as u32).to_be_bytes()
}

/// Stands for all stations of a peer in [`sharer_family`], because a routed frame does not carry its sender's MAC address.
#[must_use]
#[inline(always)]
pub const fn peer_mac(peer: u32) -> [u8; 6] {
    let [a, b, c, d] = peer.to_le_bytes();
    [1, 0, a, b, c, d]
}
