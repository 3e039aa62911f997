//! Reads the routing rules and IPsec policies that can apply to a socket of root without a mark or an interface.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use nix::libc::{AF_INET, EPROTONOSUPPORT, NETLINK_XFRM};
use rtnetlink::packet_core::NlasIterator;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

use super::dump::raw_dump;
use super::netlink::Netlink;
use crate::error::Error;

const XFRM_MSG_NEWPOLICY: u16 = 19;
const XFRM_MSG_GETPOLICY: u16 = 21;
const XFRM_POLICY_OUT: u8 = 1;
const XFRMA_TMPL: u16 = 5;
const XFRMA_MARK: u16 = 21;
const XFRMA_IF_ID: u16 = 31;

/// What decides the host's way to a destination, besides its routing tables.
#[derive(Debug, Default)]
pub(crate) struct RoutingPolicy {
    /// In the order of evaluation, as are the IPsec policies.
    pub(crate) rules: Vec<Rule>,
    pub(crate) ipsec: Vec<IpsecPolicy>,
}

/// The packets that a rule or an IPsec policy matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(crate) source: IpNet,
    pub(crate) destination: IpNet,
    pub(crate) protocol: Option<u8>,
    pub(crate) source_ports: Option<RangeInclusive<u16>>,
    pub(crate) ports: Option<RangeInclusive<u16>>,
}

#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) priority: u32,
    pub(crate) selector: Selector,
    /// It applies to what the selector does not match.
    pub(crate) is_inverted: bool,
    pub(crate) action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Lookup {
        table: u32,
        /// Routes with a prefix up to this length do not count.
        suppress_length: Option<u32>,
        /// Neither do those through the interfaces of this group.
        suppress_group: Option<u32>,
    },
    Goto(u32),
    Reject,
}

#[derive(Debug)]
pub(crate) struct IpsecPolicy {
    pub(crate) selector: Selector,
    pub(crate) permits_clear_text: bool,
}

impl Selector {
    /// Matches all packets of an address family.
    fn all(ipv4: bool) -> Self {
        let any = if ipv4 {
            IpNet::V4(Default::default())
        } else {
            IpNet::V6(Default::default())
        };
        Self {
            source: any,
            destination: any,
            protocol: None,
            source_ports: None,
            ports: None,
        }
    }
}

impl Rule {
    /// Whether it applies to all packets of its family, and suppresses no route.
    pub(crate) fn is_unconditional(&self) -> bool {
        !self.is_inverted
            && self.selector == Selector::all(self.selector.source.addr().is_ipv4())
            && matches!(
                self.action,
                Action::Lookup {
                    suppress_length: None,
                    suppress_group: None,
                    ..
                }
            )
    }
}

impl RoutingPolicy {
    /// Whether a rule looks this table up.
    pub(crate) fn uses(&self, wanted: u32) -> bool {
        self.rules
            .iter()
            .any(|it| matches!(it.action, Action::Lookup { table, .. } if table == wanted))
    }
}

impl Netlink {
    pub(crate) async fn routing_policy(&self) -> Result<RoutingPolicy, Error> {
        let messages = self.dump(RouteNetlinkMessage::GetRule(RuleMessage::default())).await;
        let messages = messages.map_err(Error::netlink("list routing rules"))?;
        let mut rules = Vec::from_iter(messages.iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewRule(rule) => parse_rule(rule),
            _ => None,
        }));
        rules.sort_by_key(|it| it.priority);
        let ipsec = ipsec_policies().map_err(|source| Error::Netlink {
            action: "list IPsec policies".into(),
            source,
        })?;
        Ok(RoutingPolicy { rules, ipsec })
    }
}

