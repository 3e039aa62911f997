//! Path probes: an echo protocol in the tunnel format, on a reserved VNI. The receiver returns the request with its
//! addresses swapped and its kind changed. An eBPF program does that, so replies do not depend on the daemon. Both ends
//! use the layouts and arithmetic of this file.
//!
//! ```text
//!  outer IP (DF), UDP from 49152–65535 to the tunnels' port, both ways
//!  VXLAN (RFC 7348 section 5), I flag, VNI 0xfffffe
//!  Ethernet, ethertype 0x88b5 (IEEE 802: local experiments), so that VXLAN dissectors find a valid frame
//!
//!   0                   1                   2                   3
//!   0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |        magic 0x4650           |  version 1    |     kind      |
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |                           sequence                            |
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |                                                               |
//!  |               nonce: copied into the reply                    |
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |                                                               |
//!  |     sent: nanoseconds of the sender's monotonic clock         |
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |   zero padding up to the probed size …
//! ```

/// The VNI of probes, one of the reserved top 4096. It is not the highest, because some devices treat all ones
/// specially.
pub const PROBE_VNI: u32 = 0xff_fffe;
/// Ethertype of the inner frame.
pub const PROBE_ETHER_TYPE: u16 = 0x88b5;
/// Both MAC addresses of the inner frame; locally administered.
pub const PROBE_MAC: [u8; 6] = [0x02, 0xfa, 0xb0, 0, 0, 0];
/// "FP".
pub const PROBE_MAGIC: u16 = 0x4650;
/// The version of the probe header.
pub const PROBE_VERSION: u8 = 1;
/// `ProbeHeader::kind`: an echo request.
pub const PROBE_REQUEST: u8 = 1;
/// `ProbeHeader::kind`: an echo reply.
pub const PROBE_REPLY: u8 = 2;
/// Asks a gateway node for its readiness. The nonce is a key of `UPLINKS`.
pub const PROBE_READINESS: u8 = 16;
/// The reply, with `Uplink::readiness` as its sequence number.
pub const PROBE_READINESS_REPLY: u8 = 17;

/// The size of the VXLAN, Ethernet and probe headers, which is the smallest UDP payload of a request.
pub const PROBE_PAYLOAD: usize = 8 + 14 + size_of::<ProbeHeader>();

/// The probe header in wire format, in network order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct ProbeHeader {
    /// [`PROBE_MAGIC`].
    pub magic: u16,
    /// [`PROBE_VERSION`].
    pub version: u8,
    /// [`PROBE_REQUEST`] or [`PROBE_REPLY`].
    pub kind: u8,
    /// The request's sequence number, counted per probed host.
    pub sequence: u32,
    /// Proves that the replying host has seen a request.
    pub nonce: u64,
    /// When the request was sent.
    pub sent: u64,
}

const _: () = assert!(size_of::<ProbeHeader>() == 24);

/// The limit on probed hosts, and on hosts that probe this one. It equals the limit on tunnel peers.
pub const PROBES_MAX: u32 = 4096;

/// The number of replies that [`Probed`] keeps: 2.4 s worth, at two requests every 300 ms.
pub const ECHOES: usize = 16;

/// Value of `PROBES` (key: tunnel address of a host that is probed).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct Probed {
    /// The nonce that replies must carry. Never zero.
    pub nonce: u64,
    /// The latest replies, packed by [`echo`]. The reply to sequence number n is at index n % [`ECHOES`]. Each is a
    /// single word, so a concurrent reader never sees a partial update.
    pub echoes: [u64; ECHOES],
}

#[cfg(feature = "user")]
// SAFETY: repr(C) of 64-bit integers, which leave no padding.
unsafe impl aya::Pod for Probed {}

/// Packs a reply's sequence number and its RTT in nanoseconds, which saturates at 4.29 s.
#[must_use]
#[inline(always)]
pub const fn echo(sequence: u32, rtt: u64) -> u64 {
    let rtt = if rtt > u32::MAX as u64 { u32::MAX as u64 } else { rtt };
    (sequence as u64) << 32 | rtt
}

/// Unpacks an [`echo`] into its sequence number and its RTT in nanoseconds.
#[must_use]
#[inline(always)]
pub const fn echoed(echo: u64) -> (u32, u32) {
    ((echo >> 32) as u32, echo as u32)
}

/// Whether a sequence number comes after another one (RFC 1982).
#[must_use]
#[inline(always)]
pub const fn follows(sequence: u32, other: u32) -> bool {
    sequence.wrapping_sub(other) as i32 > 0
}

