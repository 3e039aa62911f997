//! The eBPF side of the differential test. The datapath's own lowering and diff code fills the maps. Interfaces and
//! routes are simulated.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use aya::Pod;
use aya::maps::{HashMap, MapData};
use datapath::{Config, Interface, MapWriter};
use datapath_common::{
    Address, Bucket, Connection, ConnectionKey, Domain, FLOOD_PORT, FLOW_ENCAPSULATE, FLOW_FLOOD, FloodTarget, Flow,
    FlowKey, FragmentKey, FragmentState, KERNEL_STRICT, LIMIT_ICMP, LIMIT_SLOW, LimitKey, MemberKey, PEER_RESOLVED,
    Peer, Port, Segment, Settings, Trace,
};
use nix::sched::{CloneFlags, setns, unshare};
use overlay::name::{DomainName, EndpointName};

use crate::chain::{self, TestFunction};
use crate::fixtures;
use crate::harness::{Context, Harness};
use crate::rig::namespace::must;

use super::change::Changed;
use super::comparison::{Copies, Observed, Setting};
use super::counts::Counts;
use super::flow::TestPacket;
use super::functions;
use super::hosts::{GENEVE, HERE, UNDERLAY_MTU, VXLAN, node, tunnel_ends};
use super::run::Expected;
use super::world::{Entrance, World};

/// The programs' return values: `TC_ACT_UNSPEC` and `TC_ACT_SHOT`.
const PASSED: u32 = u32::MAX;
const DROPPED: u32 = 2;
/// The uplinks to peers with even and odd addresses. They are real, because flooded copies are transmitted on them.
const UNDERLAY: [u32; 2] = [fixtures::LOOPBACK, 77];
/// A refill time in the far future, which stops a token bucket from refilling.
const NEVER: u64 = u64::MAX / 2;
/// Nanoseconds per thousandth of a `LIMIT_ICMP` token.
const NANOS_PER_MILLITOKEN: u128 = 10_000;

/// A pool of unused instances, since loading takes longer than most tests.
static IDLE: Mutex<Vec<Kernel>> = Mutex::new(Vec::new());

/// The loaded programs and their map contents.
pub(crate) struct Kernel {
    harness: Harness,
    maps: MapWriter,
    /// The chain for domains with functions, as `Domain` encodes it.
    chain: u32,
    counts: Counts,
    /// The namespace of the uplinks. The thread that runs the packets must be in it.
    namespace: File,
    /// The domain and endpoint that the `BPF_PROG_TEST_RUN` interface currently stands for.
    port: Option<(usize, usize)>,
    /// Whether to compare the counters after every packet, which is slow.
    checks_every_packet: bool,
}

impl Kernel {
    /// Takes an instance from the pool or loads one.
    pub(crate) fn new(careful: bool) -> Self {
        let idle = IDLE.lock().expect("lock poisoned").pop();
        if let Some(kernel) = &idle {
            setns(&kernel.namespace, CloneFlags::CLONE_NEWNET).expect("root may enter it");
        }
        let kernel = idle.unwrap_or_else(Self::load);
        Self {
            checks_every_packet: careful,
            ..kernel
        }
    }

    /// Returns the instance to the pool.
    pub(crate) fn release(self) {
        IDLE.lock().expect("lock poisoned").push(self);
    }

    fn load() -> Self {
        let namespace = namespace();
        let mut bench = Harness::small();
        let chain = chain::install_chain(&mut bench, 0, &[(&TestFunction::of("picky", functions::PROGRAM), 0)]);
        let maps = MapWriter::open(bench.loaded(), &config()).expect("the maps are those of this build");
        Self {
            harness: bench,
            maps,
            chain,
            namespace,
            counts: Counts::default(),
            port: None,
            checks_every_packet: false,
        }
    }

    /// Writes the settings of this host.
    fn set(&mut self, world: &World) {
        let [ipv4, ipv6] = tunnel_ends(HERE).map(address);
        let strict = if world.strict { KERNEL_STRICT } else { 0 };
        let kernel = self.harness.kernel_flags() | strict;
        self.harness.settings(Settings {
            ipv4,
            ipv6,
            kernel,
            ..fixtures::settings()
        });
    }

