//! Builds a flow's IP packets with all checksums computed from scratch.

use std::net::{IpAddr, SocketAddr};

use etherparse::{
    IpFragOffset, IpHeaders, Ipv4Header, PacketBuilder, PacketBuilderStep, SlicedPacket, TcpHeader, TransportSlice,
};
use overlay::model::nat::{Flow, Party};

const PAYLOAD: [u8; 64] = [0x5a; 64];
/// The size of the first fragment's payload.
const CUT: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Syn,
    SynAck,
    Data,
    Fin,
    FirstFragment,
    LastFragment,
    /// An ICMP error about a packet of the other direction.
    Error,
}

pub(super) fn build(flow: &Flow, shape: Shape, ttl: u8) -> Vec<u8> {
    let (mut packet, ip, (from, to), v4) = (
        Vec::new(),
        header(flow, ttl),
        (flow.source.port(), flow.destination.port()),
        flow.source.is_ipv4(),
    );
    let quote = || build(&flow.reversed(), Shape::Data, 9);
    let tcp = TcpHeader {
        syn: matches!(shape, Shape::Syn | Shape::SynAck),
        ack: shape != Shape::Syn,
        fin: shape == Shape::Fin,
        ..TcpHeader::new(from, to, 1, 1000)
    };
    let written = match (shape, flow.protocol) {
        (Shape::FirstFragment | Shape::LastFragment, _) => {
            return fragment(&build(flow, Shape::Data, ttl), shape == Shape::FirstFragment);
        }
        (Shape::Error, _) if v4 => ip.icmpv4_raw(3, 3, [0; 4]).write(&mut packet, &quote()),
        (Shape::Error, _) => ip.icmpv6_raw(1, 4, [0; 4]).write(&mut packet, &quote()),
        (_, 6) => ip.tcp_header(tcp).write(&mut packet, &PAYLOAD),
        (_, 17) => ip.udp(from, to).write(&mut packet, &PAYLOAD),
        (_, 1) if to == 0 => ip.icmpv4_echo_request(from, 1).write(&mut packet, &PAYLOAD),
        (_, 1) => ip.icmpv4_echo_reply(to, 1).write(&mut packet, &PAYLOAD),
        _ if to == 0 => ip.icmpv6_echo_request(from, 1).write(&mut packet, &PAYLOAD),
        _ => ip.icmpv6_echo_reply(to, 1).write(&mut packet, &PAYLOAD),
    };
    written.unwrap();
    packet
}

fn header(flow: &Flow, ttl: u8) -> PacketBuilderStep<IpHeaders> {
    match (flow.source.ip(), flow.destination.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => PacketBuilder::ipv4(from.octets(), to.octets(), ttl),
        (IpAddr::V6(from), IpAddr::V6(to)) => PacketBuilder::ipv6(from.octets(), to.octets(), ttl),
        _ => panic!("{flow:?}"),
    }
}

fn fragment(whole: &[u8], first: bool) -> Vec<u8> {
    let part = |body: &[u8]| {
        if first {
            body[..CUT].to_vec()
        } else {
            body[CUT..].to_vec()
        }
    };
    let offset = if first { 0 } else { CUT as u8 };
    let Ok((mut header, body)) = Ipv4Header::from_slice(whole) else {
        let body = part(&whole[40..]);
        return [
            &whole[..4],
            &[0, body.len() as u8 + 8, 44],
            &whole[7..40],
            &[whole[6], 0, 0, offset | u8::from(first), 0, 0, 0, 7],
            &body,
        ]
        .concat();
    };
    (header.dont_fragment, header.more_fragments, header.fragment_offset) =
        (false, first, IpFragOffset::try_new((offset / 8).into()).unwrap());
    header.set_payload_len(part(body).len()).unwrap();
    header.header_checksum = header.calc_header_checksum();
    [&header.to_bytes()[..], &part(body)].concat()
}

/// The flow of a connection's first packet.
pub(super) fn parse(party: Party, packet: &[u8]) -> Flow {
    let ip = etherparse::IpSlice::from_slice(packet).unwrap();
    let (from, to) = match SlicedPacket::from_ip(packet).unwrap().transport.unwrap() {
        TransportSlice::Tcp(it) => (it.source_port(), it.destination_port()),
        TransportSlice::Udp(it) => (it.source_port(), it.destination_port()),
        _ => (
            u16::from_be_bytes([ip.payload().payload[4], ip.payload().payload[5]]),
            0,
        ),
    };
    Flow {
        party,
        protocol: ip.payload_ip_number().0,
        source: SocketAddr::new(ip.source_addr(), from),
        destination: SocketAddr::new(ip.destination_addr(), to),
    }
}
