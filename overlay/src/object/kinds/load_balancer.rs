//! LoadBalancer: spreads connections to a virtual IP over endpoints.

use std::net::IpAddr;
use std::time::Duration;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use super::labels::LabelKey;
use super::policy::Selector;
use crate::object::bounded::{Bounded, Ranged};
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::object::{Kind, SpecError};
use crate::types::prefix::Prefix;
use crate::types::quantity;

/// A TCP or UDP port.
pub type PortNumber = Ranged<1, 65_535>;

/// Distributes TCP and UDP connections over backend endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LoadBalancerSpec {
    /// Virtual IPs: unused addresses of a subnet or of a gateway's pool. May be omitted with `extends` or `intercept`.
    #[serde(default)]
    #[schema(value_type = Vec<String>, required = true)]
    pub addresses: Bounded<IpAddr, 8>,
    /// Addresses that belong to others, such as a host's. Only their `ports` are balanced, for the clients behind the
    /// router of `network`.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub intercept: Bounded<IpAddr, 8>,
    /// Another load balancer, to which this one adds its backends. It then has no addresses of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub extends: Option<Label>,
    /// The clients that may connect; all if unset.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub source_ranges: Bounded<Prefix, 256>,
    /// The network of the internal addresses. It is needed only if subnets overlap there, or with `intercept`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub network: Option<Label>,
    /// The ports that the load balancer serves.
    #[schema(value_type = Vec<ServicePort>)]
    pub ports: Bounded<ServicePort, 64>,
    /// The endpoints that receive connections.
    pub backends: Backends,
    /// Session affinity: the fields used to select a backend; none if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// With `clientAddress`: how long after its last new connection a client keeps its backend, even if others join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub affinity_timeout: Option<AffinityTimeout>,
    /// How hosts with a host port serve it. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodeService>,
    /// How backends are checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_check: Option<HealthCheck>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

/// How hosts serve a load balancer's node ports and intercepted addresses. `sameHost` does not apply to those.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NodeService {
    /// Clients from outside reach only the receiving host's backends. With a transparent host port, they keep their addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// A port on which each host answers HTTP requests with 200 if it has a backend, and otherwise with 503.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub health_port: Option<PortNumber>,
}

/// A port of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ServicePort {
    /// The transport protocol; TCP if unset.
    #[serde(default)]
    pub protocol: ServiceProtocol,
    /// The port that clients use.
    #[schema(value_type = u16)]
    pub port: PortNumber,
    /// The backends' port; the same as `port` if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub target_port: Option<PortNumber>,
    /// A port that leads here from every host with a host port in the domain. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub node_port: Option<PortNumber>,
}

/// The backends of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Backends {
    /// Endpoints with these labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<Selector>,
    /// Addresses of endpoints.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub addresses: Bounded<IpAddr, 1024>,
    /// Servers outside the domain, which clients of the internal addresses reach through their router.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub external: Bounded<IpAddr, 1024>,
    /// Each backend's share of new connections, relative to those that `extends` combines it with; 1 if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub weight: Option<Ranged<1, 256>>,
    /// Labels of host ports. Internal clients use the backends on hosts that agree with theirs in the first possible label.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub topology_keys: Bounded<LabelKey, 4>,
    /// Endpoints that get no new connections.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub draining: Bounded<Label, 256>,
    /// With `nodes.local`: addresses that a host uses only while it has no other backend, and that `healthPort` does not count.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub terminating: Bounded<IpAddr, 128>,
    /// Clients of the internal addresses reach only the backends on their own host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub same_host: bool,
}

/// A periodic check of each backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HealthCheck {
    /// The protocol.
    #[serde(rename = "type")]
    pub kind: HealthCheckType,
    /// The port to check; the first target port of the check's protocol if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub port: Option<PortNumber>,
    /// The path of an HTTP check; `/` if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The time between checks; 1s if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub interval: Option<Interval>,
    /// How long to wait for an answer, up to the interval. If unset, it is 80 % of the interval, and at most 5s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub timeout: Option<Interval>,
    /// The successes in a row that make an unhealthy backend healthy; 1 if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub rise: Option<Ranged<1, 100>>,
    /// The failures in a row that make a backend unhealthy; 2 if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub fall: Option<Ranged<1, 100>>,
}

/// A protocol that can be balanced, with its IP protocol number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum ServiceProtocol {
    /// TCP.
    #[default]
    #[serde(alias = "TCP")]
    Tcp = 6,
    /// UDP.
    #[serde(alias = "UDP")]
    Udp = 17,
}

/// The fields used to select a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum Affinity {
    /// The client's address and port.
    None,
    /// The client's address.
    ClientAddress,
}

/// The protocol of a health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum HealthCheckType {
    /// The backend accepts a connection.
    Tcp,
    /// The backend answers a GET with a status from 200 to 399.
    Http,
    /// The backend does not answer a datagram with an ICMP error.
    Udp,
}

/// The time between health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Interval(Duration);

/// How long a client keeps its backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AffinityTimeout(Duration);

