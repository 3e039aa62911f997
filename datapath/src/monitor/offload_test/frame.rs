//! Encodes and decodes the inner frames of an offload test, including the `virtio_net_hdr` that packet sockets prepend.
//!
//! ```text
//!  struct virtio_net_hdr (10 bytes): checksum offload flags and GSO parameters
//!  Ethernet, both addresses PROBE_MAC; IPv4 or IPv6 between the two tunnel addresses
//!
//!   0                   1                   2                   3
//!   0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |        magic 0x4650           |      1: test, 2: answer       |    TCP ports
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |            offset of the first byte in the stream             |    TCP sequence number
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  |L|            nonce, which matches answers to tests            |    TCP acknowledgement; L: part of the GSO packet
//!  +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//!  | the rest of the TCP header; bytes of the stream, or an answer: single, large, wrong (a byte each)
//! ```
//! A test has two halves: individual segments and one GSO packet. Both use the same addresses and ports, and so the
//! same outer source port and the same ECMP or bond path; a dead path loses both. Within a half, the other header
//! fields are equal too, so GSO and GRO treat it as one stream. The L bit keeps GRO from merging the halves.

use std::net::IpAddr;

use datapath_common::checksum::folded;
use datapath_common::probe::{PROBE_MAC, PROBE_MAGIC};

use super::arrived::{Arrived, Part, SEGMENT_SIZE, SEGMENTS, byte};

/// Source and destination.
pub(super) type Ends = (IpAddr, IpAddr);

/// TCP destination ports, used as message types. Other values are reserved for later builds.
const TEST: u16 = 1;
const ANSWER: u16 = 2;
/// The bit of the acknowledgement number that marks the GSO packet and its segments.
const GSO_BIT: u32 = 1 << 31;

/// The size of `struct virtio_net_hdr`, its flags and its GSO types.
const VIRTIO: usize = 10;
const NEEDS_CHECKSUM: u8 = 1;
const CHECKSUM_VALID: u8 = 2;
const TCP4: u8 = 1;
const TCP6: u8 = 4;

const ETHERNET: usize = 14;
const IPV4: usize = 20;
const IPV6: usize = 40;
const TCP: usize = 20;
/// The offset of the checksum in the TCP header.
const CHECKSUM: usize = 16;
const PROTOCOL: u8 = 6;

/// Matches answers to their test. It uses all bits of the acknowledgement number except [`GSO_BIT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Nonce(u32);

impl Nonce {
    pub(super) fn of(bits: u32) -> Self {
        Self(bits & !GSO_BIT)
    }
}

/// The kind of frame to encode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Single,
    Gso,
    Answer,
}

/// The content of a decoded frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Message<'a> {
    Part(Part<'a>),
    Answer(Arrived),
}

/// All frames of a test: the individual segments, then the same bytes as one GSO packet.
pub(super) fn test(ends: Ends, nonce: Nonce) -> Vec<Vec<u8>> {
    let stream: Vec<u8> = (0..SEGMENTS * SEGMENT_SIZE).map(byte).collect();
    let segments = stream.chunks(SEGMENT_SIZE).enumerate();
    let mut frames: Vec<_> = segments
        .map(|(number, segment)| write(ends, Kind::Single, (number * SEGMENT_SIZE) as u32, nonce, segment))
        .collect();
    frames.push(write(ends, Kind::Gso, 0, nonce, &stream));
    frames
}

/// The answer to a test.
pub(super) fn answer(ends: Ends, nonce: Nonce, arrived: Arrived) -> Vec<u8> {
    let payload = [arrived.single, arrived.gso, arrived.wrong];
    write(ends, Kind::Answer, 0, nonce, &payload)
}

