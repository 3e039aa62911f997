//! Multicast and broadcast with real network stacks: each other member of the network gets one copy, the sender none.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use crate::identity::Identity;
use crate::rig::namespace::{DEADLINE, Namespace};
use crate::topology::{FAR, ONE, TWO, Topology};
use crate::underlay::Tunnel;
use crate::workload::INTERFACE;

const GROUP4: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
const GROUP6: Ipv6Addr = Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0, 0xabcd);
const BROADCAST: Ipv4Addr = Ipv4Addr::new(10, 0, 255, 255);
const PORT: u16 = 9999;
/// How long to wait for a duplicate.
const QUIET: Duration = Duration::from_millis(200);
const MESSAGES: u8 = 20;

/// Joins the groups and returns one socket per address family.
fn joins(workload: &Namespace, identity: Identity) -> [UdpSocket; 2] {
    let index = workload.ifindex(INTERFACE);
    workload.enter(|| {
        let v4 = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).expect("the port is free");
        v4.join_multicast_v4(&GROUP4, &identity.v4().into())
            .expect("join the group");
        let v6 = UdpSocket::bind((GROUP6, PORT)).expect("the port is free");
        v6.join_multicast_v6(&GROUP6, index).expect("join the group");
        [v4, v6]
    })
}

fn sends(workload: &Namespace, identity: Identity, to: IpAddr) {
    let index = workload.ifindex(INTERFACE);
    workload.enter(|| {
        let (from, to): (SocketAddr, SocketAddr) = match to {
            IpAddr::V4(v4) => ((identity.v4(), 0).into(), (v4, PORT).into()),
            IpAddr::V6(v6) => ((identity.v6(), 0).into(), SocketAddrV6::new(v6, PORT, 0, index).into()),
        };
        let socket = UdpSocket::bind(from).expect("bind");
        if to.is_ipv4() {
            socket.set_broadcast(true).expect("enable broadcast");
            socket.set_multicast_loop_v4(false).expect("an option");
        } else {
            socket.set_multicast_loop_v6(false).expect("an option");
        }
        for number in 0..MESSAGES {
            socket.send_to(&[number; 100], to).expect("send");
        }
    });
}

/// Asserts that the socket receives each message exactly once.
fn gets_each_once(what: &str, socket: &UdpSocket) {
    let mut buffer = [0; 200];
    socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
    for number in 0..MESSAGES {
        let length = socket
            .recv(&mut buffer)
            .unwrap_or_else(|error| panic!("{what}: {number}: {error}"));
        assert_eq!(buffer[..length], [number; 100], "{what}");
    }
    gets_nothing(what, socket);
}

fn gets_nothing(what: &str, socket: &UdpSocket) {
    let mut buffer = [0; 200];
    socket.set_read_timeout(Some(QUIET)).expect("nonzero timeout");
    assert!(socket.recv(&mut buffer).is_err(), "{what}: {buffer:?}");
}

fn to_groups(way: Tunnel) {
    let mut wire = Topology::new(way);
    let (one, two, far) = (wire.a.workload(ONE), wire.a.workload(TWO), wire.b.workload(FAR));
    for workload in [&one, &two, &far] {
        // There is no default route that would cover multicast.
        workload.must(&format!("ip route add 224.0.0.0/4 dev {INTERFACE}"));
    }
    let members = [(&one, ONE), (&two, TWO), (&far, FAR)];
    let sockets = members.map(|(workload, identity)| joins(workload, identity));
    for (sender, identity) in members {
        for (what, to) in [
            ("an IPv4 group", IpAddr::from(GROUP4)),
            ("an IPv6 group", GROUP6.into()),
            ("broadcast", BROADCAST.into()),
        ] {
            sends(sender, identity, to);
            for ((_, member), sockets) in members.iter().zip(&sockets) {
                let what = format!("{what} from {} at {}", identity.number, member.number);
                let socket = &sockets[usize::from(to.is_ipv6())];
                // A stack always receives its own broadcasts.
                if *member == identity && to != IpAddr::from(BROADCAST) {
                    gets_nothing(&what, socket);
                } else {
                    gets_each_once(&what, socket);
                }
            }
        }
    }
    wire.assert_no_drops("groups");
}

#[test]
fn members_get_one_copy_over_vxlan() {
    to_groups(Tunnel::over(false));
}

#[test]
fn members_get_one_copy_over_geneve_ipv6() {
    to_groups(Tunnel::over(true).geneve());
}
