//! Tests which traffic eBPF carries and which the tunnel device does (see `CARRIERS.md`), with real network stacks.
//! Development kernels may lack Geneve, so `tests/kernels/run.sh` runs the Geneve device tests on Debian's kernels.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd as _;

use nix::sys::socket::{
    setsockopt,
    sockopt::{UdpGroSegment, UdpGsoSegment},
};

use crate::device::{device, packet_count};
use crate::host::Host;
use crate::identity::{Identity, VNI};
use crate::nested::{INSIDE, nest};
use crate::rig::namespace::{DEADLINE, Namespace};
use crate::topology::{FAR, ONE, Topology};
use crate::traffic::{echoes, exchange, streams};
use crate::underlay::{Tunnel, UNDERLAY};

const WAYS: [Tunnel; 2] = [Tunnel::over(false), Tunnel::over(true)];
const GENEVE_WAYS: [Tunnel; 2] = [WAYS[0].geneve(), WAYS[1].geneve()];

/// Creates a nested tunnel between two workloads.
fn nested(one: &Namespace, far: &Namespace) {
    nest((one, ONE.v4().into()), (far, FAR.v4().into()), 1300);
}

fn check_nested_gso(ways: [Tunnel; 2]) {
    for way in ways {
        let device = device(way.geneve);
        let mut wire = Topology::new(way);
        wire.a.add_tunnel_device();
        wire.b.add_tunnel_device();
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
        nested(&one, &far);
        streams(&one, &far, INSIDE[1].into());
        let sent = packet_count(&wire.a.namespace, device, "tx");
        assert!(sent > 0, "{way:?}: no packet went through the device");
        let drops = wire.a.drops();
        assert!(
            !drops.contains_key(&(ONE.endpoint(), "unsegmentable")),
            "{way:?}: {drops:?}"
        );
        // Non-GSO packets also take the device, so that a NIC can locate their inner checksum.
        let before = packet_count(&wire.a.namespace, device, "tx");
        echoes(&one, &far, INSIDE[1].into(), 1000);
        assert!(packet_count(&wire.a.namespace, device, "tx") > before, "{way:?}");
    }
}

#[test]
fn nested_tunnel_gso_packets_use_vxlan_device() {
    check_nested_gso(WAYS);
}

#[test]
#[ignore = "needs a kernel with Geneve: tests/kernels/run.sh runs it"]
fn nested_tunnel_gso_packets_use_geneve_device() {
    check_nested_gso(GENEVE_WAYS);
}

#[test]
fn nested_tunnel_gso_packets_are_dropped_without_device() {
    let mut wire = Topology::new(WAYS[0]);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    nested(&one, &far);
    let listener = far.enter(|| TcpListener::bind((INSIDE[1], 0)).expect("bind"));
    let to = listener.local_addr().expect("local address");
    let mut stream = one.enter(|| TcpStream::connect_timeout(&to, DEADLINE).expect("single packets pass"));
    stream.write_all(&[7; 30_000]).expect("it fits the socket's buffer");
    let dropped = wire
        .a
        .wait_for_drop(|drops| drops.get(&(ONE.endpoint(), "unsegmentable")).copied());
    assert!(dropped > 0);
}

/// Without the underlay program, as on an interface that is not a known uplink, tunnel packets arrive through the
/// tunnel device and are forwarded as usual.
fn check_without_underlay_program(ways: [Tunnel; 2]) {
    for way in ways {
        let mut wire = Topology::new(way);
        for host in [&mut wire.a, &mut wire.b] {
            host.add_tunnel_device();
            host.remove_underlay_program();
        }
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
        exchange("there", &one, &far, FAR);
        exchange("back", &far, &one, ONE);
        wire.assert_no_drops("by the device");
        for host in [&wire.a, &wire.b] {
            assert!(packet_count(&host.namespace, device(way.geneve), "rx") > 0, "{way:?}");
        }
    }
}

#[test]
fn vxlan_device_receives_without_underlay_program() {
    check_without_underlay_program(WAYS);
}

#[test]
#[ignore = "needs a kernel with Geneve: tests/kernels/run.sh runs it"]
fn geneve_device_receives_without_underlay_program() {
    check_without_underlay_program(GENEVE_WAYS);
}

