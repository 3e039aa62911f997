//! The large maps start small and grow with use.

use std::net::UdpSocket;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io};

use aya::maps::{MapData, MapType};
use overlay::forwarding::{Action, Direction, Protocol};
use overlay::object::domain::DefaultPolicy;

use crate::lab::{Host, host_and_idle_peer};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, rule};

fn pinned(host: &Host) -> Vec<(String, MapData)> {
    let folders = fs::read_dir(host.pins()).expect("the pins");
    let pins = folders.flat_map(|folder| fs::read_dir(folder.expect("a folder").path()).expect("a folder"));
    let open = |pin: fs::DirEntry| Some((pin.file_name().into_string().ok()?, MapData::from_pin(pin.path()).ok()?));
    let maps = pins.filter_map(|pin| open(pin.expect("a pin")));
    maps.filter(|(name, _)| name.starts_with(char::is_uppercase)).collect()
}

fn size(host: &Host, name: &str) -> u32 {
    let (_, map) = pinned(host).into_iter().find(|it| it.0 == name).expect(name);
    map.info().expect("map info").max_entries()
}

/// What the kernel allocates when it creates a map. Linux 6.1 does not report it.
fn empty_bytes(map: &MapData) -> u32 {
    let info = map.info().expect("map info");
    let value = info.value_size().next_multiple_of(8);
    info.max_entries()
        * match info.map_type().expect("a type") {
            MapType::LpmTrie => 0,
            MapType::Hash | MapType::PerCpuHash => 16,
            MapType::LruHash => 64 + info.key_size().next_multiple_of(8) + value,
            _ => value,
        }
}

#[test]
fn maps_start_small_and_grow_under_traffic() {
    let (mut a, b) = host_and_idle_peer(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
    ];
    let mut red = domain("red", 100, &workloads, &a, &[&b]);
    a.program(&red);
    eventually("web reaches db", || web.pings("10.0.0.2", 56));
    let bytes: u32 = pinned(&a).iter().map(|(_, map)| empty_bytes(map)).sum();
    let per_cpu = aya::util::nr_cpus().expect("CPUs") as u32 * (256 << 10);
    assert!(bytes < (44 << 20) + per_cpu, "{} MiB", bytes >> 20);
    assert!(!a.pins().join("state/TRANSLATIONS").exists());
    let before = ["RULES", "AUDITS", "FLOWS"].map(|name| size(&a, name));

    red.rules = vec![rule("policy", Direction::Ingress, Protocol::Icmp(None, None), Action::Audit); 3000];
    a.program(&red);
    assert!(web.pings("10.0.0.2", 56), "{:?}", a.drops());
    assert!(before[0] < 3000 && size(&a, "RULES") >= 3000);
    assert!(size(&a, "AUDITS") > before[1]);

    let socket = web.thread(async || UdpSocket::bind("0.0.0.0:0"));
    let socket = socket.join().expect("the thread").expect("a socket");
    eventually("the flow cache grows", || {
        for port in 1..=before[2].min(8000) as u16 {
            socket.send_to(b"x", ("10.0.0.2", port)).expect("a datagram");
        }
        size(&a, "FLOWS") > before[2]
    });

    let grown = size(&a, "RULES");
    a.kill();
    assert!(web.pings("10.0.0.2", 56), "forwarding needs the daemon");
    a.open();
    assert_eq!((a.program(&red).operations, size(&a, "RULES")), (0, grown));
    assert!(web.pings("10.0.0.2", 56));
}

#[test]
fn no_packet_is_lost_while_a_table_grows() {
    let (a, b) = host_and_idle_peer(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &a, &db),
    ];
    let mut red = domain("red", 100, &workloads, &a, &[&b]);
    let allow = |direction, protocol| rule("policy", direction, protocol, Action::Allow);
    let ping = allow(Direction::Ingress, Protocol::Icmp(None, None));
    red.default_policy = DefaultPolicy::Deny;
    red.rules = vec![
        allow(Direction::Egress, Protocol::Any),
        allow(Direction::Ingress, Protocol::Udp(99..=99)),
        ping.clone(),
    ];
    a.program(&red);
    eventually("web reaches db", || web.pings("10.0.0.2", 56));
    let server = db.thread(async || UdpSocket::bind("0.0.0.0:99"));
    let server = server.join().expect("the thread").expect("a socket");
    server
        .set_read_timeout(Some(Duration::from_secs(5)))
        .expect("a timeout");

    let (stop, stopped) = mpsc::channel::<()>();
    let client = web.thread(async move || {
        let mut delivered = 0;
        // The megaflow cache ignores these ports, and each change invalidates the flow cache.
        for port in (100..1024).cycle() {
            if stopped.recv_timeout(Duration::from_millis(1)) != Err(RecvTimeoutError::Timeout) {
                break;
            }
            UdpSocket::bind(("0.0.0.0", port))?.send_to(b"x", "10.0.0.2:99")?;
            delivered += server.recv(&mut [0])?;
        }
        io::Result::Ok(delivered)
    });
    let sizes = [100, 1000, 10_000].map(|count| {
        red.rules.resize(count, ping.clone());
        a.program(&red);
        size(&a, "RULES")
    });
    drop(stop);
    let delivered = client.join().expect("the thread");
    assert!(matches!(delivered, Ok(1..)), "{delivered:?}: {:?}", a.drops());
    assert!(sizes[0] < sizes[1] && sizes[1] < sizes[2], "{sizes:?}");
}
