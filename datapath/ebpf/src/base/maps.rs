//! The maps. User space makes them, pins them under the node's own path and fills those of the first half; programs only
//! read these. Those of the second half are the programs' own: counters, and state that may be lost at any time. Hashes
//! of the first half grow on demand, so that a small host pays for what it uses.

use aya_ebpf::bindings::{BPF_F_MMAPABLE, BPF_F_NO_PREALLOC};
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::LpmTrie;
use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray, PerCpuHashMap, ProgramArray, RingBuf};
use datapath_common::abi::Context;
use datapath_common::bgp::{BgpNode, LearnedRoute};
use datapath_common::dns::{ANSWERS_MAX, DnsKey, StoredAnswer};
use datapath_common::gateway::{External, Gateway, HostRoute, OnLink, ReadinessKey, Uplink};
use datapath_common::history::HistoryKey;
use datapath_common::nat::{
    BlockKey, Choice, Chunk, HostShare, NatKey, PoolKey, PortBlock, Service, ServiceKey, StationChoice, TcpMark,
    TimeWaitKey, Translation,
};
use datapath_common::observe::{BlockedName, Sample, SampleKey};
use datapath_common::probe::{PROBES_MAX, Probed};
use datapath_common::punt::{PUNT_BYTES, PUNTS_BYTES, PuntHeader, PuntKey, PuntRule};
use datapath_common::step::{Binding, STEP_SLOTS, Steered, Step, StepCounts, StepFlow, StepKey, StepList};
use datapath_common::vlan::{HostMacKey, Vlan, VlanExit, VlanKey};
use datapath_common::{
    Address, Bucket, CHAIN_SLOTS, CONNECTIONS_MAX, CPU_SLOTS, Connection, ConnectionKey, Count, CpuDelta, CpuTokens,
    DOMAIN_SLOTS, Domain, DropKey, Factors, FloodTarget, Flow, FlowKey, FragmentKey, FragmentState, Function,
    GroupList, GroupsKey, Hop, IndexedRule, LimitKey, MemberKey, Neighbour, NeighbourKey, Peer, Port, PrefixKey,
    PrefixPeer, Route, RouteKey, RuleKey, SLOTS, STAGE_SLOTS, STATION_SLOTS, Segment, Settings, Station, StationKey,
    Trace,
};

use super::entry::Copies;
use super::resizable::Resizable;
use super::walk::Walk;

/// Who sends: ifindex → port.
#[map]
pub static PORTS: HashMap<u32, Port> = HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC);

/// Where a frame goes, and may come from.
#[map]
pub static STATIONS: Resizable<HashMap<StationKey, Station>> =
    Resizable(HashMap::with_max_entries(524_288, BPF_F_NO_PREALLOC));

/// Whose an address is.
#[map]
pub static NEIGHBOURS: Resizable<HashMap<NeighbourKey, Neighbour>> =
    Resizable(HashMap::with_max_entries(1_048_576, BPF_F_NO_PREALLOC));

/// Whose an address is that nobody answers for.
#[map]
pub static PREFIXES: LpmTrie<PrefixKey, Neighbour> = LpmTrie::with_max_entries(131_072, BPF_F_NO_PREALLOC);

/// The tunnels: peer number → peer. Without an interface there is no way, and without a remote address no peer.
#[map]
pub static PEERS: Array<Peer> = Array::with_max_entries(4096, 0);

/// The tunnels inside WireGuard, by remote address.
#[map]
pub static ENCRYPTED_PEERS: HashMap<Address, Peer> = HashMap::with_max_entries(4096, BPF_F_NO_PREALLOC);

/// Who may send tunnels to us: outer source → peer number.
#[map]
pub static VTEPS: HashMap<Address, u32> = HashMap::with_max_entries(8192, BPF_F_NO_PREALLOC);

/// What a VNI is.
#[map]
pub static SEGMENTS: Resizable<HashMap<u32, Segment>> =
    Resizable(HashMap::with_max_entries(131_072, BPF_F_NO_PREALLOC));

/// What a domain does with connections.
#[map]
pub static DOMAINS: HashMap<u32, Domain> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);

/// Identity → the subjects or peers that match it.
#[map]
pub static GROUPS: Resizable<HashMap<GroupsKey, GroupList>> =
    Resizable(HashMap::with_max_entries(524_288, BPF_F_NO_PREALLOC));
