//! Map keys and values of ports, the FDB and flooding.

use super::{Address, Groups};

layouts! {
    /// Value of `PORTS` (key: ifindex): a workload's interface.
    Port {
        /// The domain's local ID.
        domain: u32,
        /// The endpoint's local ID.
        endpoint: u32,
        /// VNI of its segment.
        vni: u32,
        /// `PORT_*`.
        flags: u32,
        /// The slot of its FDB entry in `GENERATIONS`.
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

    /// Value of `STATIONS`: an FDB entry, which locates a MAC address.
    Station {
        /// The local ID of the remote host, `HERE` for this host, or `ROUTER` for the segment's router.
        peer: u32,
        /// The interface of a local endpoint. Other entries have the ID of their provider network, or 0.
        ifindex: u32,
        /// The local ID of a local endpoint; else 0.
        endpoint: u32,
        /// `PORT_*` of the interface.
        flags: u32,
        /// Its slot of `GENERATIONS`.
        slot: u32,
        /// Zero.
        zero: u32,
        /// The endpoint's identity.
        groups: Groups,
    }

    /// Key of `NEIGHBOURS`.
    NeighbourKey {
        /// Segment.
        vni: u32,
        /// IP address.
        address: Address,
    }

    /// Value of `NEIGHBOURS` and `PREFIXES`: the owner of an IP address.
    Neighbour {
        /// The owner's MAC address.
        mac: [u8; 6],
        /// `NEIGHBOUR_*`.
        flags: u16,
    }

    /// Key of `PREFIXES`, a trie of additional addresses and prefixes that a workload may use as a source.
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
        /// The domain's local ID.
        domain: u32,
        /// `SEGMENT_*`.
        flags: u32,
        /// MTU of its interfaces: the largest IP packet, in bytes.
        mtu: u32,
        /// The local ID of its router; 0 if it has none.
        router: u32,
        /// MAC address of its router; zero if it has none.
        router_mac: [u8; 6],
        /// Zero.
        zero: [u8; 2],
        /// The segment's IPv4 router address, IPv4-mapped, which is the source of ICMP errors; zero if it has none.
        gateway4: Address,
        /// The segment's IPv6 router address; zero if it has none.
        gateway6: Address,
        /// The set in `FLOODS` of the receivers of its BUM frames; 0 if there are none.
        flood: u32,
        /// The number of those receivers.
        flood_targets: u32,
        /// Its conntrack zone, shifted by `ZONE_SHIFT`.
        zone: u32,
    }

    /// Value of `FLOODS` (key: `MemberKey`): a receiver of a segment's BUM frames. The set also contains the sender.
    FloodTarget {
        /// `FLOOD_PORT`, `FLOOD_PEER`.
        kind: u32,
        /// A port's ifindex, or a peer's local ID.
        target: u32,
        /// The local ID of a port's endpoint, `FLOOD_EXTERNAL`, or 0.
        endpoint: u32,
        /// Zero.
        zero: u32,
        /// The identity of a port's endpoint; else 0.
        groups: Groups,
    }
}

