//! The lifecycle and self-test of the kernel's tunnel device, and the accounting of kernel drops on interfaces.

use std::net::UdpSocket;

use overlay::forwarding::Forwarding;
use overlay::object::domain::Encapsulation;

use crate::lab::{Host, host_and_idle_peer, two_hosts};
use crate::rig::namespace::{Namespace, eventually};
use crate::rig::tap::Tap;
use crate::wanted::{Workload, domain};

/// The name of the host's VXLAN device, unless the device reports a problem.
fn device(host: &Host) -> Option<String> {
    let devices = host.status().devices;
    assert_eq!(devices.len(), 1, "{devices:?}");
    devices
        .into_iter()
        .find(|device| device.encapsulation == "vxlan" && device.problem.is_none())
        .map(|device| device.name)
}

fn link(host: &Host, name: &str) -> String {
    let shown = host.namespace.run(&format!("ip -d -o link show {name}"));
    String::from_utf8_lossy(&shown.stdout).into_owned()
}

fn is_up(host: &Host, name: &str) -> bool {
    let shown = link(host, name);
    shown.contains("NOARP,UP") && shown.contains("vxlan external")
}

#[test]
fn tunnel_device_is_created_kept_repaired_and_purged() {
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    let name = device(&a).expect("a device");
    let shown = link(&a, &name);
    assert!(is_up(&a, &name) && shown.contains("addrgenmode none"), "{shown}");
    assert!(
        shown.contains("dstport 4789") && shown.contains("srcport 49152 65535"),
        "{shown}"
    );
    assert!(!a.namespace.must("ip addr show").contains(&format!("{name}\n    inet")));
    assert_eq!(a.programs(&name), ["stub_from_devic", "stub_to_device"]);

    a.kill();
    a.open();
    assert_eq!(link(&a, &name), shown, "a restart keeps the device");
    assert_eq!(device(&a).as_ref(), Some(&name));

    a.namespace.must(&format!("ip link set {name} down"));
    eventually("the device is up again", || is_up(&a, &name));
    a.namespace.must(&format!("ip link del {name}"));
    eventually("the device is recreated", || {
        is_up(&a, &name) && a.programs(&name) == ["stub_from_devic", "stub_to_device"]
    });
    assert_eq!(device(&a).as_ref(), Some(&name));
    assert!(web.pings("10.0.0.3", 56));

    a.kill();
    let lines = a.purge();
    assert!(lines.contains(&format!("tunnel device {name}")), "{lines:?}");
    assert!(!a.namespace.has_link(&name));
}

#[test]
fn busy_udp_port_is_reported_and_forwarding_continues() {
    let (mut a, b) = two_hosts(true, false);
    a.kill();
    a.purge();
    let socket = a
        .namespace
        .thread(async || UdpSocket::bind("0.0.0.0:4789").expect("the port is free"));
    let socket = socket.join().expect("thread panicked");
    a.open();
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let workloads = [
        &Workload::in_namespace("web", 1, &a, &web),
        &Workload::in_namespace("far", 3, &b, &far),
    ];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    b.program(&domain("red", 100, &workloads, &b, &[&a]));
    let devices = a.status().devices;
    let problem = devices[0].problem.as_deref().unwrap_or_default();
    assert!(problem.starts_with("UDP port 4789 is in use"), "{devices:?}");
    assert!(web.pings("10.0.0.3", 56), "eBPF forwards without the device");
    drop(socket);
    eventually("the device is created once the port is free", || device(&a).is_some());
}

#[test]
fn self_test_passes_and_reports_failures() {
    let (a, _b) = host_and_idle_peer(true, true);
    let verdict = || {
        Some(a.status().self_test)
            .filter(|test| test.done)
            .map(|test| test.problems)
    };
    eventually("the self-test passes", || verdict() == Some(Vec::new()));
    assert!(
        !a.drops().iter().any(|line| line.reason.starts_with("probe")),
        "{:?}",
        a.drops()
    );

    // Recreating the device triggers another self-test.
    a.namespace.must("ip link set lo down");
    let name = device(&a).expect("a device");
    a.namespace.must(&format!("ip link del {name}"));
    eventually("a problem is reported for both addresses", || {
        verdict().is_some_and(|problems| problems.len() == 2)
    });
    a.namespace.must("ip link set lo up");
    eventually("the self-test passes again", || verdict() == Some(Vec::new()));
}

#[test]
#[ignore = "needs a kernel with Geneve: tests/kernels/run.sh runs it"]
fn self_test_covers_geneve_device() {
    let (a, b) = host_and_idle_peer(true, true);
    a.program(&Forwarding {
        encapsulation: Encapsulation::Geneve,
        ..domain("green", 300, &[], &a, &[&b])
    });
    let problems = || {
        let status = a.status();
        let all = status.devices.len() == 2 && status.self_test.done;
        all.then_some(status.self_test.problems)
    };
    eventually("both devices work", || problems() == Some(Vec::new()));
    a.namespace.must("ip link set lo down");
    let devices = a.status().devices;
    let geneve = devices.iter().find(|device| device.encapsulation == "geneve");
    let name = &geneve.expect("a device").name;
    a.namespace.must(&format!("ip link del {name}"));
    eventually("the Geneve device is retested with both addresses", || {
        problems().is_some_and(|problems| problems.iter().filter(|problem| problem.contains("6081")).count() == 2)
    });
}

/// The test never reads from the tap, so its queue overflows.
#[test]
fn kernel_drops_on_interface_are_counted_per_endpoint() {
    let (a, b) = host_and_idle_peer(true, false);
    let web = Namespace::new("web");
    a.namespace.must("ip tuntap add dev tap0 mode tap");
    a.namespace.must("ip link set tap0 txqueuelen 4");
    let mut tap = a.namespace.enter(|| Tap::open_existing("tap0"));
    let vm = Workload::on_interface("vm", 1, &a, "tap0");
    let workloads = [&vm, &Workload::in_namespace("web", 2, &a, &web)];
    a.program(&domain("red", 100, &workloads, &a, &[&b]));
    let lost = || {
        let drops = a.drops();
        let line = drops.iter().find(|line| {
            line.reason == "device_transmit" && line.endpoint.as_ref().is_some_and(|e| e.as_str() == "vm")
        });
        line.map_or(0, |line| line.packets)
    };
    assert_eq!(lost(), 0, "{:?}", a.drops());
    let sender = web.thread(async || {
        let socket = UdpSocket::bind("10.0.0.2:0").expect("bind");
        for _ in 0..100 {
            socket.send_to(b"x", "10.0.0.1:9").expect("send");
        }
    });
    sender.join().expect("thread panicked");
    eventually("the queue overflow is counted", || lost() >= 90);
    // A packet that eBPF drops is not also counted as a kernel drop.
    tap.send(&[0xff; 64], &[]).expect("write to the tap");
    eventually("eBPF drops the frame", || {
        a.drops().iter().any(|line| line.reason == "source_mac")
    });
    assert!(
        !a.drops().iter().any(|line| line.reason == "device_receive"),
        "{:?}",
        a.drops()
    );
}