/// The rules whose subjects match a local endpoint, in lists by subject, peer and port.
#[map]
pub static RULES: Resizable<HashMap<RuleKey, IndexedRule>> =
    Resizable(HashMap::with_max_entries(524_288, BPF_F_NO_PREALLOC));
/// The prefixes of these rules, by subject.
#[map]
pub static RULE_PREFIXES: LpmTrie<RouteKey, PrefixPeer> = LpmTrie::with_max_entries(524_288, BPF_F_NO_PREALLOC);
/// The addresses that match rules by DNS name → the second of their last match.
#[map]
pub static DNS_GRANTS: LpmTrie<DnsKey, u32> = LpmTrie::with_max_entries(4 * ANSWERS_MAX, BPF_F_NO_PREALLOC);
/// The answers from which user space derives them. No program reads it.
#[map]
pub static DNS_ANSWERS: LpmTrie<DnsKey, StoredAnswer> = LpmTrie::with_max_entries(ANSWERS_MAX, BPF_F_NO_PREALLOC);

/// Where a router sends what a prefix matches.
#[map]
pub static ROUTES: LpmTrie<RouteKey, Route> = LpmTrie::with_max_entries(131_072, BPF_F_NO_PREALLOC);

/// Sets of next hops.
#[map]
pub static HOPS: Resizable<HashMap<MemberKey, Hop>> = Resizable(HashMap::with_max_entries(131_072, BPF_F_NO_PREALLOC));

/// Sets of who gets group frames.
#[map]
pub static FLOODS: Resizable<HashMap<MemberKey, FloodTarget>> =
    Resizable(HashMap::with_max_entries(262_144, BPF_F_NO_PREALLOC));

/// Interface and tag → the VLAN's local members.
#[map]
pub static VLANS: HashMap<VlanKey, Vlan> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);

/// Provider network or VLAN veth → interface and tag.
#[map]
pub static VLAN_EXITS: HashMap<u32, VlanExit> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);

/// Domain, router and an address of this host, or zero → its transparent host port.
#[map]
pub static HOST_ADDRESSES: HashMap<NatKey, StationKey> = HashMap::with_max_entries(4096, BPF_F_NO_PREALLOC);

/// VNI → its router's gateway.
#[map]
pub static GATEWAYS: Resizable<HashMap<u32, Gateway>> = Resizable(HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC));
/// Active nodes and next hops of gateways.
#[map]
pub static UPLINKS: HashMap<u64, Uplink> = HashMap::with_max_entries(1024, BPF_F_NO_PREALLOC);
/// External addresses.
#[map]
pub static EXTERNALS: LpmTrie<RouteKey, External> = LpmTrie::with_max_entries(131_072, BPF_F_NO_PREALLOC);
/// The host's routes, and the nodes' addresses.
#[map]
pub static HOST_ROUTES: LpmTrie<RouteKey, HostRoute> = LpmTrie::with_max_entries(65_536, BPF_F_NO_PREALLOC);
/// On gateway nodes that use BGP: the routes to the outside.
#[map]
pub static LEARNED_ROUTES: LpmTrie<RouteKey, LearnedRoute> = LpmTrie::with_max_entries(65_536, BPF_F_NO_PREALLOC);
/// The state of the gateway nodes that use BGP.
#[map]
pub static BGP_NODES: HashMap<Address, BgpNode> = HashMap::with_max_entries(4096, BPF_F_NO_PREALLOC);
/// Inner address → floating IP.
#[map]
pub static FLOATING: Resizable<HashMap<NatKey, Address>> =
    Resizable(HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC));
/// SNAT ports of local endpoints.
#[map]
pub static PORT_BLOCKS: Resizable<HashMap<BlockKey, PortBlock>> =
    Resizable(HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC));
/// On gateway nodes: port block → its station.
#[map]
pub static PORT_OWNERS: Resizable<HashMap<NatKey, StationKey>> =
    Resizable(HashMap::with_max_entries(262_144, BPF_F_NO_PREALLOC));
/// Load balancers.
#[map]
pub static SERVICES: Resizable<HashMap<NatKey, Service>> =
    Resizable(HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC));
/// The backends of those with an affinity timeout or several target ports.
#[map]
pub static SERVICE_BACKENDS: Resizable<HashMap<ServiceKey, u32>> =
    Resizable(HashMap::with_max_entries(524_288, BPF_F_NO_PREALLOC));
