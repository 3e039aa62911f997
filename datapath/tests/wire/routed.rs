//! Real stacks through a router: path MTU discovery and traceroute.

use std::io::IoSliceMut;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::libc;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};

use crate::identity::Identity;
use crate::nested::{INSIDE, nest};
use crate::rig::namespace::{DEADLINE, Namespace, eventually};
use crate::tables::router_identity;
use crate::topology::{ONE, Topology};
use crate::traffic::{echo_sizes, streams};
use crate::underlay::{A, B, Tunnel};
use crate::workload::{INTERFACE, MTU, host_side};

/// The workload behind the router, at host B.
const BEHIND_ROUTER: Identity = Identity::routed(9);
/// The MTU of the network behind the router.
const SMALL_MTU: usize = 1300;

/// Two hosts, a workload on each, in networks that a router joins.
pub(crate) struct Routed {
    pub(crate) wire: Topology,
    pub(crate) one: Namespace,
    pub(crate) far: Namespace,
}

impl Routed {
    pub(crate) fn new(way: Tunnel, mtu: usize) -> Self {
        let mut wire = Topology::new(way);
        let mtu = u32::try_from(mtu).expect("small");
        wire.a.router(mtu);
        wire.b.router(mtu);
        wire.a.remote(BEHIND_ROUTER, B);
        wire.b.remote(ONE, A);
        let (one, far) = (wire.a.workload(ONE), wire.b.workload(BEHIND_ROUTER));
        for (workload, network) in [(&one, 0), (&far, 1)] {
            for address in router_identity(network).addresses() {
                let family = if address.is_ipv4() { "-4" } else { "-6" };
                let via = address.to_string();
                workload.must(&format!("ip {family} route add default via {via} dev {INTERFACE}"));
            }
        }
        Self { wire, one, far }
    }

    pub(crate) fn far_identity(&self) -> Identity {
        BEHIND_ROUTER
    }
}

/// A UDP socket connected to `to`, with fragmentation disabled.
fn connected(from: &Namespace, to: SocketAddr) -> UdpSocket {
    from.enter(|| {
        let any: IpAddr = if to.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).expect("bind");
        socket.connect(to).expect("there is a route");
        let (level, option) = if to.is_ipv4() {
            (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER)
        } else {
            (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER)
        };
        set(&socket, level, option, libc::IP_PMTUDISC_DO);
        socket
    })
}

fn set(socket: &UdpSocket, level: i32, option: i32, value: i32) {
    let length = size_of::<i32>() as libc::socklen_t;
    // SAFETY: an option of one integer, which outlives the call.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), length) };
    assert_eq!(result, 0, "option {option}: {}", std::io::Error::last_os_error());
}

/// The socket's cached path MTU.
fn path_mtu(socket: &UdpSocket, v4: bool) -> usize {
    let (level, option) = if v4 {
        (libc::IPPROTO_IP, libc::IP_MTU)
    } else {
        (libc::IPPROTO_IPV6, libc::IPV6_MTU)
    };
    let (mut value, mut length) = (0_i32, size_of::<i32>() as libc::socklen_t);
    // SAFETY: room for one integer, which outlives the call.
    let result = unsafe {
        let value = (&raw mut value).cast();
        libc::getsockopt(socket.as_raw_fd(), level, option, value, &raw mut length)
    };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    usize::try_from(value).expect("an MTU")
}

/// Sends packets of `large` bytes until the stack has learned the path MTU `mtu`.
fn discovers(from: &Namespace, to: IpAddr, large: usize, mtu: usize) {
    let headers = if to.is_ipv4() { 28 } else { 48 };
    let socket = connected(from, SocketAddr::new(to, 9));
    let large = vec![7; large - headers];
    eventually("the smaller MTU is known", || {
        // Sending fails once the path MTU is known.
        let _ = socket.send(&large);
        path_mtu(&socket, to.is_ipv4()) == mtu
    });
    let refused = socket.send(&large).expect_err("too large");
    assert_eq!(refused.raw_os_error(), Some(libc::EMSGSIZE), "{to}");
}

/// Whether the host side of a workload's link completes offloaded checksums. If not, they stay partial, which the
/// receiving stack on the same machine accepts.
const COMPLETE_CHECKSUMS: [bool; 2] = [false, true];

fn finish_checksums(wire: &Routed, finish: bool) {
    let switch = if finish { "off" } else { "on" };
    wire.wire.a.namespace.offload(&host_side(ONE), &["tx", switch]);
}

#[test]
fn path_mtu_is_discovered_through_the_router() {
    for (way, finished) in [Tunnel::over(false), Tunnel::over(true).geneve()]
        .into_iter()
        .zip(COMPLETE_CHECKSUMS)
    {
        let wire = Routed::new(way, SMALL_MTU);
        finish_checksums(&wire, finished);
        for address in BEHIND_ROUTER.addresses() {
            discovers(&wire.one, address, MTU as usize, SMALL_MTU);
            let headers = if address.is_ipv4() { 28 } else { 48 };
            echo_sizes(
                &wire.one,
                &wire.far,
                address,
                [SMALL_MTU - headers, SMALL_MTU - headers + 1, 5000],
            );
            streams(&wire.one, &wire.far, address);
        }
        for address in ONE.addresses() {
            streams(&wire.far, &wire.one, address);
        }
    }
}

