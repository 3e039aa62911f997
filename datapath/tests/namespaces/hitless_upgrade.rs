//! Hitless upgrade: the old build's resources stay until the cutover, an interrupted cutover is repeated, and functions
//! survive it.

use std::net::UdpSocket;
use std::path::Path;

use aya::maps::{HashMap, Map, MapData};
use datapath::FunctionHook;
use datapath_common::{Connection, ConnectionKey};
use overlay::forwarding::{Action, Direction, Forwarding, Protocol};
use overlay::object::domain::{DefaultPolicy, Encapsulation};

use crate::functions::{Object, functions, load, red_domain, remove};
use crate::lab::{Host, dropped, two_hosts};
use crate::rig::namespace::{DEADLINE, Namespace, eventually, must};
use crate::wanted::{Workload, domain, rule};

/// The only UDP port that the policy allows.
const PORT: u16 = 9000;

/// The `ip link` output for the host's VXLAN and, if the kernel supports them, Geneve devices.
fn devices(host: &Host) -> String {
    ["vxlan", "geneve"]
        .map(|kind| {
            String::from_utf8_lossy(&host.namespace.run(&format!("ip -o -d link show type {kind}")).stdout).into_owned()
        })
        .concat()
}

/// A domain whose tunnels are Geneve.
fn geneve(host: &Host, other: &Host) -> Forwarding {
    Forwarding {
        encapsulation: Encapsulation::Geneve,
        ..domain("green", 300, &[], host, &[other])
    }
}

/// The number of managed neighbour entries: next hops that the kernel keeps resolved.
fn managed(host: &Host) -> usize {
    host.namespace.must("ip neigh show").matches(" managed").count()
}

#[test]
fn old_build_resources_stay_until_cutover() {
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    // Route the tunnels over a link that does not have the tunnel address.
    let (first, second) = (&a.namespace.name, &b.namespace.name);
    must(&format!(
        "ip link add up1 mtu 1500 netns {first} type veth peer name up1 mtu 1500 netns {second}"
    ));
    for (host, here, there) in [(&a, 1, 2), (&b, 2, 1)] {
        host.namespace
            .must("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.up1.rp_filter=0");
        host.namespace
            .must(&format!("ip addr add 198.51.100.{here}/24 dev up1"));
        host.namespace.must("ip link set up1 up");
        host.namespace.must(&format!(
            "ip route replace 192.0.2.{there}/32 via 198.51.100.{there} src 192.0.2.{here}"
        ));
    }
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    a.program(&wanted);
    a.program(&geneve(&a, &b));
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    eventually("web reaches far", || web.pings("10.0.0.3", 56));
    eventually("its tunnels use up1", || {
        !a.programs("up1").is_empty() && managed(&a) > 0
    });
    let (before, next_hops) = (devices(&a), managed(&a));
    assert!(before.contains("dstport 4789"), "{before}");

    a.kill();
    a.simulate_other_build();
    // The new build also uses another UDP port, which takes effect once the old device is unused.
    a.port = 4790;
    a.open();
    for round in ["opened", "applied", "told"] {
        assert_eq!((devices(&a), managed(&a)), (before.clone(), next_hops), "{round}");
        assert_eq!(a.programs("up1"), ["stub_from_under"], "{round}");
        assert!(web.pings("10.0.0.3", 56), "{round}: {:?}", a.drops());
        // Apply another domain and trigger a link event.
        a.program(&domain("blue", 200, &[], &a, &[]));
        a.namespace.must(&format!("ip link add {round} type veth"));
        eventually("the link event is handled", || {
            a.with(|datapath| datapath.reader().status().waits.is_some())
        });
    }

    // Resources that only the old build needs are removed at the cutover.
    a.remove("red");
    a.remove("green");
    assert_eq!(devices(&a), before);
    a.take_over();
    assert!(a.status().waits.is_none());
    eventually("unused resources are removed", || {
        a.programs("up1").is_empty() && managed(&a) == 0
    });
    eventually("the device has the other port", || devices(&a).contains("dstport 4790"));
    assert!(!devices(&a).contains("dstport 4789"));
}

/// Opens a pinned conntrack map.
fn connections(path: &Path) -> HashMap<MapData, ConnectionKey, Connection> {
    let map = MapData::from_pin(path).and_then(Map::from_map_data);
    HashMap::try_from(map.expect("pinned map")).expect("connections")
}

#[test]
fn interrupted_cutover_is_repeated_without_losing_connections() {
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let echoes = |direction| rule("allow", direction, Protocol::Icmp(None, None), Action::Allow);
    let stateful = |host: &Host, other: &Host| Forwarding {
        default_policy: DefaultPolicy::Deny,
        rules: vec![echoes(Direction::Egress), echoes(Direction::Ingress)],
        ..domain("red", 100, &workloads, host, &[other])
    };
    let wanted = stateful(&a, &b);
    a.program(&wanted);
    b.program(&stateful(&b, &a));
    assert!(web.pings("10.0.0.3", 56));
    let (pin, former) = (a.pins().join("state/HALF_OPEN"), a.pins().join("former"));
    a.kill();
    std::fs::create_dir(&former).expect("a folder");
    std::fs::rename(&pin, former.join("HALF_OPEN")).expect("pins can be renamed");
    a.simulate_other_build();
    let left = connections(&former.join("HALF_OPEN"));
    a.open();
    a.program(&wanted);
    a.take_over();
    a.kill();
    let carried: Vec<_> = connections(&pin).iter().map(|entry| entry.expect("an entry")).collect();
    assert!(!carried.is_empty());

    // Simulate a crash just after the cutover: the old map is still pinned, and holds older entries.
    std::fs::create_dir(&former).expect("a folder");
    let mut left = left;
    for (key, connection) in &carried {
        let older = Connection {
            seen: connection.seen - 1,
            state: 99,
            ..*connection
        };
        left.insert(key, older, 0).expect("not full");
    }
    left.pin(former.join("HALF_OPEN")).expect("pin");
    a.open();
    let found: Vec<_> = connections(&pin).iter().map(|entry| entry.expect("an entry")).collect();
    assert!(found.iter().all(|(_, connection)| connection.state != 99));
    assert_eq!(found.len(), carried.len());
    a.program(&wanted);
    a.take_over();
    assert_eq!(
        a.pin_folders(),
        ["hooks", "qdiscs", "stages", "state", &a.maps_folder()]
    );
    assert!(web.pings("10.0.0.3", 56));
}