/// The clients that they admit.
#[map]
pub static SOURCE_RANGES: LpmTrie<ServiceKey, u32> = LpmTrie::with_max_entries(131_072, BPF_F_NO_PREALLOC);
/// Their Maglev tables and backends.
#[map]
pub static POOLS: Resizable<HashMap<PoolKey, Chunk>> = Resizable(HashMap::with_max_entries(524_288, BPF_F_NO_PREALLOC));
/// Addresses of local endpoints behind a gateway.
#[map]
pub static BACKENDS: Resizable<HashMap<NatKey, Address>> =
    Resizable(HashMap::with_max_entries(131_072, BPF_F_NO_PREALLOC));
/// On gateway nodes: the peers that may know a connection to a load balancer, in the order in which they are asked.
#[map]
pub static SEARCH_HOSTS: Resizable<HashMap<NatKey, u32>> =
    Resizable(HashMap::with_max_entries(131_072, BPF_F_NO_PREALLOC));
/// Domain → its ports in mode `host`. `HOST_DOMAIN` has an entry while any domain has one.
#[map]
pub static HOST_SHARES: HashMap<u32, HostShare> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);
/// How often what hashes to a slot has changed: of stations, then of domains.
#[map]
pub static GENERATIONS: Array<u32> = Array::with_max_entries(STATION_SLOTS + DOMAIN_SLOTS, BPF_F_MMAPABLE);

/// One entry.
#[map]
pub static SETTINGS: Array<Settings> = Array::with_max_entries(1, 0);

/// The programs that the stubs call.
#[map]
pub static PROGRAMS: ProgramArray = ProgramArray::with_max_entries(2 * SLOTS, 0);
/// The pipeline stages of this load.
#[map]
pub static STAGES: ProgramArray = ProgramArray::with_max_entries(STAGE_SLOTS, 0);

/// Third-party functions, chain by chain; user space fills it.
#[map]
pub static CHAIN: ProgramArray = ProgramArray::with_max_entries(CHAIN_SLOTS, 0);

/// What they are: slot of `CHAIN` → function. Programs count failures in it.
#[map]
pub static FUNCTIONS: HashMap<u32, Function> = HashMap::with_max_entries(CHAIN_SLOTS, BPF_F_NO_PREALLOC);

/// Endpoint → the steps of its chains.
#[map]
pub static STEP_BINDINGS: HashMap<u32, Binding> = HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC);
/// A list does not change while it is in use.
#[map]
pub static STEP_LISTS: Array<StepList> = Array::with_max_entries(STEP_SLOTS, 0);
#[map]
pub static STEPS: Array<Step> = Array::with_max_entries(STEP_SLOTS, 0);
#[map]
pub static STEP_PROGRAMS: ProgramArray = ProgramArray::with_max_entries(STEP_SLOTS, 0);
#[map]
pub static STEP_COUNTS: PerCpuArray<StepCounts> = PerCpuArray::with_max_entries(STEP_SLOTS, 0);
/// The only map that functions share with the datapath.
#[map]
pub static STEP_CONTEXT: PerCpuArray<Context> = PerCpuArray::with_max_entries(1, 0);
/// The steps' state of the connections in `CONNECTIONS`.
#[map]
pub static STEP_FLOWS: Resizable<HashMap<StepKey, StepFlow>> =
    Resizable(HashMap::with_max_entries(CONNECTIONS_MAX, BPF_F_NO_PREALLOC));
/// Their state of all other connections.
#[map]
pub static STEP_HALF_OPEN: Resizable<LruHashMap<StepKey, StepFlow>> =
    Resizable(LruHashMap::with_max_entries(16_384, 0));
/// The state that a domain added above `LIMIT_STEP_STATE`. It evicts only other such state.
#[map]
pub static STEP_CROWDED: Resizable<LruHashMap<StepKey, StepFlow>> = Resizable(LruHashMap::with_max_entries(16_384, 0));
/// What appliances may return. Each steered packet restores its entry, so eviction is harmless.
#[map]
pub static STEERED: Resizable<LruHashMap<StepKey, Steered>> = Resizable(LruHashMap::with_max_entries(16_384, 0));

/// Connections whose both ends took part.
#[map]
pub static CONNECTIONS: HashMap<ConnectionKey, Connection> =
    HashMap::with_max_entries(CONNECTIONS_MAX, BPF_F_NO_PREALLOC);

/// All other connections: the oldest one goes first.
#[map]
pub static HALF_OPEN: LruHashMap<ConnectionKey, Connection> = LruHashMap::with_max_entries(131_072, 0);

