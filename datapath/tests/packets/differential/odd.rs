//! Packet mutations: of one inner field, one tunnel field, or raw bytes.

use std::net::IpAddr;

use super::draft::{Draft, Fragment, Upper};
use super::hosts::{B, C, STRANGER, tunnel_ends};
use super::rng::Rng;
use super::tunnel::{Tunnel, fix_ipv4_checksum};

/// Addresses that no packet should carry, IPv4 and IPv6.
const MARTIANS: [[&str; 6]; 2] = [
    [
        "0.0.0.0",
        "127.0.0.1",
        "240.0.0.1",
        "255.255.255.255",
        "224.0.0.1",
        "169.254.3.4",
    ],
    [
        "::",
        "::1",
        "ff02::1",
        "::ffff:10.0.0.10",
        "::ffff:10.1.0.11",
        "fe80::77",
    ],
];

/// Mutates one field of a frame and returns a description.
pub(crate) fn field(rng: &mut Rng, draft: &mut Draft, ends: &[IpAddr; 2], router: [u8; 6]) -> &'static str {
    let v4 = draft.source.is_ipv4();
    match rng.below(65) {
        0 | 27 | 28 | 32..35 | 42..44 | 50 | 57..60 => {
            draft.hops = rng.below(3) as u8;
            "TTL"
        }
        1 | 29..=31 | 44..47 | 52..55 => {
            draft.payload = rng.between(1200, 1500);
            "length"
        }
        2 => {
            draft.from[5] ^= 1 << rng.below(3);
            "source MAC"
        }
        3 => {
            draft.to[5] ^= 1 << rng.below(8);
            "destination MAC"
        }
        4 | 40 => {
            draft.to = *rng.pick(&[[0xff; 6], [0x33, 0x33, 0, 0, 0, 1], [1, 0, 0x5e, 0, 0, 1]]);
            if rng.percent(60) {
                let group = if v4 { "224.0.0.1" } else { "ff02::1" };
                draft.destination = group.parse().unwrap();
            }
            "group MAC"
        }
        5 | 35 | 36 => {
            draft.to = [2, 0xfa, 0, 0, draft.from[4], draft.from[5]];
            "the host's MAC"
        }
        6 | 37..40 | 63 | 64 => {
            draft.to = router;
            "the router's MAC"
        }
        7 => {
            draft.source = next(draft.source);
            "source address"
        }
        8 => {
            draft.destination = next(draft.destination);
            "destination address"
        }
        9 => {
            let martian = rng.pick(&MARTIANS[usize::from(!v4)]).parse().unwrap();
            if rng.percent(80) {
                draft.destination = martian
            } else {
                draft.source = martian
            }
            "an odd address"
        }
        10 => {
            draft.destination = draft.source;
            "to itself"
        }
        11 => {
            draft.vlan = true;
            "a VLAN tag"
        }
        12 => {
            draft.ether_type = Some(*rng.pick(&[0x0806, 0x0800, 0x86dd, 0x8137, 0x88cc]));
            "ethertype"
        }
        13 if v4 => {
            draft.options = rng.between(1, 10);
            "IPv4 options"
        }
        13 | 14 if !v4 => {
            let kinds = [0, 43, 60, 44];
            draft.extensions = (0..rng.between(1, 9)).map(|_| *rng.pick(&kinds)).collect();
            "extension headers"
        }
        15 | 16 => {
            let number = rng.below(3) as u16;
            draft.fragment = Some(Fragment {
                number: draft.fragment.map_or(number, |piece| piece.number),
                offset: rng.below(4) as u16,
                more: rng.percent(50),
                options: rng.percent(50),
            });
            "a fragment"
        }
        17 | 48 | 51 | 61 => {
            draft.fragment = Some(Fragment {
                number: 9,
                offset: 0,
                more: true,
                options: false,
            });
            draft.payload = 0;
            if !matches!(draft.upper, Upper::Tcp { .. }) {
                let number = *rng.pick(&[6, 17, 132, if v4 { 1 } else { 58 }]);
                draft.upper = Upper::Other(number, vec![5; rng.below(9)]);
            }
            "a tiny fragment"
        }
        18..20 | 49 | 60 | 62 => flags(rng, &mut draft.upper),
        20 => ports(rng, &mut draft.upper),
        21 | 47 => {
            let client = if v4 { 68 } else { 546 };
            draft.upper = match v4 || rng.percent(50) {
                true => Upper::Udp { ports: (67, client) },
                false => icmp(134, rng.below(2) as u8),
            };
            "a server"
        }
        22 => {
            draft.upper = icmp(rng.byte(), rng.below(2) as u8);
            "ICMP"
        }
        23 => {
            draft.class ^= rng.between(1, 3) as u8;
            "ECN"
        }
        24 => {
            draft.upper = Upper::Other(*rng.pick(&[6, 17, 132, 1, 58, 99]), vec![0; rng.below(20)]);
            draft.payload = 0;
            "upper layer"
        }
        25 => {
            draft.destination = ends[0];
            draft.upper = icmp(if v4 { 8 } else { 128 }, 0);
            "an echo"
        }
        _ => {
            draft.destination = gateway(draft.destination);
            draft.to = router;
            if rng.percent(70) {
                draft.upper = icmp(if v4 { 8 } else { 128 }, 0);
            }
            "to the gateway"
        }
    }
}

