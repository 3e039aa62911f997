//! The JSON types of traces, flows, captures and the path matrix.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

pub use overlay::model::trace::Stage;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::changes::Written;
use super::version::Version;
use super::{Direction, Peer};

/// Which hosts are missing from a result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Coverage {
    /// Whether a host did not answer.
    pub partial: bool,
    /// The names of those hosts.
    pub unreachable: BTreeSet<String>,
}

/// One end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct FlowEnd {
    /// Its address.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// Its port or echo identifier; 0 if it has none.
    pub port: u16,
    /// The endpoint or load balancer that has the address.
    pub name: Option<String>,
    /// The names under which the initiator has looked up the address, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<String>,
}

impl fmt::Display for FlowEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            0 => self.address.fmt(f),
            port => SocketAddr::new(self.address, port).fmt(f),
        }?;
        self.name
            .iter()
            .chain(self.dns_names.first())
            .try_for_each(|name| write!(f, " ({name})"))
    }
}

/// The policy's decision for one direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DecidingRule {
    /// Egress of the source, or ingress of the destination.
    pub direction: Direction,
    /// Whether it allows the connection.
    pub allows: bool,
    /// Whether the rule's action is `reject`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rejects: bool,
    /// The SecurityPolicy; null if the domain's default policy decides.
    pub policy: Option<String>,
    /// The position in the policy's list for that direction, from 0.
    pub index: Option<u16>,
}

/// A write in a domain's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectChange {
    /// The object's kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// What happened to it.
    pub action: Written,
    /// The version, as `history` shows it.
    pub version: Version,
    /// The author, as `user@node`.
    pub author: String,
    /// The time (RFC 3339).
    pub stamp: String,
}

/// `GET /v1/domains/{domain}/trace?…`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct TraceQuery {
    /// The name of an endpoint, or an address.
    pub source: String,
    /// The name of an endpoint or load balancer, or an address.
    pub destination: String,
    /// `tcp/PORT`, `udp/PORT`, `sctp/PORT`, `icmp` or a protocol number.
    pub protocol: String,
    /// Use IPv6 although both ends have IPv4 addresses.
    #[serde(default)]
    pub ipv6: bool,
    /// Report real packets instead of computing the path.
    #[serde(default)]
    pub live: bool,
    /// How long a live trace waits for a packet; 10 by default.
    #[param(minimum = 1, maximum = 45)]
    pub timeout_s: Option<u64>,
}

/// The path of a connection's packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trace {
    /// As `tcp`.
    pub protocol: String,
    /// The initiator.
    pub source: FlowEnd,
    /// The responder.
    pub destination: FlowEnd,
    /// Whether real packets were observed.
    pub live: bool,
    /// Whether there is a path, and no path ends in a drop.
    pub allowed: bool,
    /// One for each backend or next hop. In a live trace, one for each observed connection.
    pub paths: Vec<TracePath>,
    /// What else may affect the connection.
    pub warnings: Vec<String>,
    /// Hosts on the paths that did not answer.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// One path of a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TracePath {
    /// In the order of processing. The last one has the stage `verdict`.
    pub steps: Vec<TraceStep>,
    /// The drop reason, `lost` if the next host never saw the packets, or `unobserved` if it was not watching. Null if
    /// they arrive.
    pub reason: Option<String>,
    /// The latest change that reversed the policy's verdict, such as a deleted rule or a changed label.
    pub since: Option<ObjectChange>,
}

/// A step on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TraceStep {
    /// The host; null if none is involved.
    pub host: Option<String>,
    /// The kind of step.
    pub stage: Stage,
    /// The object that acts, as `Router/core`.
    pub object: Option<String>,
    /// What happens.
    pub message: String,
    /// The rule of a policy step.
    pub rule: Option<DecidingRule>,
    /// The change that made the rule, or that last wrote an object that drops the packet.
    pub change: Option<ObjectChange>,
}