/// Those of them that came faster than an endpoint's fair rate: whoever opens many loses his own. And what was closed,
/// which is over in seconds.
#[map]
pub static CROWDED: LruHashMap<ConnectionKey, Connection> = LruHashMap::with_max_entries(65_536, 0);

/// How many stand in `CONNECTIONS`: of an endpoint of this host, of a domain, of all (`datapath_common::limit`).
#[map]
pub static ESTABLISHED: HashMap<u32, u64> = HashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC);

/// Each CPU's recent changes to those counts.
#[map]
pub static ESTABLISHED_DELTAS: PerCpuArray<[CpuDelta; CPU_SLOTS]> = PerCpuArray::with_max_entries(1, 0);

/// Translations of the connections in `CONNECTIONS`.
#[map]
pub static TRANSLATIONS: Resizable<HashMap<ConnectionKey, Translation>> =
    Resizable(HashMap::with_max_entries(2 * CONNECTIONS_MAX, BPF_F_NO_PREALLOC));
/// All other translations.
#[map]
pub static NAT_HALF_OPEN: Resizable<LruHashMap<ConnectionKey, Translation>> =
    Resizable(LruHashMap::with_max_entries(65_536, 0));
/// Those that a sender wrote above `LIMIT_TRANSLATIONS`, where they evict only each other.
#[map]
pub static NAT_CROWDED: Resizable<LruHashMap<ConnectionKey, Translation>> =
    Resizable(LruHashMap::with_max_entries(65_536, 0));
/// Backends and SNAT ports to choose again.
#[map]
pub static CHOICES: Resizable<LruHashMap<ConnectionKey, Choice>> = Resizable(LruHashMap::with_max_entries(65_536, 0));
/// Endpoints that need more SNAT ports.
#[map]
pub static PORT_PRESSURE: LruHashMap<BlockKey, u32> = LruHashMap::with_max_entries(4096, 0);
/// Until which second packets wait for ports: the zero key permits that for all endpoints, and another key forbids it for one.
#[map]
pub static PORT_HOLD: LruHashMap<BlockKey, u32> = LruHashMap::with_max_entries(4096, 0);
/// Closed SNAT connections.
#[map]
pub static TIME_WAIT: Resizable<LruHashMap<TimeWaitKey, TcpMark>> = Resizable(LruHashMap::with_max_entries(131_072, 0));
/// On gateway nodes: the stations of connections to load balancers and floating IPs.
#[map]
pub static STATION_CHOICES: Resizable<LruHashMap<ConnectionKey, StationChoice>> =
    Resizable(LruHashMap::with_max_entries(65_536, 0));
/// Connections whose backend a search has just failed to find → how often user space has prompted the client since.
#[map]
pub static FAILED_SEARCHES: LruHashMap<ConnectionKey, u32> = LruHashMap::with_max_entries(4096, 0);
/// Connections from outside or of floating IPs → the peer number of the BGP gateway node through which they arrive.
#[map]
pub static RETURN_NODES: Resizable<LruHashMap<ConnectionKey, u32>> = Resizable(LruHashMap::with_max_entries(65_536, 0));
/// Neighbours on external segments. The key has an interface in place of a VNI.
#[map]
pub static ON_LINK: LruHashMap<NeighbourKey, OnLink> = LruHashMap::with_max_entries(4096, 0);
/// The learned MAC addresses of devices on top of a VLAN's interface.
#[map]
pub static HOST_MACS: LruHashMap<HostMacKey, u32> = LruHashMap::with_max_entries(4096, 0);
/// Last byte of a MAC address → 1 if such an address was ever in `HOST_MACS`. It spares most frames that lookup.
#[map]
pub static HOST_MAC_HINTS: Array<u32> = Array::with_max_entries(256, 0);
/// Replies to readiness probes.
#[map]
pub static READINESS: LruHashMap<ReadinessKey, u32> = LruHashMap::with_max_entries(4096, 0);
/// Decisions.
#[map]
pub static FLOWS: Resizable<LruHashMap<FlowKey, Flow>> = Resizable(LruHashMap::with_max_entries(131_072, 0));
/// Decisions that hold for any port of the client.
#[map]
pub static MEGAFLOWS: Resizable<LruHashMap<FlowKey, Flow>> = Resizable(LruHashMap::with_max_entries(32_768, 0));

/// What seals of decisions are made with; zero until the first one is.
#[map]
pub static SECRETS: Array<Factors> = Array::with_max_entries(1, 0);