/// The kernel marks the packets of a nested tunnel as already encapsulated.
#[test]
fn path_mtu_is_discovered_in_nested_tunnel() {
    for (here, there) in ONE.addresses().into_iter().zip(BEHIND_ROUTER.addresses()) {
        let headers = if here.is_ipv4() { 50 } else { 70 };
        let (large, fits) = (MTU as usize - headers, SMALL_MTU - headers);
        for (stream_first, finished) in [(false, false), (false, true), (true, false)] {
            println!("{here}, a stream first: {stream_first}, checksums finished: {finished}");
            let mut wire = Routed::new(Tunnel::over(false), SMALL_MTU);
            // GSO packets need the tunnel device.
            wire.wire.a.add_tunnel_device();
            finish_checksums(&wire, finished);
            nest((&wire.one, here), (&wire.far, there), large);
            if stream_first {
                streams(&wire.one, &wire.far, INSIDE[1].into());
            }
            discovers(&wire.one, INSIDE[1].into(), large, fits);
            streams(&wire.one, &wire.far, INSIDE[1].into());
        }
    }
}

/// A counter of ICMP messages that a stack received.
fn received(by: &Namespace, name: &str) -> u64 {
    let table = by.enter(|| std::fs::read_to_string("/proc/thread-self/net/snmp").expect("its counters"));
    let rows: Vec<Vec<&str>> = table
        .lines()
        .filter(|line| line.starts_with("Icmp:"))
        .map(|line| line.split_whitespace().collect())
        .collect();
    let column = rows[0].iter().position(|title| *title == name).expect("a counter");
    rows[1][column].parse().expect("a number")
}

/// The short packet is a TCP SYN, which every connection starts with.
#[test]
fn icmp_errors_for_short_packets_reach_nested_tunnel() {
    for finished in COMPLETE_CHECKSUMS {
        let wire = Routed::new(Tunnel::over(false), SMALL_MTU);
        finish_checksums(&wire, finished);
        nest(
            (&wire.one, ONE.v4().into()),
            (&wire.far, BEHIND_ROUTER.v4().into()),
            1000,
        );
        // Only TCP enters the tunnel, whose MTU is too small for IPv6. With TTL 1, every packet expires at the router.
        let [_, there] = INSIDE.map(|address| address.to_string());
        wire.one.must(&format!(
            "ip neigh replace {there} lladdr 02:00:00:00:00:01 dev inside0"
        ));
        let error_count = || received(&wire.one, "InTimeExcds") + received(&wire.one, "InCsumErrors");
        let before = error_count();
        wire.one.must("ip link set inside0 type vxlan ttl 1");
        let to = SocketAddr::new(INSIDE[1].into(), 9);
        eventually("the router's ICMP error arrives", || {
            let connected = wire
                .one
                .enter(|| TcpStream::connect_timeout(&to, Duration::from_millis(100)));
            assert!(connected.is_err());
            error_count() > before
        });
        assert_eq!(received(&wire.one, "InCsumErrors"), 0, "checksums finished: {finished}");
    }
}

/// Sends a datagram with TTL `hops`, and returns the source address and type of the resulting ICMP error.
fn hop(from: &Namespace, to: SocketAddr, hops: i32) -> (IpAddr, u8) {
    let socket = connected(from, to);
    if to.is_ipv4() {
        set(&socket, libc::IPPROTO_IP, libc::IP_TTL, hops);
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true).expect("an option");
    } else {
        set(&socket, libc::IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS, hops);
        setsockopt(&socket, sockopt::Ipv6RecvErr, &true).expect("an option");
    }
    socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    socket.send(b"anybody there?").expect("send");
    let mut error = None;
    eventually("an ICMP error arrives", || {
        error = error_of(&socket);
        error.is_some()
    });
    error.expect("an ICMP error")
}

/// Reads an ICMP error's source address and type from the socket's error queue.
fn error_of(socket: &UdpSocket) -> Option<(IpAddr, u8)> {
    let (mut data, mut control) = ([0; 64], nix::cmsg_space!([u8; 64]));
    let mut pieces = [IoSliceMut::new(&mut data)];
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut pieces,
        Some(&mut control),
        MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT,
    );
    let message = message.ok()?;
    message
        .cmsgs()
        .expect("control messages fit the buffer")
        .find_map(|part| match part {
            ControlMessageOwned::Ipv4RecvErr(error, Some(from)) => {
                Some((IpAddr::from(from.sin_addr.s_addr.to_ne_bytes()), error.ee_type))
            }
            ControlMessageOwned::Ipv6RecvErr(error, Some(from)) => Some((from.sin6_addr.s6_addr.into(), error.ee_type)),
            _ => None,
        })
}

#[test]
fn traceroute_shows_router_and_destination() {
    let wire = Routed::new(Tunnel::over(false), SMALL_MTU);
    for finished in COMPLETE_CHECKSUMS {
        finish_checksums(&wire, finished);
        for (router, far) in router_identity(0)
            .addresses()
            .into_iter()
            .zip(BEHIND_ROUTER.addresses())
        {
            let (exceeded, unreachable) = if far.is_ipv4() { (11, 3) } else { (3, 1) };
            for port in 33434..33437 {
                let to = SocketAddr::new(far, port);
                assert_eq!(hop(&wire.one, to, 1), (router, exceeded));
                assert_eq!(hop(&wire.one, to, 2), (far, unreachable));
            }
        }
    }
    let back = router_identity(1).addresses().into_iter().zip(ONE.addresses());
    for (router, one) in back {
        let exceeded = if one.is_ipv4() { 11 } else { 3 };
        assert_eq!(hop(&wire.far, SocketAddr::new(one, 33434), 1), (router, exceeded));
    }
}
