//! The datapath's lifecycle: kill, restart, detach and purge.

use std::process::{Command, Stdio};

use aya::maps::{HashMap, Map, MapData};
use datapath::PortState;
use datapath_common::connection::State;
use datapath_common::{Connection, ConnectionKey};
use overlay::forwarding::Change;

use crate::lab::{Host, host_and_idle_peer, two_hosts};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, label};

#[test]
fn kill_and_restart_lose_no_packets() {
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    a.program(&wanted);
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    assert!(web.pings("10.0.0.3", 56));
    eventually("the next hop is resolved and apply is a no-op", || {
        a.program(&wanted).operations == 0
    });
    let hooks = a.status().hooks;

    let line = web.inside("ping -n -i 0.01 -c 300 -q 10.0.0.3");
    let mut words = line.split_whitespace();
    let ping = Command::new(words.next().expect("a program"))
        .args(words)
        .stdout(Stdio::piped())
        .spawn()
        .expect("ping starts");
    a.kill();
    assert!(web.pings("10.0.0.3", 56), "forwarding goes on without a daemon");
    a.open();
    assert_eq!(a.domains(), ["red"], "read back before anything was applied");
    assert_eq!(a.program(&wanted).operations, 0, "everything is still installed");
    assert_eq!(a.status().hooks, hooks);
    let output = ping.wait_with_output().expect("ping ends");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(" 0% packet loss"), "{text}");
}

#[test]
fn detached_workload_is_unreachable_and_its_veth_deleted() {
    let (a, b) = two_hosts(true, false);
    let (web, db, far) = (Namespace::new("web"), Namespace::new("db"), Namespace::new("far"));
    let all = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let applied = a.program(&domain("red", 100, &all, &a, &[&b]));
    b.program(&domain("red", 100, &all, &b, &[&a]));
    assert!(web.pings("10.0.0.3", 56) && far.pings("10.0.0.1", 56));
    let PortState::Programmed { name, .. } = &applied.ports[&label("web")] else {
        panic!("{applied:?}")
    };
    assert!(a.namespace.has_link(name));

    a.program(&domain("red", 100, &all[1..], &a, &[&b]));
    assert!(!far.pings("10.0.0.1", 56), "far still reaches the detached workload");
    assert!(!a.namespace.has_link(name) && !web.has_link("eth0"));
    assert!(db.pings("10.0.0.3", 56), "the other workloads still communicate");

    a.remove("red");
    assert_eq!(a.domains(), Vec::<String>::new());
    assert!(!db.has_link("eth0"));
}

#[test]
fn purge_removes_everything_after_partial_deletion() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    a.namespace.must("ip link add other0 type veth peer name other1");
    let all = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
    ];
    let mut wanted = domain("red", 100, &all, &a, &[&b]);
    wanted.hosts.insert(b.node, b.vtep());
    a.program(&wanted);
    assert!(web.pings("10.0.0.2", 56));
    assert_eq!(a.programs("up0"), ["stub_from_under"]);
    a.kill();
    drop(db); // This deletes its veth, but leaves the hook pins.

    let lines = a.purge();
    assert!(lines.iter().any(|line| line.contains("red/web")), "{lines:?}");
    assert!(!a.pins().exists());
    let links = a.namespace.must("ip -o link show");
    let mut names: Vec<_> = links.lines().filter_map(|line| line.split([' ', '@']).nth(1)).collect();
    names.sort_unstable();
    assert_eq!(names, ["lo:", "other0", "other1", "up0"], "{links}");
    assert_eq!(a.programs("up0"), Vec::<String>::new());
    assert!(!a.namespace.must("ip -d neigh show").contains("managed"));
    assert_eq!(a.purge(), Vec::<String>::new(), "a second purge has nothing to do");

    a.open();
    a.program(&domain("red", 100, &all[..1], &a, &[]));
}

#[test]
fn datapath_opens_without_tunnel_address_and_tracks_it() {
    let mut host = Host::new(1, true, false);
    host.open();
    assert_eq!(host.status().underlay, []);
    host.namespace.must("ip link add up0 mtu 1400 type veth peer name up1");
    host.namespace.must("ip addr add 192.0.2.1/24 dev up0");
    eventually("the underlay interface is found", || {
        host.status().underlay == [("up0".to_owned(), 1400)]
    });
    assert!(
        host.status()
            .hooks
            .iter()
            .any(|hook| hook.interface == "up0" && hook.program == "from_underlay")
    );
    host.namespace.must("ip link del up0");
    let programs = || -> Vec<_> { host.status().hooks.iter().map(|hook| hook.program).collect() };
    eventually("the hook is removed with the interface", || {
        programs() == ["from_device", "to_device"]
    });
    let pins = host.pins().join("hooks");
    eventually("the hook's pin is removed", || {
        std::fs::read_dir(&pins).expect("a folder").count() == 2
    });
}

