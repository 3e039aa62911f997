//! A SecurityPolicy rule: its action, peer and protocol match.

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PolicyError;
use super::cidrs::Cidrs;
use super::dns_names::DnsNames;
use super::ports::{PortRange, Ports, Scalar};
use super::selector::Selector;
use crate::object::SpecError;
use crate::object::bounded::Bounded;
use crate::object::kinds::domain::Description;
use crate::object::present::optional;

/// What a rule does with a connection that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[schema(as = PolicyAction)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Allow the connection.
    Allow,
    /// Drop the connection.
    Deny,
    /// Count the connection and evaluate the next rule.
    Audit,
    /// Drop the connection, and answer with a TCP reset or an ICMP error.
    Reject,
}

/// A rule of either direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub action: Action,
    /// The remote side; `None` matches any.
    pub peer: Option<Peer>,
    /// The protocol and ports to match.
    pub traffic: Traffic,
    pub description: Description,
}

impl Rule {
    pub(crate) fn address_sets(&self) -> &[Label] {
        match &self.peer {
            Some(Peer::AddressSets(names)) => names,
            _ => &[],
        }
    }

    pub(crate) fn dns_names(&self) -> Option<&DnsNames> {
        match &self.peer {
            Some(Peer::DnsNames(names)) => Some(names),
            _ => None,
        }
    }
}

/// The remote side of the connections that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawPeer", into = "RawPeer")]
pub enum Peer {
    /// The domain's endpoints that match the selector.
    Selector(Selector),
    /// Any address in these prefixes. An empty list matches nothing.
    Cidrs(Cidrs),
    /// Any address in these AddressSets.
    AddressSets(Bounded<Label, 16>),
    /// The addresses that the resolver has given the endpoint for these names.
    DnsNames(DnsNames),
}

/// The protocol and destination ports that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Traffic {
    /// Every protocol.
    Any,
    /// TCP to these ports.
    Tcp(Ports),
    /// UDP to these ports.
    Udp(Ports),
    /// SCTP to these ports.
    Sctp(Ports),
    /// ICMP or ICMPv6, optionally restricted to a type, or a type and code.
    Icmp(Option<(u8, Option<u8>)>),
    /// This protocol number.
    Number(u8),
}

/// The remote side of a connection: one of `selector`, `cidrs`, `addressSets` and `dnsNames`.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = PolicyPeer)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawPeer {
    /// Selects endpoints of the domain by label.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Selector)]
    selector: Option<Selector>,
    /// IPv4 and IPv6 prefixes.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>)]
    cidrs: Option<Cidrs>,
    /// Parts of `cidrs` that the rule does not match.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>)]
    except: Option<Cidrs>,
    /// The names of AddressSets.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>)]
    address_sets: Option<Bounded<Label, 16>>,
    /// In egress rules that allow or audit: outside names that the endpoint looks up through Fabric's resolver. A leading
    /// `*` stands for one or more labels.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<String>)]
    dns_names: Option<DnsNames>,
}

impl TryFrom<RawPeer> for Peer {
    type Error = PolicyError;

    fn try_from(raw: RawPeer) -> Result<Self, PolicyError> {
        match (raw.selector, raw.cidrs, raw.address_sets, raw.dns_names) {
            (_, None, ..) if raw.except.is_some() => Err(PolicyError::ExceptWithout),
            (Some(selector), None, None, None) => Ok(Self::Selector(selector)),
            (None, Some(cidrs), None, None) => cidrs.without(raw.except.unwrap_or_default()).map(Self::Cidrs),
            (None, None, Some(sets), None) => Ok(Self::AddressSets(sets)),
            (None, None, None, Some(names)) => Ok(Self::DnsNames(names)),
            _ => Err(PolicyError::Peer),
        }
    }
}

impl From<Peer> for RawPeer {
    fn from(peer: Peer) -> Self {
        let mut raw = Self::default();
        match peer {
            Peer::Selector(selector) => raw.selector = Some(selector),
            Peer::Cidrs(cidrs) => (raw.except, raw.cidrs) = (cidrs.exceptions(), Some(cidrs)),
            Peer::AddressSets(sets) => raw.address_sets = Some(sets),
            Peer::DnsNames(names) => raw.dns_names = Some(names),
        }
        raw
    }
}

/// An ingress or egress rule.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = PolicyRule)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Raw {
    /// The action for matching connections. `deny` drops them silently, and `reject` answers with a TCP reset or an
    /// ICMP error. `audit` counts them and continues with the next rule.
    action: Action,
    /// The source, in ingress rules only; any if unset.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = RawPeer)]
    from: Option<Peer>,
    /// The destination, in egress rules only; any if unset.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = RawPeer)]
    to: Option<Peer>,
    /// One of any, tcp, udp, sctp, icmp and icmpv6, or an IP protocol number; any if unset.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value)]
    protocol: Option<Scalar>,
    /// TCP, UDP or SCTP destination ports, or ranges such as 8000-8999; all if unset.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Vec<Value>)]
    ports: Option<Vec<PortRange>>,
    /// The ICMP type, with protocol icmp; all if unset. A manifest may also say echo-request or echo-reply.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u8)]
    icmp_type: Option<u64>,
    /// The ICMP code, which requires `icmpType`; all if unset.
    #[serde(default, deserialize_with = "optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u8)]
    icmp_code: Option<u64>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    description: Description,
}