    /// Applies a domain to the maps.
    fn apply(&mut self, world: &World, domain: usize) {
        let interfaces = interfaces(world, domain);
        let route = |local, remote| peer(world, local, remote);
        let applied = self.maps.apply(&world.domains[domain], &interfaces, route);
        applied.expect("the maps have room");
        self.port = None;
        if world.plans[domain].functions {
            self.give_functions(&world.plans[domain].domain());
        }
    }

    /// Adds the function chains to a domain's entry, since the map writer does not handle functions.
    fn give_functions(&mut self, domain: &DomainName) {
        let Some(number) = self.maps.local_id(domain, None) else {
            return;
        };
        let Some(is) = self.harness.value::<u32, Domain>("DOMAINS", &number) else {
            return;
        };
        let with = Domain {
            chain_flow: self.chain,
            chain_packet: self.chain,
            ..is
        };
        // No invalidation is needed: applying the domain did that, and only the map writer may change generations.
        self.harness.domain(number, with);
    }

    /// Makes the `BPF_PROG_TEST_RUN` interface stand for an endpoint's port.
    fn set_port(&mut self, world: &World, domain: usize, endpoint: usize) {
        if self.port.replace((domain, endpoint)) == Some((domain, endpoint)) {
            return;
        }
        let mut ports = HashMap::<&mut MapData, u32, Port>::try_from(self.harness.map("PORTS")).unwrap();
        match ports.get(&ifindex(world, domain, endpoint), 0) {
            Ok(port) => ports.insert(fixtures::LOOPBACK, port, 0).unwrap(),
            // The entry may already be absent.
            Err(_) => drop(ports.remove(&fixtures::LOOPBACK)),
        }
    }

    /// The key of the sender's `LIMIT_ICMP` bucket, for packets from a port.
    fn bucket(&self, world: &World, sent: &TestPacket) -> Option<LimitKey> {
        let Entrance::Port(domain, endpoint) = sent.entrance else {
            return None;
        };
        let plan = &world.plans[domain];
        let endpoint = self
            .maps
            .local_id(&plan.domain(), Some(&plan.endpoints[endpoint].name()))?;
        Some(LimitKey {
            endpoint,
            kind: LIMIT_ICMP,
        })
    }

    /// Empties an endpoint's slow-path token bucket and clears the flow cache.
    fn exhaust(&mut self, world: &World, domain: usize, endpoint: usize) {
        let plan = &world.plans[domain];
        let name = plan.endpoints[endpoint].name();
        if let Some(number) = self.maps.local_id(&plan.domain(), Some(&name)) {
            self.harness.exhaust(number, LIMIT_SLOW);
        }
        self.harness.clear_flows();
    }

    /// Resets all slow-path token buckets.
    fn recover(&mut self) {
        let mut limits = HashMap::<&mut MapData, LimitKey, Bucket>::try_from(self.harness.map("LIMITS")).unwrap();
        let keys: Vec<LimitKey> = limits.keys().map(Result::unwrap).collect();
        for key in keys.into_iter().filter(|key| key.kind == LIMIT_SLOW) {
            limits.remove(&key).unwrap();
        }
    }

    fn check_bucket(&mut self, key: Option<LimitKey>, expected: &Expected) -> Result<(), String> {
        let Some(key) = key else { return Ok(()) };
        let held = tokens(expected.errors_left[1]);
        match self.harness.limit(key) {
            Some(bucket) if bucket.tokens == held => Ok(()),
            other => Err(format!(
                "the model has {held} tokens in {key:?}, the programs {other:?}"
            )),
        }
    }