#[test]
fn removed_pins_are_recreated() {
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    let first = a.program(&wanted);
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    assert!(web.pings("10.0.0.3", 56));
    a.kill();
    std::fs::remove_dir_all(a.pins()).expect("pins can be removed");
    a.open();
    assert_eq!(a.program(&wanted).ports, first.ports, "the veth is reused");
    eventually("web reaches far again", || web.pings("10.0.0.3", 56));
}

#[test]
fn restart_recovers_from_loss_of_all_kernel_state() {
    let (mut a, mut b) = two_hosts(true, true);
    let (web, db, far) = (Namespace::new("web"), Namespace::new("db"), Namespace::new("far"));
    let all = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let wanted = [domain("red", 100, &all, &a, &[&b]), domain("red", 100, &all, &b, &[&a])];
    let reach = || {
        let ways = [
            (&web, "2"),
            (&web, "3"),
            (&db, "1"),
            (&db, "3"),
            (&far, "1"),
            (&far, "2"),
        ];
        ways.map(|(from, to)| {
            [
                from.pings(&format!("10.0.0.{to}"), 56),
                from.pings(&format!("fd00::{to}"), 56),
            ]
        })
    };
    let before = [a.program(&wanted[0]), b.program(&wanted[1])];
    assert_eq!(reach(), [[true; 2]; 6]);
    for (host, before) in [&mut a, &mut b].into_iter().zip(&before) {
        host.kill();
        std::fs::remove_dir_all(host.pins()).expect("pins can be removed");
        for state in before.ports.values() {
            let PortState::Programmed { name, .. } = state else {
                panic!("{before:?}")
            };
            host.namespace.must(&format!("ip link del {name}"));
        }
        // Without tcx the filter outlives its pin.
        host.namespace.run("tc qdisc del dev up0 clsact");
        eventually("nothing is attached", || host.programs("up0").is_empty());
    }
    assert_eq!(reach(), [[false; 2]; 6]);
    a.open();
    b.open();
    a.program(&wanted[0]);
    b.program(&wanted[1]);
    eventually("traffic is as before", || reach() == [[true; 2]; 6]);
}

#[test]
fn maps_with_wrong_layout_are_replaced() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let all = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
    ];
    let wanted = domain("red", 100, &all, &a, &[&b]);
    a.program(&wanted);
    a.kill();
    let tables = a.maps_folder();
    let ports = a.pins().join(&tables).join("PORTS");
    std::fs::remove_file(&ports).expect("pins can be removed");
    HashMap::<_, u32, u32>::create(1, 0)
        .expect("a map")
        .pin(&ports)
        .expect("pin");

    a.open();
    assert!(web.pings("10.0.0.2", 56), "the old maps keep forwarding");
    let applied = a.program(&wanted);
    a.take_over();
    assert!(web.pings("10.0.0.2", 56));
    for state in applied.ports.values() {
        let PortState::Programmed { name, .. } = state else {
            panic!("{applied:?}")
        };
        assert_eq!(
            a.programs(name),
            ["stub_from_endpo", "stub_to_endpoin"],
            "each stub is attached once"
        );
    }
    assert_eq!(a.programs("up0"), ["stub_from_under"]);
    assert_eq!(a.pin_folders(), ["hooks", "qdiscs", "stages", "state", &tables]);
}