/// Prepends a VXLAN header (RFC 7348 section 5) or a Geneve header (RFC 8926 section 3.4) to a frame.
fn tunnelled(header: Header, vni: u32, frame: &[u8]) -> Vec<u8> {
    let [_, a, b, c] = vni.to_be_bytes();
    match header {
        Header::Vxlan => [&[8, 0, 0, 0, a, b, c, 0][..], frame].concat(),
        Header::Geneve(flags, options) => {
            let length = (options.len() / 4) as u8;
            [&[length, flags, 0x65, 0x58, a, b, c, 0][..], options, frame].concat()
        }
    }
}

/// A tunnel header.
#[derive(Debug, Clone, Copy)]
enum Header {
    Vxlan,
    /// Flags, and options.
    Geneve(u8, &'static [u8]),
}

impl Header {
    fn port(self) -> u16 {
        match self {
            Self::Vxlan => 4789,
            Self::Geneve(..) => 6081,
        }
    }
}

fn datagram(from: Identity, to: Identity) -> Vec<u8> {
    let builder = etherparse::PacketBuilder::ethernet2(from.mac(), to.mac())
        .ipv4(from.v4(), to.v4(), 64)
        .udp(9000, 9000);
    let mut frame = Vec::new();
    builder.write(&mut frame, b"out of the device").expect("write to a Vec");
    frame
}

/// The frame with an IEEE 802.1Q tag.
fn with_tag(frame: &[u8]) -> Vec<u8> {
    let (addresses, rest) = frame.split_at(12);
    [addresses, &[0x81, 0x00, 0x00, 0x05], rest].concat()
}

/// Sends a tunnel packet from a UDP socket on `host`.
fn send(host: &Host, to: IpAddr, header: Header, vni: u32, frame: &[u8]) {
    host.namespace.enter(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("bind");
        socket
            .send_to(&tunnelled(header, vni, frame), SocketAddr::new(to, header.port()))
            .expect("send");
    });
}

/// Additional tunnel headers to test, each with its expected drop reason.
type ExtraCases = &'static [(Header, &'static str)];

fn check_device_validation(way: Tunnel, header: Header, more: ExtraCases) {
    let mut wire = Topology::new(way);
    wire.b.add_tunnel_device();
    wire.b.remove_underlay_program();
    let far = wire.b.workload(FAR);
    wire.b
        .namespace
        .must(&format!("ip addr add 192.0.2.77/24 dev {UNDERLAY}"));
    wire.a
        .namespace
        .must(&format!("ip addr add 192.0.2.66/24 dev {UNDERLAY}"));
    let socket = far.enter(|| UdpSocket::bind((Ipv4Addr::from(FAR.v4()), 9000)).expect("bind"));
    socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");

    let ours: IpAddr = [192, 0, 2, 2].into();
    let good = datagram(ONE, FAR);
    send(&wire.a, ours, header, VNI, &good);
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).expect("a valid packet arrives");
    assert_eq!(&buffer[..length], b"out of the device");

    let table = [
        ([192, 0, 2, 77].into(), VNI, good.clone(), (0, "other_address")),
        (ours, 8, good.clone(), (0, "unknown_vni")),
        (ours, VNI, datagram(FAR, ONE), (0, "wrong_vtep")),
        // The kernel moves the VLAN tag out of the frame, and the untagged frame matches a cached flow.
        (ours, VNI, with_tag(&good), (0, "ether_type")),
        (ours, VNI, datagram(Identity::new(77), FAR), (0, "wrong_vtep")),
    ];
    for (to, vni, frame, key) in table {
        println!("{to} {vni} {key:?}");
        let before = wire.b.drops().get(&key).copied().unwrap_or(0);
        send(&wire.a, to, header, vni, &frame);
        wire.b
            .wait_for_drop(|drops| drops.get(&key).copied().filter(|count| *count > before));
    }
    for (odd, reason) in more {
        println!("{odd:?}");
        send(&wire.a, ours, *odd, VNI, &good);
        wire.b.wait_for_drop(|drops| drops.get(&(0, *reason)).copied());
    }
    // A source address that is not a known VTEP.
    wire.a.namespace.enter(|| {
        let socket = UdpSocket::bind("192.0.2.66:0").expect("bind");
        let packet = tunnelled(header, VNI, &good);
        socket
            .send_to(&packet, SocketAddr::new(ours, header.port()))
            .expect("send");
    });
    wire.b.wait_for_drop(|drops| drops.get(&(0, "unknown_vtep")).copied());
}

#[test]
fn vxlan_device_packets_are_validated() {
    check_device_validation(WAYS[0], Header::Vxlan, &[]);
}

