//! The rules for a gateway that do not depend on other objects.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::edge::{Checked, require};
use super::edge_fault::EdgeFault as Fault;
use crate::object::GatewaySpec;
use crate::object::gateway::GatewayMode;
use crate::view::fact::Binding;

pub(super) fn check(spec: &GatewaySpec) -> Checked {
    let (through_nodes, routed) = (spec.mode != GatewayMode::Host, spec.mode == GatewayMode::Routed);
    let on_segment = through_nodes && spec.bgp.is_none();
    for (path, set) in [
        ("spec.interface", spec.interface.is_some()),
        ("spec.vlan", spec.vlan.is_some()),
        ("spec.routes", !spec.routes.is_empty()),
        ("spec.nextHops", !spec.next_hops.is_empty()),
        ("spec.virtualAddresses", !spec.virtual_addresses.is_empty()),
    ] {
        let is_replaced = through_nodes && !on_segment;
        require(!(set && is_replaced), path, Fault::Field("`bgp` replaces it"))?;
    }
    // Each field with whether it is set, allowed and required.
    for (path, set, allowed, required) in [
        ("spec.bgp", spec.bgp.is_some(), through_nodes, false),
        ("spec.nodes", !spec.nodes.is_empty(), through_nodes, through_nodes),
        ("spec.interface", spec.interface.is_some(), true, on_segment),
        ("spec.vlan", spec.vlan.is_some(), through_nodes, false),
        ("spec.routes", !spec.routes.is_empty(), through_nodes, false),
        ("spec.nextHops", !spec.next_hops.is_empty(), through_nodes, on_segment),
        (
            "spec.snatAddresses",
            !spec.snat_addresses.is_empty(),
            through_nodes,
            spec.mode == GatewayMode::Nat && spec.pool().next().is_none(),
        ),
        ("spec.addressPool", !spec.address_pool.is_empty(), through_nodes, false),
        (
            "spec.poolAddresses",
            !spec.pool_addresses.is_empty(),
            through_nodes,
            false,
        ),
        ("spec.routedPrefixes", !spec.routed_prefixes.is_empty(), routed, routed),
        (
            "spec.virtualAddresses",
            !spec.virtual_addresses.is_empty(),
            routed,
            false,
        ),
        (
            "spec.portBlockSize",
            spec.port_block_size.is_some(),
            through_nodes,
            false,
        ),
        (
            "spec.maxPortBlocks",
            spec.max_port_blocks.is_some(),
            through_nodes,
            false,
        ),
    ] {
        require(allowed || !set, path, Fault::Field("this mode does not use it"))?;
        require(set || !required, path, Fault::Field("this mode requires it"))?;
    }
    require(
        BTreeSet::from_iter(spec.nodes.iter()).len() == spec.nodes.len(),
        "spec.nodes",
        Fault::Field("a node is listed twice"),
    )?;
    let is_name = spec
        .interface
        .clone()
        .is_none_or(|name| Binding::Interface { name }.check().is_ok());
    require(
        is_name,
        "spec.interface",
        Fault::Field("an interface name has 1 to 15 bytes, without '/', ':' and spaces"),
    )?;
    check_routes(spec).map_err(|fault| ("spec.routes", fault))?;
    require(
        spec.next_hops.iter().all(is_unicast),
        "spec.nextHops",
        Fault::Field("a next hop must be a router's unicast address"),
    )
}

fn check_routes(spec: &GatewaySpec) -> Result<(), Fault> {
    let mut prefixes = BTreeSet::new();
    for route in spec.routes.iter() {
        let prefix = route.prefix.net();
        if !is_unicast(&route.via) || route.via.is_ipv4() != prefix.addr().is_ipv4() {
            return Err(Fault::Field("`via` must be a unicast address of the prefix's family"));
        }
        if !spec.supports_family(route.via) {
            return Err(Fault::NoNextHop(prefix));
        }
        if !prefixes.insert(prefix) {
            return Err(Fault::Field("a prefix is listed twice"));
        }
    }
    Ok(())
}

fn is_unicast(hop: &IpAddr) -> bool {
    !hop.is_unspecified() && !hop.is_loopback() && !hop.is_multicast()
}