/// The sustained limit on replies to one host, in nanoseconds per reply: 20 per second. A host sends about 7 requests
/// per second.
pub const ANSWER_EVERY: u64 = 50_000_000;
/// The burst limit on replies to one host.
pub const ANSWER_BURST: u64 = 40;

/// Takes a token from a bucket whose only state is `full`, the time at which it is full again. Returns the new state,
/// or `None` if the bucket is empty at `now`.
#[must_use]
#[inline(always)]
pub const fn granted(full: u64, now: u64) -> Option<u64> {
    // Reset an impossible value, which would otherwise block replies forever.
    let full = if full < now || full > now + ANSWER_BURST * ANSWER_EVERY {
        now
    } else {
        full
    };
    let after = full + ANSWER_EVERY;
    if after - now > ANSWER_BURST * ANSWER_EVERY {
        return None;
    }
    Some(after)
}

/// The start of a request's UDP payload. The caller pads it with zeros to the probed size.
#[must_use]
pub const fn request(sequence: u32, nonce: u64, sent: u64) -> [u8; PROBE_PAYLOAD] {
    let mut payload = [0; PROBE_PAYLOAD];
    payload[0] = 0x08;
    let payload = put(payload, 4, &(PROBE_VNI << 8).to_be_bytes());
    let payload = put(payload, 8, &PROBE_MAC);
    let payload = put(payload, 14, &PROBE_MAC);
    let payload = put(payload, 20, &PROBE_ETHER_TYPE.to_be_bytes());
    let payload = put(payload, 22, &PROBE_MAGIC.to_be_bytes());
    let payload = put(payload, 24, &[PROBE_VERSION, PROBE_REQUEST]);
    let payload = put(payload, 26, &sequence.to_be_bytes());
    let payload = put(payload, 30, &nonce.to_be_bytes());
    put(payload, 38, &sent.to_be_bytes())
}

/// A datagram of the kind [`PROBE_READINESS`].
#[must_use]
pub const fn readiness_request(uplink: u64) -> [u8; PROBE_PAYLOAD] {
    put(request(0, uplink, 0), 25, &[PROBE_READINESS])
}

const fn put(mut payload: [u8; PROBE_PAYLOAD], at: usize, bytes: &[u8]) -> [u8; PROBE_PAYLOAD] {
    let mut next = 0;
    while next < bytes.len() {
        payload[at + next] = bytes[next];
        next += 1;
    }
    payload
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_matches_the_wire_format() {
        let expected = [
            &[0x08, 0, 0, 0, 0xff, 0xff, 0xfe, 0][..],
            &[0x02, 0xfa, 0xb0, 0, 0, 0, 0x02, 0xfa, 0xb0, 0, 0, 0, 0x88, 0xb5],
            b"FP\x01\x01",
            &[1, 2, 3, 4],
            &[0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18],
            &[0x21, 0x22, 0x23, 0x24, 0x25, 0x26, 0x27, 0x28],
        ];
        let mut given = &request(0x0102_0304, 0x1112_1314_1516_1718, 0x2122_2324_2526_2728)[..];
        for part in expected {
            let (head, rest) = given.split_at(part.len());
            assert_eq!(head, part);
            given = rest;
        }
        assert!(given.is_empty());
    }

    #[test]
    fn echo_round_trips_and_saturates() {
        assert_eq!(echoed(echo(7, 123_456)), (7, 123_456));
        assert_eq!(echoed(echo(u32::MAX, u64::MAX)), (u32::MAX, u32::MAX));
    }

    #[test]
    fn sequence_comparison_handles_wraparound() {
        assert!(follows(1, 0) && follows(0, u32::MAX) && follows(5, u32::MAX - 5));
        assert!(!follows(1, 1) && !follows(0, 1) && !follows(u32::MAX, 3));
    }

    #[test]
    fn bucket_allows_a_burst_and_then_its_rate() {
        let burst = |mut full: u64, now: u64| {
            let mut answers = 0;
            while let Some(after) = granted(full, now) {
                (full, answers) = (after, answers + 1);
            }
            (full, answers)
        };
        let start = 1_000_000_000_000;
        let (full, answers) = burst(0, start);
        assert_eq!(answers, ANSWER_BURST);
        assert_eq!(granted(full, start + ANSWER_EVERY - 1), None);
        assert_eq!(burst(full, start + 3 * ANSWER_EVERY).1, 3);
        assert_eq!(burst(full, start + 3600 * ANSWER_EVERY).1, ANSWER_BURST);
        assert_eq!(burst(u64::MAX, start).1, ANSWER_BURST, "an impossible state is reset");
    }
}
