//! The reasons for which admission refuses an object.

use std::fmt;
use std::net::IpAddr;

use membership::id::Label;
use membership::record::BATCH_RECORDS_MAX;

use super::address_sets::{PREFIXES_MAX, SETS_MAX};
use super::chains::ChainFault;
use super::edge_fault::EdgeFault;
use crate::admission::BODY_MAX;
use crate::compile::ruleset::Size;
use crate::forwarding::{GROUPS_MAX, RULES_MAX};
use crate::object::Kind;
use crate::object::kinds::endpoint::Source;
use crate::types::name::{Mac, Vni};
use crate::types::prefix::Prefix;
use crate::types::range::AddressRange;
use crate::types::subnet::{Subnet, Unusable};

/// Maximum number of names listed in a message.
const NAMED_MAX: usize = 10;

/// A rule that an object violates, displayed as `FIELD: reason`. The caller prepends the source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The object's index in the input.
    pub index: usize,
    /// The field path, such as `spec.subnets[0]`; empty for the whole object.
    pub path: String,
    pub rule: Rule,
}

impl Refusal {
    pub(crate) fn new(index: usize, path: impl Into<String>, rule: Rule) -> Self {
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

/// A violation of a rule between objects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rule {
    /// The apply contains the same object twice.
    #[error("this object is defined twice in the same apply")]
    Repeated,
    /// The change does not fit in one batch.
    #[error(
        "this changes {written} objects; the limit for an atomic change is {BATCH_RECORDS_MAX} per domain: split it"
    )]
    TooMany {
        /// The number of objects to write.
        written: usize,
    },
    /// A Domain's `domain` differs from its `name`.
    #[error("a Domain is its own domain: leave the field out or write {0}")]
    DomainOfDomain(Label),
    #[error("encrypted tunnels use VXLAN: remove `encapsulation: geneve`")]
    EncryptedGeneve,
    /// The Domain is neither stored nor part of the apply.
    #[error("there is no domain {0}; create it first")]
    NoDomain(Label),
    /// The Network is neither stored nor part of the apply.
    #[error("there is no network {0} in this domain; create it first, or in the same apply")]
    NoNetwork(Label),
    #[error("there is no address set {0} in this domain; create it first, or in the same apply")]
    NoAddressSet(Label),
    #[error(
        "a domain may have {SETS_MAX} address sets with {PREFIXES_MAX} prefixes in all, not {sets} with {prefixes}"
    )]
    TooManyAddressSets { sets: usize, prefixes: usize },
    /// Two networks of a router have overlapping subnets.
    #[error("{} of network {} overlaps {} of network {}, so one router cannot join both", .0.1, .0.0, .1.1, .1.0)]
    JoinsOverlap((Label, Subnet), (Label, Subnet)),
    /// Subnets of two networks overlap, and the cluster is too old for that.
    #[error("{mine} overlaps {theirs} of network {network}; overlapping subnets need cluster version 7")]
    SubnetOverlap {
        /// The refused subnet.
        mine: Subnet,
        /// The subnet that it overlaps.
        theirs: Subnet,
        /// The network that has `theirs`.
        network: Label,
    },
    /// The change removes a subnet in which endpoints still have addresses.
    #[error("no subnet is left for addresses in use: {}; change or delete these endpoints first", listed(.0.iter().map(|(e, a)| format!("{a} of endpoint {e}"))))]
    AddressesInUse(Vec<(Label, IpAddr)>),
    #[error("{0} has a router address already")]
    SecondRouterAddress(Subnet),
    #[error("{0} does not lie within one subnet of the network")]
    RangeOutside(AddressRange),
    #[error("{0} overlaps {1}")]
    RangesOverlap(AddressRange, AddressRange),
    /// A field does not agree with the object's other fields.
    #[error("{0}")]
    Inconsistent(String),
    /// Another network has the VNI.
    #[error("{vni} belongs to network {domain}/{network}; leave the field out and a free one is chosen")]
    VniTaken {
        vni: Vni,
        /// The other network's domain.
        domain: Label,
        /// The other network.
        network: Label,
    },
    #[error("all VNIs are in use")]
    NoVniLeft,
    /// An endpoint's network is immutable.
    #[error("an endpoint stays in its network ({0}); delete it, create it in the other one, and attach it again")]
    NetworkFixed(Label),
    /// Another endpoint in the network has the MAC address.
    #[error("{mac} is already assigned to endpoint {endpoint}")]
    MacTaken { mac: Mac, endpoint: Label },
    /// All candidate MAC addresses are in use.
    #[error("no free MAC address was found; give one")]
    NoMacLeft,
    /// The address is in no subnet of the endpoint's network.
    #[error("{address} is in no subnet of network {network} ({})", listed(subnets.iter().map(ToString::to_string)))]
    AddressOutside {
        address: IpAddr,
        network: Label,
        subnets: Vec<Subnet>,
    },
    /// The address is the subnet's network, router or broadcast address.
    #[error("{address} {why} ({subnet})")]
    AddressUnusable {
        address: IpAddr,
        subnet: Subnet,
        why: Unusable,
    },
    /// Another endpoint has the address.
    #[error("{address} is already assigned to endpoint {endpoint}")]
    AddressTaken { address: IpAddr, endpoint: Label },
    /// All candidate addresses in the subnet are in use.
    #[error("no free address was found in {0}; give one")]
    NoAddressLeft(Subnet),
    /// The static and derived addresses together exceed the limit.
    #[error("with one address per subnet, it would have more than {0} addresses; list fewer")]
    TooManyAddresses(usize),
    /// The encoded object does not fit in a record.
    #[error("its {0} bytes exceed the limit of {BODY_MAX} per object; split it into several objects")]
    TooLarge(usize),
    /// The same, for an endpoint with user data.
    #[error("the endpoint's {0} bytes exceed the limit of {BODY_MAX}; let cloud-init fetch the rest with #include")]
    UserDataTooLarge(usize),
    /// The MAC address belongs to the network's router.
    #[error("{mac} belongs to router {router}")]
    MacOfRouter { mac: Mac, router: Label },
    /// An endpoint in one of the router's networks has the router's derived MAC address.
    #[error(
        "the MAC address derived from it, {mac}, is already assigned to endpoint {endpoint}; choose another name, or change that endpoint"
    )]
    RouterMacTaken { mac: Mac, endpoint: Label },
    /// A DNS forwarder's address is in a subnet of the domain.
    #[error(
        "{0} is inside this domain, but hosts query forwarders from their own network; offer it in spec.dhcp.dnsServers instead"
    )]
    ForwarderInside(IpAddr),
    /// A name with a CNAME has another record (RFC 1034 section 3.6.2).
    #[error("{0} is a CNAME, so it cannot have another record")]
    AliasNotAlone(String),
    /// Another endpoint has the same allowed address, and the cluster version does not support sharing.
    #[error(
        "{prefix} is allowed to endpoint {endpoint}; sharing it needs cluster version 4 (see `fabricctl cluster upgrade`)"
    )]
    SourceTaken { prefix: Source, endpoint: Label },
    /// An allowed prefix covers a subnet's router address.
    #[error("{prefix} holds {gateway}, which is reserved for the gateway of {subnet}")]
    SourceOfGateway {
        prefix: Source,
        /// The router address.
        gateway: IpAddr,
        subnet: Subnet,
    },
    /// The network already has another router.
    #[error("network {network} is joined by router {router}; a network has one router")]
    NetworkJoined { network: Label, router: Label },
    /// A static route duplicates a connected route.
    #[error("{prefix} is a subnet of network {network}, which the router joins: that route already exists")]
    RouteConnected { prefix: Prefix, network: Label },
    /// A next hop is outside the router's connected subnets.
    #[error("{hop}, a next hop to {prefix}, is in no subnet of the router's networks")]
    HopOutside { hop: IpAddr, prefix: Prefix },
    /// A network change would make its router invalid.
    #[error("router {router} would become invalid: {why}; change that in the same apply")]
    BreaksRouter { router: Label, why: String },
    /// The domain's policies exceed the datapath's limits.
    #[error(
        "the domain's policies would have {rules} rules with {groups} different selectors; the limits are {} and {}, or {RULES_MAX} and {GROUPS_MAX} with protected policies (a rule counts once for each CIDR and each port range)",
        Size::UNPROTECTED_MAX.rules,
        Size::UNPROTECTED_MAX.groups
    )]
    TooManyRules {
        /// The number of rules in both directions.
        rules: usize,
        /// The number of distinct selectors.
        groups: usize,
    },
    /// The domain's policies exceed the limits of earlier releases.
    #[error(
        "more than 1024 rules or 256 different selectors in a domain need cluster version 7: upgrade all nodes, then run `fabricctl cluster upgrade --finish` on an anchor"
    )]
    TooManyRulesBefore7,
    /// The change exceeds the domain's quota.
    #[error(
        "quota exceeded: the domain would use {wanted} {resource}, and its quota is {limit}; an admin can raise it"
    )]
    QuotaExceeded {
        /// The key in the Domain's `quota`.
        resource: &'static str,
        wanted: usize,
        limit: u32,
    },
    /// A gateway, floating IP or load balancer is invalid.
    #[error(transparent)]
    Edge(EdgeFault),
    /// The change would make an existing gateway, floating IP or load balancer invalid.
    #[error("this change conflicts with {0} {1}: {2}")]
    BreaksEdge(Kind, Label, EdgeFault),
    /// A function or chain is invalid.
    #[error(transparent)]
    Chain(ChainFault),
}

/// Joins names for a message, summarizing those beyond `NAMED_MAX` as a count.
pub(crate) fn listed(names: impl ExactSizeIterator<Item = String>) -> String {
    let count = names.len();
    let mut shown: Vec<String> = names.take(NAMED_MAX).collect();
    if count > NAMED_MAX {
        shown.push(format!("{} more", count - NAMED_MAX));
    }
    shown.join(", ")
}
