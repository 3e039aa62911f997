//! Conditions: why an object is not fully applied.
//!
//! Reasons are stable names; a message says what is wrong and what to do.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use membership::id::{Label, NodeId};

use super::{Condition, ConditionReason, GROUPS_MAX, RULES_MAX};
use crate::function::ConfigError;
use crate::object::Kind;
use crate::object::chain::{FunctionName, STEPS_MAX};
use crate::object::kinds::endpoint::Source;
use crate::types::name::{Mac, Mtu, Vni};
use crate::types::prefix::Prefix;
use crate::types::subnet::{Subnet, Unusable};

/// Each object's conditions, sorted and without duplicates. Thousands of endpoints may have one each, and a one-element
/// set would take ten times the memory of a vector.
pub type Conditions = BTreeMap<(Kind, String), Vec<Condition>>;

/// A static message, because thousands of endpoints may be unattached.
const NOT_ATTACHED: &str = "it is not attached to any host; attach it with `fabricctl endpoint attach`";
const IN_GUEST: &str = ", and also in the guest if it is a VM";

/// Why an object is not fully applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cause {
    #[error("its record cannot be read: {0}")]
    Unreadable(String),
    #[error("it has no VNI; apply it again to give it one")]
    NoVni,
    #[error(
        "VNI {vni} belongs to network {domain}/{network}, which is older: its traffic is dropped; apply this network again without spec.vni to give it another one"
    )]
    VniConflict { domain: Label, network: Label, vni: Vni },
    #[error(
        "its VLAN belongs to network {domain}/{network}, which is older: its traffic is dropped; choose another VLAN"
    )]
    VlanConflict { domain: Label, network: Label },
    #[error("a provider network cannot be encrypted, which the domain requires: its traffic is dropped")]
    UnencryptedProvider,
    #[error("{0} is a provider network, which the site's own router serves; remove it from spec.networks")]
    RoutedProvider(Label),
    #[error("{mine} overlaps {other} of network {network}, which is older; take one of the networks off the Router")]
    SubnetOverlap {
        mine: Subnet,
        other: Subnet,
        network: Label,
    },
    #[error(
        "its MTU is {mtu}, but the underlay of {nodes} carries {carried} at most: larger packets are lost; lower spec.mtu or raise the MTU of the underlay"
    )]
    MtuTooLarge { mtu: Mtu, carried: u16, nodes: String },
    #[error("there is no network {0}; apply it, or delete this endpoint")]
    NoNetwork(Label),
    #[error("its network {0} is not applied")]
    NetworkDenied(Label),
    #[error("it has no MAC address; apply it again to give it one")]
    NoMac,
    #[error(
        "{mac} is also used by the older endpoint {other}: its traffic is dropped; change spec.mac of one of them{IN_GUEST}"
    )]
    DuplicateMac { mac: Mac, other: Label },
    #[error(
        "{address} is also used by the older endpoint {other}: its traffic is dropped; change spec.addresses of one of them{IN_GUEST}"
    )]
    DuplicateAddress { address: IpAddr, other: Label },
    #[error(
        "{address} was allocated to it, but endpoint {other} has it: it is not used; detach and attach this endpoint to give it another one"
    )]
    AddressLost { address: IpAddr, other: Label },
    #[error("{address} is in no subnet of network {network}: it is not used; change spec.addresses{IN_GUEST}")]
    AddressOutside { address: IpAddr, network: Label },
    #[error("{address} {why} ({subnet}): it is not used; change spec.addresses{IN_GUEST}")]
    AddressUnusable {
        address: IpAddr,
        subnet: Subnet,
        why: Unusable,
    },
    #[error(
        "it has no address in {0}: the host that attaches it claims one when one is free and a quorum of the anchors answers"
    )]
    AddressPending(Subnet),
    #[error("it has no address in {0}; apply it again to give it one")]
    AddressMissing(Subnet),
    #[error("{NOT_ATTACHED}")]
    NotAttached,
    #[error("node {0} claims this endpoint, but spec.allowedHosts does not name that node")]
    HostNotAllowed(NodeId),
    #[error(
        "host {0} has announced no usable tunnel address: it cannot be reached from others; see `fabricctl status` there"
    )]
    NoTunnel(NodeId),
    #[error(
        "host {host} has no tunnel address of a family (IPv4, IPv6) that host {here} has: they cannot reach each other"
    )]
    NoTunnelFamily { host: NodeId, here: NodeId },
    #[error("{mac} belongs to router {router}: its traffic is dropped; change spec.mac{IN_GUEST}")]
    MacOfRouter { mac: Mac, router: Label },
    #[error("{prefix} belongs to endpoint {other}: this endpoint may not send from it; change spec.allowedAddresses")]
    PrefixOfOther { prefix: Source, other: Label },
    #[error(
        "{prefix} holds {gateway}, which is reserved for the gateway of {subnet}: this endpoint may not send from it; change spec.allowedAddresses"
    )]
    PrefixOfGateway {
        prefix: Source,
        gateway: IpAddr,
        subnet: Subnet,
    },
    #[error("there is no network {0}: only the others are joined; apply it, or remove it from spec.networks")]
    NothingToJoin(Label),
    #[error(
        "network {network} is joined by router {other}, which is older: it is not joined by this one; remove it from spec.networks of one of them"
    )]
    NetworkJoined { network: Label, other: Label },
    #[error("{0} versions were written at the same time, and the last one is used; apply it again to resolve this")]
    RouterConflict(usize),
    #[error("the route to {0} is not used: it duplicates a connected subnet; remove it from spec.routes")]
    RouteShadowed(Prefix),
    #[error(
        "{hop}, a next hop to {prefix}, is the address of no attached endpoint in its networks: it is not used; attach that endpoint or change spec.routes"
    )]
    HopMissing { prefix: Prefix, hop: IpAddr },
    #[error(
        "there is no next hop to {0}: its packets are refused; attach an endpoint that has one of the addresses in `via`"
    )]
    RouteUnreachable(Prefix),
    #[error(
        "{0} versions were written at the same time: it denies what any of them denies and allows only what all allow; apply it again to resolve this"
    )]
    PolicyConflict(usize),
    #[error(
        "a version of it cannot be read here: all traffic of the domain is denied; upgrade this node, or apply the policy again \
         without the fields that this node does not know"
    )]
    PolicyUnreadable,
    #[error(
        "address set {0} does not exist, so rules that allow it match nothing, and rules that deny it match every address; create it"
    )]
    NoAddressSet(Label),
    #[error("a large apply is unfinished, so all traffic is denied; if it was interrupted, repeat it")]
    ApplyUnfinished,
    #[error(
        "its policies compile to {rules} rules with {groups} different selectors; more than {RULES_MAX} rules or {GROUPS_MAX} selectors are not supported: all traffic is denied; delete policies or merge their rules"
    )]
    TooManyRules { rules: usize, groups: usize },
    #[error("{0} belongs to {1}, which is older; change one of them")]
    AddressConflict(ipnet::IpNet, String),
    #[error("router {0} does not exist, has no network, or has an older gateway")]
    NoRouter(Label),
    #[error("node {0} is not a cluster member or has no tunnel address; see `fabricctl peers`")]
    UnknownNode(Label),
    #[error("the router's own route to {0} takes precedence over the gateway")]
    DefaultRouteTaken(ipnet::IpNet),
    #[error("{0} is in no subnet and in no pool of a working gateway")]
    NoSubnetOrPool(IpAddr),
    #[error("there is no Function {0}, so its step applies its fail mode")]
    NoFunction(FunctionName),
    #[error("the signer of {0} is not in the Domain's trustedSigners, so its steps apply their fail mode")]
    UntrustedSigner(FunctionName),
    #[error("the step with {0} applies its fail mode: {1}")]
    InvalidConfig(FunctionName, ConfigError),
    #[error("endpoint {0} is not attached, so it gets no packets")]
    TargetDetached(Label),
    #[error("its chains have more than {STEPS_MAX} steps in one direction, so those connections are dropped")]
    TooManySteps,
}

