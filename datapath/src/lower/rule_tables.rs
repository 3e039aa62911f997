//! Flattens the host's routing rules, tables and IPsec policies into plain routing tables for mode `host`: one for each
//! set of protocols and destination ports that they treat alike.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::net::IpAddr;

use datapath_common::RouteKey;
use datapath_common::gateway::{self as map, HOST_ROUTE_BY_RULE, RULE_TABLES, traffic_key};
use ipnet::{IpNet, Ipv4Subnets};

use super::host_routes::{Host, UNREACHABLE};
use super::routes;
use crate::sys::host_routes::{HostRoute, MAIN_TABLE};
use crate::sys::routing_policy::{Action, RoutingPolicy, Selector};
use crate::table::registry::{Prefix, Tables};
use crate::table::tables::ip;

/// What mode `host` carries: ICMP, TCP, UDP and ICMPv6.
const PROTOCOLS: [u8; 4] = [1, 6, 17, 58];
const LOCAL_TABLE: u32 = 255;
/// Leaves room in `HOST_ROUTES` for the main table. A table that does not fit stays empty, and so routes nothing.
const ENTRIES_MAX: usize = 24_576;

/// A protocol and a destination port.
#[derive(Debug, Clone, Copy)]
struct Traffic {
    protocol: u8,
    port: u16,
}

struct Router<'a> {
    host: &'a Host<'a>,
    policy: &'a RoutingPolicy,
    /// The best route of each table and prefix.
    routes: BTreeMap<(u32, IpNet), &'a HostRoute>,
}

/// The key of a prefix in a table of `HOST_ROUTES`.
pub(crate) fn key(table: u32, prefix: IpNet) -> Prefix<RouteKey> {
    let mut key = routes::key(&prefix);
    key.data.router = table.to_be_bytes();
    key
}

/// Adds nothing if the main table alone decides. The best of equal `routes` must come last.
pub(super) fn lower(host: &Host<'_>, routes: &[HostRoute], policy: &RoutingPolicy, tables: &mut Tables) {
    if is_default(routes, policy) {
        return;
    }
    let used = routes.iter().filter(|it| policy.uses(it.table));
    let router = Router {
        host,
        policy,
        routes: used.map(|it| ((it.table, it.prefix), it)).collect(),
    };
    let firsts = router.selectors().filter_map(|it| it.ports.as_ref());
    let firsts = BTreeSet::from_iter(firsts.flat_map(|it| [*it.start(), it.end().wrapping_add(1)]).chain([0]));
    let lasts = firsts.iter().skip(1).map(|it| it - 1).chain([u16::MAX]);
    let mut numbers = BTreeMap::new();
    for (protocol, (&port, last)) in PROTOCOLS
        .into_iter()
        .flat_map(|protocol| firsts.iter().zip(lasts.clone()).map(move |it| (protocol, it)))
    {
        let traffic = Traffic { protocol, port };
        let matched = Vec::from_iter(router.selectors().map(|it| router.matches_traffic(it, traffic)));
        let next = numbers.len() as u32 + 1;
        let table = *numbers.entry(matched).or_insert_with(|| {
            let flat = router.flatten(traffic);
            if tables.host_routes.len() + flat.len() <= ENTRIES_MAX {
                tables
                    .host_routes
                    .extend(flat.into_iter().map(|(prefix, route)| (key(next, prefix), route)));
            }
            next
        });
        let value = map::HostRoute {
            ifindex: table,
            ..UNREACHABLE
        };
        let ports = Ipv4Subnets::new(
            traffic_key(protocol, port).into(),
            traffic_key(protocol, last).into(),
            0,
        );
        tables
            .host_routes
            .extend(ports.map(|it| (key(RULE_TABLES, it.into()), value)));
    }
}

fn is_default(routes: &[HostRoute], policy: &RoutingPolicy) -> bool {
    let (tables, mut rules) = (
        BTreeSet::from_iter(routes.iter().map(|it| it.table)),
        policy.rules.iter(),
    );
    policy.ipsec.is_empty()
        && rules.all(|rule| match rule.action {
            Action::Lookup { table, .. } => {
                table == MAIN_TABLE && rule.is_unconditional() || table == LOCAL_TABLE || !tables.contains(&table)
            }
            Action::Goto(_) | Action::Reject => false,
        })
}