fn parse_rule(RuleMessage { header, attributes, .. }: &RuleMessage) -> Option<Rule> {
    let ipv4 = header.family == AddressFamily::Inet;
    let (mut selector, mut can_match) = (Selector::all(ipv4), header.tos == 0);
    let (mut priority, mut table, mut target) = (0, header.table.into(), 0);
    let (mut suppress_length, mut suppress_group) = (None, None);
    for attribute in attributes {
        match attribute {
            RuleAttribute::Priority(value) => priority = *value,
            RuleAttribute::Table(value) => table = *value,
            RuleAttribute::Goto(value) => target = *value,
            RuleAttribute::SuppressPrefixLen(length) => suppress_length = Some(*length).filter(|it| *it != u32::MAX),
            RuleAttribute::SuppressIfGroup(group) => suppress_group = Some(*group),
            RuleAttribute::Source(address) => selector.source = IpNet::new(*address, header.src_len).ok()?.trunc(),
            RuleAttribute::Destination(address) => {
                selector.destination = IpNet::new(*address, header.dst_len).ok()?.trunc()
            }
            RuleAttribute::IpProtocol(protocol) => selector.protocol = (*protocol).try_into().ok(),
            RuleAttribute::SourcePortRange(range) => selector.source_ports = Some(range.start..=range.end),
            RuleAttribute::DestinationPortRange(range) => selector.ports = Some(range.start..=range.end),
            RuleAttribute::FwMark(mark) => can_match &= *mark == 0,
            RuleAttribute::IifName(name) => can_match &= name == "lo",
            RuleAttribute::UidRange(range) => can_match &= range.start == 0,
            RuleAttribute::OifName(_) | RuleAttribute::L3MDev | RuleAttribute::TunId(_) => can_match = false,
            _ => {}
        }
    }
    let action = match header.action {
        _ if !ipv4 && header.family != AddressFamily::Inet6 => return None,
        RuleAction::ToTable => Action::Lookup {
            table,
            suppress_length,
            suppress_group,
        },
        RuleAction::Goto if !header.flags.contains(RuleFlags::Unresolved) => Action::Goto(target),
        RuleAction::Goto | RuleAction::Nop => return None,
        _ => Action::Reject,
    };
    let is_inverted = header.flags.contains(RuleFlags::Invert);
    (can_match || is_inverted).then(|| Rule {
        priority,
        selector: if can_match { selector } else { Selector::all(ipv4) },
        is_inverted: is_inverted && can_match,
        action,
    })
}

fn ipsec_policies() -> io::Result<Vec<IpsecPolicy>> {
    let messages = match raw_dump(NETLINK_XFRM, (XFRM_MSG_GETPOLICY, 0), XFRM_MSG_NEWPOLICY) {
        Err(error) if error.raw_os_error() == Some(EPROTONOSUPPORT) => Vec::new(),
        other => other?,
    };
    let mut policies = Vec::from_iter(messages.iter().filter_map(|it| parse_ipsec_policy(it)));
    policies.sort_by_key(|(priority, _)| *priority);
    Ok(policies.into_iter().map(|(_, policy)| policy).collect())
}

/// Reads a `struct xfrm_userpolicy_info` and its attributes. Returns the priority too.
fn parse_ipsec_policy(payload: &[u8]) -> Option<(u32, IpsecPolicy)> {
    let (info, attributes) = payload.split_first_chunk::<168>()?;
    let ipv4 = i32::from(u16::from_ne_bytes([info[40], info[41]])) == AF_INET;
    let prefix = |offset: usize, length| {
        let address: IpAddr = match ipv4 {
            true => Ipv4Addr::from(*info[offset..].first_chunk::<4>()?).into(),
            false => Ipv6Addr::from(*info[offset..].first_chunk::<16>()?).into(),
        };
        Some(IpNet::new(address, length).ok()?.trunc())
    };
    let ports = |offset: usize| {
        let [port, mask] = [offset, offset + 2].map(|it| u16::from_be_bytes([info[it], info[it + 1]]));
        (mask != 0).then_some(port & mask..=port | !mask)
    };
    let (direction, blocks, mut encrypts) = (info[160], info[161] != 0, false);
    for attribute in NlasIterator::new(attributes).ok()? {
        match attribute.kind_bare() {
            XFRMA_TMPL => encrypts = true,
            XFRMA_MARK | XFRMA_IF_ID if attribute.value().first_chunk() != Some(&[0; 4]) => return None,
            _ => {}
        }
    }
    let policy = IpsecPolicy {
        selector: Selector {
            destination: prefix(0, info[42])?,
            source: prefix(16, info[43])?,
            protocol: Some(info[44]).filter(|it| *it != 0),
            ports: ports(32),
            source_ports: ports(36),
        },
        permits_clear_text: !blocks && !encrypts,
    };
    (direction == XFRM_POLICY_OUT).then_some((u32::from_ne_bytes(*info[152..].first_chunk()?), policy))
}
