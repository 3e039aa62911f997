//! Encrypted tunnels, with the kernel's WireGuard if it has one, and else with `wireguard-go`.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use datapath::{AppliedEncryption, WantedEncryption};
use overlay::forwarding::Forwarding;
use overlay::object::domain::Encryption;
use overlay::view::keys::{PrivateKey, TunnelKey, TunnelKeys};

use crate::lab::{Host, dropped, two_hosts};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain};

fn keys(host: &Host, epochs: &[u64]) -> Vec<(TunnelKey, PrivateKey)> {
    let key = |epoch: &u64| {
        let mut bytes = [*epoch as u8; 32];
        bytes[1..13].copy_from_slice(host.node.as_str().as_bytes());
        (TunnelKey::new(*epoch, &bytes.into(), 7792), bytes.into())
    };
    epochs.iter().map(key).collect()
}

fn encrypt(host: &Host, other: &Host, epochs: &[u64]) -> AppliedEncryption {
    host.encrypt(tunnels(host, other, epochs), || {})
}

fn tunnels(host: &Host, other: &Host, epochs: &[u64]) -> WantedEncryption {
    let published = TunnelKeys {
        keys: keys(other, epochs).into_iter().map(|(key, _)| key).collect(),
        switched: false,
    };
    WantedEncryption {
        own: host.vtep(),
        keys: keys(host, epochs),
        hosts: [(other.node, (other.vtep(), published))].into(),
        confirmed: [].into(),
        silent: [].into(),
        recently_keyed: [].into(),
        userspace: Some("wireguard-go".into()),
    }
}

/// Waits until both hosts send with the newest of these epochs.
fn connect(a: &Host, b: &Host, epochs: &[u64]) {
    eventually("a handshake", || {
        [encrypt(a, b, epochs), encrypt(b, a, epochs)].iter().all(|applied| {
            let tunnel = applied.tunnels.values().next();
            tunnel.is_some_and(|it| it.handshake.is_some() && epochs.last() == Some(&it.epoch))
        })
    });
}

fn transfer(from: &Namespace, to: &Namespace, address: &'static str) {
    const BYTES: usize = 500_000;
    let listener = to.thread(async move || TcpListener::bind(address).expect("a listener"));
    let listener = listener.join().expect("thread panicked");
    let sender = from.thread(async move || TcpStream::connect(address)?.write_all(&[7; BYTES]));
    let mut received = Vec::new();
    let (mut stream, _) = listener.accept().expect("a connection");
    stream.read_to_end(&mut received).expect("the data");
    assert!(sender.join().expect("thread panicked").is_ok() && received == [7; BYTES]);
}

fn fails_closed_and_rotates(ipv4: bool) {
    let (mut a, b) = two_hosts(ipv4, !ipv4);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &b, &db),
    ];
    let program = |host: &Host, other: &Host, encryption| {
        let mut wanted = Forwarding {
            encryption,
            ..domain("red", 100, &workloads, host, &[other])
        };
        wanted.networks.values_mut().for_each(|segment| segment.mtu = 1350);
        host.program(&wanted);
    };
    program(&a, &b, Encryption::Preferred);
    program(&b, &a, Encryption::None);
    assert!(
        web.pings("10.0.0.2", 56) && web.pings("fd00::2", 56),
        "in clear before a handshake"
    );

    program(&b, &a, Encryption::Required);
    assert!(!web.pings("10.0.0.2", 56) && dropped(&b, "not_encrypted") > 0);
    assert!(!db.pings("10.0.0.1", 56) && dropped(&b, "no_encryption") > 0);

    connect(&a, &b, &[1]);
    let has_module = datapath::preflight::has_wireguard().expect("a namespace");
    assert_eq!(encrypt(&a, &b, &[1]).userspace, !has_module);
    assert!(
        web.pings("10.0.0.2", 1322) && db.pings("fd00::1", 1302),
        "{:?} {:?}",
        a.drops(),
        b.drops()
    );
    transfer(&web, &db, "10.0.0.2:5000");

    connect(&a, &b, &[1, 2]);
    connect(&a, &b, &[2]);
    a.kill();
    transfer(&db, &web, "[fd00::1]:5000");
    for host in [&a, &b] {
        let counters = host.namespace.must("cat /proc/net/snmp6");
        let fragments = counters.lines().find_map(|line| line.strip_prefix("Ip6FragCreates"));
        assert_eq!(
            (fragments.map(str::trim), host.namespace.ipv4_fragments()),
            (Some("0"), 0)
        );
    }
}

/// The other host starts to encrypt as soon as it sees a handshake.
#[test]
fn host_that_stalls_while_adding_a_peer_loses_no_packet() {
    let (a, b) = two_hosts(true, false);
    let (web, db) = (Namespace::new("web"), Namespace::new("db"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("db", 2, &b, &db),
    ];
    for (host, other) in [(&a, &b), (&b, &a)] {
        host.program(&Forwarding {
            encryption: Encryption::Preferred,
            ..domain("red", 100, &workloads, host, &[other])
        });
    }
    assert!(db.pings("10.0.0.1", 56));
    encrypt(&b, &a, &[1]);
    let mut without_peers = tunnels(&a, &b, &[1]);
    without_peers.hosts.clear();
    a.encrypt(without_peers, || {});
    let dropped_while_attaching = dropped(&a, "unknown_port");

    a.encrypt(tunnels(&a, &b, &[1]), || {
        encrypt(&b, &a, &[1]);
        assert!(db.pings("10.0.0.1", 56), "a packet is lost");
    });
    connect(&a, &b, &[1]);
    assert_eq!(dropped(&a, "unknown_port"), dropped_while_attaching);
}

#[test]
fn encrypted_tunnels_fail_closed_and_rotate_over_ipv4() {
    fails_closed_and_rotates(true);
}

#[test]
fn encrypted_tunnels_fail_closed_and_rotate_over_ipv6() {
    fails_closed_and_rotates(false);
}
