//! Checks with Wireshark that all packets sent to the underlay and to workloads are well-formed.

use std::net::{Ipv4Addr, UdpSocket};

use datapath_common::probe::{PROBE_ETHER_TYPE, PROBE_MAC, PROBE_MAGIC, PROBE_REQUEST, PROBE_VERSION, PROBE_VNI};
use etherparse::PacketBuilder;

use crate::rig::capture::Capture;
use crate::rig::namespace::{DEADLINE, Namespace, eventually};
use crate::routed::Routed;
use crate::tables::router_identity;
use crate::topology::{FAR, ONE, Topology};
use crate::traffic::{echo_sizes, streams_bytes};
use crate::tshark::{Dissected, dissect, dissect_valid};
use crate::underlay::{self, A, B, Tunnel, UNDERLAY};
use crate::workload::{INTERFACE, MTU, host_side};

/// The IEEE 802 local experimental EtherType.
const ETHER_TYPE: u16 = 0x88b5;
/// Disables offloads, so that captured frames are segmented and checksummed as on a physical link.
pub(crate) const NO_TX_OFFLOADS: [&str; 6] = ["tx", "off", "tso", "off", "gso", "off"];

fn start_capture(namespace: &Namespace, interface: &str) -> Capture {
    namespace.enter(|| Capture::start(interface).expect("open a packet socket"))
}

fn pings(from: &Namespace, to: &str, arguments: &[&str]) -> bool {
    let status = from
        .command("ping")
        .args(["-n", "-c", "1", "-W", "3"])
        .args(arguments)
        .arg(to)
        .output()
        .expect("iputils-ping is installed");
    status.status.success()
}

/// Asserts that each of these protocol chains occurs in at least one frame.
fn assert_protocols_seen(what: &str, frames: &[Dissected], chains: &[&str]) {
    for chain in chains {
        let count = frames.iter().filter(|frame| frame.protocols.contains(chain)).count();
        assert!(count > 0, "{what}: no {chain} among {frames:#?}");
    }
}

#[test]
fn wireshark_detects_corrupt_frames() {
    let mut good = Vec::new();
    PacketBuilder::ethernet2(ONE.mac(), FAR.mac())
        .ipv4(ONE.v4(), FAR.v4(), 64)
        .udp(9, 9)
        .write(&mut good, &[7; 60])
        .expect("write to a Vec");
    let (mut checksum, mut header) = (good.clone(), good.clone());
    checksum[41] ^= 1;
    header[25] ^= 1;
    let short = good[..38].to_vec();
    let read = dissect(&[good, checksum, header, short]);
    let wrong: Vec<bool> = read.iter().map(Dissected::has_errors).collect();
    assert_eq!(wrong, [false, true, true, true], "{read:?}");
}

/// Sends non-IP frames of minimum and maximum size from `ONE` to `FAR`.
fn send_non_ip_frames(one: &Namespace, far: &Namespace) {
    let [here, there] = [one, far].map(|workload| {
        workload.enter(|| Capture::for_ether_type(INTERFACE, ETHER_TYPE).expect("open a packet socket"))
    });
    for size in [46, MTU as usize] {
        let frame = [&FAR.mac()[..], &ONE.mac(), &ETHER_TYPE.to_be_bytes(), &vec![7; size]].concat();
        here.send(&frame).expect("send");
        let arrived = there.next(DEADLINE, |_| true);
        assert!(arrived == Some(frame), "{size} bytes: {arrived:02x?}");
    }
}

