//! Which workload interfaces are attached or rejected, and when a waiting port attaches.

use datapath::PortState;
use overlay::fact::Binding;

use crate::lab::{dropped, host_and_idle_peer};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, label};

/// The reason why a port is waiting. Panics if it is programmed.
fn waiting_reason(state: &PortState) -> &str {
    match state {
        PortState::Waiting(words) => words,
        PortState::Programmed { .. } => panic!("{state:?}"),
    }
}

/// Tunnels cannot carry SCTP GSO packets, so the kernel must segment them before they leave a Fabric veth.
#[test]
fn sctp_gso_is_disabled_on_veths() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let wanted = domain("red", 100, &[&Workload::in_namespace("web", 1, &a, &web)], &a, &[&b]);
    let applied = a.program(&wanted);
    let Some(PortState::Programmed { name, .. }) = applied.ports.values().next() else {
        panic!("{applied:?}")
    };
    let ends = [(&web, "eth0"), (&a.namespace, name.as_str())];
    let switches = || ends.map(|(end, interface)| end.must(&format!("ethtool -k {interface}")));
    for shown in switches() {
        assert!(shown.contains("tx-sctp-segmentation: off"), "{shown}");
        assert!(shown.contains("tx-tcp-segmentation: on"), "{shown}");
    }
    web.must("ethtool -K eth0 tx-sctp-segmentation on");
    a.kill();
    a.open();
    a.program(&wanted);
    let shown = web.must("ethtool -k eth0");
    assert!(
        shown.contains("tx-sctp-segmentation: off"),
        "veth from before the restart: {shown}"
    );
}

#[test]
fn unusable_interfaces_are_rejected_and_other_ports_programmed() {
    let (a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let here = &a.namespace;
    here.must("ip link add br0 type bridge");
    here.must("ip tuntap add dev port0 mode tap");
    here.must("ip link set port0 master br0");
    here.must("ip tuntap add dev tap0 mode tap");
    here.must("ip tuntap add dev addr0 mode tap");
    here.must("ip addr add 203.0.113.1/24 dev addr0");
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::on_interface("bridged", 2, &a, "port0"),
        &Workload::on_interface("bridge", 12, &a, "br0"),
        &Workload::on_interface("underlay", 3, &a, "up0"),
        &Workload::on_interface("lo", 4, &a, "lo"),
        &Workload::on_interface("addressed", 5, &a, "addr0"),
        &Workload::on_interface("tap-1", 6, &a, "tap0"),
        &Workload::on_interface("tap-2", 7, &a, "tap0"),
        &Workload {
            binding: Binding::Namespace {
                path: "/run/netns/absent".into(),
                interface: "eth0".into(),
            },
            ..Workload::on_interface("absent", 8, &a, "")
        },
        &Workload {
            binding: Binding::Namespace {
                path: a.namespace.path(),
                interface: "eth0".into(),
            },
            ..Workload::on_interface("own", 9, &a, "")
        },
        &Workload {
            binding: Binding::Namespace {
                path: "/etc/hostname".into(),
                interface: "eth0".into(),
            },
            ..Workload::on_interface("file", 10, &a, "")
        },
        &Workload {
            binding: Binding::Namespace {
                path: web.path(),
                interface: "lo".into(),
            },
            ..Workload::on_interface("conflict", 11, &a, "")
        },
    ];
    let applied = a.apply(&domain("red", 100, &workloads, &a, &[&b]));
    let state = |name: &str| &applied.ports[&label(name)];
    for (name, words) in [
        ("bridged", "nomaster"),
        ("bridge", "is a bridge"),
        ("underlay", "carries the tunnels"),
        ("lo", "loopback"),
        ("addressed", "203.0.113.1"),
        ("tap-2", "already attached as red/tap-1"),
        ("absent", "there is no network namespace /run/netns/absent"),
        ("own", "host's own network namespace"),
        ("file", "not a network namespace"),
        ("conflict", "already has an interface lo"),
    ] {
        assert!(waiting_reason(state(name)).contains(words), "{name}: {:?}", state(name));
    }
    for name in ["web", "tap-1"] {
        assert!(
            matches!(state(name), PortState::Programmed { .. }),
            "{name}: {:?}",
            state(name)
        );
    }
    assert!(
        here.must("ip link show port0").contains("master br0"),
        "a rejected interface is not modified"
    );
}

