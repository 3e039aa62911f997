//! Summarizes what one group of endpoints needs in one direction as a short list of rules, none of them redundant.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use super::history::Id;
use crate::object::policy::{Cidrs, DnsNames, Ports};

/// More addresses than this become prefixes, and more names under one parent become a wildcard.
const LIST_MAX: usize = 16;
/// More unprivileged ports than this are taken for a dynamic range, as of RTP or passive FTP.
const DYNAMIC_PORTS: usize = 64;
pub(super) const ICMP: u8 = 1;

/// A connection as one end's rules see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Need {
    /// [`ICMP`] stands for both families.
    pub(super) protocol: u8,
    /// For ICMP, the type.
    pub(super) port: u16,
    /// The far end's group.
    pub(super) group: Option<Id>,
    /// Whether the rule should select that group, rather than the name or the address.
    pub(super) by_selector: bool,
    pub(super) dns_name: Option<Id>,
    pub(super) address: IpAddr,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    Group(Id),
    DnsNames(DnsNames),
    Cidrs { cidrs: Vec<IpNet>, except: Vec<IpNet> },
}

#[derive(Debug)]
pub(super) struct Rule {
    pub(super) peer: Peer,
    pub(super) protocol: u8,
    /// Inclusive ranges; one type for ICMP, and 0 for protocols without ports.
    pub(super) ports: Vec<(u16, u16)>,
    /// It allows addresses or ports that were not recorded.
    pub(super) is_widened: bool,
}

pub(super) struct Summarizer<'a> {
    pub(super) dns_names: &'a [String],
    /// The domain's subnets, which a widened prefix leaves out.
    pub(super) subnets: Vec<IpNet>,
}

impl Summarizer<'_> {
    pub(super) fn rules(&self, mut needs: Vec<Need>) -> Vec<Rule> {
        needs.sort_unstable();
        needs.dedup();
        let mut services = BTreeMap::<_, Vec<u16>>::new();
        for needs in needs.chunk_by(|a, b| (a.protocol, a.port) == (b.protocol, b.port)) {
            for peer in self.peers(needs) {
                services
                    .entry((peer, needs[0].protocol))
                    .or_default()
                    .push(needs[0].port);
            }
        }
        let mut rules = Vec::new();
        for ((peer, protocol), ports) in services {
            let ranges = port_ranges(protocol, &ports);
            let has_gaps = |&(low, high): &(u16, u16)| (low..=high).any(|port| ports.binary_search(&port).is_err());
            rules.extend(
                ranges
                    .chunks(if protocol == ICMP { 1 } else { Ports::MAX })
                    .map(|ranges| Rule {
                        is_widened: peer.is_widened() || ranges.iter().any(has_gaps),
                        peer: peer.clone(),
                        protocol,
                        ports: ranges.to_vec(),
                    }),
            );
        }
        // Rules by address come last and go first, because addresses change most often.
        for index in (0..rules.len()).rev() {
            let rule = rules.remove(index);
            let start = needs.partition_point(|need| (need.protocol, need.port) < (rule.protocol, rule.ports[0].0));
            let mut allowed = needs[start..].iter().filter(|need| self.allows(&rule, need));
            if allowed.any(|need| !rules.iter().any(|other| self.allows(other, need))) {
                rules.insert(index, rule);
            }
        }
        rules
    }

    fn allows(&self, rule: &Rule, need: &Need) -> bool {
        let covers = |prefixes: &[IpNet]| prefixes.iter().any(|prefix| prefix.contains(&need.address));
        rule.protocol == need.protocol
            && rule.ports.iter().any(|(low, high)| (low..=high).contains(&&need.port))
            && match &rule.peer {
                Peer::Group(group) => need.group == Some(*group),
                Peer::DnsNames(names) => need
                    .dns_name
                    .is_some_and(|name| names.matches(&self.dns_names[name.index()])),
                Peer::Cidrs { cidrs, except } => covers(cidrs) && !covers(except),
            }
    }

    /// The peers of one service.
    fn peers(&self, needs: &[Need]) -> Vec<Peer> {
        let (mut groups, mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for need in needs {
            match (need.group.filter(|_| need.by_selector), need.dns_name) {
                (Some(group), _) => _ = groups.insert(group),
                (None, Some(name)) => _ = names.insert(self.dns_names[name.index()].as_str()),
                (None, None) => addresses.push(need.address),
            }
        }
        let mut peers = Vec::from_iter(groups.into_iter().map(Peer::Group));
        let patterns = wildcards(names);
        peers.extend(
            patterns
                .chunks(LIST_MAX)
                .flat_map(|list| list.to_vec().try_into())
                .map(Peer::DnsNames),
        );
        peers.extend((!addresses.is_empty()).then(|| self.prefixes(addresses)));
        peers
    }

    /// The longest of the customary prefix lengths that gives a short list.
    fn prefixes(&self, mut addresses: Vec<IpAddr>) -> Peer {
        addresses.sort_unstable();
        let (ipv4, ipv6) = addresses.split_at(addresses.partition_point(IpAddr::is_ipv4));
        let cidrs = [(ipv4, [32, 24, 16, 0]), (ipv6, [128, 64, 48, 0])]
            .into_iter()
            .filter_map(|(addresses, lengths)| {
                lengths.into_iter().find_map(|length| {
                    let mut distinct = BTreeSet::new();
                    let mut prefixes = addresses.iter().flat_map(|address| IpNet::new(*address, length));
                    prefixes
                        .all(|prefix| !distinct.insert(prefix.trunc()) || distinct.len() <= LIST_MAX)
                        .then_some(distinct)
                })
            });
        let cidrs = Vec::from_iter(cidrs.flatten());
        let is_used = |subnet: &IpNet| {
            let next = addresses.get(addresses.partition_point(|address| *address < subnet.network()));
            next.is_some_and(|address| subnet.contains(address))
        };
        let inside = self
            .subnets
            .iter()
            .copied()
            .filter(|subnet| cidrs.iter().any(|cidr| cidr.contains(subnet)));
        let mut except = IpNet::aggregate(&inside.filter(|subnet| !is_used(subnet)).collect());
        except.truncate(Cidrs::MAX);
        Peer::Cidrs { cidrs, except }
    }
}

