//! The golden form of DNS names, the edge and chains.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay::forwarding::Zone;
use overlay::forwarding::chain::{Chains, PortChains, Step, StepAction};
use overlay::forwarding::edge::{Edge, EdgeEndpoint};
use overlay::name::EndpointName;
use serde_norway::Value;

use super::{host_name, list, map, map_without_empty, show_place, text};

pub(super) fn show_names(names: &BTreeMap<EndpointName, Box<[IpAddr]>>, zone: &Zone) -> Value {
    let endpoints = names
        .iter()
        .map(|(name, addresses)| (name.to_string(), list(addresses)));
    let aliases = zone
        .aliases
        .iter()
        .map(|(name, aliases)| (name.to_string(), list(aliases)));
    let records = zone.records.iter().map(|it| format!("{} {:?}", it.name(), it.data()));
    map_without_empty([
        ("endpoints", map(endpoints)),
        ("aliases", map(aliases)),
        ("records", list(records)),
    ])
}

pub(super) fn show_edge(edge: &Edge) -> Value {
    let gateways = edge.gateways.iter().map(|(name, gateway)| {
        let nodes = gateway
            .nodes
            .iter()
            .map(|node| node.map_or("unknown".to_owned(), show_place));
        (
            name.to_string(),
            map_without_empty([("nodes", list(nodes)), ("networks", list(&gateway.networks))]),
        )
    });
    let balancers = edge.balancers.iter().map(|(name, balancer)| {
        let frontends = balancer.frontends.iter().map(|frontend| {
            let network = frontend.network.as_ref().map_or("outside", |name| name.as_str());
            (format!("{} in {network}", frontend.address), list(&frontend.scope))
        });
        (name.to_string(), map(frontends))
    });
    let members = edge
        .members
        .iter()
        .map(|(name, member)| (name.to_string(), show_member(member)));
    map_without_empty([
        ("gateways", map(gateways)),
        ("balancers", map(balancers)),
        ("members", map(members)),
        ("node addresses", list(edge.node_addresses.iter())),
    ])
}

fn show_member(member: &EdgeEndpoint) -> Value {
    let (vni, mac) = member.station;
    let floating = member
        .floating
        .iter()
        .map(|(inner, external)| format!("{inner} as {external}"));
    let blocks = member.blocks.iter().map(|block| {
        let retiring = if block.retiring { ", retiring" } else { "" };
        format!("{} to {}{retiring}", block.ports().start(), block.ports().end().port())
    });
    let serves = member
        .serves
        .iter()
        .map(|(balancer, address, mac)| format!("{balancer} at {address}, {mac}"));
    map_without_empty([
        (
            "at",
            text(format!(
                "{}, {}, vni {vni}, {mac}",
                host_name(member.host),
                member.network
            )),
        ),
        ("addresses", list(&member.addresses)),
        ("floating", list(floating)),
        ("blocks", list(blocks)),
        ("serves", list(serves)),
    ])
}

pub(super) fn show_chains(chains: &Chains) -> Value {
    map(chains
        .iter()
        .map(|(name, steps)| (name.to_string(), list(steps.iter().map(show_step)))))
}

fn show_step(step: &Step) -> String {
    let action = match &step.action {
        StepAction::Function(call) => {
            let mirror = call.mirror.map(|(vni, mac)| format!(", mirrors to vni {vni}, {mac}"));
            format!(
                "{} ns, {} list entries{}",
                call.budget,
                call.config.lists.len(),
                mirror.unwrap_or_default()
            )
        }
        StepAction::Appliance { instances, checked } => {
            let instances = instances
                .iter()
                .map(|it| format!("{} ({} to {})", it.name, it.ports[0].1, it.ports[1].1));
            let checked = if *checked { ", checked" } else { "" };
            format!("{}{checked}", Vec::from_iter(instances).join(", "))
        }
        StepAction::Unavailable => "unavailable".to_owned(),
    };
    let fail_mode = if step.fails_open { "open" } else { "closed" };
    format!("{}, id {:#x}, fails {fail_mode}, {action}", step.name, step.id)
}

pub(super) fn show_port_chains(chains: &PortChains) -> Value {
    let [ingress, egress] = &chains.selected_by;
    let roles = [(chains.appliance, "appliance"), (chains.mirror, "mirror target")];
    let roles = roles.into_iter().filter_map(|(has, role)| has.then_some(role));
    map_without_empty([
        ("ingress", list(ingress)),
        ("egress", list(egress)),
        ("roles", list(roles)),
    ])
}
