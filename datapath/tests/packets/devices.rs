//! Runs the packet tables over real interfaces. Each frame enters through a veth, and through a tap with only its first
//! 14, 50, 64 or 128 bytes in the linear part. The output interface, the output bytes and the counters are checked.
//! Each variant starts with an empty flow cache, so that both the slow and the fast path run.
//!
//! ```text
//!  outside: web   api  blue  vm   under          one veth each; all workloads but `vm` count as namespaces
//!             │     │    │    │      │
//!  host:     web   api  blue  vm   under   tap-web   tap-under
//! ```
//!
//! No interface has an address, so there is no background traffic. The kernel strips an IEEE 802.1Q tag before any
//! program runs, so byte counts exclude it.

use std::cell::RefCell;
use std::thread;
use std::time::{Duration, Instant};

use aya::Ebpf;
use aya::maps::{HashMap, Map, MapData};
use aya::programs::tc::{SchedClassifier, SchedClassifierLink, TcAttachType, qdisc_add_clsact};
use datapath_common::{Flow, FlowKey, Trace};
use nix::libc;

use crate::fate::{Drops, Fate, PASSED, REDIRECTED};
use crate::fixtures::{self, API, VM, WEB};
use crate::harness::{Harness, NO_TRACE};
use crate::linear::Linear;
use crate::rig::capture::Capture;
use crate::rig::namespace::{Namespace, must};
use crate::rig::tap::Tap;

/// Larger than any test frame, so that only the eBPF programs enforce sizes.
const MTU: &str = "9000";
/// The timeout for a frame to be forwarded or dropped.
const FRAME_TIMEOUT: Duration = Duration::from_secs(2);
/// Send attempts per frame, since the kernel may silently lose one when memory is short.
const ATTEMPTS: usize = 5;
const ENTRY_PATHS: [EntryPath; 5] = [
    EntryPath::Veth,
    EntryPath::Tap(14),
    EntryPath::Tap(50),
    EntryPath::Tap(64),
    EntryPath::Tap(128),
];
/// The veths: name, ifindex in `fixtures.rs`, and the MAC address of the workload behind it.
const VETHS: [(&str, u32, [u8; 6]); 5] = [
    ("web", WEB.ifindex, WEB.mac),
    ("api", API.ifindex, API.mac),
    ("blue", 5, API.mac),
    ("vm", VM.ifindex, VM.mac),
    (UNDERLAY, 0, [0; 6]),
];
const UNDERLAY: &str = "under";
const TAPS: [&str; 2] = ["tap-web", "tap-under"];
const ETHER_TYPES: [libc::c_int; 3] = [libc::ETH_P_IP, libc::ETH_P_IPV6, libc::ETH_P_ARP];

/// How a frame enters the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntryPath {
    Veth,
    /// A tap, with this many bytes in the linear part.
    Tap(usize),
}

/// The ingress hook that a frame enters by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hook {
    Web,
    Underlay,
}

/// Where a frame came out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    /// At the outer end of one of `VETHS`.
    Veth(usize),
    /// At one of `TAPS`.
    Tap(usize),
    /// Passed to the kernel's stack. The flag is true on a tap and false on a veth.
    Stack(Hook, bool),
}

/// The interfaces, with the programs attached.
pub(crate) struct Devices {
    host: Namespace,
    _outside: Namespace,
    /// For each of `VETHS`, the host-side ifindex and a capture on the outer end.
    veths: Vec<(u32, Capture)>,
    /// For each of `TAPS`, the ifindex and the VM's end.
    taps: Vec<(u32, RefCell<Tap>)>,
    /// Captures of the frames that the underlay program passed, per interface and EtherType.
    stack: Vec<(bool, Capture)>,
    links: Vec<SchedClassifierLink>,
    /// Measures the linear part. Runs before the stubs on the taps.
    linear: Linear,
    flows: RefCell<HashMap<MapData, FlowKey, Flow>>,
}

impl Drop for Devices {
    fn drop(&mut self) {
        // A clsact filter must be detached from within its interface's namespace.
        let links = std::mem::take(&mut self.links);
        self.host.enter(move || drop(links));
    }
}