impl Cause {
    fn message(&self) -> Cow<'static, str> {
        match self {
            Self::NotAttached => Cow::Borrowed(NOT_ATTACHED),
            _ => Cow::Owned(self.to_string()),
        }
    }

    fn reason(&self) -> ConditionReason {
        match self {
            Self::Unreadable(_) => ConditionReason::Unreadable,
            Self::NoVni => ConditionReason::NoVni,
            Self::NoFunction(_) => ConditionReason::NoFunction,
            Self::UntrustedSigner(_) => ConditionReason::UntrustedSigner,
            Self::InvalidConfig(..) => ConditionReason::InvalidConfig,
            Self::TooManySteps => ConditionReason::TooManySteps,
            Self::AddressConflict(..) => ConditionReason::AddressConflict,
            Self::NoRouter(_) => ConditionReason::NoRouter,
            Self::UnknownNode(_) => ConditionReason::UnknownNode,
            Self::DefaultRouteTaken(_) => ConditionReason::RouteShadowed,
            Self::NoSubnetOrPool(_) => ConditionReason::AddressOutside,
            Self::VniConflict { .. } => ConditionReason::VniConflict,
            Self::VlanConflict { .. } => ConditionReason::VlanConflict,
            Self::UnencryptedProvider => ConditionReason::NotEncrypted,
            Self::RoutedProvider(_) => ConditionReason::NetworkJoined,
            Self::SubnetOverlap { .. } => ConditionReason::SubnetOverlap,
            Self::MtuTooLarge { .. } => ConditionReason::MtuTooLarge,
            Self::NoNetwork(_) => ConditionReason::NoNetwork,
            Self::NetworkDenied(_) => ConditionReason::NetworkDenied,
            Self::NoMac => ConditionReason::NoMac,
            Self::DuplicateMac { .. } => ConditionReason::DuplicateMac,
            Self::DuplicateAddress { .. } => ConditionReason::DuplicateAddress,
            Self::AddressLost { .. } => ConditionReason::AddressLost,
            Self::AddressOutside { .. } => ConditionReason::AddressOutside,
            Self::AddressUnusable { .. } => ConditionReason::AddressUnusable,
            Self::AddressPending(_) => ConditionReason::AddressPending,
            Self::AddressMissing(_) => ConditionReason::AddressMissing,
            Self::NotAttached | Self::TargetDetached(_) => ConditionReason::NotAttached,
            Self::HostNotAllowed(_) => ConditionReason::HostNotAllowed,
            Self::NoTunnel(_) => ConditionReason::NoTunnel,
            Self::NoTunnelFamily { .. } => ConditionReason::NoTunnelFamily,
            Self::MacOfRouter { .. } => ConditionReason::MacOfRouter,
            Self::PrefixOfOther { .. } => ConditionReason::PrefixOfOther,
            Self::PrefixOfGateway { .. } => ConditionReason::PrefixOfGateway,
            Self::NothingToJoin(_) => ConditionReason::NoNetwork,
            Self::NetworkJoined { .. } => ConditionReason::NetworkJoined,
            Self::RouterConflict(_) | Self::PolicyConflict(_) => ConditionReason::Conflict,
            Self::RouteShadowed(_) => ConditionReason::RouteShadowed,
            Self::HopMissing { .. } => ConditionReason::HopMissing,
            Self::RouteUnreachable(_) => ConditionReason::RouteUnreachable,
            Self::NoAddressSet(_) => ConditionReason::NoAddressSet,
            Self::ApplyUnfinished => ConditionReason::ApplyUnfinished,
            Self::PolicyUnreadable => ConditionReason::DeniesAll,
            Self::TooManyRules { .. } => ConditionReason::TooManyRules,
        }
    }
}

/// Collects conditions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report(Conditions);

impl Report {
    pub(crate) fn add(&mut self, kind: Kind, name: &str, cause: &Cause) {
        let condition = Condition {
            reason: cause.reason().name(),
            message: cause.message(),
        };
        let conditions = self.0.entry((kind, name.to_owned())).or_default();
        if let Err(place) = conditions.binary_search(&condition) {
            conditions.reserve_exact(1);
            conditions.insert(place, condition);
        }
    }

    pub(crate) fn network(&mut self, name: &Label, cause: &Cause) {
        self.add(Kind::Network, name.as_str(), cause);
    }

    pub(crate) fn endpoint(&mut self, name: &Label, cause: &Cause) {
        self.add(Kind::Endpoint, name.as_str(), cause);
    }

    pub(crate) fn router(&mut self, name: &Label, cause: &Cause) {
        self.add(Kind::Router, name.as_str(), cause);
    }

    pub(crate) fn policy(&mut self, name: &Label, cause: &Cause) {
        self.add(Kind::SecurityPolicy, name.as_str(), cause);
    }

    pub(crate) fn finish(self) -> Conditions {
        self.0
    }
}
