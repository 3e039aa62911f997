//! The formats of packets that are punted to user space, and of those that user space injects.
//!
//! A record of `PUNTS` is a [`PuntHeader`] followed by the frame, truncated to [`PUNT_BYTES`].
//!
//! To inject a frame, user space writes to the interface `PUNT_INTERFACE`: a 14-byte Ethernet header whose EtherType is
//! always IPv4, a [`PuntHeader`] of which only `domain`, `endpoint` and `vni` are read, and the frame, addressed to
//! that endpoint's MAC address.

layouts! {
    /// Key of `PUNT_RULES`.
    PuntKey {
        /// Segment.
        vni: u32,
        /// Protocol number.
        protocol: u32,
        /// The destination port, the ICMP type, or 0 for protocols without ports.
        port: u32,
    }

    /// Value of `PUNT_RULES`.
    PuntRule {
        /// A tag chosen by user space, which is copied to `PuntHeader::kind`.
        kind: u32,
        /// `PUNT_TAKE`, `PUNT_COPY`.
        action: u32,
    }

    /// The header that precedes a punted or injected frame.
    PuntHeader {
        /// The domain's local ID.
        domain: u32,
        /// The local ID of the endpoint that sent a punted frame, or that receives an injected one.
        endpoint: u32,
        /// Segment.
        vni: u32,
        /// `PuntRule::kind`.
        kind: u32,
        /// The frame's original length in bytes.
        length: u32,
        /// The number of its bytes that follow.
        captured: u32,
    }

    /// Precedes the frame in a record of `KIND_REJECT`. If the packet is for the header's endpoint and not from it, the
    /// fields say how it would have been delivered.
    Rejection {
        /// 1 if the packet came from another host or from outside.
        remote: u32,
        /// Destination and source MAC address.
        macs: [u8; 12],
        /// The destination address.
        destination: crate::Address,
        /// Source port << 16 | destination port.
        ports: u32,
    }
}

/// `PuntRule::action`: the packet goes only to user space.
pub const PUNT_TAKE: u32 = 1;
/// `PuntRule::action`: user space gets a copy, and the packet is forwarded too.
pub const PUNT_COPY: u32 = 2;

/// The maximum number of a frame's bytes in a record.
pub const PUNT_BYTES: usize = 2048;
/// The size of the ring buffer `PUNTS`, in bytes.
pub const PUNTS_BYTES: u32 = 1 << 20;
/// The interface through which user space injects packets.
pub const PUNT_INTERFACE: &str = "fabric-punt";

/// `PuntHeader::kind`: a DHCP request or a router solicitation.
pub const KIND_DHCP: u32 = 0xffff_ff00;
/// `PuntHeader::kind`: a packet to the resolver.
pub const KIND_DNS: u32 = KIND_DHCP + 1;
/// `PuntHeader::kind`: a guest's frame on a standby port.
pub const KIND_STANDBY: u32 = KIND_DHCP + 2;
/// `PuntHeader::kind`: a frame that was dropped because the port does not hold its source MAC.
pub const KIND_NEW_MAC: u32 = KIND_DHCP + 3;
/// `PuntHeader::kind`: a copy of an ARP or ND message that announces a shared address.
pub const KIND_ANNOUNCEMENT: u32 = KIND_DHCP + 4;
/// `PuntHeader::kind`: a copy of a routed frame to a shared address that no endpoint has announced.
pub const KIND_UNRESOLVED: u32 = KIND_DHCP + 5;
/// `PuntHeader::kind`: a reply to a health check.
pub const KIND_HEALTH: u32 = KIND_DHCP + 6;
/// `PuntHeader::kind`: a connection's first packet, which waits for more SNAT ports.
pub const KIND_HELD: u32 = KIND_DHCP + 7;
/// `PuntHeader::kind`: a [`Rejection`] and the first [`REJECT_BYTES`] of a frame that a rule has rejected.
pub const KIND_REJECT: u32 = KIND_DHCP + 8;
/// `PuntHeader::kind`: a segment to the metadata service.
pub const KIND_METADATA: u32 = KIND_DHCP + 9;
/// `PuntHeader::kind`: a copy of a DHCP reply to the endpoint, from a server on its provider network.
pub const KIND_LEASE: u32 = KIND_DHCP + 10;
/// `PuntHeader::kind`: a frame in which a machine on the provider network uses one of the endpoint's MAC or IP addresses.
pub const KIND_CONFLICT: u32 = KIND_DHCP + 11;
/// `PuntHeader::kind`: the endpoint's frame on a provider network, dropped for its IP address.
pub const KIND_UNKNOWN_SOURCE: u32 = KIND_DHCP + 12;
/// `PuntHeader::kind`: a query to another DNS server, which the daemon answers or replays.
pub const KIND_INTERCEPTED: u32 = KIND_DHCP + 13;
/// See [`KIND_REJECT`].
pub const REJECT_BYTES: usize = 256;
/// The lowest source port of health checks.
pub const HEALTH_FIRST_PORT: u16 = 32_768;

/// The mark for a frame that the daemon replays: it is sent out of a port, and processed as if received there. Never
/// zero.
#[must_use]
#[inline(always)]
pub const fn replay_mark(mark: u32) -> u32 {
    (mark ^ 1) | 2
}
