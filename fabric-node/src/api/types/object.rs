//! Objects, and what is done with them: applied, deleted, attached.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::PeerState;
use super::chain::StepStatus;
use super::edge::{BackendStatus, EndpointPorts, GatewayNode};
use super::observe::Flows;
use super::version::Version;

/// An object with what is known of it. Without `status` it is a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StoredObject)]
pub struct Object {
    /// One of the kinds that `GET /v1/kinds` lists.
    pub kind: String,
    /// The domain it belongs to.
    pub domain: String,
    /// Its name.
    pub name: String,
    /// What was written last; also its `ETag`. A manifest that has it changes the object only if it is still so.
    pub version: Version,
    /// What it says.
    #[schema(value_type = BTreeMap<String, serde_json::Value>)]
    pub spec: serde_json::Value,
    /// What is known of it.
    pub status: ObjectStatus,
}

/// What is known of an object.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct ObjectStatus {
    /// When its shown version was written (RFC 3339).
    pub stamp: String,
    /// Who asked for it, as `user@node`.
    pub author: String,
    /// Versions that were written at the same time and disagree; 1 unless there is a conflict.
    pub versions: usize,
    /// Why it is not fully applied.
    pub conditions: Vec<Condition>,
    /// An endpoint's addresses: fixed, computed and claimed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Where an endpoint is attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachment: Option<Attachment>,
    /// A network's effective VNI; none where a condition says why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vni: Option<u32>,
    /// A network's effective MTU, in bytes: the interfaces of its workloads have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// A network's IPv4 subnets that have no free address; only in the answer about one object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub full_subnets: Vec<String>,
    /// Which hosts have it programmed; only in the answer about one object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub programmed: Option<Programmed>,
    /// A gateway's active node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<String>,
    /// A gateway's nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<GatewayNode>,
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
}

/// Why an object is not fully applied.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Condition {
    /// Stable, as `VniConflict`.
    pub reason: String,
    /// What is wrong and what to do.
    pub message: String,
}

/// Where an endpoint is attached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Attachment {
    /// Id of the node.
    pub node: String,
    /// Name of the node.
    pub name: String,
    /// How that node looks from here; `live` for itself.
    pub state: PeerState,
    /// How often the endpoint was attached.
    pub counter: u64,
    /// `interface tap0` or `netns /run/netns/web (eth0)`.
    pub binding: String,
}

/// Which hosts have applied something, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Programmed {
    /// They have.
    pub hosts: Vec<String>,
    /// They were reached and have not yet.
    pub pending: Vec<String>,
    /// They could not be reached.
    pub unreachable: Vec<String>,
}

/// `POST /v1/apply`: manifests as texts, objects, or both.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Apply {
    /// YAML or JSON texts with any number of documents each.
    pub manifests: Vec<Manifest>,
    /// Objects: `{kind, domain, name, spec}`, and `version` if it must be that.
    #[schema(schema_with = super::kinds::manifests_schema)]
    pub objects: Vec<serde_json::Value>,
    /// Return when all reachable hosts have programmed it, after 30 s at most.
    pub wait: bool,
    /// Validate and report what would change, without writing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Delete the other objects of the domains concerned, except Functions and the endpoints of containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prune: bool,
    /// A random number under which `/v1/progress/{id}` reports on this request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = Int64, maximum = 4294967295.0)]
    pub progress_id: Option<u32>,
}

/// How far an apply is. Both numbers are 0 while it is being validated, and after it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Progress {
    /// Objects written.
    pub written: usize,
    /// Objects to write.
    pub total: usize,
}

/// A text with objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Where it came from, for messages.
    pub source: String,
    /// YAML or JSON.
    pub text: String,
}

/// What `apply` did.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// Every object, in the order of the manifests.
    pub objects: Vec<AppliedObject>,
    /// What did not go as it should.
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
}

/// How many other nodes have a change on their disks. Fewer than wanted: the others get it when they can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replicated {
    /// So many were asked for.
    pub wanted: usize,
    /// So many said in time that they have it.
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
    /// What was done.
    pub action: Action,
    /// Its version behind that; null if that cannot be told.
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
    /// It was not there.
    Created,
    /// It was there and said something else.
    Configured,
    /// It was there as it is.
    Unchanged,
}

/// What `delete` removed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// Every object that is gone, as `Kind domain/name`, in the order of removal.
    pub deleted: Vec<String>,
    /// Which of them workloads were attached to.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// With `replicas`: how many other nodes have that on their disks.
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
    /// Ask the hosts which of them have applied it; true unless given.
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
    /// Answer when so many other nodes have it on their disks, too, or after 20 s; `replicated` tells.
    pub replicas: usize,
}

/// `DELETE …?cascade=true`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct DeleteQuery {
    /// Delete what depends on it as well.
    pub cascade: bool,
    /// Report what would be deleted, without deleting anything.
    pub dry_run: bool,
    /// With `dry_run`: also list the open connections that would be cut.
    pub connections: bool,
    /// Answer when so many other nodes have that on their disks, too, or after 20 s; `replicated` tells.
    pub replicas: usize,
}

/// `DELETE /v1/nodes/{node}?disown=true`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct RemoveQuery {
    /// All objects that it ever wrote are discarded as well: for a compromised node.
    pub disown: bool,
}

/// `POST /v1/endpoints/{domain}/{name}/attach`: exactly one of `netns` and `interface`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Attach {
    /// A network namespace, by name (under /run/netns) or absolute path.
    pub netns: Option<String>,
    /// Name of the interface made inside the namespace; eth0 unless given.
    pub ifname: Option<String>,
    /// An interface of the host that exists.
    pub interface: Option<String>,
    /// Prepare the interface for a live migration: the endpoint moves here with its first frame.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// What `attach` made.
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
    /// What is not as it should be yet, as hosts that did not confirm in time.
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
    /// The gateways lead to their router's prefixes only.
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

/// What `detach` did.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Detached {
    /// The domain.
    pub domain: String,
    /// The endpoint.
    pub endpoint: String,
    /// Whether it was attached here before.
    pub was_attached: bool,
}