#[test]
fn host_side_veth_has_no_arp_or_addresses() {
    let (a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let workloads = [&Workload::in_namespace("web", 1, &a, &web)];
    let applied = a.program(&domain("red", 100, &workloads, &a, &[&b]));
    let PortState::Programmed { name, .. } = &applied.ports[&label("web")] else {
        panic!("{applied:?}")
    };
    let link = a.namespace.must(&format!("ip -d link show {name}"));
    assert!(
        link.contains("NOARP") && link.contains("UP") && link.contains("mtu 1430"),
        "{link}"
    );
    assert!(link.contains("addrgenmode none") && link.contains("red/web"), "{link}");
    assert_eq!(a.namespace.must(&format!("ip -o addr show dev {name}")), "");
    assert_eq!(
        a.namespace
            .must(&format!("cat /proc/sys/net/ipv6/conf/{name}/disable_ipv6"))
            .trim(),
        "1"
    );
    let inside = web.must("ip -o addr show dev eth0");
    for address in ["10.0.0.1/24", "fd00::1/64", "fe80::ff:fe00:6401/64"] {
        assert!(
            inside.contains(address) && !inside.contains("tentative"),
            "{address}: {inside}"
        );
    }
}

#[test]
fn waiting_port_attaches_when_interface_appears() {
    let (a, b) = host_and_idle_peer(true, false);
    let workloads = [&Workload::on_interface("vm", 1, &a, "tap0")];
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    assert!(waiting_reason(&a.apply(&wanted).ports[&label("vm")]).contains("there is no interface tap0"));
    let before = a.changes();
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    eventually("the new interface is reported", || a.changes() > before);
    let first = a.program(&wanted);

    // Recreate the tap, as a restarting hypervisor does.
    let before = a.changes();
    a.namespace.must("ip link del tap0");
    eventually("the deletion is reported", || a.changes() > before);
    assert!(waiting_reason(&a.apply(&wanted).ports[&label("vm")]).contains("there is no interface tap0"));
    let before = a.changes();
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    eventually("the recreation is reported", || a.changes() > before);
    let second = a.program(&wanted);
    assert_ne!(first.ports, second.ports, "the new tap has another ifindex");
    assert_eq!(a.programs("tap0"), ["stub_from_endpo", "stub_to_endpoin"]);
}

#[test]
fn waiting_port_attaches_when_namespace_appears() {
    let (a, b) = host_and_idle_peer(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let name = web.name.clone();
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
    ];
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    drop(web);
    assert!(waiting_reason(&a.apply(&wanted).ports[&label("web")]).contains("there is no network namespace"));
    let before = a.changes();
    let web = Namespace::named(name);
    eventually("the new namespace is reported", || a.changes() > before);
    a.program(&wanted);
    assert!(web.pings("10.0.0.2", 56));

    let before = a.changes();
    let name = web.name.clone();
    drop(web);
    eventually("the deletion is reported", || a.changes() > before);
    let web = Namespace::named(name);
    a.program(&wanted);
    assert!(
        web.pings("10.0.0.2", 56),
        "{:?} {} {}",
        a.drops(),
        web.must("ip addr"),
        a.namespace.must("ip -d link")
    );
}

#[test]
fn detached_tap_is_left_down_and_free_for_another_domain() {
    let (a, b) = host_and_idle_peer(true, false);
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    let vm = [&Workload::on_interface("vm", 1, &a, "tap0")];
    a.program(&domain("red", 100, &vm, &a, &[&b]));
    let blue = domain("blue", 200, &vm, &a, &[&b]);
    assert!(waiting_reason(&a.apply(&blue).ports[&label("vm")]).contains("already attached as red/vm"));

    let before = a.changes();
    a.remove("red");
    assert!(a.namespace.must("ip link show tap0").contains("state DOWN"));
    assert!(
        a.status().hooks.iter().any(|h| h.interface == "tap0"),
        "the hook stays, to drop packets if the tap is set up again"
    );
    eventually("a change is reported so that blue retries", || a.changes() > before);
    a.program(&blue);
}

#[test]
fn detached_interface_returns_to_the_host_when_it_gets_another_use() {
    let (a, b) = host_and_idle_peer(true, false);
    a.namespace.must("ip link add br9 type bridge");
    let taps = ["tap0", "tap1", "tap2", "tap3", "tap4"];
    let guests = Vec::from_iter(taps.iter().zip(1..).map(|(tap, number)| {
        a.namespace.must(&format!("ip tuntap add dev {tap} mode tap"));
        Workload::on_interface(tap, number, &a, tap)
    }));
    a.program(&domain("red", 100, &Vec::from_iter(&guests), &a, &[&b]));
    a.program(&domain("red", 100, &[&guests[0]], &a, &[&b]));
    a.namespace.must("ip link set tap0 master br9");
    a.namespace.must("ip link set tap1 up");
    a.namespace.must("ip link set tap2 master br9");
    a.namespace.must("ip link set tap3 arp on");
    a.namespace.must("ip address add 203.0.113.1/24 dev tap4");
    eventually("only the attached tap and the unused one are isolated", || {
        taps.map(|tap| a.programs(tap).is_empty()) == [false, false, true, true, true]
    });
    assert!(!a.namespace.must("ip link show tap4").contains("NOARP"));
    a.namespace.must("ip address add 2001:db8:9::1/64 dev tap4");
}

#[test]
fn endpoints_can_swap_interfaces() {
    let (a, b) = host_and_idle_peer(true, false);
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    a.namespace.must("ip tuntap add dev tap1 mode tap");
    let wanted = |one: &str, two: &str| {
        let workloads = [
            &Workload::on_interface("one", 1, &a, one),
            &Workload::on_interface("two", 2, &a, two),
        ];
        domain("red", 100, &workloads, &a, &[&b])
    };
    a.program(&wanted("tap0", "tap1"));
    let swapped = a.program(&wanted("tap1", "tap0"));
    let name = |endpoint: &str| match &swapped.ports[&label(endpoint)] {
        PortState::Programmed { name, .. } => name.clone(),
        PortState::Waiting(words) => panic!("{endpoint}: {words}"),
    };
    assert_eq!([name("one"), name("two")], ["tap1", "tap0"]);
    eventually("apply is a no-op", || {
        a.program(&wanted("tap1", "tap0")).operations == 0
    });
    for tap in ["tap0", "tap1"] {
        assert!(
            a.namespace.must(&format!("ip link show {tap}")).contains(",UP"),
            "{tap} stays up"
        );
    }
}

#[test]
fn host_stack_and_workload_are_isolated() {
    let (a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let workloads = [&Workload::in_namespace("web", 1, &a, &web)];
    let applied = a.program(&domain("red", 100, &workloads, &a, &[&b]));
    let PortState::Programmed { name, .. } = &applied.ports[&label("web")] else {
        panic!("{applied:?}")
    };
    // Re-enable ARP and IPv6 on the host side and add addresses, as an administrator could.
    let here = &a.namespace;
    here.must("sysctl -q -w net.ipv6.conf.all.disable_ipv6=0");
    here.must(&format!("ip link set {name} arp on addrgenmode eui64"));
    for address in ["10.0.0.99/24", "fd00::99/64 nodad", "fe80::99/64 nodad"] {
        here.must(&format!("ip addr add {address} dev {name}"));
    }
    let shown = here.must(&format!("ip link show {name}"));
    let mut words = shown.split_whitespace().skip_while(|word| *word != "link/ether");
    let mac = words.nth(1).expect("a MAC address");
    for address in ["10.0.0.99", "fd00::99", "fe80::99"] {
        web.must(&format!("ip neigh replace {address} lladdr {mac} dev eth0"));
    }
    let before = dropped(&a, "host_link");
    for from_workload in ["10.0.0.99", "fd00::99", "fe80::99%eth0"] {
        assert!(!web.pings(from_workload, 56), "{from_workload} is reached");
    }
    assert!(dropped(&a, "host_link") >= before + 3, "{:?}", a.drops());
    let link_local = format!("fe80::ff:fe00:6401%{name}");
    for from_host in ["10.0.0.1", "fd00::1", &link_local] {
        assert!(!here.pings(from_host, 56), "{from_host} is reached");
    }
    assert!(dropped(&a, "not_forwarded") >= 3, "{:?}", a.drops());
}