impl Peer {
    fn is_widened(&self) -> bool {
        match self {
            Self::Group(_) | Self::DnsNames(_) => false,
            Self::Cidrs { cidrs, .. } => cidrs.iter().any(|cidr| cidr.prefix_len() < cidr.max_prefix_len()),
        }
    }
}

/// Replaces the names below a parent that has many, deepest parents first.
fn wildcards(names: BTreeSet<&str>) -> Vec<String> {
    let depth = names.iter().map(|name| name.matches('.').count()).max().unwrap_or(0);
    let mut patterns = Vec::from_iter(names.into_iter().map(str::to_owned));
    for labels in (2..=depth).rev() {
        let mut by_parent = BTreeMap::<_, Vec<_>>::new();
        for pattern in patterns.drain(..) {
            let parent = pattern
                .rmatch_indices('.')
                .nth(labels - 1)
                .map(|(dot, _)| &pattern[dot..]);
            // Very short parents are registries such as co.uk and com.au.
            let wildcard = parent
                .filter(|parent| parent.len() > ".com.au".len())
                .map(|parent| format!("*{parent}"));
            by_parent.entry(wildcard).or_default().push(pattern);
        }
        for (wildcard, children) in by_parent {
            match wildcard.filter(|_| children.len() > LIST_MAX) {
                Some(wildcard) => patterns.push(wildcard),
                None => patterns.extend(children),
            }
        }
    }
    patterns
}

/// `ports` are sorted.
fn port_ranges(protocol: u8, ports: &[u16]) -> Vec<(u16, u16)> {
    let is_dynamic = ports.iter().filter(|port| **port >= 1024).count() > DYNAMIC_PORTS;
    let runs = ports.chunk_by(|low, high| protocol != ICMP && (high - low == 1 || is_dynamic && *low >= 1024));
    runs.map(|run| (run[0], run[run.len() - 1])).collect()
}

/// The name of a protocol that has ports.
pub(super) fn transport(protocol: u8) -> Option<&'static str> {
    match protocol {
        6 => Some("tcp"),
        17 => Some("udp"),
        132 => Some("sctp"),
        _ => None,
    }
}
