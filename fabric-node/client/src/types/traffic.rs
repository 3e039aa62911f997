//! The JSON types of the traffic history and of policy proposals.

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use overlay::traffic::Evidence;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use super::Direction;
use super::observe::DecidingRule;

/// Selects a period of the traffic history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct PeriodQuery {
    /// An age such as `7d`, or a time (RFC 3339), rounded down to the hour. By default, the domain's `trafficHistory`.
    pub since: Option<String>,
}

/// `GET /v1/domains/{domain}/proposal?…`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct ProposalQuery {
    /// The label by which endpoints are grouped, or several separated by commas.
    pub by: String,
    /// An age such as `7d`, or a time (RFC 3339), rounded down to the hour. By default, the domain's `trafficHistory`.
    pub since: Option<String>,
    /// Also allow unanswered and midstream connections, instead of listing them for review.
    #[serde(default)]
    pub include_unconfirmed: bool,
    /// Write Kubernetes NetworkPolicies.
    #[serde(default)]
    pub kubernetes: bool,
    /// With `kubernetes`: only for the pods of this namespace.
    pub namespace: Option<String>,
}

/// Recorded connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PastTraffic {
    /// Up to 4,000, the latest first. Those that differ only in an outside address are left out first.
    pub connections: Vec<PastConnection>,
    /// Their number without that limit.
    pub total: usize,
    /// What the history lacks.
    pub gaps: Vec<HistoryGap>,
}

/// All connections from one client to one port of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PastConnection {
    /// Its domain.
    pub domain: String,
    /// The client, before SNAT.
    pub source: PastEnd,
    /// The server, after DNAT.
    pub destination: PastEnd,
    /// As `tcp`.
    pub protocol: String,
    /// The server's port, or the ICMP type; 0 for other protocols.
    pub port: u16,
    /// Whether the server is known to offer this service.
    pub evidence: Evidence,
    /// When it was first recorded (RFC 3339).
    pub first_seen: String,
    /// When it was last recorded (RFC 3339), which happens once an hour.
    pub last_seen: String,
    /// The rules that would decide it now, or in a dry run after the change.
    pub rules: Vec<DecidingRule>,
}

/// A client or a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PastEnd {
    /// Its address.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The endpoint that had the address. It may be deleted by now.
    pub name: Option<String>,
    /// Its current labels, or the recorded ones if it is deleted.
    pub labels: BTreeMap<String, String>,
    /// The name under which the client had looked it up.
    pub dns_name: Option<String>,
}

/// A period for which some hosts' records are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryGap {
    /// The hosts' names.
    pub hosts: Vec<String>,
    /// Its start (RFC 3339).
    pub from: String,
    /// Its end (RFC 3339).
    pub to: String,
    /// Why they are missing.
    pub reason: GapReason,
}

/// Why records are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum GapReason {
    /// The host did not answer.
    Unreachable,
    /// The history was off, or the daemon was not running.
    NotRecorded,
    /// Some records exceeded a limit.
    Overflow,
}

/// Policies that allow the recorded traffic and nothing else. They are never applied automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Proposal {
    /// The Domain with default deny and its SecurityPolicies, or NetworkPolicies.
    pub manifests: Vec<Value>,
    /// The same as YAML.
    pub yaml: String,
    /// The number of records that they allow.
    pub records: usize,
    /// The unconfirmed connections for which they have no rule, and the gaps of the history.
    pub review: PastTraffic,
    /// What to check before applying them.
    pub warnings: Vec<String>,
}

/// The allow rules that decide no recorded connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnusedRules {
    /// By policy and position.
    pub rules: Vec<UnusedRule>,
    /// What the history lacks.
    pub gaps: Vec<HistoryGap>,
}

/// One such rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnusedRule {
    /// The SecurityPolicy.
    pub policy: String,
    /// The list that has the rule.
    pub direction: Direction,
    /// The position in that list, from 0.
    pub index: u16,
    /// The rule, as in a manifest.
    pub rule: Value,
}
