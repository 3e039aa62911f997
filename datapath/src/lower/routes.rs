//! Lowers routers, routes and next hops. Routes are keyed by router ID and never modified: a router whose routes change
//! gets a new ID, and its segments switch to it.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common as map;
use ipnet::IpNet;
use overlay::forwarding::{Forwarding, Route, Router};
use overlay::name::{NetworkName, RouterName};

use super::Inputs;
use crate::table::registry::{Prefix, Tables};
use crate::table::tables::{address, family, trie_length};

/// The IDs of a domain's routers.
pub(super) type Routers<'a> = BTreeMap<&'a RouterName, u32>;

/// The target of a route, with next hops listed instead of referenced by set ID.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Target {
    Connected(u32),
    Via(Vec<map::Hop>),
    Blackhole,
    Gateway,
}

/// A router's routes, with the router ID zeroed so that they can be compared.
type Content = BTreeMap<Prefix<map::RouteKey>, Target>;

/// Adds the routes of the local segments' routers, and returns the router IDs. An unchanged router keeps its ID.
pub(super) fn lower<'a>(wanted: &'a Forwarding, inputs: &mut Inputs<'_>, tables: &mut Tables) -> Routers<'a> {
    let mut numbers = Routers::new();
    for name in wanted.networks.values().filter_map(|segment| segment.router.as_ref()) {
        let Some(router) = wanted.routers.get(name).filter(|_| !numbers.contains_key(name)) else {
            continue;
        };
        let content = content(wanted, router);
        let given: BTreeSet<u32> = numbers.values().copied().collect();
        let candidates = installed_ids(router, inputs);
        let kept = candidates
            .into_iter()
            .find(|number| !given.contains(number) && installed_content(inputs.installed, *number) == content);
        let number = match kept {
            Some(number) => {
                keep(number, inputs.installed, tables);
                number
            }
            None => install(content, inputs, tables),
        };
        numbers.insert(name, number);
    }
    numbers
}

/// The IDs under which the domain's installed segments reference this router.
fn installed_ids(router: &Router, inputs: &Inputs<'_>) -> BTreeSet<u32> {
    let segments = inputs.installed.segments.values();
    segments
        .filter(|s| s.domain == inputs.ids.domain && s.router != 0 && s.router_mac == router.mac.octets())
        .map(|segment| segment.router)
        .collect()
}

fn content(wanted: &Forwarding, router: &Router) -> Content {
    let routes = router.routes.iter();
    routes
        .map(|(prefix, route)| (key(prefix), target(wanted, route)))
        .collect()
}

fn target(wanted: &Forwarding, route: &Route) -> Target {
    let vni = |network: &NetworkName| wanted.networks.get(network).map(|segment| segment.vni.get());
    match route {
        Route::Connected(network) => vni(network).map_or(Target::Via(Vec::new()), Target::Connected),
        Route::Via(hops) => {
            let known = hops.iter().filter_map(|(network, ip)| Some((vni(network)?, *ip)));
            let hop = |(vni, ip)| map::Hop {
                vni,
                address: address(ip),
            };
            Target::Via(known.map(hop).collect())
        }
        Route::Gateway => Target::Gateway,
        Route::Blackhole => Target::Blackhole,
    }
}

fn installed_content(installed: &Tables, number: u32) -> Content {
    let target = |route: &map::Route| match route.kind {
        map::ROUTE_CONNECTED => Target::Connected(route.vni),
        map::ROUTE_VIA => Target::Via(installed.hops_of(route.set)),
        map::ROUTE_GATEWAY => Target::Gateway,
        _ => Target::Blackhole,
    };
    let without_number = |key: &Prefix<map::RouteKey>| Prefix {
        data: map::RouteKey {
            router: [0; 4],
            ..key.data
        },
        ..*key
    };
    let routes = installed.routes_of(number);
    routes
        .map(|(key, route)| (without_number(key), target(route)))
        .collect()
}

fn keep(number: u32, installed: &Tables, tables: &mut Tables) {
    for (key, route) in installed.routes_of(number) {
        tables.routes.insert(*key, *route);
        if route.kind == map::ROUTE_VIA {
            tables
                .hops
                .extend(crate::table::tables::members(&installed.hops, route.set));
        }
    }
}

/// Adds the routes under a new router ID, and returns it. Routes with the same next hops share a set.
fn install(content: Content, inputs: &mut Inputs<'_>, tables: &mut Tables) -> u32 {
    let number = inputs.set_ids.allocate();
    let mut sets: Vec<(Vec<map::Hop>, u32)> = Vec::new();
    for (mut key, target) in content {
        key.data.router = number.to_be_bytes();
        let nowhere = map::Route {
            kind: map::ROUTE_BLACKHOLE,
            vni: 0,
            set: 0,
            hops: 0,
        };
        let route = match target {
            Target::Blackhole => nowhere,
            Target::Gateway => map::Route {
                kind: map::ROUTE_GATEWAY,
                ..nowhere
            },
            Target::Connected(vni) => map::Route {
                kind: map::ROUTE_CONNECTED,
                vni,
                ..nowhere
            },
            Target::Via(hops) => {
                let known = sets.iter().find(|(known, _)| *known == hops).map(|(_, set)| *set);
                let count = u32::try_from(hops.len()).unwrap_or(u32::MAX);
                let set = known.unwrap_or_else(|| {
                    let set = if hops.is_empty() { 0 } else { inputs.set_ids.allocate() };
                    let members = (0..)
                        .zip(&hops)
                        .map(|(index, hop)| (map::MemberKey { set, index }, *hop));
                    tables.hops.extend(members);
                    sets.push((hops, set));
                    set
                });
                map::Route {
                    kind: map::ROUTE_VIA,
                    set,
                    hops: count,
                    ..nowhere
                }
            }
        };
        tables.routes.insert(key, route);
    }
    number
}

pub(crate) fn key(prefix: &IpNet) -> Prefix<map::RouteKey> {
    let ip = prefix.network();
    Prefix {
        data: map::RouteKey {
            router: [0; 4],
            family: family(ip),
            address: address(ip),
        },
        length: trie_length(ip, prefix.prefix_len()),
    }
}