impl Devices {
    /// Creates the interfaces and attaches the loaded object's stubs.
    pub(crate) fn attached(ebpf: &mut Ebpf) -> Self {
        let (host, outside) = (Namespace::without_dad("host"), Namespace::without_dad("outside"));
        for (namespace, which) in [
            (&host, "all"),
            (&host, "default"),
            (&outside, "all"),
            (&outside, "default"),
        ] {
            namespace.sysctl(&format!("net/ipv6/conf/{which}/disable_ipv6"), "1");
        }
        for (name, ..) in VETHS {
            must(&format!(
                "ip link add {name} mtu {MTU} netns {} type veth peer name {name} mtu {MTU} netns {}",
                host.name, outside.name
            ));
            for namespace in [&host, &outside] {
                namespace.must(&format!("ip link set {name} up"));
            }
        }
        let taps = TAPS.map(|name| (name, host.enter(|| Tap::open(name, true))));
        for name in TAPS {
            // GRO would pull the headers into the linear part.
            host.offload(name, &["gro", "off"]);
            host.must(&format!("ip link set {name} mtu {MTU} up"));
        }
        for name in VETHS.map(|(name, ..)| name).iter().chain(&TAPS) {
            host.wait_until_up(name);
        }
        let stack = [(UNDERLAY, false), (TAPS[1], true)]
            .into_iter()
            .flat_map(|(name, tap)| {
                let host = &host;
                ETHER_TYPES.map(|protocol| {
                    (
                        tap,
                        host.enter(|| Capture::for_ether_type(name, protocol as u16).expect("open a packet socket")),
                    )
                })
            });
        let mut links = links(ebpf, &host);
        let mut linear = Linear::loaded();
        links.extend(TAPS.map(|name| host.enter(|| linear.attach(name))));
        Self {
            veths: VETHS
                .iter()
                .map(|(name, ..)| {
                    let end = outside.enter(|| Capture::start(name).expect("open a packet socket"));
                    (host.ifindex(name), end)
                })
                .collect(),
            taps: taps
                .into_iter()
                .map(|(name, tap)| (host.ifindex(name), RefCell::new(tap)))
                .collect(),
            stack: stack.collect(),
            links,
            linear,
            flows: RefCell::new(flows(ebpf)),
            host,
            _outside: outside,
        }
    }

    /// Sends a frame twice through each of `ENTRY_PATHS`, the first time with an empty flow cache.
    fn check(&self, harness: &Harness, hook: Hook, what: &str, frame: &[u8], expected: &Fate) {
        for way in ENTRY_PATHS {
            self.forget_flows();
            for time in ["first", "again"] {
                self.row(
                    harness,
                    hook,
                    way,
                    &format!("{what}, by {way:?}, {time}"),
                    frame,
                    expected,
                );
            }
        }
    }

    fn row(&self, harness: &Harness, hook: Hook, way: EntryPath, label: &str, frame: &[u8], expected: &Fate) {
        assert_eq!(self.arrived(), [], "{label}: unexpected frames before sending");
        let before = harness.drops();
        let attempts = (0..ATTEMPTS).map(|_| self.sent(harness, hook, way, label, frame, expected));
        let mut lasting = attempts.skip_while(|arrived| {
            let lost = arrived.is_empty() && harness.trace() == NO_TRACE && harness.drops() == before;
            if lost {
                eprintln!("{label}: the kernel lost it");
            }
            lost
        });
        let arrived = lasting
            .next()
            .unwrap_or_else(|| panic!("{label}: neither forwarded nor dropped"));
        if let EntryPath::Tap(cut) = way
            && untagged(frame) == frame
        {
            assert_eq!(
                self.linear.bytes(),
                cut.min(frame.len()),
                "{label}: size of the linear part"
            );
        }
        let trace = harness.trace();
        assert_drop_counted(label, &before, &harness.drops(), expected, untagged(frame).len());
        let (exit, out) = match (expected, arrived.as_slice()) {
            (Fate::Dropped(..), arrived) => return assert_eq!(arrived, [], "{label}: dropped; {trace:?}"),
            (_, [one]) => one,
            (_, all) => panic!("{label}: expected exactly one frame: {all:02x?}; {trace:?}"),
        };
        let due = match expected {
            Fate::Redirected(due, _) | Fate::Answered(_, due) => due.clone(),
            Fate::Passed | Fate::Dropped(..) => untagged(frame),
        };
        assert_eq!(*out, due, "{label}: by {exit:?}");
        let is_right = match expected {
            Fate::Redirected(_, mark) if *mark != 0 && *exit == ingress_exit(hook, way) => true,
            // A path probe reply returns to the requester.
            Fate::Redirected(..) if hook == Hook::Underlay && out[..6] == frame[6..12] => {
                *exit == ingress_exit(hook, way)
            }
            Fate::Redirected(_, mark) => self.is_expected_exit(*exit, *mark, out, &trace),
            Fate::Answered(..) => *exit == ingress_exit(hook, way),
            Fate::Passed => *exit == Exit::Stack(hook, way != EntryPath::Veth),
            Fate::Dropped(..) => false,
        };
        assert!(is_right, "{label}: came out by {exit:?}; {trace:?}");
    }

