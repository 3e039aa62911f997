//! Policy evaluation.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::forwarding::{Action, Direction, Forwarding, Group, Peer, Protocol, Rule};
use crate::model::account::Audit;
use crate::model::parse::transport::{Content, Transport, Tuple};
use crate::object::kinds::domain::DefaultPolicy;

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct End<'a> {
    pub(crate) address: IpAddr,
    pub(crate) groups: &'a BTreeSet<Group>,
    /// Whether this host evaluates this end's rules.
    pub(crate) evaluated: bool,
}

/// The protocol fields of a connection that rules match.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MatchFields<'a> {
    /// The names under which the initiator has looked up the destination. The packet model has no resolver.
    pub(crate) dns_names: &'a [String],
    protocol: u8,
    /// The responder's port.
    port: u16,
    /// The type and code, if the protocol is the ICMP of the packet's address family.
    icmp: Option<(u8, u8)>,
    /// The ports, type and code are unknown, because the first fragment has not arrived (F3).
    unknown: bool,
}

impl MatchFields<'_> {
    /// The fields of a connection to this destination. ICMP means an echo request.
    pub(crate) fn for_destination(protocol: u8, destination: SocketAddr) -> Self {
        let icmp = match (protocol, destination.is_ipv4()) {
            (1, true) => Some((8, 0)),
            (58, false) => Some((128, 0)),
            _ => None,
        };
        Self {
            protocol,
            port: destination.port(),
            icmp,
            unknown: false,
            dns_names: &[],
        }
    }

    /// The fields of a recorded connection. For ICMP, `port` is type << 8 | code.
    pub(crate) fn for_service(protocol: u8, port: u16) -> Self {
        let icmp = matches!(protocol, 1 | 58).then(|| port.to_be_bytes().into());
        Self {
            dns_names: &[],
            protocol,
            port,
            icmp,
            unknown: false,
        }
    }

    /// The fields of a packet's connection. If it is `live`, ICMP counts as an echo request.
    pub(crate) fn for_packet(initiator: Tuple, live: bool, transport: Transport) -> Self {
        let request = if initiator.source.0.is_ipv4() { 8 } else { 128 };
        let icmp = match transport.content {
            Content::Icmp { .. } if live => Some((request, 0)),
            Content::Icmp { kind, code, .. } => Some((kind, code)),
            Content::Unknown if initiator.protocol == if request == 8 { 1 } else { 58 } => Some((0, 0)),
            Content::Ports { .. } | Content::Opaque | Content::Unknown => None,
        };
        Self {
            protocol: initiator.protocol,
            port: initiator.destination.1,
            unknown: transport.content == Content::Unknown,
            dns_names: &[],
            icmp,
        }
    }
}

/// Whether one end's rules allow a connection. Audit rules that match before the verdict are added to `audits`.
pub(crate) fn allows(
    domain: &Forwarding,
    direction: Direction,
    ends: (End<'_>, End<'_>),
    what: MatchFields<'_>,
    audits: &mut Vec<Audit>,
) -> bool {
    deciding_rule(&domain.rules, direction, ends, what, audits)
        .map_or(domain.default_policy == DefaultPolicy::Allow, |it| {
            it.action == Action::Allow
        })
}

/// The rule that allows or denies a connection, unless the default policy does.
pub(crate) fn deciding_rule<'a>(
    rules: impl IntoIterator<Item = &'a Rule>,
    direction: Direction,
    (local, far): (End<'_>, End<'_>),
    what: MatchFields<'_>,
    audits: &mut Vec<Audit>,
) -> Option<&'a Rule> {
    let rules: Vec<&Rule> = rules.into_iter().filter(|rule| rule.direction == direction).collect();
    rules
        .chunk_by(|a, b| a.policy == b.policy && a.version <= b.version)
        .find_map(|policy| decide(policy, local, far, what, audits))
}

/// Evaluates one policy's run. Returns the first matching deny rule, or an allow rule once all versions allow. A
/// version's remaining rules are skipped after it allows.
fn decide<'a>(
    policy: &[&'a Rule],
    local: End<'_>,
    far: End<'_>,
    what: MatchFields<'_>,
    audits: &mut Vec<Audit>,
) -> Option<&'a Rule> {
    let versions = policy.first()?.versions;
    let mut allowing = BTreeSet::new();
    for rule in policy {
        if allowing.contains(&rule.version) || !matches(rule, local, far, what) {
            continue;
        }
        match rule.action {
            Action::Audit => audits.push(Audit::of(rule)),
            Action::Deny | Action::Reject => return Some(rule),
            Action::Allow => {
                allowing.insert(rule.version);
                if allowing.len() == usize::from(versions) {
                    return Some(rule);
                }
            }
        }
    }
    None
}

fn matches(rule: &Rule, local: End<'_>, far: End<'_>, what: MatchFields<'_>) -> bool {
    let subject = rule.subject.is_none_or(|group| local.groups.contains(&group));
    let peer = match &rule.peer {
        Peer::Any => true,
        Peer::Group(group) => far.groups.contains(group),
        Peer::Prefix(prefix) => prefix.contains(&far.address),
        Peer::AddressSet(set) => set.covers(far.address),
        Peer::DnsNames(names) => what.dns_names.iter().any(|name| names.matches(name)),
    };
    subject
        && peer
        && if what.unknown {
            matches_unknown_ports(rule, what)
        } else {
            matches_protocol(&rule.protocol, what)
        }
}

/// Matches a fragment with unknown ports (F3): an allow rule matches if it covers any port, a deny rule if it covers
/// all.
fn matches_unknown_ports(rule: &Rule, what: MatchFields<'_>) -> bool {
    let (example, all) = match &rule.protocol {
        Protocol::Tcp(ports) | Protocol::Udp(ports) | Protocol::Sctp(ports) => (
            MatchFields {
                port: *ports.start(),
                ..what
            },
            ports.contains(&1) && ports.contains(&u16::MAX),
        ),
        Protocol::Icmp(kind, code) => (
            MatchFields {
                icmp: what.icmp.and(Some((kind.unwrap_or(0), code.unwrap_or(0)))),
                ..what
            },
            kind.is_none(),
        ),
        Protocol::Any | Protocol::Number(_) => (what, true),
    };
    matches_protocol(&rule.protocol, example) && (rule.action == Action::Allow || rule.action != Action::Audit && all)
}

fn matches_protocol(protocol: &Protocol, what: MatchFields<'_>) -> bool {
    match protocol {
        Protocol::Any => true,
        Protocol::Tcp(ports) => what.protocol == 6 && ports.contains(&what.port),
        Protocol::Udp(ports) => what.protocol == 17 && ports.contains(&what.port),
        Protocol::Sctp(ports) => what.protocol == 132 && ports.contains(&what.port),
        Protocol::Icmp(kind, code) => what.icmp.is_some_and(|(packet_kind, packet_code)| {
            kind.is_none_or(|kind| kind == packet_kind) && code.is_none_or(|code| code == packet_code)
        }),
        Protocol::Number(number) => what.protocol == *number,
    }
}
