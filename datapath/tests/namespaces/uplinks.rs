//! Hosts with two uplinks. Their tunnel addresses are on the loopback interface, and they reach each other by ECMP
//! routes.

use datapath::{PathVerdict, UnderlayMtu};

use crate::lab::Host;
use crate::probes::ProberThread;
use crate::rig::namespace::{Namespace, eventually, must};
use crate::wanted::{Workload, domain};

/// Two open hosts, connected by the links up0 and up1.
fn two_hosts(v6: bool) -> (Host, Host) {
    let (mut a, mut b) = (Host::new(1, !v6, v6), Host::new(2, !v6, v6));
    let (first, second) = (&a.namespace.name, &b.namespace.name);
    for up in ["up0", "up1"] {
        must(&format!(
            "ip link add {up} mtu 1500 netns {first} type veth peer name {up} mtu 1500 netns {second}"
        ));
    }
    for (host, other) in [(&a, 2), (&b, 1)] {
        let namespace = &host.namespace;
        let number = 3 - other;
        namespace.must("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0");
        for (up, net) in [("up0", 0), ("up1", 1)] {
            namespace.must(&format!("sysctl -qw net.ipv4.conf.{up}.rp_filter=0"));
            namespace.must(&format!("ip link set {up} up"));
            if v6 {
                namespace.must(&format!("ip addr add 2001:db8:1{net}::{number}/64 dev {up} nodad"));
            } else {
                namespace.must(&format!("ip addr add 198.51.{net}.{number}/24 dev {up}"));
            }
        }
        if v6 {
            namespace.must(&format!("ip addr add 2001:db8::{number}/128 dev lo nodad"));
        } else {
            namespace.must(&format!("ip addr add 192.0.2.{number}/32 dev lo"));
        }
        route(host, other, &["up0", "up1"]);
    }
    a.open();
    b.open();
    (a, b)
}

/// Routes the other host's tunnel address over the given interfaces.
fn route(host: &Host, other: u8, over: &[&str]) {
    let v6 = host.ipv6.is_some();
    let number = 3 - other;
    let hops = over.iter().map(|up| {
        let net = up.trim_start_matches("up");
        if v6 {
            format!("nexthop via 2001:db8:1{net}::{other} dev {up}")
        } else {
            format!("nexthop via 198.51.{net}.{other} dev {up}")
        }
    });
    let hops = hops.collect::<Vec<_>>().join(" ");
    if v6 {
        // A new IPv6 address is briefly tentative, even without duplicate address detection.
        eventually("the addresses can be used", || {
            !host.namespace.must("ip -6 addr show tentative").contains("2001:db8:")
        });
    }
    let line = if v6 {
        format!("ip -6 route replace 2001:db8::{other}/128 src 2001:db8::{number} {hops}")
    } else {
        format!("ip route replace 192.0.2.{other}/32 src 192.0.2.{number} {hops}")
    };
    host.namespace.must(&line);
}

fn check_uplink_failover(v6: bool) {
    let (a, b) = two_hosts(v6);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    eventually("both uplinks are the underlay", || {
        [&a, &b].iter().all(|host| {
            let names: Vec<_> = host.status().underlay.into_iter().map(|(name, _)| name).collect();
            names == ["up0", "up1"]
        })
    });
    for up in ["up0", "up1"] {
        assert_eq!(a.programs(up), ["stub_from_under"]);
    }
    eventually("web reaches far", || web.pings("10.0.0.3", 56));

    for up in ["up0", "up1"] {
        // `b`'s interface goes down, and `a`'s loses its carrier.
        b.namespace.must(&format!("ip link set {up} down"));
        eventually("packets flow without one uplink", || web.pings("10.0.0.3", 1200));
        b.namespace.must(&format!("ip link set {up} up"));
        if v6 {
            // The kernel removes IPv6 addresses from an interface that goes down.
            b.namespace
                .must(&format!("ip addr replace 2001:db8:1{}::2/64 dev {up} nodad", &up[2..]));
        }
        route(&b, 1, &["up0", "up1"]);
        eventually("the uplink is back", || {
            web.pings("10.0.0.3", 1200) && b.status().underlay.len() == 2
        });
    }
}

#[test]
fn two_uplinks_over_ipv4_survive_the_loss_of_either() {
    check_uplink_failover(false);
}

#[test]
fn two_uplinks_over_ipv6_survive_the_loss_of_either() {
    check_uplink_failover(true);
}

/// A host advertises the MTU of its outgoing uplinks, not of the interface that has its tunnel address.
#[test]
fn underlay_mtu_comes_from_the_uplinks() {
    let (a, b) = two_hosts(false);
    let comes_to = |what: &str, mtu: UnderlayMtu| {
        let underlay_mtu = || a.with(|datapath| datapath.underlay_mtu().expect("bind"));
        eventually(&format!("{what}: {mtu:?}"), || underlay_mtu() == mtu);
    };
    let on_a = |line: &str| drop(a.namespace.must(line));
    comes_to("no route", UnderlayMtu::Nowhere);
    on_a("ip link set up1 mtu 1400");
    on_a("ip route add default dev up1");
    comes_to("the default route", UnderlayMtu::Guessed(1400));
    on_a("ip addr add 192.0.2.1/32 dev up0");
    comes_to("an interface with the address", UnderlayMtu::Guessed(1500));
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    comes_to("the uplinks to the other host", UnderlayMtu::Known(1400));
    let before = a.changes();
    on_a("ip link set up1 mtu 1450");
    comes_to("an uplink changed", UnderlayMtu::Known(1450));
    eventually("a change is reported", || a.changes() > before);
}

/// Tunnel packets that arrive on an interface that is not an uplink are received through the tunnel device.
#[test]
fn tunnel_packets_are_accepted_on_non_uplink_interfaces() {
    let (a, b) = two_hosts(false);
    route(&a, 2, &["up1"]);
    route(&b, 1, &["up0"]);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    eventually("each host uses only its outgoing uplink", || {
        a.programs("up0").is_empty() && b.programs("up1").is_empty()
    });
    eventually("web reaches far", || web.pings("10.0.0.3", 56));
    let mut probing = ProberThread::of(&a, &[&b]);
    probing.until_verdict(&b, PathVerdict::Up);
    let name = &b.status().devices[0].name;
    let shown = b.namespace.must(&format!("ip -s -o link show {name}"));
    let received = shown.split("RX:").nth(1).and_then(|text| text.split('\\').nth(1));
    let packets = received.and_then(|text| text.split_whitespace().nth(1));
    assert!(packets.is_some_and(|packets| packets != "0"), "{shown}");
}