    /// Sends the frame once, waits until it is forwarded or dropped, and returns the output frames.
    fn sent(
        &self,
        harness: &Harness,
        hook: Hook,
        way: EntryPath,
        label: &str,
        frame: &[u8],
        expected: &Fate,
    ) -> Vec<(Exit, Vec<u8>)> {
        harness.clear_trace();
        let entry = hook as usize;
        let taken = match way {
            EntryPath::Veth => self.veths[if hook == Hook::Web { 0 } else { VETHS.len() - 1 }]
                .1
                .send(frame),
            EntryPath::Tap(cut) => self.taps[entry].1.borrow_mut().send(frame, &[cut]),
        };
        taken.unwrap_or_else(|error| panic!("{label}: cannot send: {error}"));
        let mut arrived = Vec::new();
        within(FRAME_TIMEOUT, || {
            arrived.extend(self.arrived());
            match expected {
                Fate::Dropped(..) => harness.trace() != NO_TRACE,
                _ => !arrived.is_empty(),
            }
        });
        arrived.extend(self.arrived());
        arrived
    }

    /// All frames that came out since the last call.
    fn arrived(&self) -> Vec<(Exit, Vec<u8>)> {
        let veths = self.veths.iter().enumerate();
        let veths = veths.flat_map(|(at, (_, end))| end.frames().into_iter().map(move |frame| (Exit::Veth(at), frame)));
        let taps = self.taps.iter().enumerate().flat_map(|(at, (_, tap))| {
            let mut tap = tap.borrow_mut();
            let frames: Vec<_> = std::iter::from_fn(|| tap.receive(Duration::ZERO, |_| true)).collect();
            frames.into_iter().map(move |frame| (Exit::Tap(at), frame))
        });
        let stack = self.stack.iter().flat_map(|(tap, behind)| {
            let exit = Exit::Stack(Hook::Underlay, *tap);
            behind.frames().into_iter().map(move |frame| (exit, frame))
        });
        veths.chain(taps).chain(stack).collect()
    }

    /// Whether `exit` is the right interface for a frame that was redirected with `mark`.
    fn is_expected_exit(&self, exit: Exit, mark: u32, out: &[u8], trace: &Trace) -> bool {
        let Exit::Veth(at) = exit else { return false };
        let (name, _, mac) = VETHS[at];
        // The trace comes from the redirecting program, or from `to_endpoint` after it. There is none if tracing is
        // off.
        let trace_matches = |verdict| *trace == NO_TRACE || trace.verdict == verdict;
        match (name, mark) {
            (UNDERLAY, 0) => trace_matches(REDIRECTED),
            (_, 0) => {
                trace_matches(REDIRECTED) && out[..6] == mac && (*trace == NO_TRACE || trace.egress == self.veths[at].0)
            }
            _ => trace_matches(PASSED) && out[..6] == mac,
        }
    }

    fn forget_flows(&self) {
        let mut flows = self.flows.borrow_mut();
        let keys: Vec<FlowKey> = flows.keys().map(|key| key.expect("the map can be read")).collect();
        for key in keys {
            flows.remove(&key).expect("remove the entry");
        }
    }
}

impl Harness {
    /// Checks a table row over the real interfaces, if the harness has them.
    pub(crate) fn check_on_devices(&self, program: &str, what: &str, frame: &[u8], expected: &Fate) {
        let Some(devices) = &self.devices else { return };
        let hook = match program {
            "from_endpoint" => Hook::Web,
            "from_underlay" => Hook::Underlay,
            other => panic!("{other} is at no interface here"),
        };
        devices.check(self, hook, what, frame, expected);
    }

    /// Maps a workload's ifindex in `fixtures.rs` to the real one.
    pub(crate) fn workload_interface(&self, ifindex: u32) -> u32 {
        let at = VETHS
            .iter()
            .position(|(name, index, _)| *name != UNDERLAY && *index == ifindex);
        match (&self.devices, at) {
            (Some(devices), Some(at)) => devices.veths[at].0,
            _ => ifindex,
        }
    }

    /// Maps the underlay's ifindex in `fixtures.rs` to the real one.
    pub(crate) fn underlay_interface(&self, ifindex: u32) -> u32 {
        match &self.devices {
            Some(devices) if ifindex == fixtures::LOOPBACK => devices.veths[VETHS.len() - 1].0,
            _ => ifindex,
        }
    }

