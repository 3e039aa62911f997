//! The rules for a load balancer that do not depend on the domain's addresses.

use super::edge::{Checked, require};
use super::edge_fault::EdgeFault as Fault;
use crate::object::LoadBalancerSpec;
use crate::object::load_balancer::{Affinity, HealthCheckType};

const PATH_MAX: usize = 1024;
const NOT_WITH_NODES: Fault = Fault::Field("it cannot be combined with `nodes`");

pub(super) fn check(spec: &LoadBalancerSpec) -> Checked {
    require(
        spec.extends.is_some() || spec.all_addresses().next().is_some(),
        "spec.addresses",
        Fault::Field("at least one is required"),
    )?;
    require(
        spec.intercept.is_empty() || spec.network.is_some(),
        "spec.network",
        Fault::Field("`intercept` requires it"),
    )?;
    require(
        !spec.ports.is_empty(),
        "spec.ports",
        Fault::Field("at least one is required"),
    )?;
    require(
        spec.backends.selector.is_some() || !spec.backends.addresses.is_empty() || !spec.backends.external.is_empty(),
        "spec.backends",
        Fault::Field("a selector or addresses are required"),
    )?;
    require(
        spec.affinity_timeout.is_none() || spec.affinity == Some(Affinity::ClientAddress),
        "spec.affinityTimeout",
        Fault::Field("it requires `affinity: clientAddress`"),
    )?;
    require(
        spec.backends.terminating.is_empty() || spec.nodes.as_ref().is_some_and(|nodes| nodes.local),
        "spec.backends.terminating",
        Fault::Field("it requires `nodes.local`"),
    )?;
    let Some(check) = &spec.health_check else { return Ok(()) };
    require(spec.nodes.is_none(), "spec.healthCheck", NOT_WITH_NODES)?;
    require(
        spec.backends.external.is_empty(),
        "spec.healthCheck",
        Fault::Field("external backends cannot be checked"),
    )?;
    require(
        spec.health_port().is_some(),
        "spec.healthCheck.port",
        Fault::Field("it is required if no port has the check's protocol"),
    )?;
    let Some(path) = &check.path else { return Ok(()) };
    require(
        check.kind == HealthCheckType::Http,
        "spec.healthCheck.path",
        Fault::Field("only the type http has a path"),
    )?;
    let valid = path.starts_with('/') && path.len() <= PATH_MAX && path.bytes().all(|byte| byte.is_ascii_graphic());
    require(
        valid,
        "spec.healthCheck.path",
        Fault::Field("it must start with '/' and have at most 1024 ASCII characters, without spaces"),
    )
}

pub(super) fn check_extension(spec: &LoadBalancerSpec, base: &LoadBalancerSpec) -> Checked {
    require(
        base.extends.is_none(),
        "spec.extends",
        Fault::Field("it must name a load balancer that has addresses"),
    )?;
    require(
        spec.health_check.is_none() || base.nodes.is_none(),
        "spec.healthCheck",
        NOT_WITH_NODES,
    )?;
    for (path, is_set) in [
        ("spec.addresses", !spec.addresses.is_empty()),
        ("spec.intercept", !spec.intercept.is_empty()),
        ("spec.network", spec.network.is_some()),
        ("spec.sourceRanges", !spec.source_ranges.is_empty()),
        ("spec.affinity", spec.affinity.is_some()),
        ("spec.nodes", spec.nodes.is_some()),
        (
            "spec.ports.nodePort",
            spec.ports.iter().any(|port| port.node_port.is_some()),
        ),
        ("spec.backends.sameHost", spec.backends.same_host),
        ("spec.backends.topologyKeys", !spec.backends.topology_keys.is_empty()),
    ] {
        require(
            !is_set,
            path,
            Fault::Field("set it on the load balancer that this one extends"),
        )?;
    }
    require(
        spec.ports.iter().all(|port| base.port_like(port).is_some()),
        "spec.ports",
        Fault::Field("each must be a port of the load balancer that this one extends"),
    )
}