    /// Clears all state and applies `world`.
    pub(crate) fn begin(&mut self, world: &World) {
        self.set(world);
        for number in 0..3 {
            let nothing = World::empty_domain(number);
            let applied = self
                .maps
                .apply(&nothing, &BTreeMap::new(), |local, remote| peer(world, local, remote));
            applied.expect("removal cannot fill a map");
        }
        self.maps.release_ids().expect("removal cannot fill a map");
        let harness = &mut self.harness;
        harness.clear_map::<ConnectionKey, Connection>("CONNECTIONS");
        harness.clear_map::<ConnectionKey, Connection>("HALF_OPEN");
        harness.clear_map::<ConnectionKey, Connection>("CROWDED");
        harness.clear_map::<u32, u64>("ESTABLISHED");
        harness.clear_cpu_slots();
        harness.clear_map::<FragmentKey, FragmentState>("FRAGMENTS");
        harness.clear_map::<FragmentKey, FragmentState>("CROWDED_FRAGMENTS");
        harness.clear_map::<LimitKey, Bucket>("LIMITS");
        harness.clear_flows();
        for domain in 0..world.plans.len() {
            self.apply(world, domain);
        }
        self.counts.begin(&self.maps);
    }

    /// Applies a configuration change and keeps the runtime state.
    pub(crate) fn change(&mut self, world: &World, changed: &Changed) -> Result<(), String> {
        self.counts.check(&self.maps)?;
        for domain in &changed.domains {
            self.apply(world, *domain);
        }
        if changed.release {
            self.maps.release_ids().expect("removal cannot fill a map");
        }
        self.counts.begin(&self.maps);
        Ok(())
    }

    /// Ages the runtime state by `by`.
    pub(crate) fn age(&mut self, by: Duration) {
        let by = by.as_secs() as u32;
        let harness = &mut self.harness;
        for name in ["CONNECTIONS", "HALF_OPEN", "CROWDED"] {
            modify_values::<ConnectionKey, Connection>(harness, name, |value| value.seen = value.seen.wrapping_sub(by));
        }
        modify_values::<FragmentKey, FragmentState>(harness, "FRAGMENTS", |value| {
            value.seen = value.seen.wrapping_sub(by)
        });
        modify_values::<FlowKey, Flow>(harness, "FLOWS", |value| value.told = value.told.wrapping_sub(by));
    }

    /// Whether the packet can be injected.
    pub(crate) fn accepts(&self, packet: &[u8]) -> bool {
        let least = match packet.get(12..14) {
            Some([0x08, 0x00]) => 34,
            Some([0x86, 0xdd]) => 54,
            Some(_) => 14,
            None => return false,
        };
        (least..=3712).contains(&packet.len())
    }

    /// Runs a packet and checks it against `expected`. Returns whether it took the fast path.
    pub(crate) fn packet(&mut self, world: &World, sent: &TestPacket, expected: &Expected) -> Result<bool, String> {
        let mut context = Context::default();
        let program = match sent.entrance {
            Entrance::Port(domain, endpoint) => {
                self.set_port(world, domain, endpoint);
                "from_endpoint"
            }
            Entrance::Exhausted(domain, endpoint) => {
                self.set_port(world, domain, endpoint);
                self.exhaust(world, domain, endpoint);
                "from_endpoint"
            }
            Entrance::Stack(domain, endpoint, marked) => {
                self.set_port(world, domain, endpoint);
                context.mark = if marked { fixtures::MARK } else { 0 };
                "to_endpoint"
            }
            Entrance::Underlay => "from_underlay",
        };
        let key = self.bucket(world, sent);
        if let Some(key) = key {
            let tokens = tokens(expected.errors_left[0]);
            self.harness.put("LIMITS", key, Bucket { tokens, filled: NEVER });
        }
        let harness = &mut self.harness;
        harness.clear_trace();
        let (returned, out, _) = harness
            .run(program, &sent.packet, context)
            .map_err(|error| format!("not run: {error}"))?;
        let trace = harness.trace();
        let tunnelled = trace.flags & FLOW_ENCAPSULATE != 0;
        let seen = Observed {
            copies: copies(harness, &trace),
            peer: tunnelled.then(|| harness.peer_of(trace.peer)),
            returned,
            passed: returned == PASSED,
            dropped: returned == DROPPED,
            out,
            trace,
        };
        let fast = seen.trace.fast == 1;
        if matches!(sent.entrance, Entrance::Exhausted(..)) {
            self.recover();
        }
        self.counts.add(&self.maps, sent, expected, fast);
        let place = Setting {
            world,
            maps: &self.maps,
        };
        let agreed = if expected.refused {
            seen.is_refused(place, sent, &expected.verdict)
        } else {
            seen.agrees(place, sent, &expected.verdict)
        };
        let agreed = agreed.and_then(|()| self.check_bucket(key, expected));
        match agreed.and_then(|()| {
            if self.checks_every_packet {
                self.counts.check(&self.maps)
            } else {
                Ok(())
            }
        }) {
            Ok(()) => Ok(fast),
            Err(why) => {
                let near = connections(&mut self.harness, &sent.packet);
                Err(format!("{why}\nconnections: {near:#?}"))
            }
        }
    }