/// Replaces a pinned conntrack map with a copy whose values are one word longer, as another build's may be.
fn lengthen_values(pin: &Path) -> Vec<ConnectionKey> {
    let left = connections(pin);
    let mut longer = HashMap::<_, ConnectionKey, [u32; 4]>::create(1000, 0).expect("a map");
    for entry in left.iter() {
        let (key, connection) = entry.expect("an entry");
        let more = [connection.seen, connection.state, connection.endpoint, 99];
        longer.insert(key, more, 0).expect("not full");
    }
    std::fs::remove_file(pin).expect("pins can be removed");
    longer.pin(pin).expect("pin");
    left.keys().map(|key| key.expect("a key")).collect()
}

#[test]
fn connections_migrate_from_a_map_with_longer_values() {
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    let to_port = |direction| rule("allow", direction, Protocol::Udp(PORT..=PORT), Action::Allow);
    let stateful = |host: &Host, other: &Host| Forwarding {
        default_policy: DefaultPolicy::Deny,
        rules: vec![to_port(Direction::Egress), to_port(Direction::Ingress)],
        ..domain("red", 100, &workloads, host, &[other])
    };
    let wanted = stateful(&a, &b);
    a.program(&wanted);
    b.program(&stateful(&b, &a));
    let socket = |namespace: &Namespace, address: &'static str| {
        let bound = namespace.thread(async move || UdpSocket::bind(address).expect("bind"));
        let socket = bound.join().expect("thread panicked");
        socket.set_read_timeout(Some(DEADLINE)).expect("nonzero timeout");
        socket
    };
    let (asks, answers) = (socket(&web, "10.0.0.1:0"), socket(&far, "10.0.0.3:9000"));
    asks.send_to(b"?", ("10.0.0.3", PORT)).expect("send");
    let mut buffer = [0; 10];
    let (_, client) = answers.recv_from(&mut buffer).expect("the request arrives");

    a.kill();
    let pin = a.pins().join("state/HALF_OPEN");
    let left = lengthen_values(&pin);
    assert_eq!(left.len(), 1, "exactly one unanswered connection: {left:?}");
    a.open();
    assert_eq!(
        a.pin_folders(),
        ["former", "hooks", "qdiscs", "stages", "state", &a.maps_folder()]
    );
    a.program(&wanted);
    a.take_over();
    assert_eq!(
        a.pin_folders(),
        ["hooks", "qdiscs", "stages", "state", &a.maps_folder()]
    );
    let carried = connections(&pin);
    assert!(carried.get(&left[0], 0).is_ok(), "the connection is in the new map");
    // No rule allows the client's port, so the reply passes only with conntrack state.
    answers.send_to(b"!", client).expect("send");
    let answered = asks.recv(&mut buffer);
    assert!(answered.is_ok(), "{answered:?}: {:?}", a.drops());
}

#[test]
fn functions_survive_upgrade_to_another_map_layout() {
    let (mut a, b, web, db) = red_domain();
    let object = Object::new("drop");
    load(&a, "deny", FunctionHook::Packet, &object).expect("valid function");
    let before = functions(&a);
    let workloads = [
        Workload::in_namespace("web", 1, &a, &web),
        Workload::in_namespace("db", 2, &b, &db),
    ];
    let wanted = domain("red", 100, &workloads.each_ref(), &a, &[&b]);
    let is_refused = |host: &Host, when: &str| {
        let count = dropped(host, "function");
        assert!(!web.pings("10.0.0.2", 56), "{when}");
        assert!(dropped(host, "function") > count, "{when}: {:?}", host.drops());
    };
    for legacy_layout in [false, true] {
        a.kill();
        a.simulate_other_build();
        if legacy_layout {
            for map in ["CHAIN", "FUNCTIONS"] {
                let pins = a.pins();
                std::fs::rename(pins.join("state").join(map), pins.join("v0").join(map)).expect("pins can be renamed");
            }
        }
        a.open();
        assert_eq!(functions(&a), before);
        is_refused(&a, "opened");
        for map in ["CHAIN", "FUNCTIONS"] {
            let left = a.pins().join("v0").join(map);
            assert_eq!(left.exists(), legacy_layout, "the old build's maps stay for a rollback");
        }
        let refused = load(&a, "more", FunctionHook::Packet, &object).expect_err("not yet");
        assert!(refused.contains("try again"), "{refused}");
        assert!(remove(&a, "deny").expect_err("not yet").contains("try again"));
        a.program(&wanted);
        is_refused(&a, "applied");
        a.take_over();
        is_refused(&a, "taken over");
        assert_eq!(functions(&a), before);
        assert!(!a.pins().join("v0").exists());
    }
    remove(&a, "deny").expect("exists");
    eventually("it is gone", || web.pings("10.0.0.2", 56));
}
