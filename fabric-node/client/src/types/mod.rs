//! The API's JSON types. Scripts depend on the field names and their order, which the golden files in
//! `fabric-node/tests/golden/` check.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::access::*;
use self::encryption::{EncryptionStatus, PeerEncryption};
pub use self::object::*;

mod access;
pub mod anchors;
pub mod ca;
pub mod chain;
pub mod changes;
mod conversions;
pub mod edge;
pub mod encryption;
pub mod error;
pub mod kinds;
pub mod moment;
pub mod nodes;
mod object;
pub mod observe;
pub mod quarantine;
pub mod recovery;
pub mod routing;
pub mod traffic;
pub mod upgrade;
pub mod version;
pub mod watch;

/// `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The responding node.
    pub node: NodeStatus,
    /// Its cluster.
    pub cluster: ClusterStatus,
    /// The number of other nodes in each liveness state.
    pub peers: PeerCounts,
    /// The peers whose daemon or path is down.
    pub lost_peers: Vec<LostPeer>,
    /// Up to ten peers with the worst paths, worst first; `GET /v1/peers` lists all. Absent in earlier releases.
    #[serde(default)]
    pub paths: Vec<Peer>,
    /// Every domain of the cluster.
    pub domains: Vec<DomainStatus>,
    /// The state of its eBPF datapath.
    pub datapath: DatapathStatus,
    /// The counters of the audit rules on this node.
    pub audits: Vec<Audit>,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
    /// Counters since the daemon started, by name.
    pub counters: BTreeMap<String, u64>,
    /// Encryption on this node; absent unless it uses encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionStatus>,
    /// Whether this gateway node still announces BGP prefixes as a last resort, as it does for two seconds after it has
    /// started or got a new prefix; absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bgp_settling: bool,
}

/// The responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// The node ID: 12 base32 characters, derived from its key.
    pub id: String,
    /// The node name.
    pub name: String,
    /// Version of the software.
    pub version: String,
    /// The addresses at which other nodes connect to its daemon.
    pub addresses: Vec<String>,
    /// Its tunnel addresses.
    pub tunnel: Vec<String>,
    /// UDP port of VXLAN.
    pub tunnel_port: u16,
    /// Seconds since the daemon started.
    pub uptime_s: u64,
    /// Seconds until its certificate expires; 0 if it has expired.
    pub certificate_left_s: u64,
}

/// `GET /v1/node`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeIdentity {
    /// The ID of the responding node.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The version that the cluster has agreed on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version: Option<u16>,
}

/// The cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// The cluster ID: 32 hexadecimal digits.
    pub id: String,
    /// The cluster name.
    pub name: String,
    /// The IDs of the anchors, the nodes that vote on exclusive decisions.
    pub anchors: Vec<String>,
    /// Their names, in the same order.
    pub anchor_names: Vec<String>,
    /// A digest of the cluster-wide records. It is equal on two nodes exactly if their records are.
    pub digest: String,
}

/// How many other nodes are in which state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct PeerCounts {
    /// Peers whose heartbeats arrive on time.
    pub live: usize,
    /// Peers whose heartbeats stopped recently.
    pub suspect: usize,
    /// Peers that are considered down.
    pub dead: usize,
}

/// A peer whose daemon is down according to gossip, or whose path is down according to probes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LostPeer {
    /// The node ID.
    pub id: String,
    /// The node name.
    pub name: String,
    /// The liveness of its daemon, as seen by this node.
    pub state: PeerState,
    /// The state of the path from this node.
    pub path: Path,
    /// The diagnosis.
    pub what: Loss,
}

/// The diagnosis for a lost peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Loss {
    /// The daemon is down, but the path is up and its workloads have connectivity.
    DaemonGone,
    /// Both the daemon and the path are down.
    HostGone,
    /// The path is down, but the daemon is not considered dead.
    PathDown,
    /// The daemon is down. The path is not probed, because no domain has endpoints on both hosts.
    NotProbed,
}

/// The state of the path to a node, measured by probes that its eBPF programs answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Path {
    /// The last two probes were answered.
    Up,
    /// The last five probes were lost.
    Down,
    /// Not probed, or not yet for long enough. Only hosts that share a domain with this one are probed.
    Unknown,
}

/// The state of a domain on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DomainStatus {
    /// Its name.
    pub name: String,
    /// How many networks it has.
    pub networks: usize,
    /// How many endpoints it has.
    pub endpoints: usize,
    /// How many of them are attached somewhere.
    pub attached: usize,
    /// How many of them are programmed on this node.
    pub here: usize,
    /// Whether this node's copy of the domain is applied in its datapath.
    pub programmed: bool,
    /// A digest of the domain's records. It is equal on two nodes exactly if their records are.
    pub digest: String,
    /// Problems that keep its ports or objects from working on this node.
    pub conditions: Vec<Condition>,
}

/// The state of a node's eBPF datapath.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatapathStatus {
    /// Kernel release.
    pub kernel: String,
    /// The eBPF programs attached to interfaces.
    pub hooks: Vec<Hook>,
    /// Missing kernel features and the fallbacks in use.
    pub fallbacks: Vec<String>,
    /// Interfaces that carry the tunnels.
    pub underlay: Vec<Underlay>,
    /// The kernel's tunnel devices, which carry the traffic that the eBPF programs do not tunnel themselves.
    pub devices: Vec<Device>,
    /// The result of this host's tunnel self-test.
    pub self_test: SelfTest,
    /// The usage of the conntrack tables and the flow cache.
    pub connections: Connections,
    /// VXLAN packets whose reserved bits were set and ignored, since the datapath started. Up to 10 s old.
    pub vxlan_reserved: u64,
}

