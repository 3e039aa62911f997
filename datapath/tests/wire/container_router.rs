//! A workload that routes between two networks, so packets leave one tunnel and enter another.

use crate::device::{device, packet_count};
use crate::identity::Identity;
use crate::rig::namespace::Namespace;
use crate::topology::{FAR, ONE, Topology};
use crate::traffic::{STREAM, echo_sizes, streams};
use crate::underlay::{A, B, Tunnel, UNDERLAY};
use crate::workload::{INTERFACE, MTU, host_side};

/// The workload on host B in the second network. `ONE`, on host A, routes between it and `FAR`.
const OTHER: Identity = Identity::routed(8);
/// `ONE`'s identity in the second network.
const ONE_IN_SECOND_NETWORK: Identity = Identity::routed(1);

/// Whether segmentation and checksum offloads are enabled on the interfaces. They are by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Offloads {
    On,
    Off,
}

const ON: [&str; 8] = ["tx", "on", "tso", "on", "gso", "on", "gro", "on"];
const OFF: [&str; 8] = ["tx", "off", "tso", "off", "gso", "off", "gro", "off"];

/// The number of MTU-sized packets in the two IPv4 streams. With offloads, the router forwards fewer and larger ones.
const MTU_SIZED_PACKETS: u64 = 2 * (STREAM / MTU as usize) as u64;

/// Adds routes to the `network` prefixes via `forwarder`.
fn add_routes(workload: &Namespace, network: &[&str; 2], forwarder: Identity) {
    for (to, via) in network.iter().zip(forwarder.addresses()) {
        let family = if via.is_ipv4() { "-4" } else { "-6" };
        workload.must(&format!("ip {family} route add {to} via {via} dev {INTERFACE}"));
    }
}

/// How many IPv4 packets a namespace forwarded.
fn forwarded(namespace: &Namespace) -> u64 {
    let text = namespace.enter(|| std::fs::read_to_string("/proc/thread-self/net/snmp").expect("statistics"));
    let mut lines = text.lines().filter(|line| line.starts_with("Ip:"));
    let (names, values) = (lines.next().expect("names"), lines.next().expect("values"));
    let mut pairs = names.split(' ').zip(values.split(' '));
    let (_, count) = pairs.find(|(name, _)| *name == "ForwDatagrams").expect("it is counted");
    count.parse().expect("a number")
}

fn forwards(way: Tunnel, offloads: Offloads) {
    let mut wire = Topology::new(way);
    for host in [&mut wire.a, &mut wire.b] {
        if offloads == Offloads::On {
            // GSO packets that are routed from one tunnel into another need the tunnel device.
            host.add_tunnel_device();
        }
        host.segment(1, MTU);
        host.allow_source_network(ONE, 1);
        host.allow_source_network(ONE_IN_SECOND_NETWORK, 0);
    }
    let (far, other) = (wire.b.workload(FAR), wire.b.workload(OTHER));
    let router = wire.a.workload(ONE);
    wire.a.interface(&router, ONE_IN_SECOND_NETWORK, "eth1");
    wire.a.remote(OTHER, B);
    wire.b.remote(ONE_IN_SECOND_NETWORK, A);
    router.sysctl("net/ipv4/ip_forward", "1");
    router.sysctl("net/ipv6/conf/all/forwarding", "1");
    add_routes(&far, &["10.1.0.0/16", "fd00:0:0:2::/64"], ONE);
    add_routes(&other, &["10.0.0.0/16", "fd00:0:0:1::/64"], ONE_IN_SECOND_NETWORK);
    for (namespace, interface) in [
        (&far, INTERFACE),
        (&other, INTERFACE),
        (&router, INTERFACE),
        (&router, "eth1"),
        (&wire.b.namespace, UNDERLAY),
        (&wire.a.namespace, UNDERLAY),
        (&wire.a.namespace, &host_side(ONE)),
        (&wire.a.namespace, &host_side(ONE_IN_SECOND_NETWORK)),
    ] {
        let switches = match offloads {
            Offloads::On => &ON,
            Offloads::Off => &OFF,
        };
        namespace.offload(interface, switches);
    }
    for (client, server, to) in [(&far, &other, OTHER), (&other, &far, FAR)] {
        for address in to.addresses() {
            let most = MTU as usize - if address.is_ipv4() { 28 } else { 48 };
            echo_sizes(client, server, address, [1, 100, most, most + 1, 5000]);
            streams(client, server, address);
        }
    }
    let count = forwarded(&router);
    println!("{way:?}, {offloads:?}: {count} of {MTU_SIZED_PACKETS} went by the router");
    match offloads {
        Offloads::On => {
            assert!(
                (1..MTU_SIZED_PACKETS).contains(&count),
                "the router forwarded {count} packets, expected fewer GSO packets"
            );
            let sent = packet_count(&wire.a.namespace, device(false), "tx");
            assert!(sent > 0, "no GSO packet went through the tunnel device");
        }
        Offloads::Off => assert!(count >= MTU_SIZED_PACKETS, "the router forwarded only {count} packets"),
    }
    wire.assert_no_drops("by the router");
}

#[test]
fn routes_over_vxlan() {
    forwards(Tunnel::over(false), Offloads::Off);
}

#[test]
fn routes_over_vxlan_with_offloads() {
    forwards(Tunnel::over(false), Offloads::On);
}

#[test]
fn routes_over_vxlan_ipv6_with_offloads() {
    forwards(Tunnel::over(true), Offloads::On);
}

#[test]
fn routes_over_geneve_ipv6() {
    forwards(Tunnel::over(true).geneve(), Offloads::Off);
}
