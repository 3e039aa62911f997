//! Map keys and values of conntrack, fragments and rate limits.

use super::Address;

layouts! {
    /// Key of `CONNECTIONS` and `HALF_OPEN`: the tuple of the initiator's packets.
    ConnectionKey {
        /// Domain.
        domain: u32,
        /// Source port << 16 | destination port, host order; ICMP echo: the identifier twice.
        ports: u32,
        /// `Segment::zone` | the IP protocol.
        protocol: u32,
        /// The initiator.
        source: Address,
        /// The responder.
        destination: Address,
    }

    /// Value of `CONNECTIONS`, `HALF_OPEN` and `CROWDED`.
    Connection {
        /// The time of the last packet, in seconds of the coarse monotonic clock. It may lag by up to `TELL`.
        seen: u32,
        /// `crate::connection::State`.
        state: u32,
        /// In `CONNECTIONS`: the key in `ESTABLISHED` whose quota is charged, or 0 for none. That is the local endpoint
        /// that opened the connection or, with `LIMIT_REMOTE`, the one that accepted it. `CROWD` in `CROWDED`, and 0 in
        /// `HALF_OPEN`.
        endpoint: u32,
    }

    /// Key of `FRAGMENTS`.
    FragmentKey {
        /// Domain.
        domain: u32,
        /// The local ID of the sending endpoint, or VNI | `FLOW_TUNNEL`.
        ingress: u32,
        /// Identification.
        identification: u32,
        /// Protocol (IPv4) or 0 (IPv6).
        protocol: u32,
        /// Source.
        source: Address,
        /// Destination.
        destination: Address,
    }

    /// Value of `FRAGMENTS`: the transport information from a datagram's first fragment.
    FragmentState {
        /// As `FlowKey::ports`.
        ports: u32,
        /// Upper-layer protocol.
        protocol: u32,
        /// When the first fragment arrived, in seconds of the coarse monotonic clock.
        seen: u32,
        /// The end of the upper-layer header, as an offset in the fragmentable part. At least 1; earlier builds wrote
        /// 0.
        header_end: u32,
    }

    /// Key of `LIMITS`.
    LimitKey {
        /// The endpoint's local ID; 0 for traffic from the underlay.
        endpoint: u32,
        /// `LIMIT_*`.
        kind: u32,
    }

    /// Value of `LIMITS`: a token bucket.
    Bucket {
        /// The available tokens, in thousandths.
        tokens: u64,
        /// The time of the last refill, in nanoseconds of the coarse monotonic clock.
        filled: u64,
    }
}

/// The bit position of the conntrack zone in `ConnectionKey::protocol`.
pub const ZONE_SHIFT: u32 = 8;

impl ConnectionKey {
    /// The IP protocol.
    #[inline(always)]
    #[must_use]
    pub const fn ip_protocol(&self) -> u32 {
        self.protocol & ((1 << ZONE_SHIFT) - 1)
    }

    /// As `Segment::zone`.
    #[inline(always)]
    #[must_use]
    pub const fn zone(&self) -> u32 {
        self.protocol ^ self.ip_protocol()
    }
}
