//! Crash safety: SIGKILL at arbitrary points of an apply.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use datapath::PortState;
use membership::id::NodeId;
use overlay::forwarding::{Action, Direction, Forwarding, Protocol};
use overlay::object::domain::DefaultPolicy;

use crate::lab::{Host, two_hosts};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain, rule};

/// The environment variable that passes the namespace names and node IDs to the child process.
const TASK: &str = "FABRIC_TEST_APPLY";
/// The line that the child prints when its datapath is open.
const OPENED: &str = "the datapath is open";
/// Delays in milliseconds from the start of the process, which then creates and opens maps and loads programs.
const WHILE_OPENING: [u64; 4] = [20, 100, 300, 700];
/// Delays in milliseconds from the first apply.
const WHILE_APPLYING: [u64; 6] = [2, 15, 40, 90, 170, 310];

fn workloads(a: &Host, b: &Host, [web, db, far]: [&Namespace; 3]) -> [Workload; 3] {
    [
        Workload::in_namespace("web", 1, a, web),
        Workload::in_namespace("far", 3, b, far),
        Workload::in_namespace("db", 2, a, db),
    ]
}

/// The child process to be killed: opens the datapath and applies in a loop.
fn child_process(task: &str) -> ! {
    let mut words = task.split(' ');
    let mut word = || words.next().expect("an argument");
    let mut host = |number| {
        let (namespace, node) = (word(), word());
        Host::in_existing_namespace(namespace, node.parse::<NodeId>().expect("a node id"), number)
    };
    let (mut a, b) = (host(1), host(2));
    let namespaces = [word(), word(), word()].map(Namespace::borrowed);
    a.open();
    eprintln!("{OPENED}");
    let [web, far, db] = &workloads(&a, &b, namespaces.each_ref());
    let [all, some] = [&[web, far, db][..], &[web, far]].map(|some| domain("red", 100, some, &a, &[&b]));
    let allow = |direction| rule("allow", direction, Protocol::Any, Action::Allow);
    let ruled = Forwarding {
        default_policy: DefaultPolicy::Deny,
        rules: vec![allow(Direction::Ingress), allow(Direction::Egress)],
        ..some.clone()
    };
    let wanted = [all, some, ruled];
    loop {
        for one in &wanted {
            a.program(one);
        }
    }
}

fn start(a: &Host, b: &Host, namespaces: [&Namespace; 3]) -> Child {
    let [web, db, far] = namespaces.map(|namespace| namespace.name.as_str());
    let task = format!(
        "{} {} {} {} {web} {db} {far}",
        a.namespace.name, a.node, b.namespace.name, b.node
    );
    Command::new(std::env::current_exe().expect("this program"))
        .args([
            "--exact",
            "kills::sigkill_during_apply_leaves_consistent_state",
            "--nocapture",
        ])
        .env(TASK, task)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("spawn")
}

#[test]
fn sigkill_during_apply_leaves_consistent_state() {
    if let Ok(task) = std::env::var(TASK) {
        child_process(&task);
    }
    let (mut a, b) = two_hosts(true, false);
    let (web, db, far) = (Namespace::new("web"), Namespace::new("db"), Namespace::new("far"));
    let of_all = workloads(&a, &b, [&web, &db, &far]);
    let all = domain("red", 100, &of_all.each_ref(), &a, &[&b]);
    a.program(&all);
    b.program(&domain("red", 100, &of_all.each_ref(), &b, &[&a]));
    assert!(web.pings("10.0.0.3", 56));
    a.kill();
    let opening = WHILE_OPENING.map(|delay| (false, delay));
    let applying = WHILE_APPLYING.map(|delay| (true, delay));
    for (round, (is_open, delay)) in opening.into_iter().chain(applying).enumerate() {
        let mut process = start(&a, &b, [&web, &db, &far]);
        let mut lines = BufReader::new(process.stderr.take().expect("piped")).lines();
        if is_open {
            assert!(lines.any(|line| line.expect("text") == OPENED), "the child ended");
        }
        std::thread::park_timeout(Duration::from_millis(delay));
        process.kill().expect("kill");
        let status = process.wait().expect("wait");
        assert_eq!(status.code(), None, "the child exited: {:?}", Vec::from_iter(lines));
        assert_eq!(a.programs("up0"), ["stub_from_under"], "round {round}");
        assert!(
            web.pings("10.0.0.3", 56),
            "round {round}: web is in every applied configuration"
        );
    }
    a.open();
    let applied = a.program(&all);
    for (from, to) in [
        (&web, "10.0.0.2"),
        (&db, "10.0.0.3"),
        (&far, "10.0.0.2"),
        (&far, "fd00::1"),
    ] {
        eventually("all reach each other", || from.pings(to, 56));
    }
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
    eventually("apply is a no-op", || a.program(&all).operations == 0);
    a.kill();
    a.purge();
    let links = a.namespace.must("ip -o link show");
    assert_eq!(links.lines().count(), 2, "lo and up0: {links}");
    assert_eq!(a.programs("up0"), Vec::<String>::new());
    assert!(!a.pins().exists());
}
