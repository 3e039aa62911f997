//! Why an object may not be written.

use std::fmt;
use std::net::IpAddr;

use membership::id::Label;
use membership::record::BATCH_RECORDS_MAX;

use super::BODY_MAX;
use super::chains::ChainFault;
use super::edge_fault::EdgeFault;
use crate::forwarding::{GROUPS_MAX, RULES_MAX};
use crate::object::Kind;
use crate::object::kinds::endpoint::Source;
use crate::types::name::{Mac, Vni};
use crate::types::prefix::Prefix;
use crate::types::subnet::{Subnet, Unusable};

/// How many names a message lists.
const NAMED_MAX: usize = 10;

/// One rule that an object breaks. Shown as `FIELD: why`; who knows where the object was written puts that before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Which of the objects given, from 0.
    pub index: usize,
    /// The field, as `spec.subnets[0]`; empty for the object as a whole.
    pub path: String,
    /// The rule.
    pub rule: Rule,
}

impl Refusal {
    pub(super) fn new(index: usize, path: impl Into<String>, rule: Rule) -> Self {
        Self {
            index,
            path: path.into(),
            rule,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, rule, .. } = self;
        if path.is_empty() {
            write!(f, "{rule}")
        } else {
            write!(f, "{path}: {rule}")
        }
    }
}

impl std::error::Error for Refusal {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.rule)
    }
}