fn through_tunnels(way: Tunnel) {
    let mut wire = Topology::new(way);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    for (namespace, interface) in [
        (&one, INTERFACE),
        (&far, INTERFACE),
        (&wire.a.namespace, UNDERLAY),
        (&wire.b.namespace, UNDERLAY),
        (&wire.a.namespace, &host_side(ONE)),
    ] {
        namespace.offload(interface, &NO_TX_OFFLOADS);
    }
    for workload in [&one, &far] {
        // Keep the ports within the range that `tshark.rs` decodes as plain data.
        workload.sysctl("net/ipv4/ip_local_port_range", "20000 40000");
    }
    let (outside, inside) = (
        start_capture(&wire.b.namespace, UNDERLAY),
        start_capture(&one, INTERFACE),
    );
    for address in FAR.addresses() {
        assert!(pings(&one, &address.to_string(), &[]), "{address}");
        let most = MTU as usize - if address.is_ipv4() { 28 } else { 48 };
        let sizes = [0, 1, 17, 18, 19, 100, most - 1, most, most + 1, 5000];
        echo_sizes(&one, &far, address, sizes);
        streams_bytes(&one, &far, address, 100_000);
    }
    for address in ONE.addresses() {
        streams_bytes(&far, &one, address, 100_000);
    }
    send_non_ip_frames(&one, &far);
    // Lower the MTU to provoke path MTU errors.
    wire.a.segment(0, 1300);
    for address in FAR.addresses() {
        streams_bytes(&one, &far, address, 100_000);
    }

    let tunnels = dissect_valid("to the underlay", &outside.frames());
    let kind = if way.geneve { "geneve" } else { "vxlan" };
    for frame in &tunnels {
        let ours = ["ip", "data"].map(|inner| format!("udp:{kind}:eth:ethertype:{inner}"));
        let ours = ours.iter().any(|chain| frame.protocols.contains(chain));
        // The hosts' own address resolution and MLD reports.
        let stack = ["arp", "ipv6:icmpv6", "ipv6:ipv6.hopopts:icmpv6"].map(|it| format!("ethertype:{it}"));
        let stack = stack.iter().any(|chain| frame.protocols.contains(chain));
        assert!(ours || stack, "{frame:?}");
    }
    let outer = if way.v6 { "ipv6" } else { "ip" };
    let chains = [
        "ip:udp",
        "ip:tcp",
        "ip:icmp",
        "ipv6:udp",
        "ipv6:tcp",
        "ipv6:icmpv6",
        "data",
    ]
    .map(|inner| format!("eth:ethertype:{outer}:udp:{kind}:eth:ethertype:{inner}"));
    assert_protocols_seen("to the underlay", &tunnels, &chains.each_ref().map(String::as_str));

    let frames = inside.frames();
    let answers = dissect_valid("to the workload", &frames);
    assert_protocols_seen(
        "to the workload",
        &answers,
        &["eth:ethertype:arp", "ip:tcp", "ipv6:tcp"],
    );
    for (what, wanted) in [
        ("an ARP answer", (&[0x08_u8, 0x06][..], 21, 2)),
        ("fragmentation needed", (&[0x08, 0x00], 34, 3)),
        ("packet too big", (&[0x86, 0xdd], 54, 2)),
        ("a neighbour advertisement", (&[0x86, 0xdd], 54, 136)),
    ] {
        let (ether_type, at, value) = wanted;
        let is = |frame: &&Vec<u8>| {
            let icmp = ether_type == [0x08, 0x06]
                || ether_type == [0x08, 0x00] && frame[23] == 1
                || ether_type == [0x86, 0xdd] && frame[20] == 58;
            frame[12..14] == *ether_type && icmp && frame.get(at) == Some(&value)
        };
        assert!(frames.iter().any(|frame| is(&frame)), "no {what}");
    }
}

#[test]
fn vxlan_over_ipv4_is_well_formed() {
    through_tunnels(Tunnel::over(false));
}

#[test]
fn vxlan_over_ipv6_is_well_formed() {
    through_tunnels(Tunnel::over(true));
}

#[test]
fn geneve_over_ipv4_is_well_formed() {
    through_tunnels(Tunnel::over(false).geneve());
}

#[test]
fn geneve_over_ipv6_is_well_formed() {
    through_tunnels(Tunnel::over(true).geneve());
}

