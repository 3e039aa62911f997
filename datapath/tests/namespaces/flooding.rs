//! Broadcast, multicast, unknown unicast and non-IP frames between hosts (see `CARRIERS.md`).

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use nix::libc;

use crate::lab::{Host, dropped, two_hosts};
use crate::rig::namespace::{DEADLINE, Namespace, eventually};
use crate::wanted::{Workload, domain, label};

/// The IEEE 802 local experimental EtherType.
const ETHER_TYPE: u16 = 0x88b5;
const PORT: u16 = 9000;
const PORT6: u16 = 9006;
const GROUP4: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
const GROUP6: Ipv6Addr = Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0, 0x1234);

/// Programs two hosts, with one workload each, as members of one network. `flood` enables unknown unicast flooding.
fn program_network(hosts: [&Host; 2], [web, far]: [&Namespace; 2], flood: bool) {
    let [a, b] = hosts;
    let workloads = [
        &Workload::in_namespace("web", 1, a, web),
        &Workload::in_namespace("far", 3, b, far),
    ];
    for (host, other) in [(a, b), (b, a)] {
        let mut wanted = domain("red", 100, &workloads, host, &[other]);
        let network = wanted.networks.get_mut(&label("net")).expect("the network");
        network.members = [other.node].into();
        network.flood = flood;
        host.program(&wanted);
    }
}

/// Two hosts with one workload each, in a network without unknown unicast flooding.
fn connected_hosts(v6: bool) -> (Host, Host, Namespace, Namespace) {
    let (a, b) = two_hosts(!v6, v6);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    program_network([&a, &b], [&web, &far], false);
    eventually("web reaches far", || web.pings("10.0.0.3", 56));
    web.must("ip route add 224.0.0.0/4 dev eth0");
    (a, b, web, far)
}

/// Opens a packet socket for `ETHER_TYPE` frames in the namespace.
fn packet_socket(namespace: &Namespace) -> OwnedFd {
    let opened = namespace.thread(async || {
        // SAFETY: no pointers.
        let socket = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW, i32::from(ETHER_TYPE.to_be())) };
        assert!(socket >= 0, "cannot open a packet socket");
        // SAFETY: the descriptor is open and has no other owner.
        let socket = unsafe { OwnedFd::from_raw_fd(socket) };
        let timeout = libc::timeval {
            tv_sec: DEADLINE.as_secs() as libc::time_t,
            tv_usec: 0,
        };
        // SAFETY: the pointer and the size describe the same live value.
        let set = unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_RCVTIMEO,
                (&raw const timeout).cast(),
                size_of::<libc::timeval>() as libc::socklen_t,
            )
        };
        assert_eq!(set, 0);
        socket
    });
    opened.join().expect("thread panicked")
}