impl Router<'_> {
    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        let rules = self.policy.rules.iter().map(|it| &it.selector);
        rules.chain(self.policy.ipsec.iter().map(|it| &it.selector))
    }

    /// Every prefix at which the outcome differs from that of the next shorter one.
    fn flatten(&self, traffic: Traffic) -> BTreeMap<IpNet, map::HostRoute> {
        let routed = self.routes.keys().map(|(_, prefix)| *prefix);
        let mut flat = BTreeMap::new();
        // A prefix sorts after those that contain it.
        for prefix in BTreeSet::from_iter(routed.chain(self.selectors().map(|it| it.destination))) {
            let route = self.resolve(prefix, traffic).unwrap_or(UNREACHABLE);
            if *successors(prefix.supernet(), IpNet::supernet)
                .find_map(|it| flat.get(&it))
                .unwrap_or(&UNREACHABLE)
                != route
            {
                flat.insert(prefix, route);
            }
        }
        flat
    }

    /// Like `connect`, it chooses the source by a first lookup. IPv4 takes the route of a second one from that source.
    /// The datapath cannot apply IPsec, so what needs it has no route.
    fn resolve(&self, to: IpNet, traffic: Traffic) -> Option<map::HostRoute> {
        let source = self.host.route(self.lookup(None, to, traffic)?)?.source;
        let route = self
            .host
            .route(self.lookup(Some(ip(source)).filter(IpAddr::is_ipv4), to, traffic)?)?;
        let mut ipsec = self.policy.ipsec.iter();
        let ipsec = ipsec.find(|it| self.matches(&it.selector, Some(ip(source)), to, traffic));
        ipsec.is_none_or(|it| it.permits_clear_text).then_some(map::HostRoute {
            source,
            flags: route.flags | HOST_ROUTE_BY_RULE,
            ..route
        })
    }

    fn lookup(&self, source: Option<IpAddr>, to: IpNet, traffic: Traffic) -> Option<&HostRoute> {
        let mut first_priority = 0;
        for rule in &self.policy.rules {
            if rule.priority < first_priority
                || rule.selector.destination.addr().is_ipv4() != to.addr().is_ipv4()
                || self.matches(&rule.selector, source, to, traffic) == rule.is_inverted
            {
                continue;
            }
            match rule.action {
                Action::Reject => return None,
                Action::Goto(priority) => first_priority = priority,
                Action::Lookup {
                    table,
                    suppress_length,
                    suppress_group,
                } => {
                    let found = successors(Some(to), IpNet::supernet).find_map(|it| self.routes.get(&(table, it)));
                    let Some(route) = found.filter(|it| !it.throws) else {
                        continue;
                    };
                    // Unreachable routes are never suppressed.
                    let is_suppressed = self.host.links.get(&route.ifindex).is_some_and(|link| {
                        Some(u32::from(route.prefix.prefix_len())) <= suppress_length
                            || Some(link.group) == suppress_group
                    });
                    if !is_suppressed {
                        return Some(route);
                    }
                }
            }
        }
        None
    }

    fn matches(&self, selector: &Selector, source: Option<IpAddr>, to: IpNet, traffic: Traffic) -> bool {
        selector.destination.contains(&to)
            && (selector.source.prefix_len() == 0 || source.is_some_and(|it| selector.source.contains(&it)))
            && self.matches_traffic(selector, traffic)
    }

    fn matches_traffic(&self, selector: &Selector, Traffic { protocol, port }: Traffic) -> bool {
        let has_ports = matches!(protocol, 6 | 17);
        let is_masquerading = |last: u16| u32::from(last) >= self.host.first_port;
        selector.protocol.is_none_or(|it| it == protocol)
            && selector.ports.as_ref().is_none_or(|it| has_ports && it.contains(&port))
            && selector
                .source_ports
                .as_ref()
                .is_none_or(|it| has_ports && it.start() != it.end() && is_masquerading(*it.end()))
    }
}
