//! Punt rules: a process receives the matching packets and replies in a workload's place. After it exits, the packets
//! are forwarded normally.

use std::net::{Ipv4Addr, UdpSocket};

use datapath::{PUNT_TAKE, PuntKey, PuntRule, Punted, Receiver};
use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};

use crate::lab::two_hosts;
use crate::rig::namespace::{DEADLINE, Namespace, eventually};
use crate::wanted::{Workload, domain};

/// The IP protocol number of UDP.
const UDP: u32 = 17;
const DNS: u16 = 53;
const KIND: u32 = 7;

/// Binds a socket whose read timeout is `DEADLINE`.
fn socket(namespace: &Namespace, address: Ipv4Addr, port: u16) -> UdpSocket {
    let bound = namespace.thread(async move || UdpSocket::bind((address, port)));
    let socket = bound.join().expect("thread panicked").expect("bind");
    socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    socket
}

/// Returns a UDP frame's source port and payload.
fn parse_udp(frame: &[u8]) -> (u16, Vec<u8>) {
    let sliced = SlicedPacket::from_ethernet(frame).expect("a whole frame");
    let Some(TransportSlice::Udp(udp)) = sliced.transport else {
        panic!("no datagram: {frame:02x?}")
    };
    (udp.source_port(), udp.payload().to_vec())
}

#[test]
fn punt_rule_diverts_packets_until_its_owner_exits() {
    let (a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    let (ours, theirs) = (Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 0, 3));
    let (asks, knows) = (socket(&web, ours, 0), socket(&far, theirs, DNS));
    let from = asks.local_addr().expect("local address").port();

    #[expect(deprecated, reason = "the first punt channel must keep working")]
    let mut punts = a.with(|datapath| datapath.punts()).expect("punt channel");
    let (key, rule) = (
        PuntKey {
            vni: 100,
            protocol: UDP,
            port: DNS.into(),
        },
        PuntRule {
            kind: KIND,
            action: PUNT_TAKE,
        },
    );
    punts.add_rule(key, rule).expect("not full");
    asks.send_to(b"who?", (theirs, DNS)).expect("send");
    let mut taken: Option<Punted> = None;
    eventually("the query is punted", || {
        taken = punts.receive();
        taken.is_some()
    });
    let taken = taken.expect("a punted packet");
    assert_eq!((taken.vni, taken.kind), (100, KIND));
    assert_eq!(taken.length as usize, taken.frame.len());
    assert_eq!(parse_udp(&taken.frame), (from, b"who?".to_vec()));

    let mut answer = Vec::new();
    PacketBuilder::ethernet2(workloads[1].mac(100), workloads[0].mac(100))
        .ipv4(theirs.octets(), ours.octets(), 64)
        .udp(DNS, from)
        .write(&mut answer, b"me")
        .expect("write to a Vec");
    let to = Receiver {
        domain: taken.domain,
        endpoint: taken.endpoint,
        vni: taken.vni,
    };
    punts.deliver(to, &answer).expect("punt channel");
    let mut buffer = [0; 10];
    let (length, who) = asks
        .recv_from(&mut buffer)
        .unwrap_or_else(|e| panic!("no answer: {e}: {:?}", a.drops()));
    assert_eq!((&buffer[..length], who), (&b"me"[..], (theirs, DNS).into()));

    a.with(move |_| drop(punts));
    asks.send_to(b"still?", (theirs, DNS)).expect("send");
    let length = knows.recv(&mut buffer).expect("the query reaches the workload");
    assert_eq!(
        &buffer[..length],
        b"still?",
        "the first query must not reach the workload"
    );
}