impl Definition for LoadBalancerSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "addresses"),
        Field::new(2, "ports"),
        Field::new(3, "backends"),
        Field::new(4, "affinity"),
        Field::new(5, "healthCheck"),
        Field::new(6, "description"),
        Field::new(7, "owner").since(7),
        Field::new(8, "network").since(7),
        Field::new(9, "intercept").since(8),
        Field::new(10, "extends").since(8),
        Field::new(11, "sourceRanges").since(8),
        Field::new(12, "affinityTimeout").since(8),
        Field::new(13, "nodes").since(8),
    ];
    const COLUMNS: &[Column] = &[
        ("ADDRESSES", Cell::ServiceAddresses),
        ("PORTS", Cell::ServicePorts),
        ("HEALTHY", Cell::Healthy),
    ];

    fn references(&self) -> Vec<(Kind, &Label)> {
        let network = self.network.iter().map(|name| (Kind::Network, name));
        network
            .chain(self.extends.iter().map(|name| (Kind::LoadBalancer, name)))
            .collect()
    }
}

impl LoadBalancerSpec {
    /// Its own addresses, then the intercepted ones.
    pub(crate) fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(&*self.intercept).copied()
    }

    /// The ports that it opens on the hosts.
    pub(crate) fn node_ports(&self) -> impl Iterator<Item = (ServiceProtocol, PortNumber)> {
        let health = self
            .nodes
            .as_ref()
            .and_then(|nodes| Some((ServiceProtocol::Tcp, nodes.health_port?)));
        self.ports
            .iter()
            .filter_map(|port| Some((port.protocol, port.node_port?)))
            .chain(health)
    }

    /// Whether its internal addresses may be in this network.
    pub(crate) fn may_use(&self, network: &Label) -> bool {
        self.network.as_ref().is_none_or(|it| it == network)
    }

    /// Whether `sourceRanges` lets this client connect.
    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        self.source_ranges.is_empty() || self.source_ranges.iter().any(|range| range.contains(client))
    }

    /// Its port that clients know by the same protocol and number.
    pub(crate) fn port_like(&self, other: &ServicePort) -> Option<&ServicePort> {
        self.ports
            .iter()
            .find(|own| (own.protocol, own.port) == (other.protocol, other.port))
    }

    /// The port that health checks connect to.
    #[must_use]
    pub fn health_port(&self) -> Option<u16> {
        let protocol = match self.health_check.as_ref()?.kind {
            HealthCheckType::Tcp | HealthCheckType::Http => ServiceProtocol::Tcp,
            HealthCheckType::Udp => ServiceProtocol::Udp,
        };
        let first = || {
            self.ports
                .iter()
                .find(|port| port.protocol == protocol)
                .map(ServicePort::target)
        };
        self.health_check.as_ref()?.port.map(Ranged::get).or_else(first)
    }
}

impl ServicePort {
    /// The backends' port.
    #[must_use]
    pub fn target(&self) -> u16 {
        self.target_port.unwrap_or(self.port).get()
    }
}

impl HealthCheck {
    /// The time between checks.
    #[must_use]
    pub fn period(&self) -> Duration {
        self.interval.map_or(Duration::from_secs(1), |it| it.0)
    }

    /// How long a check waits for its answer.
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        let default = Duration::from_secs(5).min(self.period() * 4 / 5);
        self.timeout.map_or(default, |timeout| timeout.0.min(self.period()))
    }

    /// A key that is set and needs cluster version 8.
    pub(crate) fn version_8_key(&self) -> Option<&'static str> {
        let keys = [
            (self.kind == HealthCheckType::Udp, "healthCheck.type udp"),
            (self.timeout.is_some(), "healthCheck.timeout"),
            (self.rise.is_some(), "healthCheck.rise"),
            (self.fall.is_some(), "healthCheck.fall"),
        ];
        keys.into_iter().find_map(|(is_set, key)| is_set.then_some(key))
    }
}

impl TryFrom<String> for Interval {
    type Error = SpecError;

    fn try_from(text: String) -> Result<Self, SpecError> {
        let allowed = Duration::from_millis(200)..=Duration::from_secs(3600);
        quantity::duration(&text)
            .filter(|it| allowed.contains(it))
            .map(Self)
            .ok_or(SpecError::Interval(text))
    }
}

impl From<Interval> for String {
    fn from(interval: Interval) -> Self {
        humantime::format_duration(interval.0).to_string()
    }
}

impl AffinityTimeout {
    #[must_use]
    pub fn seconds(self) -> u32 {
        self.0.as_secs() as u32
    }
}

impl TryFrom<String> for AffinityTimeout {
    type Error = SpecError;

    fn try_from(text: String) -> Result<Self, SpecError> {
        let allowed = Duration::from_secs(1)..=Duration::from_secs(86_400);
        quantity::duration(&text)
            .filter(|duration| allowed.contains(duration))
            .map(Self)
            .ok_or(SpecError::AffinityTimeout(text))
    }
}

impl From<AffinityTimeout> for String {
    fn from(timeout: AffinityTimeout) -> Self {
        humantime::format_duration(timeout.0).to_string()
    }
}