/// A tunnel device of the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Device {
    /// Its name.
    pub name: String,
    /// `vxlan` or `geneve`.
    pub encapsulation: String,
    /// Its UDP port.
    pub port: u16,
    /// Why the device is not in use and how to fix that; null if it is in use.
    pub problem: Option<String>,
}

/// The tunnel self-test: whether the tunnel devices decapsulate packets that this host sends to itself, and whether TCP
/// data reaches other hosts intact.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct SelfTest {
    /// Whether each tunnel device was tested, with each tunnel address.
    pub done: bool,
    /// The failures and their remedies.
    pub problems: Vec<String>,
    /// Tunnel addresses of other hosts that received TCP data intact: the latest for each uplink and IP version. Absent
    /// in earlier releases.
    #[serde(default)]
    pub reached: Vec<String>,
}

/// The usage of the conntrack tables and the flow cache. Up to 10 s old.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Connections {
    /// Connections that have seen packets in both directions.
    pub established: usize,
    /// All other connections.
    pub half_open: usize,
    /// Flow cache entries.
    pub flows: usize,
    /// Connections that continued outside the table of established connections because it was full, since the datapath
    /// started.
    pub full: u64,
    /// The configured number of established connections.
    #[serde(default)]
    pub capacity: u32,
    /// The use of the fullest conntrack quota of any domain or endpoint, in percent.
    #[serde(default)]
    pub quota_percent: u8,
}

/// The counters of an audit rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Audit {
    /// The domain.
    pub domain: String,
    /// The SecurityPolicy.
    pub policy: String,
    /// Whether it is an ingress or an egress rule.
    pub direction: Direction,
    /// The rule's index in the policy's list for that direction, from 0.
    pub rule: u16,
    /// Matching packets that opened a connection, since the rules of this direction last changed.
    pub packets: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The direction of a SecurityPolicy rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// Connections that an endpoint accepts.
    Ingress,
    /// Connections that an endpoint opens.
    Egress,
}

/// An eBPF program attached to an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Hook {
    /// The interface.
    pub interface: String,
    /// `from_endpoint`, `to_endpoint`, `from_underlay`, `from_device` or `to_device`.
    pub program: String,
    /// `tcx` or `clsact`.
    pub mechanism: String,
}

/// An interface that carries the tunnels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Underlay {
    /// The interface.
    pub interface: String,
    /// Its MTU in bytes.
    pub mtu: u32,
}

/// A problem with a node that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// Stable name, as `peer-refused`.
    pub name: String,
    /// What happened and what to do.
    pub message: String,
}

/// `GET /v1/peers`: another node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Peer {
    /// The node ID.
    pub id: String,
    /// The node name.
    pub name: String,
    /// Its liveness, as seen by this node.
    pub state: PeerState,
    /// The addresses at which other nodes connect to its daemon, best first.
    pub addresses: Vec<String>,
    /// The smoothed round-trip time in microseconds, from probes if the path is up and otherwise from the connection
    /// between the daemons. Null if neither is available.
    pub rtt_us: Option<u64>,
    /// Whether the path between the tunnel ends is up. It is the encrypted path if all shared domains require that.
    pub path: Path,
    /// Percent of the last 64 probes that were lost, rounded up; null if none were sent.
    pub loss_percent: Option<u8>,
    /// The size in bytes of the largest IP packet that the path carries in both directions; null if unknown.
    pub path_mtu: Option<u16>,
    /// Seconds until its last known certificate expires; 0 if it has expired, null if it cannot be read.
    pub certificate_left_s: Option<u64>,
    /// The state of the encrypted tunnel to it; null unless this node uses encryption.
    #[serde(default)]
    pub encryption: Option<PeerEncryption>,
}

/// A node's liveness, as seen by another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PeerState {
    /// Its heartbeats arrive on time.
    Live,
    /// Its heartbeats stopped recently.
    Suspect,
    /// It is considered down.
    Dead,
}

/// `GET /v1/drops`: one drop counter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Drop {
    /// Stable name of the reason.
    pub reason: String,
    /// The domain, null if unknown.
    pub domain: Option<String>,
    /// The endpoint, null if unknown.
    pub endpoint: Option<String>,
    /// Packets since the datapath was set up.
    pub packets: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A third-party function on this host, as returned by `GET` and `POST /v1/functions`. Deprecated: use a Chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Function {
    /// The domain whose packets it processes.
    pub domain: String,
    /// The function's name.
    pub name: String,
    /// When it runs.
    pub hook: FunctionHook,
    /// How many functions run before it on this hook.
    pub position: u32,
    /// What happens to a packet if the function fails.
    pub fail: FailMode,
    /// How often it failed since it was loaded.
    pub failures: u64,
    /// The first 16 bytes of the SHA-256 of its object file, in hexadecimal.
    pub digest: String,
}

/// When a function runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum FunctionHook {
    /// When a flow's forwarding decision is made
    Flow,
    /// For each packet
    Packet,
}

/// What happens to a packet if a function fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum FailMode {
    /// Skip the function
    Open,
    /// Drop the packet
    Closed,
}

/// `POST /v1/functions`. Deprecated: use a Chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FunctionLoad {
    /// The domain whose packets it processes.
    pub domain: String,
    /// The function's name. An existing function of this name is replaced.
    pub name: String,
    /// When it runs.
    pub hook: FunctionHook,
    /// What happens to a packet if the function fails.
    pub fail: FailMode,
    /// Its object file on this host, as an absolute path.
    #[schema(value_type = String)]
    pub path: PathBuf,
}

/// The answer to `DELETE /v1/functions/{domain}/{name}`. Deprecated: use a Chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionRemoved {
    /// The function's domain.
    pub domain: String,
    /// The function's name.
    pub name: String,
}
