//! The JSON types for objects, and for applying, deleting and attaching them.

use std::net::IpAddr;

use overlay::forwarding::ConditionReason;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::PeerState;
use super::chain::StepStatus;
use super::edge::{BackendStatus, EndpointPorts, GatewayNode};
use super::observe::Flows;
use super::routing::{BgpNodeStatus, EvpnStatus};
use super::traffic::PastTraffic;
use super::version::Version;

/// A stored object with its status. Without `status` it is a valid manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StoredObject)]
pub struct Object {
    /// One of the kinds that `GET /v1/kinds` lists.
    pub kind: String,
    /// The domain it belongs to.
    pub domain: String,
    /// Its name.
    pub name: String,
    /// The current version, also sent as the `ETag`. A manifest that includes it changes only this version.
    pub version: Version,
    /// The desired state.
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    pub spec: serde_json::Value,
    /// The observed state.
    pub status: ObjectStatus,
}

/// The observed state of an object.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct ObjectStatus {
    /// When its current version was written (RFC 3339).
    pub stamp: String,
    /// The author of that version, as `user@node`.
    pub author: String,
    /// The number of concurrent versions that differ; 1 unless there is a conflict.
    pub versions: usize,
    /// Why it is not fully applied.
    pub conditions: Vec<Condition>,
    /// An endpoint's addresses: fixed, computed and claimed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Where an endpoint is attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachment: Option<Attachment>,
    /// When that host attached it (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached_at: Option<String>,
    /// The live nodes that have a standby port ready for an endpoint's migration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standby: Vec<String>,
    /// A network's effective VNI. If it has none, a condition gives the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vni: Option<u32>,
    /// A network's effective MTU in bytes, as set on its workloads' interfaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// A network's IPv4 subnets that have no free address. Returned only when a single object is requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub full_subnets: Vec<String>,
    /// Which hosts have applied the object. Returned only when a single object is requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub programmed: Option<Programmed>,
    /// A gateway's active node. With `bgp` there may be several, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<String>,
    /// A gateway's nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<GatewayNode>,
    /// The routes of a gateway's nodes, if it has `bgp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bgp: Vec<BgpNodeStatus>,
    /// A network's hosts and external machines, if it has `evpn`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evpn: Option<EvpnStatus>,
    /// A gateway's SNAT ports in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports_used: Option<usize>,
    /// A gateway's SNAT ports by endpoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<EndpointPorts>,
    /// A load balancer's backends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<BackendStatus>,
    /// A chain's steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepStatus>,
    /// A domain's use of each limit in its quota. Returned only when a single object is requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quota: Vec<QuotaUsage>,
}

impl ObjectStatus {
    /// Whether a node carries the gateway's traffic.
    pub fn is_active(&self, node: &str) -> bool {
        self.active.iter().flat_map(|it| it.split(',')).any(|it| it == node)
    }
}

/// The use of one limit of a domain's quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuotaUsage {
    /// The key in `spec.quota`.
    pub resource: String,
    /// The current use; of `connections`, on the host that has the most.
    pub used: u64,
    /// The limit.
    pub limit: u32,
}

/// Why an object is not fully applied.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Condition {
    /// A stable identifier, such as `VniConflict`.
    pub reason: String,
    /// What is wrong and what to do.
    pub message: String,
}

impl Condition {
    pub fn new(reason: ConditionReason, message: impl Into<String>) -> Self {
        Self {
            reason: reason.name().to_owned(),
            message: message.into(),
        }
    }
}

/// Where an endpoint is attached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Attachment {
    /// The node ID.
    pub node: String,
    /// Name of the node.
    pub name: String,
    /// The node's liveness, as seen by the responding node; `live` if they are the same.
    pub state: PeerState,
    /// How often the endpoint was attached.
    pub counter: u64,
    /// `interface tap0` or `netns /run/netns/web (eth0)`.
    pub binding: String,
}

/// Which hosts have applied something, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Programmed {
    /// Hosts that have applied it.
    pub hosts: Vec<String>,
    /// Reachable hosts that have not yet applied it.
    pub pending: Vec<String>,
    /// Hosts that could not be reached.
    pub unreachable: Vec<String>,
}

/// `POST /v1/apply`: manifests as texts, objects, or both.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Apply {
    /// YAML or JSON texts with any number of documents each.
    pub manifests: Vec<Manifest>,
    /// Objects as `{kind, domain, name, spec}`, optionally with the expected `version`.
    #[schema(schema_with = super::kinds::manifests_schema)]
    pub objects: Vec<serde_json::Value>,
    /// Return when all reachable hosts have programmed it, after 30 s at most.
    pub wait: bool,
    /// Validate and report what would change, without writing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// With `dry_run`: also test the change on the traffic history since this age, such as `7d`, or time (RFC 3339).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// Delete the other objects of the domains concerned, except those of other owners, Functions and the endpoints of
    /// containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prune: bool,
    /// Make this the owner of the objects that have none, and refuse to change those of another owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
    pub owner: Option<String>,
    /// A random number under which `/v1/progress/{id}` reports on this request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = Int64, maximum = 4294967295.0)]
    pub progress_id: Option<u32>,
}

