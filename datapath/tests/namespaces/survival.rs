//! Ten thousand flows keep running while the daemon is killed, restarted and upgraded. No datagram is lost, no
//! connection breaks, and TCP retransmissions stay within the undisturbed baseline.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use membership::id::NodeId;
use overlay::forwarding::{Action, Direction, Forwarding, Protocol};
use overlay::object::domain::DefaultPolicy;

use crate::lab::{Host, two_hosts};
use crate::load::{FLOWS, Load};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, rule};

/// The environment variable that passes the namespace names and node IDs to the child process.
const TASK: &str = "FABRIC_TEST_DAEMON";
/// The line that the child prints after it has applied the domain.
const READY_LINE: &str = "all is in force";
/// The conntrack maps, whose layout may differ between builds.
const CONNTRACK_MAPS: [&str; 5] = ["CONNECTIONS", "HALF_OPEN", "CROWDED", "ESTABLISHED", "FRAGMENTS"];

/// A default-deny domain in which replies pass only because of conntrack state.
fn stateful(host: &Host, other: &Host, web: &Namespace, far: &Namespace) -> Forwarding {
    let (a, b) = if host.ipv4 < other.ipv4 {
        (host, other)
    } else {
        (other, host)
    };
    let workloads = [
        &Workload::in_namespace("web", 1, a, web),
        &Workload::in_namespace("far", 3, b, far),
    ];
    let allow = |direction, protocol| rule("allow", direction, protocol, Action::Allow);
    let (udp, tcp) = (Protocol::Udp(9000..=9100), Protocol::Tcp(8000..=8000));
    let directions = [Direction::Egress, Direction::Ingress];
    let rules = directions.map(|direction| [allow(direction, udp.clone()), allow(direction, tcp.clone())]);
    Forwarding {
        default_policy: DefaultPolicy::Deny,
        rules: rules.concat(),
        ..domain("red", 100, &workloads, host, &[other])
    }
}

/// The daemon to be killed, run as a child process.
fn child_process(task: &str) -> ! {
    let mut words = task.split(' ');
    let mut word = || words.next().expect("an argument");
    let mut host = |number| {
        let (namespace, node) = (word(), word());
        Host::in_existing_namespace(namespace, node.parse::<NodeId>().expect("a node id"), number)
    };
    let (mut a, b) = (host(1), host(2));
    let [web, far] = [word(), word()].map(Namespace::borrowed);
    a.open();
    a.program(&stateful(&a, &b, &web, &far));
    a.take_over();
    eprintln!("{READY_LINE}");
    loop {
        std::thread::park();
    }
}

fn start(a: &Host, b: &Host, web: &Namespace, far: &Namespace) -> Child {
    let task = format!(
        "{} {} {} {} {} {}",
        a.namespace.name, a.node, b.namespace.name, b.node, web.name, far.name
    );
    let mut child = Command::new(std::env::current_exe().expect("this program"))
        .args([
            "--exact",
            "survival::ten_thousand_flows_survive_kill_restart_and_upgrade",
            "--nocapture",
        ])
        .env(TASK, task)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("spawn");
    let stderr = BufReader::new(child.stderr.take().expect("piped")).lines();
    let mut lines = stderr.map_while(Result::ok);
    assert!(lines.any(|line| line.contains(READY_LINE)), "the daemon ended");
    child
}

#[test]
fn ten_thousand_flows_survive_kill_restart_and_upgrade() {
    if let Ok(task) = std::env::var(TASK) {
        child_process(&task);
    }
    let (mut a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    let wanted = stateful(&a, &b, &web, &far);
    b.program(&stateful(&b, &a, &web, &far));
    a.program(&wanted);
    let load = Load::start(&web, &far, [10, 0, 0, 3]);
    eventually("all flows are established", || a.status().counts.connections >= FLOWS);
    let sent_again = || web.tcp_retransmits() + far.tcp_retransmits();
    let mut last = sent_again();
    let mut since = |load: &Load, what: &str| {
        load.wait_for_progress(what);
        let now = sent_again();
        let again = now - last;
        last = now;
        again
    };
    let baseline = (0..3).map(|_| since(&load, "undisturbed")).max().unwrap_or_default();
    let most = |again: u64, what: &str| {
        assert!(
            again <= baseline,
            "{what}: {again} retransmissions, baseline {baseline}"
        )
    };

    a.kill();
    most(since(&load, "stopped"), "stopped");
    let mut daemon = start(&a, &b, &web, &far);
    most(since(&load, "started"), "started");
    daemon.kill().expect("kill");
    daemon.wait().expect("wait");
    most(since(&load, "killed"), "killed");

    // Upgrade from a build with other configuration maps, then from one whose conntrack maps differ too.
    let tables = a.maps_folder();
    for carried in [&[][..], &CONNTRACK_MAPS] {
        let former = a.pins().join("former");
        a.simulate_other_build();
        if !carried.is_empty() {
            std::fs::create_dir(&former).expect("a folder");
        }
        for map in carried {
            std::fs::rename(a.pins().join("state").join(map), former.join(map)).expect("pins can be renamed");
        }
        a.open();
        most(since(&load, "opened by another build"), "opened by another build");
        a.program(&wanted);
        most(since(&load, "applied by another build"), "applied by another build");
        a.take_over();
        most(
            since(&load, "taken over by another build"),
            "taken over by another build",
        );
        assert_eq!(a.pin_folders(), ["hooks", "qdiscs", "stages", "state", &tables]);
        eventually("all flows are established", || a.status().counts.connections >= FLOWS);
        assert_eq!(a.program(&wanted).operations, 0, "everything is already applied");
        a.kill();
    }
    assert_eq!(load.lost(), (0, 0));
}