#[test]
fn router_icmp_is_well_formed() {
    let wire = Routed::new(Tunnel::over(false), 1300);
    wire.one.offload(INTERFACE, &NO_TX_OFFLOADS);
    let inside = start_capture(&wire.one, INTERFACE);
    let behind = wire.far_identity().addresses();
    for (gateway, far) in router_identity(0).addresses().into_iter().zip(behind) {
        let (gateway, far) = (gateway.to_string(), far.to_string());
        assert!(pings(&wire.one, &gateway, &[]), "{gateway}");
        assert!(pings(&wire.one, &far, &[]), "{far}");
        assert!(!pings(&wire.one, &far, &["-t", "1"]), "{far}: the TTL expires");
        assert!(!pings(&wire.one, &far, &["-M", "do", "-s", "1320"]), "{far}: too large");
    }
    for unreachable in ["10.1.77.77", "fd00::2:0:0:0:7777", "203.0.113.7", "2001:db8::7"] {
        assert!(!pings(&wire.one, unreachable, &[]), "{unreachable}");
    }
    let frames = inside.frames();
    println!("dropped: {:?}", wire.wire.a.drops());
    let read = dissect_valid("to the workload", &frames);
    assert_protocols_seen(
        "to the workload",
        &read,
        &["ip:icmp:ip:icmp", "ipv6:icmpv6:ipv6:icmpv6"],
    );
    for (what, ether_type, at, codes) in [
        ("echo reply", 0x08, 34, (0, 0)),
        ("time exceeded", 0x08, 34, (11, 0)),
        ("fragmentation needed", 0x08, 34, (3, 4)),
        ("host unreachable", 0x08, 34, (3, 1)),
        ("network unreachable", 0x08, 34, (3, 0)),
        ("echo reply over IPv6", 0x86, 54, (129, 0)),
        ("hop limit exceeded", 0x86, 54, (3, 0)),
        ("packet too big", 0x86, 54, (2, 0)),
        ("address unreachable", 0x86, 54, (1, 3)),
        ("no route", 0x86, 54, (1, 0)),
    ] {
        let is = |frame: &Vec<u8>| frame[12] == ether_type && frame.get(at..at + 2) == Some(&[codes.0, codes.1]);
        assert!(frames.iter().any(is), "no {what} among {read:#?}");
    }
}

/// The UDP source port of the probe requests.
const PROBE_PORT: u16 = 50_000;

/// A path probe request as the daemon sends it, padded with `zeros` bytes.
fn probe(zeros: usize) -> Vec<u8> {
    let mut packet = vec![8, 0, 0, 0];
    packet.extend((PROBE_VNI << 8).to_be_bytes());
    packet.extend([PROBE_MAC, PROBE_MAC].concat());
    packet.extend(PROBE_ETHER_TYPE.to_be_bytes());
    packet.extend(PROBE_MAGIC.to_be_bytes());
    packet.extend([PROBE_VERSION, PROBE_REQUEST]);
    packet.extend([0, 0, 0, 1]);
    packet.extend([7; 16]);
    packet.resize(packet.len() + zeros, 0);
    packet
}

#[test]
fn probe_replies_are_well_formed() {
    for v6 in [false, true] {
        let wire = Topology::new(Tunnel::over(v6));
        wire.b.namespace.offload(UNDERLAY, &NO_TX_OFFLOADS);
        wire.a.namespace.offload(UNDERLAY, &NO_TX_OFFLOADS);
        let outside = start_capture(&wire.b.namespace, UNDERLAY);
        wire.b.namespace.enter(|| {
            let socket = if v6 {
                UdpSocket::bind((std::net::Ipv6Addr::from(underlay::v6(B)), PROBE_PORT))
            } else {
                UdpSocket::bind((Ipv4Addr::from(underlay::v4(B)), PROBE_PORT))
            };
            let socket = socket.expect("bind");
            for zeros in [0, 1, 500, 1380] {
                let to = underlay::address_text(A, v6);
                socket.send_to(&probe(zeros), (to.as_str(), 4789)).expect("send");
            }
        });
        let mut answers = Vec::new();
        let udp = if v6 { 54 } else { 34 };
        eventually("four answers", || {
            answers.extend(outside.next(DEADLINE, |frame| {
                frame.get(udp..udp + 2) == Some(&PROBE_PORT.to_be_bytes())
            }));
            answers.len() == 4
        });
        let read = dissect_valid("answers", &answers);
        assert_protocols_seen("answers", &read, &["udp:vxlan:eth:ethertype"]);
        assert!(
            read.iter()
                .all(|frame| frame.protocols.contains("udp:vxlan:eth:ethertype")),
            "{read:?}"
        );
    }
}