    /// Checks the counters.
    pub(crate) fn end(&mut self) -> Result<(), String> {
        self.counts.check(&self.maps)
    }
}

/// The endpoints' local IDs and the peers' addresses that received a flooded copy.
fn copies(harness: &mut Harness, trace: &Trace) -> Copies {
    let mut copies = Copies::default();
    if trace.flags & FLOW_FLOOD == 0 {
        return copies;
    }
    let segment = harness.value::<u32, Segment>("SEGMENTS", &trace.vni).unwrap();
    for index in (0..segment.flood_targets).filter(|index| trace.copies >> index & 1 == 1) {
        let key = MemberKey {
            set: segment.flood,
            index,
        };
        let member = harness.value::<MemberKey, FloodTarget>("FLOODS", &key).unwrap();
        if member.kind == FLOOD_PORT {
            copies.endpoints.insert(member.endpoint);
        } else {
            copies.hosts.insert(harness.peer_of(member.target).remote);
        }
    }
    copies
}

/// The thousandths of a token that accrue in `time`.
fn tokens(time: Duration) -> u64 {
    u64::try_from(time.as_nanos() / NANOS_PER_MILLITOKEN).unwrap()
}

/// The conntrack entries whose two addresses both occur in the packet, for failure messages.
fn connections(harness: &mut Harness, packet: &[u8]) -> Vec<(&'static str, ConnectionKey, Connection)> {
    let carries = |address: &[u8; 16]| packet.windows(4).any(|bytes| bytes == &address[12..]);
    let mut found = Vec::new();
    for name in ["CONNECTIONS", "HALF_OPEN", "CROWDED"] {
        let map = HashMap::<&mut MapData, ConnectionKey, Connection>::try_from(harness.map(name)).unwrap();
        let entries = map.iter().map(Result::unwrap);
        let near = entries.filter(|(key, _)| carries(&key.source) && carries(&key.destination));
        found.extend(near.map(|(key, value)| (name, key, value)));
    }
    found
}

/// A domain that reuses a local ID must not inherit its state.
#[test]
fn releasing_local_id_clears_fragment_state() {
    let mut kernel = Kernel::new(false);
    let nothing = World::empty_domain(0);
    let no_peer = |_, _| unreachable!("it has no hosts");
    let applied = kernel.maps.apply(&nothing, &BTreeMap::new(), no_peer);
    applied.expect("apply the empty domain");
    let key = FragmentKey {
        domain: kernel.maps.local_id(&nothing.domain, None).expect("it was applied"),
        ingress: 1,
        identification: 1,
        protocol: 17,
        source: [1; 16],
        destination: [2; 16],
    };
    let first = FragmentState {
        ports: 1,
        protocol: 17,
        seen: 1,
        header_end: 8,
    };
    const MAPS: [&str; 2] = ["FRAGMENTS", "CROWDED_FRAGMENTS"];
    for map in MAPS {
        kernel.harness.put(map, key, first);
    }
    kernel.maps.release_ids().expect("removal cannot fill a map");
    let left = MAPS.map(|map| kernel.harness.value::<_, FragmentState>(map, &key));
    assert_eq!(left, [None, None]);
    kernel.release();
}

