//! The packet test harness: the eBPF programs loaded into the kernel, with maps filled from the fixtures in `fixtures.rs`.

use std::cell::RefCell;
use std::io;
use std::sync::Mutex;
use std::thread;

use aya::maps::lpm_trie::LpmTrie;
use aya::maps::{HashMap, Map, MapData, PerCpuArray, PerCpuHashMap, PerCpuValues, ProgramArray};
use aya::programs::{ProgramError, SchedClassifier, TestRun as _, TestRunOptions};
use aya::sys::SyscallError;
use aya::{Ebpf, EbpfLoader, Pod};
use datapath::object::{self, OBJECT};
use datapath_common::punt::{PuntKey, PuntRule};
use datapath_common::{
    Address, Bucket, Connection, ConnectionKey, Count, DOMAIN_ALLOW, Domain, DropKey, FloodTarget, FragmentKey,
    FragmentState, GroupList, GroupsKey, Hop, IndexedRule, KERNEL_DECAP_L3, KERNEL_TRACE, LimitKey, MemberKey,
    Neighbour, NeighbourKey, PEER_RESOLVED, Peer, Port, PrefixKey, PrefixPeer, Route, RouteKey, RuleKey, SLOT_PROGRAMS,
    Segment, Settings, Station, StationKey, Trace, mapped, program_array, slot,
};

use crate::devices::Devices;
use crate::fate::Drops;
use crate::fixtures::{self, Workload};
use crate::rig::maps::clear_all;
use crate::rig::{kernel_is_at_least, require_root};

/// The loaded programs and their maps.
pub(crate) struct Harness {
    /// Always `Some` until drop.
    ebpf: Option<Ebpf>,
    trace: Option<RefCell<TraceMap>>,
    /// The key under which the programs return to the pool, if they do.
    pooled: Option<Sizes>,
    /// Real interfaces over which the table-driven tests also send their packets.
    pub(crate) devices: Option<Devices>,
}

type TraceMap = PerCpuArray<MapData, Trace>;

/// The exclusive upper bound of the peer IDs that tests use.
pub(crate) const PEERS_USED: u32 = 8;
/// The `TRACE` map's value before a packet has run.
pub(crate) const NO_TRACE: Trace = Trace {
    verdict: 0,
    reason: 0,
    domain: 0,
    endpoint: 0,
    egress: 0,
    peer: 0,
    vni: 0,
    flags: 0,
    fast: 0,
    zero: 0,
    copies: 0,
};
const NO_PEER: Peer = Peer {
    local: [0; 16],
    remote: [0; 16],
    next_hop: [0; 16],
    ifindex: 0,
    mtu: 0,
    flags: 0,
    source_mac: [0; 6],
    next_hop_mac: [0; 6],
};

/// A pool of loaded programs with empty maps. Loading takes longer than running all packets of a test.
static IDLE: Mutex<Vec<(Sizes, Ebpf, TraceMap)>> = Mutex::new(Vec::new());

/// A packet's `__sk_buff` inputs: the mark and the GSO segment size.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Context {
    pub(crate) mark: u32,
    pub(crate) segment: u32,
}

/// The size of `struct __sk_buff`, followed by the offsets of the fields used here.
pub(crate) const SK_BUFF_SIZE: usize = 192;
pub(crate) const CONTEXT_MARK: usize = 8;
const CONTEXT_SEGMENT: usize = 176;

/// `BPF_F_ADJ_ROOM_DECAP_L3_*` exist from Linux 6.3 on.
pub(crate) fn supports_decap_l3() -> bool {
    kernel_is_at_least((6, 3))
}