/// Decodes a frame into its addresses, nonce and message. Returns `None` if it is not a test frame.
pub(super) fn read(bytes: &[u8]) -> Option<(Ends, Nonce, Message<'_>)> {
    let (virtio, frame) = bytes.split_at_checked(VIRTIO)?;
    let (ethernet, packet) = frame.split_at_checked(ETHERNET)?;
    let (ends, length, sound, segment) = match ethernet[12..] {
        [0x08, 0x00] => ipv4(packet)?,
        [0x86, 0xdd] => ipv6(packet)?,
        _ => return None,
    };
    // Ignore any padding after the IP packet.
    let is_whole = length <= segment.len();
    let segment = &segment[..length.min(segment.len())];
    let (tcp, payload) = segment.split_at_checked(TCP)?;
    let half = |at: usize| u16::from_be_bytes([tcp[at], tcp[at + 1]]);
    let word = |at: usize| u32::from(half(at)) << 16 | u32::from(half(at + 2));
    if half(0) != PROBE_MAGIC || tcp[12] >> 4 != 5 {
        return None;
    }
    // A packet whose checksum is still to be computed has never left the machine, so trust it.
    let checked = virtio[0] & (NEEDS_CHECKSUM | CHECKSUM_VALID) != 0;
    let sound = sound && is_whole && (checked || folded(pseudo(ends, segment.len()) + sum(segment)) == 0);
    let message = match (half(2), payload) {
        (TEST, _) => Message::Part(Part {
            gso: word(8) & GSO_BIT != 0,
            sequence: word(4),
            valid: sound,
            payload,
        }),
        (ANSWER, &[single, large, wrong, ..]) if sound => Message::Answer(Arrived {
            single,
            gso: large,
            wrong,
        }),
        _ => return None,
    };
    Some((ends, Nonce::of(word(8)), message))
}

/// A parsed IP packet: addresses, declared payload length, whether the header is valid, and the remaining bytes.
type Packet<'a> = (Ends, usize, bool, &'a [u8]);

fn ipv4(packet: &[u8]) -> Option<Packet<'_>> {
    let (header, segment) = packet.split_at_checked(IPV4)?;
    let address = |at: usize| Some(<[u8; 4]>::try_from(header.get(at..at + 4)?).ok()?.into());
    if header[0] != 0x45 || header[9] != PROTOCOL {
        return None;
    }
    let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
    let sound = length >= IPV4 && folded(sum(header)) == 0;
    Some((
        (address(12)?, address(16)?),
        length.saturating_sub(IPV4),
        sound,
        segment,
    ))
}

fn ipv6(packet: &[u8]) -> Option<Packet<'_>> {
    let (header, segment) = packet.split_at_checked(IPV6)?;
    let address = |at: usize| Some(<[u8; 16]>::try_from(header.get(at..at + 16)?).ok()?.into());
    if header[0] >> 4 != 6 || header[6] != PROTOCOL {
        return None;
    }
    let length = usize::from(u16::from_be_bytes([header[4], header[5]]));
    Some(((address(8)?, address(24)?), length, true, segment))
}

/// Encodes a frame. The TCP checksum of a GSO packet is left to checksum offload.
fn write(ends: Ends, kind: Kind, sequence: u32, nonce: Nonce, payload: &[u8]) -> Vec<u8> {
    let (port, acknowledgement) = match kind {
        Kind::Single => (TEST, nonce.0),
        Kind::Gso => (TEST, nonce.0 | GSO_BIT),
        Kind::Answer => (ANSWER, nonce.0),
    };
    let length = TCP + payload.len();
    let mut segment = Vec::with_capacity(length);
    segment.extend(PROBE_MAGIC.to_be_bytes());
    segment.extend(port.to_be_bytes());
    segment.extend(sequence.to_be_bytes());
    segment.extend(acknowledgement.to_be_bytes());
    // Data offset 5 and the ACK flag, then window, checksum and urgent pointer.
    segment.extend([0x50, 0x10, 0xff, 0xff, 0, 0, 0, 0]);
    segment.extend(payload);
    let is_large = kind == Kind::Gso;
    let checksum = if is_large {
        !folded(pseudo(ends, length))
    } else {
        folded(pseudo(ends, length) + sum(&segment))
    };
    segment[CHECKSUM..CHECKSUM + 2].copy_from_slice(&checksum.to_ne_bytes());

    let packet = packet(ends, length);
    let mut frame = virtio(ends.0.is_ipv4(), is_large, packet.len()).to_vec();
    frame.extend([PROBE_MAC, PROBE_MAC].as_flattened());
    frame.extend(if ends.0.is_ipv4() { [0x08, 0x00] } else { [0x86, 0xdd] });
    frame.extend(packet);
    frame.extend(segment);
    frame
}