/// The progress of an apply. Both numbers are 0 during validation and after the apply has finished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Progress {
    /// Objects written.
    pub written: usize,
    /// Objects to write.
    pub total: usize,
}

/// The text of a manifest file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The file name or other origin, for error messages.
    pub source: String,
    /// YAML or JSON.
    pub text: String,
}

/// The result of an apply.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// Every object, in the order of the manifests.
    pub objects: Vec<AppliedObject>,
    /// Problems that did not prevent the apply.
    pub warnings: Vec<String>,
    /// With `wait`: which hosts have applied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub programmed: Option<Programmed>,
    /// With `replicas`: how many other nodes have it on their disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicated: Option<Replicated>,
    /// With `prune`: the deleted objects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pruned: Vec<String>,
    /// In a dry run: the open connections that the change would cut. Absent if all hosts answered and there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Flows>,
    /// With `since`: the recorded connections that are allowed now, and would be denied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied: Option<PastTraffic>,
}

/// How many other nodes have a change on disk. The remaining nodes receive it when they become reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replicated {
    /// The number of replicas requested.
    pub wanted: usize,
    /// The number of nodes that confirmed before the timeout.
    pub have: usize,
}

/// What `apply` did to an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppliedObject {
    /// Its kind.
    pub kind: String,
    /// Its domain.
    pub domain: String,
    /// Its name.
    pub name: String,
    /// The effect on the object.
    pub action: Action,
    /// Its version after the apply; null if unknown.
    pub version: Option<Version>,
    /// In a dry run: the current spec, if the object exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<serde_json::Value>,
    /// In a dry run: the spec that would be stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<serde_json::Value>,
}

/// What `apply` does to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// The object did not exist and was created.
    Created,
    /// The object existed and was modified.
    Configured,
    /// The object already had this content.
    Unchanged,
}

/// The result of a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// The deleted objects, as `Kind domain/name`, in the order of deletion.
    pub deleted: Vec<String>,
    /// Warnings about deleted endpoints that had workloads attached.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// With `replicas`: how many other nodes have the deletion on disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicated: Option<Replicated>,
    /// With `dry_run` and `connections`: the open connections that the deletion would cut.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Flows>,
}

/// `GET …?programmed=false`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct DescribeQuery {
    /// Query which hosts have applied the object; true by default.
    pub programmed: bool,
}

impl Default for DescribeQuery {
    fn default() -> Self {
        Self { programmed: true }
    }
}

/// `POST /v1/apply?replicas=1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct ApplyQuery {
    /// Wait up to 20 s until this many other nodes have the change on disk. `replicated` reports the result.
    pub replicas: usize,
}

/// `DELETE …?cascade=true`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct DeleteQuery {
    /// Also delete the objects that depend on it.
    pub cascade: bool,
    /// Report what would be deleted, without deleting anything.
    pub dry_run: bool,
    /// With `dry_run`: also list the open connections that would be cut.
    pub connections: bool,
    /// Wait up to 20 s until this many other nodes have the deletion on disk. `replicated` reports the result.
    pub replicas: usize,
}

/// `DELETE /v1/nodes/{node}?disown=true`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct RemoveQuery {
    /// Also discard every write that the node ever made. Use this for a compromised node.
    pub disown: bool,
}

/// `POST /v1/endpoints/{domain}/{name}/attach`: exactly one of `netns`, `interface` and `host`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Attach {
    /// A network namespace, by name (under /run/netns) or absolute path.
    pub netns: Option<String>,
    /// The name of the interface to create inside the namespace; eth0 by default.
    pub ifname: Option<String>,
    /// An existing interface of the host.
    pub interface: Option<String>,
    /// Give the host itself an interface in the domain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host: bool,
    /// Prepare the interface for a live migration: the endpoint moves here with its first frame.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// The result of attaching an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Attached {
    /// The domain.
    pub domain: String,
    /// The endpoint.
    pub endpoint: String,
    /// Name of the node.
    pub node: String,
    /// The host side of its interface.
    pub interface: String,
    /// Its MAC address.
    pub mac: String,
    /// Its addresses with prefix lengths.
    pub addresses: Vec<String>,
    /// Steps that are still incomplete, such as hosts that did not confirm in time.
    pub warnings: Vec<String>,
    /// The MTU of its network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Its router's addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub gateways: Vec<IpAddr>,
    /// The DNS servers that it should use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub resolvers: Vec<IpAddr>,
    /// Whether to route only the router's prefixes through `gateways`, instead of adding a default route.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_default_route: bool,
    /// The port waits for the endpoint to move here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// `POST /v1/endpoints/{domain}/{name}/release`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Release {
    /// Detach only if the endpoint is bound to this interface.
    pub interface: Option<String>,
}

/// The result of detaching an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Detached {
    /// The domain.
    pub domain: String,
    /// The endpoint.
    pub endpoint: String,
    /// Whether it was attached here before.
    pub was_attached: bool,
}