/// Also tests an unknown option, a critical option and the O bit, which the kernel exposes from Linux 6.2 on.
#[test]
#[ignore = "needs a kernel with Geneve: tests/kernels/run.sh runs it"]
fn geneve_device_packets_are_validated() {
    const BAD_HEADERS: ExtraCases = &[
        (Header::Geneve(0, &[1, 1, 1, 0]), "geneve_option"),
        (Header::Geneve(0x40, &[1, 1, 0x81, 0]), "geneve_option"),
        (Header::Geneve(0x80, &[]), "geneve_control"),
    ];
    let checks_control_bit = crate::rig::kernel_is_at_least((6, 2));
    check_device_validation(
        GENEVE_WAYS[0],
        Header::Geneve(0, &[]),
        &BAD_HEADERS[..if checks_control_bit { 3 } else { 2 }],
    );
}

/// Binds a UDP socket of `to`'s address family in the calling thread's namespace.
fn socket_for(to: SocketAddr) -> UdpSocket {
    let any: IpAddr = if to.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    UdpSocket::bind((any, 0)).expect("bind")
}

/// Sends one GSO packet (`UDP_SEGMENT`) of nine 1,000-byte datagrams and a final 500-byte one.
fn send_segmented(from: &Namespace, to: SocketAddr) {
    from.enter(|| {
        let socket = socket_for(to);
        setsockopt(&socket.as_fd(), UdpGsoSegment, &1000).expect("the kernel segments datagrams");
        let payload: Vec<u8> = (0..9500).map(|byte| (byte / 1000) as u8).collect();
        socket.send_to(&payload, to).expect("send");
    });
}

/// Checks that a UDP GSO packet arrives as separate datagrams.
fn segmented_datagrams(ways: [Tunnel; 2]) {
    for way in ways {
        let mut wire = Topology::new(way);
        wire.b.add_tunnel_device();
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
        for address in [IpAddr::from(FAR.v4()), FAR.v6().into()] {
            let receiver = far.enter(|| UdpSocket::bind((address, 0)).expect("bind"));
            receiver.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
            let to = receiver.local_addr().expect("local address");
            // The first packet creates the connection, and the second takes the fast path.
            for _ in 0..2 {
                send_segmented(&one, to);
                for number in 0..10 {
                    let mut buffer = [0; 2000];
                    let length = receiver.recv(&mut buffer).expect("each arrives");
                    assert_eq!(length, if number == 9 { 500 } else { 1000 }, "{address}: {number}");
                    assert!(
                        buffer[..length].iter().all(|byte| *byte == number),
                        "{address}: {number}"
                    );
                }
            }
        }
    }
}

#[test]
fn udp_gso_is_segmented_by_vxlan_device() {
    segmented_datagrams(WAYS);
}

#[test]
#[ignore = "needs a kernel with Geneve: tests/kernels/run.sh runs it"]
fn udp_gso_is_segmented_by_geneve_device() {
    segmented_datagrams(GENEVE_WAYS);
}

/// Without a tunnel device, a `UDP_GRO` socket receives the GSO packet unsegmented. Other sockets receive nothing.
#[test]
fn udp_gso_without_device_reaches_only_gro_sockets() {
    for way in WAYS {
        let mut wire = Topology::new(way);
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
        for address in [IpAddr::from(FAR.v4()), FAR.v6().into()] {
            let mut buffer = [0; 10_000];
            for takes_many in [true, false] {
                let receiver = far.enter(|| UdpSocket::bind((address, 0)).expect("bind"));
                receiver.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
                setsockopt(&receiver.as_fd(), UdpGroSegment, &takes_many).expect("the kernel knows the option");
                let to = receiver.local_addr().expect("local address");
                send_segmented(&one, to);
                if takes_many {
                    assert_eq!(receiver.recv(&mut buffer).expect("receive"), 9500, "{way:?} {address}");
                    let mut bytes = (0..).zip(&buffer[..9500]);
                    assert!(
                        bytes.all(|(at, byte)| at / 1000 == usize::from(*byte)),
                        "{way:?} {address}"
                    );
                }
                one.enter(|| socket_for(to).send_to(b"alone", to).expect("send"));
                let length = receiver.recv(&mut buffer).expect("a single datagram arrives");
                assert_eq!(
                    &buffer[..length],
                    b"alone",
                    "{way:?} {address}: no earlier datagram is queued"
                );
            }
        }
    }
}
