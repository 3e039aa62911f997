//! The flow hash, which lets the underlay spread flows over its paths and queues while keeping each flow in order.

/// A running hash over the words of a flow's key. It is not keyed: by choosing ports, a sender can only choose the
/// paths of its own flows.
#[derive(Debug, Clone, Copy)]
pub struct Entropy(u64);

impl Entropy {
    /// The initial state.
    #[must_use]
    #[inline(always)]
    #[expect(clippy::new_without_default, reason = "one way to make it")]
    pub const fn new() -> Self {
        Self(0x243f_6a88_85a3_08d3)
    }

    /// Mixes in one word.
    #[must_use]
    #[inline(always)]
    pub const fn with(self, word: u64) -> Self {
        let mixed = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self(mixed ^ (mixed >> 32))
    }

    /// Hashes a flow. The addresses are words in memory order, and `upper` combines the protocol and any ports. Pass
    /// zero as `upper` for fragments, so that all fragments of a packet get the same hash.
    #[must_use]
    #[inline(always)]
    pub const fn of(v4: bool, source: [u32; 4], destination: [u32; 4], upper: u64) -> Self {
        let ends = Self::new()
            .with(upper)
            .with((source[3] as u64) << 32 | destination[3] as u64);
        if v4 {
            return ends;
        }
        ends.with((source[0] as u64) << 32 | source[1] as u64)
            .with((source[2] as u64) << 32 | destination[2] as u64)
            .with((destination[0] as u64) << 32 | destination[1] as u64)
    }

    /// Selects one of `count` equal-cost next hops, or 0 if there are none. It uses other bits than the source port, so
    /// that the flows to one hop still spread.
    #[must_use]
    #[inline(always)]
    pub const fn hop(self, count: u32) -> u32 {
        match count {
            0 => 0,
            _ => (self.0 >> 32) as u32 % count,
        }
    }

    /// The flow's hash as functions see it.
    #[must_use]
    #[inline(always)]
    pub const fn hash(self) -> u32 {
        (self.0 >> 16) as u32
    }

    /// The outer UDP source port, 49152–65535 (RFC 7348 section 5), host order.
    #[must_use]
    #[inline(always)]
    pub const fn port(self) -> u16 {
        0xc000 | (self.0 & 0x3fff) as u16
    }

    /// The outer flow label (RFC 6438), 20 bits, host order.
    #[must_use]
    #[inline(always)]
    pub const fn flow_label(self) -> u32 {
        (self.0 >> 16) as u32 & 0x000f_ffff
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ports_spread_evenly() {
        let mut buckets = [0_u32; 16];
        for flow in 0..16_000_u64 {
            let port = Entropy::new().with(0x0a00_0001_0a00_0002).with(6 | flow << 16).port();
            assert!(port >= 49152);
            buckets[usize::from(port) % 16] += 1;
        }
        for (bucket, hits) in buckets.iter().enumerate() {
            assert!((800..1200).contains(hits), "bucket {bucket} of 16 got {hits} of 16000");
        }
    }

    #[test]
    fn next_hop_and_source_port_spread_independently() {
        let mut hops = [0_u32; 3];
        let mut ports = [[0_u32; 16]; 3];
        for flow in 0..12_000_u64 {
            let entropy = Entropy::of(true, [0, 0, 0, 1], [0, 0, 0, 2], 6 | flow << 8);
            let hop = entropy.hop(3) as usize;
            hops[hop] += 1;
            ports[hop][usize::from(entropy.port()) % 16] += 1;
        }
        for (hop, flows) in hops.iter().enumerate() {
            assert!((3600..4400).contains(flows), "hop {hop} of 3 got {flows} of 12000");
            assert!(
                ports[hop].iter().all(|flows| *flows > 100),
                "hop {hop}: {:?}",
                ports[hop]
            );
        }
        assert_eq!(Entropy::new().hop(0), 0);
    }

    #[test]
    fn every_field_affects_the_hash() {
        let (a, b) = ([1, 2, 3, 4], [5, 6, 7, 8]);
        let flow = Entropy::of(false, a, b, 9);
        for (what, other) in [
            ("source", Entropy::of(false, [1, 2, 3, 5], b, 9)),
            ("source's prefix", Entropy::of(false, [2, 2, 3, 4], b, 9)),
            ("destination", Entropy::of(false, a, [5, 6, 7, 9], 9)),
            ("destination's prefix", Entropy::of(false, a, [5, 7, 7, 8], 9)),
            ("upper layer", Entropy::of(false, a, b, 8)),
        ] {
            assert_ne!(flow.0, other.0, "{what}");
        }
    }

    #[test]
    fn flow_label_fits_twenty_bits() {
        assert!((0..1000).all(|flow| Entropy::new().with(flow).flow_label() < 1 << 20));
    }
}