/// Turns a frame into a broadcast, multicast, unknown unicast or non-IP frame, and returns a description.
pub(crate) fn make_bum(rng: &mut Rng, draft: &mut Draft) -> &'static str {
    let v4 = draft.source.is_ipv4();
    let groups: [([u8; 6], &str); 4] = if v4 {
        [
            ([0xff; 6], "255.255.255.255"),
            ([0xff; 6], "10.0.0.255"),
            ([1, 0, 0x5e, 0, 0, 0xfb], "224.0.0.251"),
            ([1, 0, 0x5e, 1, 2, 3], "239.1.2.3"),
        ]
    } else {
        [
            ([0x33, 0x33, 0, 0, 0, 1], "ff02::1"),
            ([0x33, 0x33, 0, 0, 0, 0xfb], "ff02::fb"),
            ([0x33, 0x33, 0, 0, 0, 0xfb], "ff05::fb"),
            ([0x33, 0x33, 0, 0, 0, 0x16], "ff02::16"),
        ]
    };
    let (mac, group) = *rng.pick(&groups);
    let unknown = [2, 0xaa, 0, 0, 9, rng.byte()];
    match rng.below(13) {
        0..4 | 11 => {
            (draft.to, draft.destination) = (mac, group.parse().unwrap());
            "a group"
        }
        4 => {
            draft.to = mac;
            "one by a group's MAC"
        }
        5 | 6 => {
            draft.to = unknown;
            if rng.percent(50) {
                let nobodys = if v4 { "10.0.0.77" } else { "fd00::77" };
                draft.destination = nobodys.parse().unwrap();
            }
            "an unknown MAC"
        }
        7 if !v4 => {
            (draft.to, draft.destination) = (mac, group.parse().unwrap());
            draft.source = "::".parse().unwrap();
            draft.upper = icmp(*rng.pick(&[131, 132, 133, 143, 128]), 0);
            "somebody without an address"
        }
        7 | 12 => {
            draft.to = [1, 0x80, 0xc2, 0, 0, *rng.pick(&[0, 3, 14, 15, 16])];
            "what no bridge passes on"
        }
        _ => {
            draft.ether_type = Some(*rng.pick(&[0x88cc, 0x1234, 0x0026, 0x8863, 0x88a8]));
            draft.to = *rng.pick(&[mac, mac, unknown, draft.to, draft.from]);
            "no IP packet"
        }
    }
}

fn icmp(kind: u8, code: u8) -> Upper {
    Upper::Icmp {
        kind,
        code,
        rest: [0, 1, 0, 1],
        body: vec![0; 16],
    }
}

fn flags(rng: &mut Rng, upper: &mut Upper) -> &'static str {
    let ports = match upper {
        Upper::Tcp { ports, .. } | Upper::Udp { ports } | Upper::Sctp { ports } => *ports,
        Upper::Icmp { .. } | Upper::Other(..) => (80, 40_000),
    };
    let flags = rng.byte();
    *upper = Upper::Tcp { ports, flags };
    "TCP flags"
}

fn ports(rng: &mut Rng, upper: &mut Upper) -> &'static str {
    if let Upper::Tcp { ports, .. } | Upper::Udp { ports } | Upper::Sctp { ports } = upper {
        ports.1 ^= 1 << rng.below(16);
        if rng.percent(30) {
            *ports = (ports.1, ports.0);
        }
    }
    if let Upper::Icmp { rest, .. } = upper {
        rest[1] ^= 1;
    }
    "ports"
}

fn next(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(v4) => IpAddr::V4((u32::from(v4) ^ 1).into()),
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) ^ 1).into()),
    }
}

/// The router address of the subnet that contains `address`.
fn gateway(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(v4) => IpAddr::V4((u32::from(v4) & !0xff | 1).into()),
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & !0xffff | 1).into()),
    }
}

/// VNI of path probes.
const PROBES: u32 = 0xff_fffe;