/// What first fragments said.
#[map]
pub static FRAGMENTS: LruHashMap<FragmentKey, FragmentState> = LruHashMap::with_max_entries(16_384, 0);

/// The same of those that came faster than a sender's fair rate: whoever sends many loses his own.
#[map]
pub static CROWDED_FRAGMENTS: LruHashMap<FragmentKey, FragmentState> = LruHashMap::with_max_entries(16_384, 0);

/// What endpoints may cause.
#[map]
pub static LIMITS: Resizable<LruHashMap<LimitKey, Bucket>> = Resizable(LruHashMap::with_max_entries(65_536, 0));

/// The tokens that each CPU has taken from `LIMITS` in advance.
#[map]
pub static TOKENS: PerCpuArray<[CpuTokens; CPU_SLOTS]> = PerCpuArray::with_max_entries(1, 0);

/// What was dropped.
#[map]
pub static DROPS: PerCpuHashMap<DropKey, Count> = PerCpuHashMap::with_max_entries(65_536, BPF_F_NO_PREALLOC);

/// Recent drops with their tuples.
#[map]
pub static DROP_SAMPLES: LruHashMap<SampleKey, Sample> = LruHashMap::with_max_entries(8192, 0);
/// The names that functions have reported for some of them.
#[map]
pub static BLOCKED_NAMES: Resizable<LruHashMap<SampleKey, BlockedName>> =
    Resizable(LruHashMap::with_max_entries(8192, 0));
/// The tuples of live traces → how many more entries each may add to `TRACED`.
#[map]
pub static TRACE_FILTERS: HashMap<ConnectionKey, u32> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);
/// What became of the matching packets.
#[map]
pub static TRACED: HashMap<SampleKey, Sample> = HashMap::with_max_entries(32_768, BPF_F_NO_PREALLOC);
/// New entries for the traffic history.
#[map]
pub static HISTORY: Resizable<HashMap<HistoryKey, u32>> =
    Resizable(HashMap::with_max_entries(131_072, BPF_F_NO_PREALLOC));
/// Records for the flow log.
#[map]
pub static FLOW_EVENTS: Resizable<RingBuf> = Resizable(RingBuf::with_byte_size(8 << 20, 0));
/// How many of them found the ring full.
#[map]
pub static EVENTS_LOST: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);

/// What rules with the action audit matched.
#[map]
pub static AUDITS: Resizable<PerCpuHashMap<MemberKey, Count>> =
    Resizable(PerCpuHashMap::with_max_entries(262_144, BPF_F_NO_PREALLOC));

/// Which packets user space gets.
#[map]
pub static PUNT_RULES: HashMap<PuntKey, PuntRule> = HashMap::with_max_entries(16_384, BPF_F_NO_PREALLOC);

/// What it gets.
#[map]
pub static PUNTS: RingBuf = RingBuf::with_byte_size(PUNTS_BYTES, 0);

/// A record on its way there.
#[map]
pub static PUNT: PerCpuArray<Record> = PerCpuArray::with_max_entries(1, 0);

/// What became of the last packet, where that is asked for.
#[map]
pub static TRACE: PerCpuArray<Trace> = PerCpuArray::with_max_entries(1, 0);

/// Copies of entries of hashes.
#[map]
pub static COPIES: PerCpuArray<Copies> = PerCpuArray::with_max_entries(1, 0);

/// What the slow path knows of the packet in its hands.
#[map]
pub static SCRATCH: PerCpuArray<Walk> = PerCpuArray::with_max_entries(1, 0);

/// Which hosts we probe, and what they answered: tunnel address → nonce and answers. Written by programs, too.
#[map]
pub static PROBES: HashMap<Address, Probed> = HashMap::with_max_entries(PROBES_MAX, BPF_F_NO_PREALLOC);

/// Like [`PROBES`], for the paths through WireGuard.
#[map]
pub static ENCRYPTED_PROBES: HashMap<Address, Probed> = HashMap::with_max_entries(PROBES_MAX, BPF_F_NO_PREALLOC);

/// How much we answered to each host: peer number → its token bucket. Not pinned: other programs start with full ones.
#[map]
pub static PROBERS: Array<u64> = Array::with_max_entries(PROBES_MAX, 0);

/// A record of `PUNTS`.
#[repr(C)]
pub struct Record {
    pub header: PuntHeader,
    pub frame: [u8; PUNT_BYTES],
}
