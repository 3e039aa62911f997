//! Datagrams of every size around the MTU, and UDP GSO (`UDP_SEGMENT`).

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use nix::libc;

use crate::rig::namespace::{DEADLINE, Namespace};
use crate::topology::{FAR, ONE, TWO, Topology};
use crate::traffic::echo_sizes;
use crate::underlay::{Tunnel, UNDERLAY};
use crate::workload::{INTERFACE, MTU};

const OFF: [&str; 10] = ["tx", "off", "rx", "off", "tso", "off", "gso", "off", "gro", "off"];
/// The kernel's limit on segments per `UDP_SEGMENT` call.
const MAX_SEGMENTS: usize = 64;

fn headers(address: IpAddr) -> usize {
    if address.is_ipv4() { 28 } else { 48 }
}

fn every_size(way: Tunnel) {
    let mut wire = Topology::new(way);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    for offloads in [true, false] {
        if !offloads {
            for (namespace, interface) in [(&one, INTERFACE), (&far, INTERFACE), (&wire.a.namespace, UNDERLAY)] {
                namespace.offload(interface, &OFF);
            }
        }
        for address in FAR.addresses() {
            let most = MTU as usize - headers(address);
            echo_sizes(&one, &far, address, most - 100..=most + 1);
            // Fragmented datagrams, with every length of the last fragment around a multiple of 8.
            echo_sizes(
                &one,
                &far,
                address,
                (2 * most - 20..2 * most + 20).chain([9000, 30_000, 60_000]),
            );
        }
        wire.assert_no_drops(if offloads { "offloads on" } else { "offloads off" });
    }
}

#[test]
fn all_datagram_sizes_pass_over_vxlan() {
    every_size(Tunnel::over(false));
}

#[test]
fn all_datagram_sizes_pass_over_geneve_ipv6() {
    every_size(Tunnel::over(true).geneve());
}

/// Sends `count` datagrams of `size` bytes and a shorter final one in one call, and checks that each arrives
/// separately.
fn segments(client: &Namespace, server: &Namespace, address: IpAddr, size: usize, count: usize) {
    let receiver = server.enter(|| UdpSocket::bind(SocketAddr::new(address, 0)).expect("bind"));
    receiver.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    let to = receiver.local_addr().expect("local address");
    let sent: Vec<u8> = (0..size * count + 1).map(|byte| (byte >> 8 ^ byte) as u8).collect();
    client.enter(|| {
        let any: IpAddr = if address.is_ipv4() {
            [0; 4].into()
        } else {
            [0; 16].into()
        };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).expect("bind");
        let value = i32::try_from(size).expect("small");
        // SAFETY: an option of one integer, which outlives the call.
        let result = unsafe {
            let length = size_of::<i32>() as libc::socklen_t;
            let value = (&raw const value).cast();
            libc::setsockopt(socket.as_raw_fd(), libc::SOL_UDP, libc::UDP_SEGMENT, value, length)
        };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
        assert_eq!(socket.send_to(&sent, to).expect("send"), sent.len());
    });
    let mut buffer = vec![0; 65536];
    for (number, wanted) in sent.chunks(size).enumerate() {
        let length = receiver
            .recv(&mut buffer)
            .unwrap_or_else(|error| panic!("{address}: datagram {number} of {size} bytes: {error}"));
        assert!(
            buffer[..length] == *wanted,
            "{address}: datagram {number} of {size} bytes"
        );
    }
}

#[test]
fn udp_gso_arrives_as_separate_datagrams() {
    for way in [Tunnel::over(false), Tunnel::over(true), Tunnel::over(true).geneve()] {
        let mut wire = Topology::new(way);
        let (one, two, far) = (wire.a.workload(ONE), wire.a.workload(TWO), wire.b.workload(FAR));
        for (workload, identity) in [(&two, TWO), (&far, FAR)] {
            if identity == FAR {
                // Segment on the sending host: after decapsulation, eBPF cannot clear the tunnel offload flags of a UDP
                // GSO packet.
                wire.a.namespace.offload(UNDERLAY, &["tx-udp-segmentation", "off"]);
            }
            for address in identity.addresses() {
                let most = MTU as usize - headers(address);
                for size in [1, 100, most - 1, most] {
                    segments(&one, workload, address, size, (MAX_SEGMENTS - 1).min(60_000 / size));
                }
            }
        }
        wire.assert_no_drops("UDP_SEGMENT");
    }
}