/// Builds the `virtio_net_hdr`, whose fields are in native byte order.
fn virtio(v4: bool, large: bool, ip: usize) -> [u8; VIRTIO] {
    let mut header = [0; VIRTIO];
    if large {
        (header[0], header[1]) = (NEEDS_CHECKSUM, if v4 { TCP4 } else { TCP6 });
        let start = ETHERNET + ip;
        for (at, number) in [(2, start + TCP), (4, SEGMENT_SIZE), (6, start), (8, CHECKSUM)] {
            header[at..at + 2].copy_from_slice(&(number as u16).to_ne_bytes());
        }
    }
    header
}

/// Builds the IP header for `length` bytes of TCP.
fn packet(ends: Ends, length: usize) -> Vec<u8> {
    let (source, destination) = ends;
    let mut header = match source {
        IpAddr::V4(_) => {
            let [high, low] = ((IPV4 + length) as u16).to_be_bytes();
            vec![0x45, 0, high, low, 0, 0, 0x40, 0, 64, PROTOCOL, 0, 0]
        }
        IpAddr::V6(_) => {
            let [high, low] = (length as u16).to_be_bytes();
            vec![0x60, 0, 0, 0, high, low, PROTOCOL, 64]
        }
    };
    header.extend(octets(source));
    header.extend(octets(destination));
    if source.is_ipv4() {
        let checksum = folded(sum(&header));
        header[10..12].copy_from_slice(&checksum.to_ne_bytes());
    }
    header
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// The sum of the TCP pseudo-header (RFC 9293 section 3.1).
fn pseudo((source, destination): Ends, length: usize) -> u64 {
    let rest = [0, PROTOCOL, (length >> 8) as u8, length as u8];
    sum(&octets(source)) + sum(&octets(destination)) + sum(&rest)
}

/// The sum of 16-bit words in native byte order.
fn sum(bytes: &[u8]) -> u64 {
    let words = bytes.chunks(2).map(|pair| match pair {
        [a, b] => u16::from_ne_bytes([*a, *b]),
        rest => u16::from_ne_bytes([rest.first().copied().unwrap_or(0), 0]),
    });
    words.map(u64::from).sum()
}

#[cfg(test)]
mod tests {
    use etherparse::{NetSlice, SlicedPacket, TransportSlice};

    use super::super::arrived::ALL;
    use super::*;

    const NONCE: Nonce = Nonce(0x0102_0304);

    fn ends() -> [Ends; 2] {
        let v6 = |last| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last]);
        [([192, 0, 2, 1].into(), [192, 0, 2, 2].into()), (v6(1), v6(2))]
    }

    /// Checks the encoding with an independent parser.
    #[test]
    fn single_segments_are_valid_tcp() {
        for ends in ends() {
            let frames = test(ends, NONCE);
            assert_eq!(frames.len(), SEGMENTS + 1);
            for (number, frame) in frames[..SEGMENTS]
                .iter()
                .chain([&answer(ends, NONCE, Arrived::default())])
                .enumerate()
            {
                assert_eq!(frame[..VIRTIO], [0; VIRTIO]);
                let sliced = SlicedPacket::from_ethernet(&frame[VIRTIO..]).expect("a frame");
                let Some(TransportSlice::Tcp(tcp)) = sliced.transport else {
                    panic!("{:?}", sliced.transport)
                };
                let header = tcp.to_header();
                let checksum = match &sliced.net {
                    Some(NetSlice::Ipv4(ip)) => {
                        let header4 = ip.header().to_header();
                        assert_eq!(header4.header_checksum, header4.calc_header_checksum());
                        header.calc_checksum_ipv4(&header4, tcp.payload())
                    }
                    Some(NetSlice::Ipv6(ip)) => header.calc_checksum_ipv6(&ip.header().to_header(), tcp.payload()),
                    other => panic!("{other:?}"),
                };
                assert_eq!(checksum.expect("compute the checksum"), header.checksum);
                assert_eq!(header.acknowledgment_number, NONCE.0);
                assert_eq!(header.sequence_number as usize, number % SEGMENTS * SEGMENT_SIZE);
            }
        }
    }

    #[test]
    fn single_segments_and_gso_packet_share_ports_but_not_ack_number() {
        for ends in ends() {
            let frames = test(ends, NONCE);
            let headers = frames.iter().map(|frame| {
                let sliced = SlicedPacket::from_ethernet(&frame[VIRTIO..]).expect("a frame");
                let Some(TransportSlice::Tcp(tcp)) = sliced.transport else {
                    panic!("{:?}", sliced.transport)
                };
                let header = tcp.to_header();
                (
                    (header.source_port, header.destination_port),
                    header.acknowledgment_number,
                )
            });
            let (ports, acknowledged): (Vec<_>, Vec<_>) = headers.unzip();
            assert_eq!(ports, [(PROBE_MAGIC, TEST); SEGMENTS + 1]);
            let (singles, large) = acknowledged.split_at(SEGMENTS);
            assert_eq!((singles, large), (&[NONCE.0; SEGMENTS][..], &[NONCE.0 | GSO_BIT][..]));
        }
    }

    #[test]
    fn frames_round_trip() {
        for ends in ends() {
            let mut arrived = Arrived::default();
            for frame in test(ends, NONCE) {
                let Some((from, NONCE, Message::Part(part))) = read(&frame) else {
                    panic!("{frame:02x?}")
                };
                assert_eq!(from, ends);
                arrived.add(part);
            }
            let all = Arrived {
                single: ALL,
                gso: ALL,
                wrong: 0,
            };
            assert_eq!(arrived, all);
            assert_eq!(
                read(&answer(ends, NONCE, all)),
                Some((ends, NONCE, Message::Answer(all)))
            );
        }
    }

    #[test]
    fn checksum_is_verified_unless_offloaded() {
        for ends in ends() {
            let mut frame = test(ends, NONCE).remove(1);
            let last = frame.len() - 1;
            frame[last] ^= 1;
            let sound = |frame: &[u8]| match read(frame) {
                Some((.., Message::Part(part))) => part.valid,
                other => panic!("{other:?}"),
            };
            assert!(!sound(&frame));
            for flag in [NEEDS_CHECKSUM, CHECKSUM_VALID] {
                frame[0] = flag;
                assert!(sound(&frame));
            }
            frame.pop();
            assert!(!sound(&frame), "a truncated frame is invalid");
        }
    }

    #[test]
    fn malformed_frames_do_not_panic() {
        for ends in ends() {
            let frames = [test(ends, NONCE).remove(0), answer(ends, NONCE, Arrived::default())];
            for frame in frames {
                for length in 0..frame.len() {
                    let _ = read(&frame[..length]);
                }
                for at in 0..(VIRTIO + ETHERNET + IPV6 + TCP + 3).min(frame.len()) {
                    for byte in [0, 1, 0x7f, 0xff] {
                        let mut changed = frame.clone();
                        changed[at] = byte;
                        let _ = read(&changed);
                    }
                }
            }
        }
        assert_eq!(read(&[0xff; 9000]), None);
    }
}