/// Modifies every value of a hash map.
fn modify_values<K: Pod, V: Pod>(harness: &mut Harness, name: &str, change: impl Fn(&mut V)) {
    let mut map = HashMap::<&mut MapData, K, V>::try_from(harness.map(name)).unwrap();
    let entries: Vec<(K, V)> = map.iter().map(Result::unwrap).collect();
    for (key, mut value) in entries {
        change(&mut value);
        map.insert(key, value, 0).unwrap();
    }
}

/// Converts an address to map format.
pub(crate) fn address(address: IpAddr) -> Address {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    }
}

/// Moves this thread into a new anonymous network namespace that has the uplinks. It lives until its last user is gone.
pub(super) fn namespace() -> File {
    unshare(CloneFlags::CLONE_NEWNET).expect("root may make one");
    for arguments in [
        "link set lo up",
        "link add name underlay index 77 type veth peer name far index 78",
        "link set far up",
        "link set underlay up",
    ] {
        must(&format!("ip {arguments}"));
    }
    File::open("/proc/thread-self/ns/net").expect("exists")
}

/// The simulated ifindex of an endpoint.
fn ifindex(world: &World, domain: usize, endpoint: usize) -> u32 {
    (10_000 + 100 * world.plans[domain].number + endpoint) as u32
}

fn interfaces(world: &World, domain: usize) -> BTreeMap<EndpointName, Interface> {
    let endpoints = world.plans[domain].endpoints.iter().enumerate();
    let interface = |number, mac: Option<overlay::name::Mac>| Interface {
        ifindex: ifindex(world, domain, number),
        mac: mac.map_or([0; 6], |mac| mac.octets()),
        namespace: number % 3 == 0,
    };
    endpoints
        .map(|(number, endpoint)| (endpoint.name(), interface(number, endpoint.host_mac())))
        .collect()
}

/// The simulated ifindex of an endpoint, by name.
pub(crate) fn interface(world: &World, domain: &DomainName, name: &EndpointName) -> Option<u32> {
    let number = world.plans.iter().position(|plan| plan.domain() == *domain)?;
    let endpoints = &world.plans[number].endpoints;
    let endpoint = endpoints.iter().position(|endpoint| endpoint.name() == *name)?;
    Some(ifindex(world, number, endpoint))
}

/// The simulated route for a tunnel between two addresses. Each peer has its own next hop.
pub(crate) fn peer(world: &World, local: IpAddr, remote: IpAddr) -> Peer {
    let mut hosts = world.hosts.iter();
    let host = hosts.find(|(_, vtep)| vtep.addresses().any(|address| address == remote));
    let is_routed = host.is_some_and(|(host, _)| !world.unrouted.contains(host));
    let (family, last) = (u8::from(remote.is_ipv4()), address(remote)[15]);
    Peer {
        local: address(local),
        remote: address(remote),
        next_hop: address(remote),
        ifindex: if is_routed { UNDERLAY[usize::from(last % 2)] } else { 0 },
        mtu: if is_routed { UNDERLAY_MTU.into() } else { 0 },
        flags: PEER_RESOLVED,
        source_mac: [2, 0xee, 0, 1, family, last % 2],
        next_hop_mac: [2, 0xee, 0, 2, family, last],
    }
}

pub(super) fn config() -> Config {
    let [v4, v6] = tunnel_ends(HERE);
    let (IpAddr::V4(ipv4), IpAddr::V6(ipv6)) = (v4, v6) else {
        panic!("an IPv4 and an IPv6 address")
    };
    Config {
        providers: Default::default(),
        bpffs: "/".into(),
        node: node(HERE),
        ipv4: Some(ipv4),
        ipv6: Some(ipv6),
        port: VXLAN,
        geneve_port: GENEVE,
        strict_vxlan: false,
        connections: datapath::CONNECTIONS_MAX,
    }
}