/// Map names with their capacities.
type Sizes = Vec<(&'static str, u32)>;

/// Maps that evict nothing, so that their capacity does not matter. Iterating over a map takes time in proportion to it.
const TABLES: [&str; 12] = [
    "TRANSLATIONS",
    "PORTS",
    "STATIONS",
    "NEIGHBOURS",
    "VTEPS",
    "SEGMENTS",
    "DOMAINS",
    "CONNECTIONS",
    "ESTABLISHED",
    "GROUPS",
    "HOPS",
    "FLOODS",
];
/// Further maps that the differential tests iterate often.
const CACHES: [&str; 11] = [
    "MEGAFLOWS",
    "NAT_HALF_OPEN",
    "NAT_CROWDED",
    "CHOICES",
    "HALF_OPEN",
    "CROWDED",
    "FLOWS",
    "FLOW_EVENTS",
    "FRAGMENTS",
    "LIMITS",
    "DROPS",
];

fn reduced(maps: &[&'static str]) -> Sizes {
    maps.iter().map(|map| (*map, 4096)).chain([("RULES", 65_536)]).collect()
}

/// Loads all programs, overriding the given maps' sizes.
fn loaded(sizes: &[(&'static str, u32)]) -> (Ebpf, TraceMap) {
    require_root();
    let mut loader = EbpfLoader::new();
    for (map, size) in sizes {
        loader.map_max_entries(map, *size);
    }
    let mut ebpf = loader.load(OBJECT).expect("the object loads");
    for (name, program) in ebpf.programs_mut() {
        let program: &mut SchedClassifier = program.try_into().expect("a classifier");
        object::load(program).unwrap_or_else(|error| panic!("{name}: {error:?}"));
    }
    let trace = ebpf.take_map("TRACE").expect("the map exists");
    let trace = PerCpuArray::try_from(trace).expect("traces");
    (ebpf, trace)
}

impl Drop for Harness {
    fn drop(&mut self) {
        // Detach the interfaces before the programs return to the pool.
        self.devices = None;
        let Some(sizes) = self.pooled.take().filter(|_| !thread::panicking()) else {
            return;
        };
        self.clear_cpu_slots();
        clear_all(self.ebpf_mut(), &["PEERS"]);
        for (slot, _) in SLOT_PROGRAMS {
            let mut programs = ProgramArray::try_from(self.map(program_array(slot))).expect("a program array");
            // Clearing an empty slot fails, which is harmless.
            let _ = programs.clear_index(&slot);
        }
        let parts = self.ebpf.take().zip(self.trace.take());
        let parts = parts.map(|(ebpf, trace)| (sizes, ebpf, trace.into_inner()));
        IDLE.lock().expect("lock poisoned").extend(parts);
    }
}

impl Harness {
    pub(crate) fn clear_rules(&mut self) {
        self.clear_map::<GroupsKey, GroupList>("GROUPS");
        self.clear_map::<RuleKey, IndexedRule>("RULES");
        self.clear_trie::<RouteKey, PrefixPeer>("RULE_PREFIXES");
    }

    /// Empties all maps but counters, settings and programs.
    pub(crate) fn clear(&mut self) {
        self.clear_map::<u32, Port>("PORTS");
        self.clear_map::<u32, Segment>("SEGMENTS");
        self.clear_map::<StationKey, Station>("STATIONS");
        self.clear_map::<NeighbourKey, Neighbour>("NEIGHBOURS");
        self.clear_map::<u32, Domain>("DOMAINS");
        self.clear_rules();
        self.clear_map::<MemberKey, Hop>("HOPS");
        self.clear_map::<Address, u32>("VTEPS");
        self.clear_map::<ConnectionKey, Connection>("CONNECTIONS");
        self.clear_map::<ConnectionKey, Connection>("HALF_OPEN");
        self.clear_map::<ConnectionKey, Connection>("CROWDED");
        self.clear_map::<u32, u64>("ESTABLISHED");
        self.clear_cpu_slots();
        self.clear_map::<MemberKey, FloodTarget>("FLOODS");
        self.clear_map::<PuntKey, PuntRule>("PUNT_RULES");
        self.clear_map::<FragmentKey, FragmentState>("FRAGMENTS");
        self.clear_map::<LimitKey, Bucket>("LIMITS");
        self.clear_trie::<PrefixKey, Neighbour>("PREFIXES");
        self.clear_trie::<RouteKey, Route>("ROUTES");
        self.clear_flows();
        for peer in 0..PEERS_USED {
            self.set_peer(peer, NO_PEER);
        }
    }

    /// Returns a harness with all programs loaded and the fixtures in its maps.
    pub(crate) fn new() -> Self {
        let mut harness = Self::from_pool(reduced(&TABLES));
        harness.fill();
        harness
    }

    /// Like [`Harness::new`], with new maps of the given or else the product's sizes.
    pub(crate) fn sized(sizes: &[(&'static str, u32)]) -> Self {
        let (ebpf, trace) = loaded(sizes);
        let mut harness = Self {
            ebpf: Some(ebpf),
            trace: Some(RefCell::new(trace)),
            pooled: None,
            devices: None,
        };
        harness.fill();
        harness
    }

    /// Like [`Harness::new`], but also runs every packet table over real interfaces. `FABRIC_NO_DEVICES` disables
    /// those, because they dominate the run time in an emulated guest.
    pub(crate) fn on_devices() -> Self {
        let mut harness = Self::new();
        if std::env::var_os("FABRIC_NO_DEVICES").is_some() {
            return harness;
        }
        harness.devices = Some(Devices::attached(harness.ebpf_mut()));
        harness.clear();
        harness.fill();
        harness
    }

    /// Returns a harness with all programs in their slots, empty maps and small caches.
    pub(crate) fn small() -> Self {
        Self::from_pool(reduced(&[&TABLES[..], &CACHES].concat()))
    }

    fn from_pool(sizes: Sizes) -> Self {
        let idle = IDLE
            .lock()
            .expect("lock poisoned")
            .extract_if(.., |idle| idle.0 == sizes)
            .next();
        let (ebpf, trace) = idle.map_or_else(|| loaded(&sizes), |(_, ebpf, trace)| (ebpf, trace));
        let mut harness = Self {
            ebpf: Some(ebpf),
            trace: Some(RefCell::new(trace)),
            pooled: Some(sizes),
            devices: None,
        };
        for (slot, program) in SLOT_PROGRAMS {
            harness.slot(slot, program);
        }
        harness
    }

    /// The `KERNEL_*` flags for the running kernel, with tracing enabled.
    pub(crate) fn kernel_flags(&self) -> u32 {
        KERNEL_TRACE | if supports_decap_l3() { KERNEL_DECAP_L3 } else { 0 }
    }

    fn fill(&mut self) {
        self.settings(Settings {
            kernel: self.kernel_flags(),
            ..fixtures::settings()
        });
        for (slot, program) in SLOT_PROGRAMS {
            self.slot(slot, program);
        }
        self.port(Some(fixtures::port(fixtures::RED, fixtures::RED_DOMAIN)));
        for (vni, domain, flags) in [
            (fixtures::RED, fixtures::RED_DOMAIN, DOMAIN_ALLOW),
            (fixtures::BLUE, fixtures::BLUE_DOMAIN, DOMAIN_ALLOW),
            (fixtures::DENIED, fixtures::DENIED_DOMAIN, 0),
        ] {
            self.segment(vni, fixtures::segment(domain));
            self.domain(
                domain,
                Domain {
                    flags,
                    ..domain_without_rules(domain)
                },
            );
        }
        for vni in [fixtures::RED, fixtures::DENIED] {
            for workload in [
                fixtures::WEB,
                fixtures::API,
                fixtures::VM,
                fixtures::DB,
                fixtures::UNREACHABLE,
            ] {
                self.station(vni, workload);
            }
        }
        self.station(
            fixtures::BLUE,
            Workload {
                endpoint: 21,
                ifindex: 5,
                ..fixtures::API
            },
        );
        self.station(fixtures::BLUE, fixtures::DB);
        self.station(fixtures::BLUE, fixtures::BLUE_ONLY);
        self.peer(fixtures::HOST_B, peer_b4());
        self.peer(
            fixtures::HOST_C,
            Peer {
                ifindex: 0,
                ..peer_b4()
            },
        );
        for (address, host) in [
            (mapped(fixtures::HOST_B_V4), fixtures::HOST_B),
            (fixtures::HOST_B_V6, fixtures::HOST_B),
            (mapped(fixtures::HOST_C_V4), fixtures::HOST_C),
        ] {
            self.put::<Address, u32>("VTEPS", address, host);
        }
    }

    pub(crate) fn loaded(&self) -> &Ebpf {
        self.ebpf.as_ref().expect("present until drop")
    }

    pub(crate) fn ebpf_mut(&mut self) -> &mut Ebpf {
        self.ebpf.as_mut().expect("present until drop")
    }

    pub(crate) fn map(&mut self, name: &str) -> &mut Map {
        let ebpf = self.ebpf.as_mut().expect("present until drop");
        ebpf.map_mut(name).expect("the map exists")
    }

    pub(crate) fn program(&self, name: &str) -> &SchedClassifier {
        self.loaded()
            .program(name)
            .expect("exists")
            .try_into()
            .expect("a classifier")
    }

    pub(crate) fn clear_map<K: Pod, V: Pod>(&mut self, map: &str) {
        let mut map = HashMap::<&mut MapData, K, V>::try_from(self.map(map)).expect("a hash of these types");
        let keys: Vec<K> = map.keys().map(|key| key.expect("the map can be read")).collect();
        for key in keys {
            map.remove(&key).expect("remove the entry");
        }
    }

    pub(crate) fn clear_trie<K: Pod, V: Pod>(&mut self, map: &str) {
        let mut map = LpmTrie::<&mut MapData, K, V>::try_from(self.map(map)).expect("a trie of these types");
        let keys: Vec<_> = map.keys().map(|key| key.expect("the map can be read")).collect();
        for key in keys {
            map.remove(&key).expect("remove the entry");
        }
    }

    /// The trace record of the last packet.
    pub(crate) fn trace(&self) -> Trace {
        let map = self.trace.as_ref().expect("present until drop").borrow();
        let values = map.get(&0, 0).expect("exists");
        values
            .iter()
            .copied()
            .find(|trace| *trace != NO_TRACE)
            .unwrap_or(NO_TRACE)
    }

    pub(crate) fn clear_trace(&self) {
        let mut map = self.trace.as_ref().expect("present until drop").borrow_mut();
        let cpus = map.get(&0, 0).expect("exists").len();
        let values = PerCpuValues::try_from(vec![NO_TRACE; cpus]).expect("one value per CPU");
        map.set(0, values, 0).expect("map update");
    }

    /// Puts a program into its slot.
    pub(crate) fn slot(&mut self, slot: u32, program: &str) {
        let fd = self
            .program(program)
            .fd()
            .expect("it is loaded")
            .try_clone()
            .expect("duplicate the descriptor");
        let map = self.map(program_array(slot));
        ProgramArray::try_from(map)
            .expect("a program array")
            .set(slot, &fd, 0)
            .expect("map update");
    }

    /// Removes the program from a slot.
    pub(crate) fn clear_slot(&mut self, slot: u32) {
        let mut map = ProgramArray::try_from(self.map(program_array(slot))).expect("a program array");
        map.clear_index(&slot).expect("remove the entry");
    }

    /// All drop counters, summed over CPUs.
    pub(crate) fn drops(&self) -> Drops {
        let map = self.loaded().map("DROPS").expect("the map exists");
        let map = PerCpuHashMap::<&MapData, DropKey, Count>::try_from(map).expect("counters");
        map.iter()
            .map(|entry| {
                let (key, counts) = entry.expect("the map can be read");
                let packets = counts.iter().map(|count| count.packets).sum();
                let bytes = counts.iter().map(|count| count.bytes).sum();
                ((key.domain, key.endpoint, key.reason), (packets, bytes))
            })
            .collect()
    }

    /// Runs a program on a frame and returns the verdict, output frame and mark. Fails if the kernel rejects the input.
    pub(crate) fn run(&self, program: &str, frame: &[u8], context: Context) -> Result<(u32, Vec<u8>, u32), io::Error> {
        let mut ctx_in = [0; SK_BUFF_SIZE];
        ctx_in[CONTEXT_MARK..][..4].copy_from_slice(&context.mark.to_ne_bytes());
        ctx_in[CONTEXT_SEGMENT..][..4].copy_from_slice(&context.segment.to_ne_bytes());
        let (mut out, mut ctx_out) = (vec![0; 8192], [0; SK_BUFF_SIZE]);
        let options = TestRunOptions {
            data_in: Some(frame),
            data_out: Some(&mut out),
            ctx_in: Some(&ctx_in),
            ctx_out: Some(&mut ctx_out),
            ..TestRunOptions::default()
        };
        let result = match self.program(program).test_run(options) {
            Ok(result) => result,
            Err(ProgramError::SyscallError(SyscallError { io_error, .. })) => return Err(io_error),
            Err(error) => panic!("{error:?}"),
        };
        out.truncate(usize::try_from(result.data_size_out).expect("fits"));
        let mark = u32::from_ne_bytes(ctx_out[CONTEXT_MARK..][..4].try_into().expect("four bytes"));
        Ok((result.return_value, out, mark))
    }
}

/// A default-deny domain without rules.
pub(crate) fn domain_without_rules(number: u32) -> Domain {
    Domain {
        flags: 0,
        slot: slot::domain(number),
        egress: 0,
        egress_rules: 0,
        ingress: 0,
        ingress_rules: 0,
        chain_flow: 0,
        chain_packet: 0,
        connections: 0,
    }
}

/// Host B as an IPv4 peer with a resolved next hop.
pub(crate) fn peer_b4() -> Peer {
    Peer {
        local: mapped(fixtures::HERE_V4),
        remote: mapped(fixtures::HOST_B_V4),
        next_hop: mapped(fixtures::HOST_B_V4),
        ifindex: fixtures::LOOPBACK,
        mtu: fixtures::UNDERLAY_MTU,
        flags: PEER_RESOLVED,
        source_mac: fixtures::HERE_MAC,
        next_hop_mac: fixtures::NEXT_HOP_MAC,
    }
}

/// Host B as an IPv6 peer with a resolved next hop.
pub(crate) fn peer_b6() -> Peer {
    Peer {
        local: fixtures::HERE_V6,
        remote: fixtures::HOST_B_V6,
        next_hop: fixtures::HOST_B_V6,
        ..peer_b4()
    }
}