/// Mutates one field of a tunnel and returns a description.
pub(crate) fn tunnel(rng: &mut Rng, tunnel: &mut Tunnel) -> &'static str {
    let family = usize::from(!tunnel.source.is_ipv4());
    let arms: &[u8] = if tunnel.is_geneve() {
        &[
            0, 1, 2, 3, 10, 10, 10, 10, 10, 10, 10, 10, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 5, 5, 5, 5, 5, 5, 5, 5,
            5, 5, 5, 5, 5, 5, 5, 6, 7, 7, 7, 7, 7, 7, 7, 8, 8, 8, 8, 9, 9, 9,
        ]
    } else {
        &[
            0, 1, 2, 3, 10, 10, 10, 10, 10, 10, 11, 11, 11, 11, 11, 12, 12, 12, 12, 12, 12, 12, 12, 4, 4, 4, 4, 4, 4,
            4, 4, 4, 4, 4, 4, 5, 5, 5, 5, 6, 6, 6, 6, 6,
        ]
    };
    match *rng.pick(arms) {
        0 => {
            tunnel.source = tunnel_ends(*rng.pick(&[B, B, C, STRANGER]))[family];
            "outer source"
        }
        1 => {
            tunnel.destination = tunnel_ends(STRANGER)[family];
            "outer destination"
        }
        2 => {
            tunnel.vni = if rng.percent(20) {
                99
            } else {
                tunnel.vni ^ 1 << rng.below(9)
            };
            "VNI"
        }
        3 => {
            tunnel.port = *rng.pick(&[super::hosts::VXLAN, 6081, 53]);
            "UDP port"
        }
        4 => {
            tunnel.class = *rng.pick(&[1, 2, 3, 3, 3, 3]);
            "outer ECN"
        }
        5 => "outer bytes",
        6 => {
            tunnel.flags = rng.byte();
            "tunnel flags"
        }
        7 => {
            tunnel.flags = *rng.pick(&[0x80, 0x80, 0x40, 0x3f]);
            "Geneve flags"
        }
        8 => {
            tunnel.protocol = *rng.pick(&[0x0800, 0x86dd, 0x6559]);
            "Geneve protocol"
        }
        10 => "outer header",
        11 => "reserved bits",
        12 => {
            tunnel.vni = PROBES;
            "a probe"
        }
        _ => {
            tunnel.options = options(rng);
            "Geneve options"
        }
    }
}

/// Generates a few Geneve options, sometimes with an inconsistent length.
fn options(rng: &mut Rng) -> Vec<u8> {
    let mut options = Vec::new();
    for _ in 0..rng.between(1, 5) {
        let words = rng.below(5) as u8;
        let kind = if rng.percent(10) { 0x80 } else { rng.byte() & 0x7f };
        options.extend([rng.byte(), rng.byte(), kind, rng.byte() & 0xe0 | words]);
        options.extend(vec![9; usize::from(words) * 4]);
    }
    if rng.percent(20) {
        options[3] ^= 1;
    }
    options
}

/// Applies the mutations of the outer headers that `Tunnel` has no field for.
pub(crate) fn outside(rng: &mut Rng, tunnel: &Tunnel, mut packet: Vec<u8>, odd: &str) -> Vec<u8> {
    let header = tunnel.header();
    match odd {
        "outer header" => outer_header(rng, tunnel.source.is_ipv4(), header - 8, &mut packet),
        "a probe" if rng.percent(50) && packet.len() >= header + 8 + 18 => {
            // Turn the packet into an unsolicited probe reply.
            packet[header + 20..header + 26].copy_from_slice(&[0x88, 0xb5, b'F', b'P', 1, 2]);
        }
        "reserved bits" => packet[header + *rng.pick(&[0, 1, 2, 3, 7])] |= 1 << rng.below(8),
        _ => {}
    }
    if odd != "outer bytes" {
        return packet;
    }
    match rng.below(15) {
        // Set the More Fragments flag or a fragment offset.
        0..5 | 13.. if tunnel.source.is_ipv4() => packet[20] = 0x20,
        5 if tunnel.source.is_ipv4() => packet[21] = 1,
        12 => packet[header - 3] = rng.byte() & 0x1f,
        // The VXLAN flags, or the Geneve version and options length.
        6..12 => packet[header] = rng.byte(),
        _ => packet.truncate(rng.between(header - 8, header + 30)),
    }
    packet
}

/// Corrupts an outer header: hop limit 0, a bad checksum, or inconsistent lengths.
fn outer_header(rng: &mut Rng, v4: bool, udp: usize, packet: &mut [u8]) {
    let arm = rng.below(16);
    let (hops, length) = if v4 { (22, 17) } else { (21, 19) };
    match arm {
        0..5 => packet[hops] = 0,
        5 => packet[udp + 5] ^= 1 << rng.below(5),
        6 => packet[length] ^= 1 << rng.below(5),
        _ if v4 => {
            packet[*rng.pick(&[15, 22, 24, 25])] ^= 4 << rng.below(4);
            return;
        }
        _ => packet[udp + 4] ^= 1 << rng.below(3),
    }
    if v4 {
        fix_ipv4_checksum(packet);
    }
}

/// Overwrites random bytes or truncates the packet.
pub(crate) fn bytes(rng: &mut Rng, packet: &mut Vec<u8>) -> &'static str {
    if rng.percent(35) {
        packet.truncate(rng.between(0, packet.len()));
        return "cut";
    }
    for _ in 0..rng.between(1, 3) {
        let at = rng.below(packet.len().min(120));
        packet[at] = rng.byte();
    }
    "bytes"
}
