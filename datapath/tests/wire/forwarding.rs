//! UDP and TCP between workloads with real network stacks, on one host and across hosts.

use crate::identity::Identity;
use crate::rig::namespace::Namespace;
use crate::topology::{FAR, ONE, TWO, Topology};
use crate::traffic::{exchange, streams};
use crate::underlay::Tunnel;

fn exchange_without_drops(wire: &Topology, what: &str, client: &Namespace, server: &Namespace, identity: Identity) {
    exchange(what, client, server, identity);
    wire.assert_no_drops(what);
}

fn across(way: Tunnel) {
    let mut wire = Topology::new(way);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    exchange_without_drops(&wire, "there", &one, &far, FAR);
    exchange_without_drops(&wire, "back", &far, &one, ONE);
}

#[test]
fn forwards_across_hosts_over_ipv4() {
    across(Tunnel::over(false));
}

#[test]
fn forwards_across_hosts_over_ipv6() {
    across(Tunnel::over(true));
}

#[test]
fn forwards_across_hosts_over_geneve_ipv4() {
    across(Tunnel::over(false).geneve());
}

#[test]
fn forwards_across_hosts_over_geneve_ipv6() {
    across(Tunnel::over(true).geneve());
}

#[test]
fn forwards_with_unresolved_next_hop_over_ipv4() {
    across(Tunnel {
        resolved: false,
        ..Tunnel::over(false)
    });
}

#[test]
fn forwards_with_unresolved_next_hop_over_ipv6() {
    across(Tunnel {
        resolved: false,
        ..Tunnel::over(true)
    });
}

#[test]
fn forwards_on_one_host() {
    let mut wire = Topology::new(Tunnel::over(false));
    let (one, two) = (wire.a.workload(ONE), wire.a.workload(TWO));
    exchange_without_drops(&wire, "next door", &one, &two, TWO);
}

/// The stack learns the smaller path MTU from the ICMP errors that eBPF generates for GSO packets.
#[test]
fn tcp_adapts_to_smaller_path_mtu() {
    let mut wire = Topology::new(Tunnel::over(false));
    wire.a.segment(0, 1300);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    for address in FAR.addresses() {
        let before = wire.a.dropped(ONE, "mtu");
        streams(&one, &far, address);
        let after = wire.a.dropped(ONE, "mtu");
        assert!(after > before, "{address}: expected MTU drops at first");
    }
}