fn send_frame(from: &Namespace, frame: &[u8]) {
    let socket = packet_socket(from);
    let index = from.thread(async || nix::net::if_::if_nametoindex("eth0").expect("exists"));
    // SAFETY: integers only, for which zero is valid.
    let mut to: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    to.sll_family = libc::AF_PACKET as u16;
    to.sll_ifindex = index.join().expect("thread panicked") as i32;
    // SAFETY: each pointer and its size describe the same live value.
    let sent = unsafe {
        libc::sendto(
            socket.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            0,
            (&raw const to).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    assert_eq!(sent, frame.len() as isize);
}

fn receive_frame(socket: &OwnedFd, hosts: [&Host; 2]) -> Vec<u8> {
    let mut buffer = vec![0; 2000];
    // SAFETY: the pointer and the size describe the same live value.
    let length = unsafe { libc::recv(socket.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len(), 0) };
    assert!(length > 0, "no frame within {DEADLINE:?}: {:?}", hosts.map(Host::drops));
    buffer.truncate(length as usize);
    buffer
}

fn check_frames_cross_hosts(v6: bool) {
    let (a, b, web, far) = connected_hosts(v6);
    let (ours, theirs) = ([2, 0, 0, 0, 100, 1], [2, 0, 0, 0, 100, 3]);
    let socket = packet_socket(&far);
    for (destination, size) in [
        (theirs, 46),
        (theirs, 1400),
        ([0xff; 6], 46),
        ([3, 0, 0, 0, 0, 7], 1400),
    ] {
        let payload: Vec<u8> = (0..size).map(|byte| byte as u8).collect();
        let frame = [&destination[..], &ours, &ETHER_TYPE.to_be_bytes(), &payload].concat();
        send_frame(&web, &frame);
        assert_eq!(
            receive_frame(&socket, [&a, &b]),
            frame,
            "{size} bytes to {destination:x?}"
        );
    }

    let receiver = far.thread(async || {
        let socket = UdpSocket::bind(("0.0.0.0", PORT)).expect("the port is free");
        socket
            .join_multicast_v4(&GROUP4, &[10, 0, 0, 3].into())
            .expect("join the group");
        socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
        socket
    });
    let receiver = receiver.join().expect("thread panicked");
    for (group, size) in [
        ([10, 0, 0, 255].into(), 10),
        (GROUP4, 10),
        (GROUP4, 1300),
        (GROUP4, 5000),
    ] {
        let sender = web.thread(async move || {
            let socket = UdpSocket::bind("10.0.0.1:0").expect("bind");
            socket.set_broadcast(true).expect("a flag");
            socket.send_to(&vec![7; size], (group, PORT)).expect("send");
        });
        sender.join().expect("thread panicked");
        let mut buffer = [0; 6000];
        assert_eq!(receiver.recv(&mut buffer).expect("receive"), size, "{group}");
    }

    let receiver = far.thread(async || {
        let socket = UdpSocket::bind(("::", PORT6)).expect("the port is free");
        let index = nix::net::if_::if_nametoindex("eth0").expect("exists");
        socket.join_multicast_v6(&GROUP6, index).expect("join the group");
        socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
        socket
    });
    let receiver = receiver.join().expect("thread panicked");
    let sender = web.thread(async move || {
        let socket = UdpSocket::bind("[::]:0").expect("bind");
        let index = nix::net::if_::if_nametoindex("eth0").expect("exists");
        let to = SocketAddrV6::new(GROUP6, PORT6, 0, index);
        socket.send_to(b"six", to).expect("send");
    });
    sender.join().expect("thread panicked");
    let mut buffer = [0; 10];
    assert_eq!(receiver.recv(&mut buffer).expect("receive"), 3);
}

/// The receiver is a macvlan interface behind a workload, with addresses that the fabric does not know.
#[test]
fn unknown_unicast_is_delivered_only_with_flooding() {
    let (a, b, web, far) = connected_hosts(false);
    far.must("ip link add link eth0 name behind0 address 02:00:00:00:77:77 type macvlan mode bridge");
    far.must("ip addr add 10.0.0.77/32 dev behind0");
    far.must("ip link set behind0 up");
    web.must("ip neigh add 10.0.0.77 lladdr 02:00:00:00:77:77 dev eth0");
    let behind = far.thread(async || UdpSocket::bind("10.0.0.77:9000").expect("bind"));
    let behind = behind.join().expect("thread panicked");
    behind.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    let sender = web.thread(async || UdpSocket::bind("10.0.0.1:0").expect("bind"));
    let sender = sender.join().expect("thread panicked");
    let send = |text: &[u8]| sender.send_to(text, ("10.0.0.77", PORT)).expect("send");

    send(b"not flooded");
    eventually("the datagram is dropped", || dropped(&a, "unknown_destination") > 0);
    program_network([&a, &b], [&web, &far], true);
    send(b"flooded");
    let mut buffer = [0; 20];
    let length = behind
        .recv(&mut buffer)
        .unwrap_or_else(|e| panic!("{e}: {:?} {:?}", a.drops(), b.drops()));
    assert_eq!(&buffer[..length], b"flooded");
}

#[test]
fn multicast_and_non_ip_frames_cross_hosts_over_ipv4() {
    check_frames_cross_hosts(false);
}

#[test]
fn multicast_and_non_ip_frames_cross_hosts_over_ipv6() {
    check_frames_cross_hosts(true);
}
