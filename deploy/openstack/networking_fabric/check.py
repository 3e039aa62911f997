"""Finds what Fabric cannot do in a Neutron that another driver has served."""

from collections.abc import Iterator
from importlib import metadata

from . import config, database, limits, policies, routed
from .database import Session
from .model import Project, Settings
from .names import LABEL, node_name

# The playbook replaces the router plugin.
SERVICE_PLUGINS = """auto_allocate fabric-router flavors network_ip_availability network_segment_range ovn-router
    placement port_forwarding qos revisions router segments tag timestamp trunk"""
# These need no backend, or concern only the VNIC types that are refused anyway.
EXTENSION_DRIVERS = """data_plane_status dns dns_domain_keywords dns_domain_ports port_device_profile
    port_hardware_offload_type port_numa_affinity_policy port_security port_trusted qos subnet_dns_publish_fixed_ip
    tag_ports_during_bulk_creation uplink_status_propagation uplink_status_propagation_updatable"""
IDS_SHOWN = 3
_USED_QOS = "SELECT policy_id FROM qos_port_policy_bindings UNION SELECT policy_id FROM qos_network_policy_bindings"
# What the driver's model lacks, with a query for the resources that use it.
FEATURES = {
    "a port must have the VNIC type normal": "SELECT port_id FROM ml2_port_bindings WHERE vnic_type != 'normal'",
    "a port cannot use DPDK": "SELECT port_id FROM ml2_port_bindings WHERE vif_type = 'vhostuser'",
    "a network cannot be VLAN transparent or QinQ": "SELECT id FROM networks WHERE vlan_transparent OR qinq",
    "a security group must be stateful": "SELECT id FROM securitygroups WHERE NOT stateful",
    "a floating IP cannot have a QoS policy": "SELECT fip_id FROM qos_fip_policy_bindings",
    "a router cannot have a QoS policy": "SELECT router_id FROM qos_router_gw_policy_bindings",
    "an external network's QoS policy does not limit routers and floating IPs": """SELECT network_id
        FROM qos_network_policy_bindings JOIN externalnetworks USING (network_id)""",
    "a QoS policy can have only bandwidth limits and DSCP marks": " UNION ".join(
        f"SELECT qos_policy_id FROM qos_{kind}_rules WHERE qos_policy_id IN ({_USED_QOS})"
        for kind in ("minimum_bandwidth", "minimum_packet_rate", "packet_rate_limit")
    ),
    "a router cannot have a flavor": "SELECT id FROM routers WHERE flavor_id IS NOT NULL",
    "a router can have only one external gateway": f"""SELECT router_id FROM routerports
        WHERE port_type = '{database.GATEWAY}' GROUP BY router_id HAVING COUNT(*) > 1""",
    "a router cannot be an L3 agent's distributed or HA router": f"""SELECT DISTINCT router_id FROM routerports
        WHERE port_type NOT IN ('{database.GATEWAY}', '{database.INTERFACE}')""",
}


def plugins(service_plugins: list[str], extension_drivers: list[str]) -> Iterator[str]:
    # A service plugin may be named by its class.
    points = metadata.entry_points(group="neutron.service_plugins")
    names = {point.value.replace(":", "."): point.name for point in points}
    for name in service_plugins:
        if names.get(name, name) not in SERVICE_PLUGINS.split():
            yield f"service_plugins: {name} has no effect with Fabric; remove it"
    for name in sorted(set(extension_drivers) - set(EXTENSION_DRIVERS.split())):
        yield f"extension_drivers: {name} has no effect with Fabric; remove it"


def resources(session: Session, settings: Settings) -> Iterator[str]:
    for reason, query in FEATURES.items():
        yield from (f"{resource_id}: {reason}" for (resource_id,) in database.rows(session, query))
    for project_id in sorted(database.project_ids(session)):
        project = database.read_project(session, project_id)
        elsewhere = routed.ipv4_elsewhere(session, project_id)
        for problem in limits.problems(project, settings, elsewhere, config.has_address_sets):
            yield f"{', '.join(sorted(problem.ids)[:IDS_SHOWN])}: {problem.reason}"
        yield from _refused_by_other_hooks(project, settings)


def _refused_by_other_hooks(project: Project, settings: Settings) -> Iterator[str]:
    for group_id, rules in project.rules.items():
        yield from (f"{group_id}: {reason}" for reason in map(policies.unsupported, rules) if reason)
    for port in project.ports:
        if port.host and not LABEL.fullmatch(node_name(port.host, settings)):
            yield f"host_nodes: the host {port.host!r} needs a node's name"
    for router in project.routers.values():
        for zone in sorted(set(router.zones) - set(settings.gateway_zones.values())):
            yield f"gateway_zones: a router asks for the zone {zone!r}, which has no gateway node"
