//! Path probes. The peer's eBPF programs reply to them, even while its daemon is down.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use datapath::{Config, PROBE_INTERVAL, PathState, PathVerdict, Prober};
use membership::id::NodeId;
use overlay::fact::Vtep;

use crate::lab::{BPFFS, Host, two_hosts};
use crate::rig::namespace::{Namespace, eventually};
use crate::wanted::{Workload, domain};

/// Runs a prober on a dedicated thread in a host's namespace until dropped.
pub(crate) struct ProberThread {
    states: mpsc::Receiver<BTreeMap<NodeId, PathState>>,
    last: BTreeMap<NodeId, PathState>,
    _thread: JoinHandle<()>,
}

impl ProberThread {
    pub(crate) fn of(host: &Host, others: &[&Host]) -> Self {
        Self::with_targets(host, others.iter().map(|other| (other.node, other.vtep())).collect())
    }

    /// Like `of`, but the probed hosts need not exist.
    fn with_targets(host: &Host, wanted: BTreeMap<NodeId, Vtep>) -> Self {
        let config = Config {
            providers: Default::default(),
            bpffs: BPFFS.into(),
            node: host.node,
            ipv4: host.ipv4.map(Into::into),
            ipv6: host.ipv6,
            port: host.vtep().port,
            geneve_port: 6081,
            strict_vxlan: false,
            connections: datapath::CONNECTIONS_MAX,
        };
        let (sender, states) = mpsc::channel();
        let thread = host.namespace.thread(async move || {
            let mut prober = Prober::open(&config).expect("the map is pinned");
            prober.set_hosts(&wanted).expect("set the probe targets");
            let mut ticks = tokio::time::interval(PROBE_INTERVAL);
            loop {
                ticks.tick().await;
                prober.round().expect("a round");
                if sender.send(prober.paths()).is_err() {
                    return;
                }
            }
        });
        Self {
            states,
            last: BTreeMap::new(),
            _thread: thread,
        }
    }

    fn state(&mut self, other: &Host) -> PathState {
        for state in self.states.try_iter() {
            self.last = state;
        }
        self.last.get(&other.node).copied().unwrap_or_default()
    }

    fn until(&mut self, other: &Host, what: &str, mut condition: impl FnMut(&PathState) -> bool) -> PathState {
        let mut seen = PathState::default();
        eventually(what, || {
            seen = self.state(other);
            condition(&seen)
        });
        seen
    }

    pub(crate) fn until_verdict(&mut self, other: &Host, verdict: PathVerdict) -> PathState {
        self.until(other, &format!("the path is {verdict:?}"), |state| {
            state.verdict == verdict
        })
    }
}

/// Makes the hosts peers by applying a domain that has a workload on each.
fn make_peers(a: &Host, b: &Host, web: &Namespace, far: &Namespace) {
    let workloads = [
        &Workload::in_namespace("web", 1, a, web),
        &Workload::in_namespace("far", 3, b, far),
    ];
    a.program(&domain("red", 100, &workloads, a, &[b]));
    b.program(&domain("red", 100, &workloads, b, &[a]));
}

fn check_path_state(ipv4: bool, ipv6: bool) {
    let (a, mut b) = two_hosts(ipv4, ipv6);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    make_peers(&a, &b, &web, &far);
    let mut probing = ProberThread::of(&a, &[&b]);
    let state = probing.until(&b, "RTT, loss and MTU are measured", |state| state.mtu.is_some());
    assert_eq!(
        (state.verdict, state.loss_percent, state.mtu),
        (PathVerdict::Up, Some(0), Some(1500))
    );
    assert!(
        state
            .rtt
            .is_some_and(|rtt| rtt > Duration::ZERO && rtt < Duration::from_secs(1)),
        "{state:?}"
    );

    b.kill();
    for _ in 0..10 {
        probing.last = probing.states.recv().expect("the prober is running");
        assert_eq!(
            probing.state(&b).verdict,
            PathVerdict::Up,
            "the path stays up while the peer's daemon is down"
        );
    }
    assert_eq!(probing.state(&b).loss_percent, Some(0));
    assert!(far.pings("10.0.0.1", 56), "forwarding continues without the daemon");

    b.namespace.must("ip link set up0 down");
    let state = probing.until_verdict(&b, PathVerdict::Down);
    assert_eq!((state.rtt, state.mtu), (None, None));
    b.namespace.must("ip link set up0 up");
    if let Some(v6) = b.ipv6 {
        // The kernel removes IPv6 addresses from an interface that goes down.
        b.namespace.must(&format!("ip addr replace {v6}/64 dev up0 nodad"));
    }
    probing.until_verdict(&b, PathVerdict::Up);
}

#[test]
fn path_state_follows_link_state_over_ipv4() {
    check_path_state(true, false);
}

#[test]
fn path_state_follows_link_state_over_ipv6() {
    check_path_state(false, true);
}

#[test]
fn probes_discover_path_mtu() {
    let (a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    make_peers(&a, &b, &web, &far);
    // A veth accepts 4 bytes above its MTU, the size of a VLAN tag.
    b.namespace.must("ip link set up0 mtu 1400");
    let mut probing = ProberThread::of(&a, &[&b]);
    let state = probing.until(&b, "the path MTU is measured", |state| state.mtu.is_some());
    assert_eq!((state.loss_percent, state.mtu), (Some(0), Some(1404)));

    a.namespace.must("ip link set up0 mtu 1350");
    probing.until(&b, "the local interface's MTU is detected", |state| {
        state.mtu == Some(1350)
    });
}

#[test]
fn probes_from_unknown_hosts_get_no_reply() {
    let (a, b) = two_hosts(true, false);
    let mut probing = ProberThread::of(&a, &[&b]);
    probing.until_verdict(&b, PathVerdict::Down);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    make_peers(&a, &b, &web, &far);
    probing.until_verdict(&b, PathVerdict::Up);
}

/// The number of packets received on the underlay interface.
fn received(host: &Host) -> u64 {
    let table = host.namespace.must("cat /proc/net/dev");
    let row = table.lines().find_map(|line| line.trim().strip_prefix("up0:"));
    let packets = row.and_then(|row| row.split_whitespace().nth(1));
    packets.expect("its counters").parse().expect("a number")
}

#[test]
fn path_with_flows_is_probed_every_round() {
    const ROUNDS: u64 = 30;
    let (a, b) = two_hosts(true, false);
    let (web, far) = (Namespace::new("web"), Namespace::new("far"));
    make_peers(&a, &b, &web, &far);
    // Add 4,000 unreachable hosts. Without priority for its flow, `b` would be probed only once in 16 rounds.
    let mut hosts: BTreeMap<NodeId, Vtep> = [(b.node, b.vtep())].into();
    for number in 0..4000_u16 {
        let [high, low] = number.to_be_bytes();
        let vtep = Vtep {
            ipv4: Some([198, 18, high, low].into()),
            ..b.vtep()
        };
        hosts.insert(
            NodeId::of_key(&[[high; 16], [low; 16]].concat().try_into().expect("32 bytes")),
            vtep,
        );
    }
    assert!(web.pings("10.0.0.3", 56), "a flow");
    let mut probing = ProberThread::with_targets(&a, hosts);
    probing.until_verdict(&b, PathVerdict::Up);
    let before = received(&b);
    for _ in 0..ROUNDS {
        probing.last = probing.states.recv().expect("the prober is running");
    }
    let asked = received(&b) - before;
    assert!(asked > ROUNDS / 2, "{asked} packets in {ROUNDS} rounds");
}