/// `GET /v1/domains/{domain}/flows?…`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct FlowsQuery {
    /// List recent drops instead of connections.
    #[serde(default)]
    pub dropped: bool,
    /// Either end: the name of an endpoint or load balancer, an address or a prefix.
    pub endpoint: Option<String>,
    /// The initiator, in the same forms.
    pub from: Option<String>,
    /// The responder, in the same forms.
    pub to: Option<String>,
    /// `tcp`, `udp`, `sctp`, `icmp` or a number.
    pub protocol: Option<String>,
    /// The port of either end.
    #[param(maximum = 65535)]
    pub port: Option<u16>,
    /// Ask only this node.
    pub host: Option<String>,
    /// The maximum number of entries; 1,000 by default.
    #[param(minimum = 1, maximum = 4000)]
    pub limit: Option<usize>,
}

/// Connections or drops across hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Flows {
    /// The most recently active first.
    pub flows: Vec<Flow>,
    /// Whether the limit left some out.
    pub more: bool,
    /// Hosts that did not answer.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// A connection, or the dropped packets of one tuple.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Flow {
    /// The time of its last packet (RFC 3339).
    pub last_seen: String,
    /// Its domain.
    pub domain: String,
    /// The hosts that track or dropped it.
    pub hosts: Vec<String>,
    /// As `tcp`.
    pub protocol: String,
    /// The initiator, before SNAT. For a drop, the packet's source.
    pub source: FlowEnd,
    /// The responder, after DNAT. For a drop, the packet's destination.
    pub destination: FlowEnd,
    /// The source after SNAT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub translated_source: Option<FlowEnd>,
    /// The load balancer or floating IP that the initiator connected to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original_destination: Option<FlowEnd>,
    /// `opening`, `established`, `closing`, `closed`, `reset`, `unreplied`, `echo`, `denied` or `dropped`.
    pub state: String,
    /// Why it is, or would be, dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// From the source; null if not counted.
    pub sent: Option<Traffic>,
    /// To the source; null if not counted.
    pub received: Option<Traffic>,
    /// The egress and ingress rules that decide it.
    pub rules: Vec<DecidingRule>,
    /// The step of a chain that dropped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<DecidingStep>,
}

/// The step of a chain that dropped packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DecidingStep {
    /// The Chain.
    pub chain: String,
    /// The position in its steps, from 0.
    pub index: usize,
    /// The function's name, or `appliance`.
    pub name: String,
    /// The DNS or TLS server name that the function blocked, if it reported one.
    pub blocked_name: Option<String>,
}

/// The counters of one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// Packets. A GSO packet counts once.
    pub packets: u64,
    /// Bytes of the Ethernet frames. Only drops include tunnel headers.
    pub bytes: u64,
}

/// `POST /v1/domains/{domain}/capture`. The capture ends at the first limit that it reaches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CaptureRequest {
    /// The endpoint's name.
    #[schema(pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
    pub endpoint: String,
    /// Seconds; 30 by default.
    #[schema(minimum = 1, maximum = 300)]
    pub duration_s: Option<u64>,
    /// The size of the file; 100 MiB by default.
    #[schema(minimum = 1024, maximum = 1_073_741_824)]
    pub max_bytes: Option<u64>,
    /// Packets.
    #[schema(minimum = 1, maximum = 1_000_000_000)]
    pub count: Option<u64>,
    /// Bytes kept of each packet.
    #[schema(minimum = 14, maximum = 262_144)]
    pub snaplen: Option<u32>,
    /// Selects the packets: a classic BPF program, as `tcpdump -ddd -y EN10MB EXPRESSION` prints it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
}

/// `GET /v1/paths`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PathMatrix {
    /// The nodes that answered, by name.
    pub nodes: Vec<NodePaths>,
    /// The nodes that did not answer.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// A row of the path matrix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodePaths {
    /// The node.
    pub name: String,
    /// The other nodes as it sees them.
    pub peers: Vec<Peer>,
}
