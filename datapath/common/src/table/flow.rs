//! Map keys and values of the flow cache.

use super::{Address, Count};

layouts! {
    /// Key of `FLOWS`: all that leads to the decision and differs from packet to packet.
    FlowKey {
        /// Number of the endpoint that sent it, or VNI | `FLOW_TUNNEL`.
        ingress: u32,
        /// Source port << 16 | destination port, host order; ICMP: type << 24 | code << 16 | identifier.
        ports: u32,
        /// Protocol.
        protocol: u32,
        /// Source.
        source: Address,
        /// Destination.
        destination: Address,
    }

    /// Value of `FLOWS`: a decision and what it was made from. Disposable: a miss takes the slow path. It says itself
    /// whose it is: the kernel gives an entry to another flow while somebody may still read it.
    Flow {
        /// `FLOW_*`.
        flags: u32,
        /// Interface (deliver) or peer number (encapsulate).
        target: u32,
        /// Segment it leaves in.
        vni: u32,
        /// Domain.
        domain: u32,
        /// Number of the endpoint that it is delivered to; 0 if that is elsewhere.
        endpoint: u32,
        /// MTU of the segment it leaves in.
        mtu: u32,
        /// Slots of `GENERATIONS`: of the source's station, of the destination's, of the domain.
        slots: [u32; 3],
        /// Their values before the decision was made.
        generations: [u32; 3],
        /// Destination and source MAC address as it came in.
        frame: [u8; 12],
        /// Destination and source MAC address as it leaves.
        leaves: [u8; 12],
        /// Outer source it came from; zero from an endpoint.
        outer: Address,
        /// When the connection was last told, in the kernel's ticks (jiffies) >> `TICK_SHIFT`.
        told: u32,
        /// Low and high word of a sum with secret factors (`SECRETS`) over the key, the interface and all above `told`.
        seal: [u32; 2],
        /// Zero.
        zero: u32,
        /// The packets of this direction. Not sealed, and not updated atomically.
        count: Count,
        /// Read and sealed only with `FLOW_EDGE` or `FLOW_STEPS`.
        actions: Actions,
    }

    /// How a translated packet, or one that passes a gateway, leaves.
    Actions {
        /// Source address.
        source: Address,
        /// Destination address.
        destination: Address,
        /// As `FlowKey::ports`.
        ports: u32,
        /// An `EXIT_*` of [`crate::gateway`], or 0 to deliver or encapsulate it.
        exit: u32,
        /// With `FLOW_STEPS`: the [legs](crate::step) of the receiving and of the sending endpoint.
        legs: [u32; 2],
    }
}

/// Of `FlowKey::ingress`: it came through a tunnel.
pub const FLOW_TUNNEL: u32 = 1 << 31;
/// Into the tunnel to `Flow::target`; else to the interface `Flow::target`.
pub const FLOW_ENCAPSULATE: u32 = 1;
/// It was routed: MAC addresses are replaced, the TTL counts down.
pub const FLOW_ROUTED: u32 = 2;
/// The other end of the interface is in another namespace.
pub const FLOW_NAMESPACE: u32 = 4;
/// The packet goes from the responder to the initiator of its connection.
pub const FLOW_REPLY: u32 = 8;
/// By Geneve, not VXLAN.
pub const FLOW_GENEVE: u32 = 16;
/// The program `emit` applies `Flow::actions`. Such a flow takes the slow path once per tick, which revalidates its translation.
pub const FLOW_EDGE: u32 = 32;
/// The packet passes the steps of chains, and leaves through `emit`.
pub const FLOW_STEPS: u32 = 128;
/// From this bit of `Flow::flags` on: `Domain::chain_packet`, whose functions every packet passes.
pub const FLOW_CHAIN_SHIFT: u32 = 8;
const _: () = assert!((crate::CHAIN_SLOTS << 8 | crate::CHAIN_LENGTH).leading_zeros() >= FLOW_CHAIN_SHIFT);
/// Only in a `Trace`: copies went to members of a set.
pub const FLOW_FLOOD: u32 = 64;
/// A flow tells its connection that it lives once in so many ticks of the kernel that it can do without reading a clock: 256
/// are a quarter of a second to 2.6 seconds, as the kernel is built (1,000 to 100 in a second).
pub const TICK_SHIFT: u32 = 8;
/// How late a connection may be told that it lives, in seconds.
pub const TELL: u32 = 3;
/// Slots of `GENERATIONS` that stations hash to; those of domains follow.
pub const STATION_SLOTS: u32 = 65_536;
/// Slots of `GENERATIONS` that domain numbers are taken modulo of, from `STATION_SLOTS` on.
pub const DOMAIN_SLOTS: u32 = 16_384;
