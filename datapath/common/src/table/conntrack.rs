//! Map keys and values of conntrack, fragments and rate limits.

use super::Address;

layouts! {
    /// Key of `CONNECTIONS` and `HALF_OPEN`: as the initiator's packets carry it.
    ConnectionKey {
        /// Domain.
        domain: u32,
        /// Source port << 16 | destination port, host order; ICMP echo: the identifier twice.
        ports: u32,
        /// Protocol.
        protocol: u32,
        /// The initiator.
        source: Address,
        /// The responder.
        destination: Address,
    }

    /// Value of `CONNECTIONS`, `HALF_OPEN` and `CROWDED`.
    Connection {
        /// When a packet of it was seen last, in seconds of the coarse monotonic clock (up to `TELL` late).
        seen: u32,
        /// `crate::connection::State`.
        state: u32,
        /// In `CONNECTIONS`: whom it counts for in `ESTABLISHED` (the endpoint of this host that opened it, or, with
        /// `LIMIT_REMOTE`, to which it was opened), 0 if nobody; in `CROWDED`: `CROWD`; else 0.
        endpoint: u32,
    }

    /// Key of `FRAGMENTS`.
    FragmentKey {
        /// Domain.
        domain: u32,
        /// Number of the endpoint that sent it, or VNI | `FLOW_TUNNEL`.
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

    /// Value of `FRAGMENTS`: what the first fragment said.
    FragmentState {
        /// As `FlowKey::ports`.
        ports: u32,
        /// Upper-layer protocol.
        protocol: u32,
        /// When, in seconds of the coarse monotonic clock.
        seen: u32,
        /// Where its upper-layer header ends, in bytes of what is fragmented, at least 1; 0 by earlier builds.
        header_end: u32,
    }

    /// Key of `LIMITS`.
    LimitKey {
        /// Number of the endpoint; 0 for what comes from the underlay.
        endpoint: u32,
        /// `LIMIT_*`.
        kind: u32,
    }

    /// Value of `LIMITS`: a token bucket.
    Bucket {
        /// Thousandths of a token.
        tokens: u64,
        /// Filled last, in nanoseconds of the coarse monotonic clock.
        filled: u64,
    }
}