    /// The ifindexes on which `WEB`'s packets can arrive.
    pub(crate) fn web_ifindexes(&self) -> Vec<u32> {
        let devices = self.devices.iter();
        let others = devices.flat_map(|devices| [devices.veths[0].0, devices.taps[0].0]);
        std::iter::once(fixtures::LOOPBACK).chain(others).collect()
    }
}

/// Asserts that the drop counters changed only as expected for this one packet.
fn assert_drop_counted(label: &str, before: &Drops, after: &Drops, expected: &Fate, length: usize) {
    let changed: Vec<_> = after
        .iter()
        .filter(|(key, count)| before.get(*key) != Some(*count))
        .collect();
    let reason = match expected {
        Fate::Dropped(reason, ..) | Fate::Answered(reason, _) => *reason as u32,
        Fate::Passed | Fate::Redirected(..) => return assert_eq!(changed, [], "{label}: nothing is counted"),
    };
    let [(key, count)] = changed[..] else {
        panic!("{label}: a drop counts once: {changed:?}");
    };
    let (packets, bytes) = before.get(key).copied().unwrap_or_default();
    assert_eq!(
        (key.2, *count),
        (reason, (packets + 1, bytes + length as u64)),
        "{label}: {key:?}"
    );
    if let Fate::Dropped(_, domain, endpoint) = expected {
        assert_eq!((key.0, key.1), (*domain, *endpoint), "{label}");
    }
}

/// The exit of a frame that is sent back out of its ingress interface.
fn ingress_exit(hook: Hook, way: EntryPath) -> Exit {
    match (hook, way) {
        (_, EntryPath::Tap(_)) => Exit::Tap(hook as usize),
        (Hook::Web, EntryPath::Veth) => Exit::Veth(0),
        (Hook::Underlay, EntryPath::Veth) => Exit::Veth(VETHS.len() - 1),
    }
}

/// The frame as programs see it.
fn untagged(frame: &[u8]) -> Vec<u8> {
    match frame[12..14] {
        [0x81, 0] => [&frame[..12], &frame[16..]].concat(),
        _ => frame.to_vec(),
    }
}

/// Attaches each stub to its interfaces.
fn links(ebpf: &mut Ebpf, host: &Namespace) -> Vec<SchedClassifierLink> {
    let workloads = VETHS
        .map(|(name, ..)| name)
        .into_iter()
        .filter(|name| *name != UNDERLAY);
    let to_endpoint = workloads
        .chain([TAPS[0]])
        .map(|name| ("stub_to_endpoint", TcAttachType::Egress, name));
    let others = [
        ("stub_from_endpoint", TcAttachType::Ingress, VETHS[0].0),
        ("stub_from_endpoint", TcAttachType::Ingress, TAPS[0]),
        ("stub_from_underlay", TcAttachType::Ingress, UNDERLAY),
        ("stub_from_underlay", TcAttachType::Ingress, TAPS[1]),
    ];
    let mut attach = |(program, side, interface): (&str, TcAttachType, &str)| {
        let program: &mut SchedClassifier = ebpf
            .program_mut(program)
            .expect("exists")
            .try_into()
            .expect("a classifier");
        host.enter(|| {
            // Fails harmlessly if the qdisc already exists.
            let _ = qdisc_add_clsact(interface);
            let link = program.attach(interface, side).and_then(|link| program.take_link(link));
            link.unwrap_or_else(|error| panic!("{interface}: {error:?}"))
        })
    };
    to_endpoint.chain(others).map(&mut attach).collect()
}

/// Opens the flow cache with a separate descriptor.
fn flows(ebpf: &Ebpf) -> HashMap<MapData, FlowKey, Flow> {
    let Some(Map::LruHashMap(map)) = ebpf.map("FLOWS") else {
        panic!("an LRU hash")
    };
    let id = map.info().expect("exists").id();
    let own = MapData::from_id(id).expect("exists");
    HashMap::try_from(Map::LruHashMap(own)).expect("flows")
}

/// Whether a condition comes true in this time.
fn within(time: Duration, mut condition: impl FnMut() -> bool) -> bool {
    #[expect(clippy::disallowed_methods, reason = "a test's deadline")]
    let now = Instant::now;
    let end = now() + time;
    while !condition() {
        if now() >= end {
            return false;
        }
        thread::park_timeout(Duration::from_millis(1));
    }
    true
}