#[test]
fn conntrack_gc_removes_expired_and_orphaned_connections() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let workloads = [&Workload::in_namespace("web", 1, &a, &web)];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    a.kill();
    let pin = a.pins().join("state/CONNECTIONS");
    let map = MapData::from_pin(pin).and_then(Map::from_map_data).expect("pinned map");
    let mut map = HashMap::<MapData, ConnectionKey, Connection>::try_from(map).expect("connections");
    let key = |domain, ports| ConnectionKey {
        domain,
        ports,
        protocol: 6,
        source: [1; 16],
        destination: [2; 16],
    };
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC_COARSE).expect("a clock");
    let now = u32::try_from(now.tv_sec()).expect("uptime fits in 32 bits");
    let connection = |state: State, seen| Connection {
        seen,
        state: state as u32,
        endpoint: 0,
    };
    // The only domain has local ID 1.
    let over = connection(State::Closed, now.saturating_sub(State::Closed.timeout()));
    for ports in 0..1000 {
        map.insert(key(1, ports), over, 0).expect("not full");
    }
    let live = connection(State::Established, now);
    map.insert(key(1, 2000), live, 0).expect("not full");
    map.insert(key(77, 1), live, 0).expect("not full");

    a.open();
    let left = || map.keys().map(|key| key.expect("a key")).collect::<Vec<_>>();
    eventually("only the live connection remains", || left() == [key(1, 2000)]);
    assert_eq!(a.status().counts.connections, 1);
}

#[test]
fn half_created_veths_are_removed_after_crash() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    let workloads = [&Workload::in_namespace("web", 1, &a, &web)];
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    let applied = a.program(&wanted);
    let PortState::Programmed { name, .. } = &applied.ports[&label("web")] else {
        panic!("{applied:?}")
    };
    let shown = a.namespace.must(&format!("ip link show {name}"));
    let group = shown.split_whitespace().skip_while(|word| *word != "group").nth(1);
    let group = group.expect("a group");
    assert_ne!(group, "default");
    // `half0` is in Fabric's link group but has no alias yet, as after a crash. `other0` is not Fabric's.
    let half = format!("ip link add half0 group {group} type veth peer name half1");
    a.namespace.must(&half);
    a.namespace.must("ip link add other0 type veth peer name other1");
    a.kill();
    a.open();
    assert!(!a.namespace.has_link("half0") && a.namespace.has_link("other0"));
    assert_eq!(a.program(&wanted).ports, applied.ports, "the complete veth stays");
    // A veth that is already up is kept even if it has lost its alias.
    let whole = a.namespace.must(&format!("ip link show {name}"));
    assert!(whole.contains("alias "), "{whole}");
    a.namespace
        .run_with_stdin("ip -batch -", &format!("link set {name} alias \"\"\n"));
    let nameless = a.namespace.must(&format!("ip link show {name}"));
    assert!(!nameless.contains("alias "), "{nameless}");
    a.kill();
    a.open();
    assert_eq!(a.program(&wanted).ports, applied.ports);
    assert_eq!(
        a.namespace.must(&format!("ip link show {name}")),
        whole,
        "the same veth, with its alias restored"
    );
    a.namespace.must(&half);
    a.kill();
    let lines = a.purge();
    assert!(lines.iter().any(|line| line.starts_with("half0")), "{lines:?}");
    assert!(!a.namespace.has_link("half0") && a.namespace.has_link("other0"));
}

#[test]
fn change_to_domain_without_local_networks_needs_no_full_apply() {
    let (a, _b) = host_and_idle_peer(true, false);
    let mut forwarding = domain("red", 100, &[], &a, &[]);
    forwarding.networks.clear();
    a.program(&forwarding);
    let change = Change {
        forwarding,
        endpoints: [label("web")].into(),
        stations: [].into(),
        previous_rules: None,
        identities: Default::default(),
    };
    assert_eq!(a.change(&change).operations, 0);
    assert!(a.domains().is_empty());
}

/// This case is common, because every change of a domain includes the next hops of its routes.
#[test]
fn replaced_tap_is_attached_by_change_to_other_stations() {
    let (a, b) = host_and_idle_peer(true, false);
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    let (vm, hop) = (
        Workload::on_interface("vm", 1, &a, "tap0"),
        Workload::on_interface("hop", 2, &b, "tap0"),
    );
    let mut forwarding = domain("red", 100, &[&vm, &hop], &a, &[&b]);
    a.program(&forwarding);
    let stations = std::mem::take(&mut forwarding.stations).into_iter();
    let change = Change {
        forwarding,
        endpoints: [label("hop")].into(),
        stations: stations
            .filter(|(_, it)| it.endpoint == label("hop"))
            .map(|(key, it)| (key, Some(it)))
            .collect(),
        previous_rules: None,
        identities: Default::default(),
    };
    a.namespace.must("ip link delete tap0");
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    eventually("the new tap has the programs", || {
        a.change(&change);
        !a.programs("tap0").is_empty()
    });
}