/// `Station::peer` of an endpoint on this host.
pub const HERE: u32 = 0;
/// The interface's other end is in another namespace, so `bpf_redirect_peer` may be used.
pub const PORT_NAMESPACE: u32 = 1;
/// `Station::peer` of the router of a segment.
pub const ROUTER: u32 = u32::MAX;
/// Tunnels of the segment are Geneve (RFC 8926), not VXLAN.
pub const SEGMENT_GENEVE: u32 = 1;
/// Unknown unicast frames, and ARP and ND requests for unknown addresses, are flooded to the segment.
pub const SEGMENT_FLOOD: u32 = 2;
/// `FloodTarget::kind`: an interface of this host.
pub const FLOOD_PORT: u32 = 1;
/// `FloodTarget::kind`: another host.
pub const FLOOD_PEER: u32 = 2;
/// `FloodTarget::kind`: a provider network's VLAN. It is the last member of its set.
pub const FLOOD_PROVIDER: u32 = 3;
/// The address is one of the router's own.
pub const NEIGHBOUR_ROUTER: u16 = 1;
/// In `PREFIXES`: other workloads may take over addresses of this prefix.
pub const NEIGHBOUR_SHARED: u16 = 2;
/// In `PREFIXES`: the holder announced this address.
pub const NEIGHBOUR_LEARNED: u16 = 4;
/// With `NEIGHBOUR_ROUTER`: the address is a load balancer's.
pub const NEIGHBOUR_SERVICE: u16 = 8;
/// Any machine behind an external VTEP may use the address. In `PREFIXES`, the MAC address is zero.
pub const NEIGHBOUR_EXTERNAL: u16 = 16;
/// `PrefixKey::family` of the IPv4 prefixes of a segment's trusted external VTEPs.
pub const FAMILY_VTEP: [u8; 4] = [0, 0, 0, 1];
/// `PrefixKey::family` of the external machines that may be DHCP servers.
pub const FAMILY_SERVER: [u8; 4] = [0, 0, 0, 2];
/// `FloodTarget::endpoint` of an external VTEP.
pub const FLOOD_EXTERNAL: u32 = u32::MAX;
/// From this bit up, `Neighbour::flags` holds the number of host bits in the shared prefix.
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
/// `Station::flags`: the workload shares addresses with others.
pub const STATION_SHARES: u32 = 16;
/// `Station::flags`: this is an additional MAC address, which another port may take over.
pub const STATION_SECONDARY: u32 = 32;
/// `Station::flags`: the workload may send DHCP replies and router advertisements.
pub const STATION_SERVER: u32 = 256;
/// `Station::flags`: it is a machine behind an external VTEP.
pub const STATION_EXTERNAL: u32 = 512;
/// `Port::flags`: a host port that may send to local endpoints from addresses outside the subnets.
pub const PORT_TRANSPARENT: u32 = 1024;
/// The daemon answers DHCP and router solicitations.
pub const SEGMENT_DHCP: u32 = 4;
/// The daemon answers DNS at the router's addresses.
pub const SEGMENT_DNS: u32 = 8;
/// The domain has a gateway or a load balancer.
pub const SEGMENT_NAT: u32 = 16;
/// The domain prefers or requires encryption.
pub const SEGMENT_ENCRYPTED: u32 = 32;
/// The domain requires encryption.
pub const SEGMENT_ENCRYPTED_ONLY: u32 = 64;
/// The daemon answers HTTP at the router's addresses.
pub const SEGMENT_METADATA: u32 = 128;
/// The bit position in `Segment::flags` of the limit on BUM frames per second and endpoint; 0 selects the default.
pub const SEGMENT_RATE_SHIFT: u32 = 8;
/// The daemon sees UDP queries to other DNS servers first.
pub const SEGMENT_INTERCEPT_DNS: u32 = 1 << 30;
/// The segment is a provider network.
pub const SEGMENT_PROVIDER: u32 = 1 << 31;

/// Hashes a MAC address into a `PrefixKey::family`. Several endpoints may send from one prefix, although only one holds
/// it at a time. `PREFIXES` lists the shared prefixes of each sender under this hash.
///
/// Hashes can collide, so the caller must compare the MAC address in the entry. The top bit is set to distinguish the
/// hash from a plain address family.
#[must_use]
#[inline(always)]
pub const fn sharer_family([a, b, c, d, e, f]: [u8; 6], v4: bool) -> [u8; 4] {
    let hash = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 34;
    (1 << 31 | (hash as u32) << 1 | v4 as u32).to_be_bytes()
}

/// The MAC address that represents all workloads of a peer in [`sharer_family`], because a routed frame does not carry
/// its sender's MAC address.
#[must_use]
#[inline(always)]
pub const fn peer_mac(peer: u32) -> [u8; 6] {
    let [a, b, c, d] = peer.to_le_bytes();
    [1, 0, a, b, c, d]
}
