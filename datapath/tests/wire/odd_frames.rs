//! Unusual frames: non-linear, truncated, or in a workload's nested tunnel.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use etherparse::{ArpHardwareId, ArpOperation, ArpPacket, EtherType, PacketBuilder};

use crate::identity::Identity;
use crate::nested::{INSIDE, nest};
use crate::rig::capture::Capture;
use crate::rig::namespace::Namespace;
use crate::rig::tap::Tap;
use crate::topology::{FAR, ONE, TWO, Topology};
use crate::traffic::echoes;
use crate::underlay::Tunnel;
use crate::workload::INTERFACE;

const DEADLINE: Duration = Duration::from_secs(10);
/// The timeout per attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 5;
const OVER_IPV4: Tunnel = Tunnel::over(false);
const PAYLOAD: [u8; 200] = [7; 200];
const PORT: u16 = 9000;

fn udp(from: Identity, to: Identity, v6: bool) -> Vec<u8> {
    let link = PacketBuilder::ethernet2(from.mac(), to.mac());
    let ip = if v6 {
        link.ipv6(from.v6(), to.v6(), 64)
    } else {
        link.ipv4(from.v4(), to.v4(), 64)
    };
    let mut frame = Vec::new();
    ip.udp(PORT, PORT).write(&mut frame, &PAYLOAD).expect("write to a Vec");
    frame
}

fn arp_request(requester: Identity, target: Identity) -> Vec<u8> {
    let packet = ArpPacket::new(
        ArpHardwareId::ETHERNET,
        EtherType::IPV4,
        ArpOperation::REQUEST,
        &requester.mac(),
        &requester.v4(),
        &[0; 6],
        &target.v4(),
    );
    let builder = PacketBuilder::ethernet2(requester.mac(), [0xff; 6]).arp(packet.expect("lengths match"));
    let mut frame = Vec::new();
    builder.write(&mut frame).expect("write to a Vec");
    frame
}

/// Sends non-linear frames from `ONE`, a tap, and asserts that the workload `to` receives each.
fn arrives(wire: &Topology, tap: &mut Tap, to: Identity, workload: &Namespace) {
    for v6 in [false, true] {
        let socket = workload.enter(|| {
            let address = if v6 { IpAddr::from(to.v6()) } else { to.v4().into() };
            UdpSocket::bind((address, PORT)).expect("bind")
        });
        socket.set_read_timeout(Some(ATTEMPT_TIMEOUT)).expect("nonzero timeout");
        let frame = udp(ONE, to, v6);
        let cuts: [&[usize]; 8] = [&[], &[14], &[34], &[50], &[54], &[64], &[128], &[14, 20, 34, 42, 60]];
        for cuts in cuts {
            let label = format!("IPv6: {v6}, cut at {cuts:?}");
            let arrived = (0..ATTEMPTS).any(|_| passes(wire, tap, &frame, cuts, &socket, &label));
            assert!(arrived, "{label}: {ATTEMPTS} frames did not arrive");
        }
    }
}

/// Returns whether a frame arrives. The kernel may silently lose one when memory is short, but an eBPF drop fails the
/// test.
fn passes(wire: &Topology, tap: &mut Tap, frame: &[u8], cuts: &[usize], socket: &UdpSocket, label: &str) -> bool {
    let before = dropped(wire);
    tap.send(frame, cuts)
        .unwrap_or_else(|error| panic!("{label}: cannot write to the tap: {error}"));
    let mut buffer = [0; 2048];
    match socket.recv(&mut buffer) {
        Ok(length) => {
            assert_eq!(buffer[..length], PAYLOAD, "{label}");
            true
        }
        Err(error) => {
            assert_eq!(dropped(wire), before, "{label}: {error}");
            println!("{label}: the kernel lost it: {error}");
            false
        }
    }
}

/// Packets dropped by both hosts, excluding the network stacks' background traffic.
fn dropped(wire: &Topology) -> u64 {
    [&wire.a, &wire.b]
        .iter()
        .flat_map(|host| host.drops())
        .filter(|((_, reason), _)| !["multicast", "not_forwarded"].contains(reason))
        .map(|(_, packets)| packets)
        .sum()
}

fn check_tap_frames(in_pieces: bool) {
    let mut wire = Topology::new(OVER_IPV4);
    let mut tap = wire.a.namespace.enter(|| Tap::open("tap0", in_pieces));
    wire.a.port(ONE, "tap0", 0);
    let (two, far) = (wire.a.workload(TWO), wire.b.workload(FAR));
    arrives(&wire, &mut tap, TWO, &two);
    arrives(&wire, &mut tap, FAR, &far);

    tap.send(&arp_request(ONE, FAR), &[14]).expect("write to the tap");
    let answer = tap
        .receive(DEADLINE, |frame| frame[12..14] == [8, 6])
        .expect("ARP is answered");
    assert_eq!((&answer[0..6], &answer[6..12]), (&ONE.mac()[..], &FAR.mac()[..]));
    assert_eq!(answer[28..32], FAR.v4());
    let drops = wire.a.drops();
    assert!(
        !drops.keys().any(|(_, reason)| *reason == "truncated"),
        "complete frames were dropped as truncated: {drops:?}"
    );
}