/// The rules between objects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rule {
    /// Two documents of one apply.
    #[error("this object is defined twice in the same apply")]
    Repeated,
    /// More than one batch of records holds.
    #[error(
        "this changes {written} objects; the limit for an atomic change is {BATCH_RECORDS_MAX} per domain: split it"
    )]
    TooMany {
        /// How many would.
        written: usize,
    },
    /// A Domain in another domain than its own.
    #[error("a Domain is its own domain: leave the field out or write {0}")]
    DomainOfDomain(Label),
    /// No Domain, neither stored nor given.
    #[error("there is no domain {0}; create it first")]
    NoDomain(Label),
    /// No Network, neither stored nor given.
    #[error("there is no network {0} in this domain; create it first, or in the same apply")]
    NoNetwork(Label),
    /// Subnets of two networks of a domain.
    #[error("{mine} overlaps {theirs} of network {network}")]
    SubnetOverlap {
        /// The one refused.
        mine: Subnet,
        /// The one it overlaps.
        theirs: Subnet,
        /// Whose that is.
        network: Label,
    },
    /// A network would leave addresses of its endpoints behind.
    #[error("no subnet is left for addresses in use: {}; change or delete these endpoints first", listed(.0.iter().map(|(e, a)| format!("{a} of endpoint {e}"))))]
    AddressesInUse(Vec<(Label, IpAddr)>),
    /// Another network has it.
    #[error("{vni} belongs to network {domain}/{network}; leave the field out and a free one is chosen")]
    VniTaken {
        /// The number.
        vni: Vni,
        /// The other network's domain.
        domain: Label,
        /// The other network.
        network: Label,
    },
    /// Every VNI is used.
    #[error("all VNIs are in use")]
    NoVniLeft,
    /// An endpoint stays in its network.
    #[error("an endpoint stays in its network ({0}); delete it and create it again in the other one")]
    NetworkFixed(Label),
    /// Another endpoint of the network has it.
    #[error("{mac} is already assigned to endpoint {endpoint}")]
    MacTaken {
        /// The address.
        mac: Mac,
        /// Who has it.
        endpoint: Label,
    },
    /// No MAC could be computed that is free.
    #[error("no free MAC address was found; give one")]
    NoMacLeft,
    /// In no subnet of the network.
    #[error("{address} is in no subnet of network {network} ({})", listed(subnets.iter().map(ToString::to_string)))]
    AddressOutside {
        /// The address.
        address: IpAddr,
        /// The endpoint's network.
        network: Label,
        /// Its subnets.
        subnets: Vec<Subnet>,
    },
    /// In a subnet, but not for workloads.
    #[error("{address} {why} ({subnet})")]
    AddressUnusable {
        /// The address.
        address: IpAddr,
        /// The subnet it is in.
        subnet: Subnet,
        /// What it is there.
        why: Unusable,
    },
    /// Another endpoint has it.
    #[error("{address} is already assigned to endpoint {endpoint}")]
    AddressTaken {
        /// The address.
        address: IpAddr,
        /// Who has it.
        endpoint: Label,
    },
    /// No address could be computed that is free.
    #[error("no free address was found in {0}; give one")]
    NoAddressLeft(Subnet),
    /// With the computed ones there are more than an object holds.
    #[error("with one address per subnet, it would have more than {0} addresses; list fewer")]
    TooManyAddresses(usize),
    /// More than a record holds.
    #[error("its {0} bytes exceed the limit of {BODY_MAX} per object; split it into several objects")]
    TooLarge(usize),
    /// It is the network's gateway.
    #[error("{mac} belongs to router {router}")]
    MacOfRouter {
        /// The address.
        mac: Mac,
        /// The router of the endpoint's network.
        router: Label,
    },
    /// A router's computed address.
    #[error(
        "the MAC address derived from it, {mac}, is already assigned to endpoint {endpoint}; choose another name, or change that endpoint"
    )]
    RouterMacTaken {
        /// The address.
        mac: Mac,
        /// Who has it, in one of its networks.
        endpoint: Label,
    },
    /// A DNS forwarder has a tenant's address.
    #[error(
        "{0} is inside this domain, but hosts query forwarders from their own network; offer it in spec.dhcp.dnsServers instead"
    )]
    ForwarderInside(IpAddr),
    /// RFC 1034 section 3.6.2.
    #[error("{0} is a CNAME, so it cannot have another record")]
    AliasNotAlone(String),
    /// Another endpoint may send from it.
    #[error(
        "{prefix} is allowed to endpoint {endpoint}; sharing it needs cluster version 4 (see `fabricctl cluster upgrade`)"
    )]
    SourceTaken {
        /// What it is.
        prefix: Source,
        /// Whose it is.
        endpoint: Label,
    },
    /// The gateway's address is in it.
    #[error("{prefix} holds {gateway}, which is reserved for the gateway of {subnet}")]
    SourceOfGateway {
        /// What it is.
        prefix: Source,
        /// The address.
        gateway: IpAddr,
        /// Its subnet.
        subnet: Subnet,
    },
    /// A network has one router.
    #[error("network {network} is joined by router {router}; a network has one router")]
    NetworkJoined {
        /// The network.
        network: Label,
        /// Its router.
        router: Label,
    },
    /// A route that is there without being written.
    #[error("{prefix} is a subnet of network {network}, which the router joins: that route already exists")]
    RouteConnected {
        /// The destination.
        prefix: Prefix,
        /// Whose subnet it is.
        network: Label,
    },
    /// The router cannot reach it.
    #[error("{hop}, a next hop to {prefix}, is in no subnet of the router's networks")]
    HopOutside {
        /// The next hop.
        hop: IpAddr,
        /// The destination.
        prefix: Prefix,
    },
    /// A network would leave a router behind.
    #[error("router {router} would become invalid: {why}; change that in the same apply")]
    BreaksRouter {
        /// The router.
        router: Label,
        /// What would be wrong with it.
        why: String,
    },
    /// More than hosts hold.
    #[error(
        "the domain's policies would have {rules} rules with {groups} different selectors; the limits are {RULES_MAX} and {GROUPS_MAX} (a rule counts once for each CIDR and each port range)"
    )]
    TooManyRules {
        /// Rules of both directions.
        rules: usize,
        /// Different selectors.
        groups: usize,
    },
    /// A gateway, floating IP or load balancer is invalid.
    #[error(transparent)]
    Edge(EdgeFault),
    /// The change would make one invalid.
    #[error("this change conflicts with {0} {1}: {2}")]
    BreaksEdge(Kind, Label, EdgeFault),
    /// A function or chain is invalid.
    #[error(transparent)]
    Chain(ChainFault),
}

/// Names in a message, not too many of them.
pub(super) fn listed(names: impl ExactSizeIterator<Item = String>) -> String {
    let count = names.len();
    let mut shown: Vec<String> = names.take(NAMED_MAX).collect();
    if count > NAMED_MAX {
        shown.push(format!("{} more", count - NAMED_MAX));
    }
    shown.join(", ")
}
