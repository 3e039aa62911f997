//! UDP and TCP between workloads with real network stacks, on one host and across hosts.

use crate::identity::Identity;
use crate::namespace::{Namespace, privileged};
use crate::topology::{FAR, ONE, TWO, Wire};
use crate::traffic::{exchange, streams};
use crate::underlay::Way;

fn through(wire: &Wire, what: &str, client: &Namespace, server: &Namespace, identity: Identity) {
    exchange(what, client, server, identity);
    wire.dropped_nothing(what);
}

fn across(way: Way) {
    if !privileged() {
        return;
    }
    let mut wire = Wire::new(way);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    through(&wire, "there", &one, &far, FAR);
    through(&wire, "back", &far, &one, ONE);
}

#[test]
fn forwards_across_hosts_over_ipv4() {
    across(Way::over(false));
}

#[test]
fn forwards_across_hosts_over_ipv6() {
    across(Way::over(true));
}

#[test]
fn forwards_across_hosts_over_geneve_ipv4() {
    across(Way::over(false).geneve());
}

#[test]
fn forwards_across_hosts_over_geneve_ipv6() {
    across(Way::over(true).geneve());
}

#[test]
fn forwards_with_unresolved_next_hop_over_ipv4() {
    across(Way {
        resolved: false,
        ..Way::over(false)
    });
}

#[test]
fn forwards_with_unresolved_next_hop_over_ipv6() {
    across(Way {
        resolved: false,
        ..Way::over(true)
    });
}

#[test]
fn forwards_on_one_host() {
    if !privileged() {
        return;
    }
    let mut wire = Wire::new(Way::over(false));
    let (one, two) = (wire.a.workload(ONE), wire.a.workload(TWO));
    through(&wire, "next door", &one, &two, TWO);
}

/// The stack learns the smaller path MTU from the ICMP errors that eBPF generates for GSO packets.
#[test]
fn tcp_adapts_to_smaller_path_mtu() {
    if !privileged() {
        return;
    }
    let mut wire = Wire::new(Way::over(false));
    wire.a.segment(0, 1300);
    let (one, far) = (wire.a.workload(ONE), wire.b.workload(FAR));
    for address in FAR.addresses() {
        let before = wire.a.dropped(ONE, "mtu");
        streams(&one, &far, address);
        let after = wire.a.dropped(ONE, "mtu");
        assert!(after > before, "{address}: expected MTU drops at first");
    }
}