impl Raw {
    fn rule(self, peer: Option<Peer>) -> Result<Rule, SpecError> {
        let icmp = icmp(self.icmp_type, self.icmp_code)?;
        Ok(Rule {
            action: self.action,
            peer,
            traffic: traffic(self.protocol, self.ports, icmp)?,
            description: self.description,
        })
    }

    fn of(rule: Rule) -> Self {
        let Rule {
            action,
            traffic,
            description,
            ..
        } = rule;
        let text = |text: &str| Some(Scalar::Text(text.to_owned()));
        let list = |ports: Ports| (ports.listed().len() > 0).then(|| ports.listed().collect());
        let (protocol, ports, icmp) = match traffic {
            Traffic::Any => (None, None, None),
            Traffic::Tcp(ports) => (text("tcp"), list(ports), None),
            Traffic::Udp(ports) => (text("udp"), list(ports), None),
            Traffic::Sctp(ports) => (text("sctp"), list(ports), None),
            Traffic::Icmp(icmp) => (text("icmp"), None, icmp),
            Traffic::Number(number) => (Some(Scalar::Number(number.into())), None, None),
        };
        let (icmp_type, icmp_code) = (
            icmp.map(|(kind, _)| kind.into()),
            icmp.and_then(|(_, code)| code).map(u64::from),
        );
        Self {
            action,
            from: None,
            to: None,
            protocol,
            ports,
            icmp_type,
            icmp_code,
            description,
        }
    }
}

fn icmp(kind: Option<u64>, code: Option<u64>) -> Result<Option<(u8, Option<u8>)>, PolicyError> {
    let byte = |field, given: u64| u8::try_from(given).map_err(|_| PolicyError::Icmp { field, given });
    let code = code.map(|code| byte("icmpCode", code)).transpose()?;
    match (kind, code) {
        (Some(kind), code) => Ok(Some((byte("icmpType", kind)?, code))),
        (None, Some(_)) => Err(PolicyError::CodeWithoutType),
        (None, None) => Ok(None),
    }
}

fn traffic(
    protocol: Option<Scalar>,
    ports: Option<Vec<PortRange>>,
    icmp: Option<(u8, Option<u8>)>,
) -> Result<Traffic, SpecError> {
    let protocol = protocol.map_or_else(|| "any".into(), |it| it.to_string());
    let (has_ports, has_type) = (ports.is_some(), icmp.is_some());
    let ports = || ports.map_or(Ok(Ports::ALL), Ports::of);
    let traffic = match (&*protocol, has_ports, has_type) {
        ("any", ..) => Traffic::Any,
        ("tcp", ..) | ("6", true, _) => Traffic::Tcp(ports()?),
        ("udp", ..) | ("17", true, _) => Traffic::Udp(ports()?),
        ("sctp", ..) | ("132", true, _) => Traffic::Sctp(ports()?),
        ("icmp", ..) => Traffic::Icmp(icmp),
        // An ICMP rule matches both families, so a single-family protocol accepts only types that the other does not
        // use.
        ("1", ..) if matches!(icmp, Some((0 | 5..128, _))) => Traffic::Icmp(icmp),
        ("58" | "icmpv6" | "icmp6" | "ipv6-icmp", ..) if matches!(icmp, Some((128.., _))) => Traffic::Icmp(icmp),
        ("icmpv6" | "icmp6" | "ipv6-icmp", ..) => Traffic::Number(58),
        (number, ..) => Traffic::Number(number.parse().map_err(|_| PolicyError::Protocol(number.into()))?),
    };
    match traffic {
        Traffic::Any | Traffic::Icmp(_) | Traffic::Number(_) if has_ports => Err(PolicyError::PortsWithout.into()),
        Traffic::Icmp(_) => Ok(traffic),
        _ if has_type => Err(PolicyError::IcmpWithout.into()),
        _ => Ok(traffic),
    }
}

/// A rule for connections to the policy's endpoints.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Raw", into = "Raw")]
pub(super) struct Ingress(pub(super) Rule);

/// A rule for connections from the policy's endpoints.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Raw", into = "Raw")]
pub(super) struct Egress(pub(super) Rule);

impl TryFrom<Raw> for Ingress {
    type Error = SpecError;

    fn try_from(mut raw: Raw) -> Result<Self, SpecError> {
        match raw.to {
            Some(_) => Err(PolicyError::ToInIngress.into()),
            None if matches!(raw.from, Some(Peer::DnsNames(_))) => Err(PolicyError::NamesInIngress.into()),
            None => {
                let peer = raw.from.take();
                raw.rule(peer).map(Self)
            }
        }
    }
}

impl TryFrom<Raw> for Egress {
    type Error = SpecError;

    fn try_from(mut raw: Raw) -> Result<Self, SpecError> {
        match raw.from {
            Some(_) => Err(PolicyError::FromInEgress.into()),
            None if matches!(
                (raw.action, &raw.to),
                (Action::Deny | Action::Reject, Some(Peer::DnsNames(_)))
            ) =>
            {
                Err(PolicyError::DenyByName.into())
            }
            None => {
                let peer = raw.to.take();
                raw.rule(peer).map(Self)
            }
        }
    }
}

impl From<Ingress> for Raw {
    fn from(Ingress(rule): Ingress) -> Self {
        let from = rule.peer.clone();
        Self { from, ..Self::of(rule) }
    }
}

impl From<Egress> for Raw {
    fn from(Egress(rule): Egress) -> Self {
        let to = rule.peer.clone();
        Self { to, ..Self::of(rule) }
    }
}
