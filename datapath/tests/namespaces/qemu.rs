//! Restarting QEMU deletes its tap and recreates it with another ifindex.

use std::process::{Child, Command, Stdio};

use datapath::PortState;

use crate::lab::{Host, host_and_idle_peer};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, label};

/// A QEMU process that owns a tap. Its VM is never started.
struct Qemu(Child);

impl Qemu {
    fn start(host: &Host, tap: &str) -> Self {
        let netdev = format!("tap,id=net0,ifname={tap},script=no,downscript=no");
        let child = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", host.namespace.name))
            .args([
                "qemu-system-x86_64",
                "-S",
                "-nodefaults",
                "-display",
                "none",
                "-m",
                "64",
            ])
            .args(["-netdev", &netdev, "-device", "virtio-net-pci,netdev=net0,romfile="])
            .stdin(Stdio::null())
            .spawn();
        Self(child.expect("qemu-system-x86_64 is installed (deploy/setup.sh)"))
    }

    fn kill(mut self) {
        self.end();
    }

    fn end(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        self.end();
    }
}

#[test]
fn tap_is_reattached_after_qemu_restart() {
    let (a, b) = host_and_idle_peer(true, false);
    let db = Namespace::new("db");
    let workloads = [
        &Workload::on_interface("vm", 1, &a, "tap0"),
        &Workload::in_namespace("db", 2, &a, &db),
    ];
    let wanted = domain("red", 100, &workloads, &a, &[&b]);
    let state = || a.apply(&wanted).ports[&label("vm")].clone();
    let is_waiting = || matches!(state(), PortState::Waiting(why) if why.contains("there is no interface tap0"));
    assert!(is_waiting());
    let mut before = Vec::new();
    for round in 0..3 {
        let changes = a.changes();
        let monitor = Qemu::start(&a, "tap0");
        eventually("the new tap is reported", || {
            a.changes() > changes && a.namespace.has_link("tap0")
        });
        let PortState::Programmed { ifindex, name } = state() else {
            panic!("round {round}: {:?}", state());
        };
        assert_eq!(name, "tap0");
        assert!(!before.contains(&ifindex), "round {round}: the tap has a new ifindex");
        before.push(ifindex);
        assert_eq!(a.programs("tap0"), ["stub_from_endpo", "stub_to_endpoin"]);
        assert!(a.namespace.must("ip link show tap0").contains(",UP"));

        let changes = a.changes();
        monitor.kill();
        eventually("the deletion is reported", || a.changes() > changes);
        assert!(is_waiting(), "round {round}");
        // The deleted tap leaves no hooks or pins behind.
        eventually("its pins are gone", || {
            a.status().hooks.iter().all(|hook| hook.interface != "tap0")
                && !a
                    .pins()
                    .join("hooks")
                    .join(format!("{ifindex}-from_endpoint-tcx"))
                    .exists()
        });
    }
}