#[test]
fn linear_tap_frames_are_forwarded() {
    check_tap_frames(false);
}

#[test]
fn non_linear_tap_frames_are_forwarded() {
    check_tap_frames(true);
}

/// One frame of each kind that is flooded.
fn flooded_frames() -> [(&'static str, Vec<u8>); 5] {
    let to = |mac, ip: IpAddr| {
        let link = PacketBuilder::ethernet2(ONE.mac(), mac);
        let ip = match ip {
            IpAddr::V4(v4) => link.ipv4(ONE.v4(), v4.octets(), 64),
            IpAddr::V6(v6) => link.ipv6(ONE.v6(), v6.octets(), 64),
        };
        let mut frame = Vec::new();
        ip.udp(PORT, PORT).write(&mut frame, &PAYLOAD).expect("write to a Vec");
        frame
    };
    let unknown = Identity::new(777);
    let strange = [&[0xff; 6][..], &ONE.mac(), &[0x88, 0xb5], &PAYLOAD].concat();
    [
        ("broadcast", to([0xff; 6], [255; 4].into())),
        ("IPv4 multicast", to([1, 0, 0x5e, 1, 2, 3], [239, 1, 2, 3].into())),
        (
            "IPv6 multicast",
            to([0x33, 0x33, 0, 0, 0x12, 0x34], "ff15::1234".parse().expect("a group")),
        ),
        ("unknown unicast", to(unknown.mac(), unknown.v4().into())),
        ("not IP", strange),
    ]
}

/// Returns whether both receivers got the frame unchanged. The kernel may lose one, as in `passes`.
fn copied(wire: &Topology, tap: &mut Tap, frame: &[u8], cuts: &[usize], receivers: [&Capture; 2], label: &str) -> bool {
    let before = dropped(wire);
    tap.send(frame, cuts)
        .unwrap_or_else(|error| panic!("{label}: cannot write to the tap: {error}"));
    let got = receivers.map(|receiver| receiver.next(ATTEMPT_TIMEOUT, |came| came.get(..12) == Some(&frame[..12])));
    for came in got.iter().flatten() {
        assert!(came == frame, "{label}: received {came:02x?}");
    }
    let arrived = got.iter().all(Option::is_some);
    assert!(arrived || dropped(wire) == before, "{label}: {got:02x?}");
    arrived
}

/// The copies for a local and a remote workload must contain all parts of the frame.
#[test]
fn non_linear_tap_frames_are_flooded() {
    for way in [Tunnel::over(false), Tunnel::over(true)] {
        let mut wire = Topology::new(way);
        let mut tap = wire.a.namespace.enter(|| Tap::open("tap0", true));
        // GRO would pull the headers into the linear part.
        wire.a.namespace.offload("tap0", &["gro", "off"]);
        wire.a.port(ONE, "tap0", 0);
        let workloads = [wire.a.workload(TWO), wire.b.workload(FAR)];
        wire.a.enable_flooding(0);
        wire.b.enable_flooding(0);
        let receivers = workloads
            .each_ref()
            .map(|workload| workload.enter(|| Capture::start(INTERFACE).expect("open a packet socket")));
        for (what, frame) in flooded_frames() {
            for cut in [14, 50, 64, 128] {
                let label = format!("{way:?}: {what}, cut at {cut}");
                let mut attempts = 0..ATTEMPTS;
                let arrived = attempts.any(|_| copied(&wire, &mut tap, &frame, &[cut], receivers.each_ref(), &label));
                assert!(arrived, "{label}: {ATTEMPTS} frames did not arrive everywhere");
            }
        }
    }
}

#[test]
fn truncated_frames_are_dropped() {
    let mut wire = Topology::new(OVER_IPV4);
    let mut tap = wire.a.namespace.enter(|| Tap::open("tap0", false));
    wire.a.port(ONE, "tap0", 0);
    let _two = wire.a.workload(TWO);
    for frame in [
        udp(ONE, TWO, false),
        udp(ONE, TWO, true),
        udp(ONE, FAR, false),
        arp_request(ONE, TWO),
    ] {
        for length in 14..frame.len() {
            let before = wire.a.dropped(ONE, "truncated");
            tap.send(&frame[..length], &[])
                .expect("a tap accepts any frame with an Ethernet header");
            assert_eq!(wire.a.dropped(ONE, "truncated"), before + 1, "{length} bytes");
        }
    }
}

/// The packets are already encapsulated, like those of containers inside a workload.
#[test]
fn nested_tunnels_are_forwarded() {
    for way in [Tunnel::over(false), Tunnel::over(true)] {
        let mut wire = Topology::new(way);
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
        nest((&one, ONE.v4().into()), (&far, FAR.v4().into()), 1300);
        for size in [1, 1000, 4000] {
            echoes(&one, &far, INSIDE[1].into(), size);
        }
    }
}
