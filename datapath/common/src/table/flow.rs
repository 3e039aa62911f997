//! Map keys and values of the flow cache.

use super::{Address, Count};

layouts! {
    /// Key of `FLOWS`: the packet fields on which the forwarding decision depends.
    FlowKey {
        /// The local ID of the sending endpoint, or VNI | `FLOW_TUNNEL`.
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

    /// Value of `FLOWS`: a cached forwarding decision and its inputs. A miss only costs a slow-path run. The keyed
    /// checksum `seal` binds the entry to its key, because the kernel may reuse it for another flow while a program is
    /// reading it.
    Flow {
        /// `FLOW_*`.
        flags: u32,
        /// The egress interface or, with `FLOW_ENCAPSULATE`, the peer's local ID.
        target: u32,
        /// The egress segment.
        vni: u32,
        /// Domain.
        domain: u32,
        /// The local ID of the receiving endpoint; 0 if it is not on this host.
        endpoint: u32,
        /// The MTU of the egress segment.
        mtu: u32,
        /// The slots in `GENERATIONS` of the source's FDB entry, the destination's FDB entry and the domain.
        slots: [u32; 3],
        /// The counters in those slots before the decision was made. The entry is stale if one has changed.
        generations: [u32; 3],
        /// The destination and source MAC address on ingress.
        frame: [u8; 12],
        /// The destination and source MAC address on egress.
        leaves: [u8; 12],
        /// The tunnel's outer source address; zero for packets from a local endpoint.
        outer: Address,
        /// The time of the last conntrack refresh, in jiffies >> `TICK_SHIFT`.
        told: u32,
        /// The low and high word of a checksum, keyed by `SECRETS`, over the key, the ingress interface and all fields
        /// before `told`.
        seal: [u32; 2],
        /// Zero.
        zero: u32,
        /// `Segment::zone`. The checksum covers it too.
        zone: u32,
        /// With `FLOW_EDGE`: `REFRESH_*`. It forms one word of the checksum with `zone`.
        padding: u32,
        /// The traffic in this direction. Not covered by the checksum, and not updated atomically.
        count: Count,
        /// Read, and covered by the checksum, only with `FLOW_EDGE` or `FLOW_STEPS`.
        actions: Actions,
    }

    /// The rewrite and output of a packet that is translated, or that passes a gateway or chain steps.
    Actions {
        /// Source address.
        source: Address,
        /// Destination address.
        destination: Address,
        /// As `FlowKey::ports`.
        ports: u32,
        /// How the packet leaves a gateway (an `EXIT_*` of [`crate::gateway`]), or 0 for local delivery or a tunnel.
        exit: u32,
        /// With `FLOW_STEPS`: the [legs](crate::step) of the receiving and of the sending endpoint.
        legs: [u32; 2],
    }
}

/// Flag in `FlowKey::ingress`: the packet came through a tunnel.
pub const FLOW_TUNNEL: u32 = 1 << 31;
/// The packet is tunnelled to the peer `Flow::target`. Without this flag, the target is a local interface.
pub const FLOW_ENCAPSULATE: u32 = 1;
/// The packet is routed: its MAC addresses are replaced and its TTL is decremented.
pub const FLOW_ROUTED: u32 = 2;
/// The other end of the interface is in another namespace.
pub const FLOW_NAMESPACE: u32 = 4;
/// The packet goes from the responder to the initiator of its connection.
pub const FLOW_REPLY: u32 = 8;
/// The tunnel is Geneve, not VXLAN.
pub const FLOW_GENEVE: u32 = 16;
/// The program `emit` applies `Flow::actions`. [`Flow::refresh`] says how the flow is revalidated.
pub const FLOW_EDGE: u32 = 32;
/// The packet passes the steps of chains, and leaves through `emit`.
pub const FLOW_STEPS: u32 = 128;
/// The domain does not require encryption. This flag and the next one grant permissions, so an omission fails closed.
pub const FLOW_MAY_BE_CLEAR: u32 = 256;
/// The domain does not even prefer encryption.
pub const FLOW_UNENCRYPTED: u32 = 512;
/// The bit position in `Flow::flags` of `Domain::chain_packet`, the functions that run for every packet.
pub const FLOW_CHAIN_SHIFT: u32 = 10;
const _: () = assert!(((crate::CHAIN_SLOTS - 1) << 8 | crate::CHAIN_LENGTH).leading_zeros() >= FLOW_CHAIN_SHIFT);
/// Only in a `Trace`: the frame was flooded.
pub const FLOW_FLOOD: u32 = 64;
/// Only in `MEGAFLOWS`: the checksum covers `Flow::actions`, which holds other data there.
pub const FLOW_MEGAFLOW: u32 = 64;
/// The fast path may refresh the flow, which has a conntrack entry. A flow with neither this flag nor
/// [`REFRESH_UNTRACKED`] leaves the fast path once per tick, and for a FIN.
pub const REFRESH_CONNECTION: u32 = 1;
/// The flow also has a translation, which must still be the same.
pub const REFRESH_TRANSLATION: u32 = 2;
/// That translation is of a reply to a host's own address, so its key has no domain and no zone.
pub const REFRESH_HOST_ADDRESS: u32 = 4;
/// The flow only passes through this gateway node, which keeps no state for it.
pub const REFRESH_UNTRACKED: u32 = 8;
/// Such a flow still leaves the fast path once per tick.
pub const REFRESH_PERIODIC: u32 = 16;

impl Flow {
    /// Its `REFRESH_*`.
    #[inline(always)]
    #[must_use]
    pub const fn refresh(&self) -> u32 {
        self.padding
    }

    /// Sets its `REFRESH_*`.
    #[inline(always)]
    pub const fn set_refresh(&mut self, flags: u32) {
        self.padding = flags;
    }
}

/// A cached flow refreshes its conntrack entry once in 256 jiffies, which avoids reading a clock. That is 0.26 to 2.6
/// seconds, for a kernel `HZ` of 1000 to 100.
pub const TICK_SHIFT: u32 = 8;
/// The maximum delay of a conntrack refresh, in seconds.
pub const TELL: u32 = 3;
/// The number of slots in `GENERATIONS` for FDB entries. The slots for domains follow.
pub const STATION_SLOTS: u32 = 65_536;
/// The number of slots in `GENERATIONS` for domains, which start at `STATION_SLOTS`.
pub const DOMAIN_SLOTS: u32 = 16_384;
