"""Reads a project from Neutron's database, in a fixed number of queries.

Neutron's object layer joins a dozen tables for each port, which takes seconds for a large project.
"""

import json
from collections.abc import Collection
from ipaddress import ip_address, ip_network
from typing import Any

import sqlalchemy
from neutron_lib import constants

from .model import (
    AddressGroup,
    AddressPair,
    BandwidthLimit,
    DhcpOption,
    FloatingIP,
    Forwarding,
    ForwardingIP,
    GatewayPort,
    Network,
    Port,
    Prefix,
    Project,
    QosPolicy,
    Route,
    Router,
    RouterPort,
    Rule,
    Subnet,
    Tag,
    Trunk,
)

VIF_TYPE = "tap"
VIF_DETAILS = {"port_filter": True}
INTERFACE = constants.DEVICE_OWNER_ROUTER_INTF
GATEWAY = constants.DEVICE_OWNER_ROUTER_GW
FLOATING_IP = constants.DEVICE_OWNER_FLOATINGIP
LOAD_BALANCER = "Octavia"
OWN_PORTS = "JOIN networks n ON n.id = p.network_id WHERE n.project_id = :project"

# A session or connection of SQLAlchemy. Reading a project takes a transaction, so that all queries see one state.
Session = Any


def rows(session: Session, query: str, **values: Any) -> list[Any]:
    lists = [sqlalchemy.bindparam(name, expanding=True) for name, value in values.items() if isinstance(value, list)]
    return list(session.execute(sqlalchemy.text(query).bindparams(*lists), values).all())


def project_ids(session: Session) -> list[str]:
    found = rows(session, "SELECT project_id FROM networks UNION SELECT project_id FROM routers")
    return [project_id for (project_id,) in found if project_id is not None]


def read_project(session: Session, project_id: str, port_ids: Collection[str] | None = None) -> Project:
    """With `port_ids`, it has only those workload ports."""
    project = Project(project_id, _networks(session, project_id))
    scope = f"{OWN_PORTS} AND p.device_owner NOT IN ('{INTERFACE}', '{GATEWAY}', '{FLOATING_IP}')"
    values: dict[str, Any] = {"project": project_id}
    if port_ids is not None:
        scope += " AND p.id IN :ports"
        values["ports"] = list(port_ids)
    project.ports = _ports(session, scope, values)
    project.rules = _rules(session, sorted({group_id for port in project.ports for group_id in port.group_ids}))
    project.routers = _routers(session, project_id)
    project.interfaces = _interfaces(session, project_id)
    project.floating_ips = _floating_ips(session, project_id)
    project.forwarding_ips = _forwarding_ips(session, project_id)
    query = f"SELECT t.id, t.port_id, t.status FROM trunks t JOIN ports p ON p.id = t.port_id {OWN_PORTS}"
    project.trunks = [Trunk(*row) for row in rows(session, query, project=project_id)]
    for port in project.ports:
        port.qos_policy_id = port.qos_policy_id or project.networks[port.network_id].qos_policy_id
    project.qos_policies = _qos_policies(session, {port.qos_policy_id for port in project.ports if port.qos_policy_id})
    return project


def ports_with_pairs(session: Session, network_id: str) -> set[str]:
    """The network's ports that have allowed address pairs, and those whose own address is in one."""
    query = """SELECT p.id, a.mac_address, a.ip_address FROM allowedaddresspairs a
        JOIN ports p ON p.id = a.port_id WHERE p.network_id = :network"""
    if not (pairs := rows(session, query, network=network_id)):
        return set()
    query = """SELECT id FROM ports WHERE network_id = :network AND mac_address IN :macs
        UNION SELECT port_id FROM ipallocations WHERE network_id = :network AND ip_address IN :addresses"""
    macs = list({_mac(pair.mac_address) for pair in pairs})
    addresses = list({str(_prefix(pair.ip_address)[0]) for pair in pairs})
    return {row[0] for row in pairs + rows(session, query, network=network_id, macs=macs, addresses=addresses)}


def bound_host(session: Session, port_id: str) -> str | None:
    query = "SELECT host FROM ml2_port_bindings WHERE port_id = :port AND status = 'ACTIVE' AND vif_type = :type"
    return next((host for (host,) in rows(session, query, port=port_id, type=VIF_TYPE)), None)


def reset_floating_ip_status(session: Session, floating_id: str) -> None:
    session.execute(sqlalchemy.text("UPDATE floatingips SET status = 'DOWN' WHERE id = :id"), {"id": floating_id})


def rule_of(fields: Any, address_group: AddressGroup | None = None) -> Rule:
    """Converts a mapping with Neutron's fields of a rule."""
    version = 4 if fields["ethertype"] == constants.IPv4 else 6
    name = str(fields["protocol"] or "any").lower()
    protocol = None if name in ("any", "ip", "0") else int(constants.IP_PROTOCOL_MAP.get(name, name))
    if version == 6 and protocol == constants.PROTO_NUM_ICMP:
        protocol = constants.PROTO_NUM_IPV6_ICMP
    prefix = _prefix(str(fields["remote_ip_prefix"])) if fields["remote_ip_prefix"] else None
    low, high = fields.get("port_range_min"), fields.get("port_range_max")
    return Rule(fields["direction"], version, protocol, low, high, fields["remote_group_id"], prefix, address_group)


def _prefix(text: str) -> Prefix:
    return ip_network(text, strict=False)


def _mac(text: str) -> str:
    return text.lower().replace("-", ":")


def _networks(session: Session, project_id: str) -> dict[str, Network]:
    networks: dict[str, Network] = {}
    query = """SELECT n.id, n.admin_state_up, n.mtu, s.network_type, s.physical_network, e.network_id AS is_external,
            s.segmentation_id, q.policy_id, d.dns_domain
        FROM networks n JOIN networksegments s ON s.network_id = n.id
        LEFT JOIN externalnetworks e ON e.network_id = n.id
        LEFT JOIN qos_network_policy_bindings q ON q.network_id = n.id
        LEFT JOIN networkdnsdomains d ON d.network_id = n.id
        WHERE n.project_id = :project ORDER BY n.id, s.segment_index"""
    for row in rows(session, query, project=project_id):
        network = Network(
            row.id, row.network_type, row.physical_network, 0, bool(row.is_external), bool(row.admin_state_up), row.mtu
        )
        network.vlan = row.segmentation_id if row.network_type == constants.TYPE_VLAN else None
        network.qos_policy_id, network.dns_domain = row.policy_id, row.dns_domain or ""
        network.has_instances = not network.is_overlay and _has_instances(session, row.id)
        networks.setdefault(row.id, network).segments += 1
    _add_subnets(session, project_id, networks)
    return networks


def _has_instances(session: Session, network_id: str) -> bool:
    query = """SELECT 1 FROM ports p JOIN ml2_port_bindings b ON b.port_id = p.id
        LEFT JOIN subports s ON s.port_id = p.id WHERE p.network_id = :network
        AND (b.host != '' OR s.port_id IS NOT NULL) AND p.device_owner NOT IN :owners LIMIT 1"""
    return bool(rows(session, query, network=network_id, owners=[INTERFACE, GATEWAY, FLOATING_IP]))


def _add_subnets(session: Session, project_id: str, networks: dict[str, Network]) -> None:
    subnets: dict[str, Subnet] = {}
    scope = "JOIN networks n ON n.id = s.network_id WHERE n.project_id = :project"
    query = f"""SELECT s.*, a.port_id AS gateway_port FROM subnets s
        LEFT JOIN ipallocations a ON a.ip_address = s.gateway_ip AND a.subnet_id = s.id {scope} ORDER BY s.cidr"""
    for row in rows(session, query, project=project_id):
        gateway = ip_address(row.gateway_ip) if row.gateway_ip else None
        slaac = bool({row.ipv6_address_mode, row.ipv6_ra_mode} & {constants.IPV6_SLAAC, constants.DHCPV6_STATELESS})
        subnets[row.id] = Subnet(row.id, _prefix(row.cidr), gateway, bool(row.enable_dhcp), slaac)
        subnets[row.id].gateway_is_port, subnets[row.id].has_segment = bool(row.gateway_port), bool(row.segment_id)
        networks[row.network_id].subnets.append(subnets[row.id])
    scope = f"JOIN subnets s ON s.id = x.subnet_id {scope}"
    for row in rows(session, f"SELECT x.* FROM dnsnameservers x {scope} ORDER BY x.`order`", project=project_id):
        subnets[row.subnet_id].dns_servers.append(ip_address(row.address))
    query = f"SELECT x.* FROM subnetroutes x {scope} ORDER BY x.destination, x.nexthop"
    for row in rows(session, query, project=project_id):
        subnets[row.subnet_id].routes.append(Route(_prefix(row.destination), ip_address(row.nexthop)))
    query = """SELECT a.subnet_id FROM ports p JOIN ipallocations a ON a.port_id = p.id
        WHERE p.network_id IN :networks AND p.device_owner = :owner"""
    for (subnet_id,) in rows(session, query, networks=list(networks), owner=LOAD_BALANCER):
        subnets[subnet_id].has_load_balancer = True


def _ports(session: Session, scope: str, values: dict[str, Any]) -> list[Port]:
    def details(table: str, columns: str, joins: str = "") -> list[Any]:
        query = f"SELECT x.port_id, {columns} FROM {table} x JOIN ports p ON p.id = x.port_id {joins} {scope}"
        return sorted(map(tuple, rows(session, query, **values)))

    query = f"""SELECT p.id, p.network_id, p.project_id, p.mac_address, p.device_id, p.admin_state_up, p.status
        FROM ports p {scope}"""
    ports = {
        port_id: Port(port_id, network_id, project_id, _mac(mac), device_id, bool(enabled), status)
        for port_id, network_id, project_id, mac, device_id, enabled, status in rows(session, query, **values)
    }
    for port_id, address in details("ipallocations", "x.ip_address"):
        ports[port_id].addresses.append(address)
    for port_id, group_id in details("securitygroupportbindings", "x.security_group_id"):
        ports[port_id].group_ids.append(group_id)
    for port_id, enabled in details("portsecuritybindings", "x.port_security_enabled"):
        ports[port_id].port_security = bool(enabled)
    for port_id, mac, prefix in details("allowedaddresspairs", "x.mac_address, x.ip_address"):
        ports[port_id].pairs.append(AddressPair(_mac(mac), _prefix(prefix)))
    for port_id, name, domain in details("portdnses", "x.dns_name, x.dns_domain"):
        ports[port_id].dns_name, ports[port_id].dns_domain = name.lower(), domain.lower()
    for port_id, *option in details("extradhcpopts", "x.opt_name, x.opt_value, x.ip_version"):
        ports[port_id].dhcp_options.append(DhcpOption(*option))
    for port_id, policy_id in details("qos_port_policy_bindings", "x.policy_id"):
        ports[port_id].qos_policy_id = policy_id
    joins = "JOIN standardattributes a ON a.id = p.standard_attr_id"
    _add_bindings(ports, details("ml2_port_bindings", "x.status, x.host, x.vif_type, x.profile, a.updated_at", joins))
    joins = "JOIN trunks t ON t.id = x.trunk_id"
    for port_id, parent_id, vlan in details("subports", "t.port_id, x.segmentation_id", joins):
        port, parent = ports[port_id], ports.get(parent_id)
        port.tag = Tag(parent_id, vlan)
        port.host, port.is_bound = (parent.host, parent.is_bound) if parent else (None, False)
    return [ports[port_id] for port_id in sorted(ports)]


def _add_bindings(ports: dict[str, Port], bindings: list[Any]) -> None:
    for port_id, status, host, vif_type, profile, updated_at in bindings:
        port = ports[port_id]
        port.updated_at = updated_at
        if status == constants.ACTIVE and host and vif_type != "binding_failed":
            port.host, port.is_bound = host, vif_type == VIF_TYPE
            if "migrating_to" in profile and isinstance(target := json.loads(profile).get("migrating_to"), str):
                port.migration_host, port.is_migrating = target, bool(target)
        elif status == constants.INACTIVE and vif_type == VIF_TYPE:
            # The source's binding is inactive too once Nova has activated the destination's, but it is unbound.
            port.migration_host = port.migration_host or host


def _qos_policies(session: Session, ids: set[str]) -> dict[str, QosPolicy]:
    if not (policies := {policy_id: QosPolicy() for policy_id in sorted(ids)}):
        return policies
    query = "SELECT * FROM qos_bandwidth_limit_rules WHERE qos_policy_id IN :ids ORDER BY direction"
    for row in rows(session, query, ids=list(ids)):
        policies[row.qos_policy_id].limits.append(BandwidthLimit(row.direction, row.max_kbps, row.max_burst_kbps or 0))
    for row in rows(session, "SELECT * FROM qos_dscp_marking_rules WHERE qos_policy_id IN :ids", ids=list(ids)):
        policies[row.qos_policy_id].dscp = row.dscp_mark
    return policies


def _rules(session: Session, group_ids: list[str]) -> dict[str, list[Rule]]:
    # Oldest first, so that a new rule changes only the last policy of a large group.
    # A project's default can make a group stateless. Fabric would admit replies that its rules do not allow.
    query = """SELECT r.* FROM securitygrouprules r JOIN securitygroups g ON g.id = r.security_group_id
        WHERE g.id IN :ids AND g.stateful ORDER BY r.standard_attr_id"""
    found = rows(session, query, ids=group_ids)
    prefixes: dict[str, list[Prefix]] = {row.remote_address_group_id: [] for row in found}
    query = "SELECT address_group_id, address FROM address_associations WHERE address_group_id IN :ids"
    for group_id, address in rows(session, query, ids=[group_id for group_id in prefixes if group_id]):
        prefixes[group_id].append(_prefix(address))
    groups = {group_id: AddressGroup(group_id, tuple(own)) for group_id, own in prefixes.items() if group_id}
    rules: dict[str, list[Rule]] = {}
    for row in found:
        remote = groups.get(row.remote_address_group_id)
        rules.setdefault(row.security_group_id, []).append(rule_of(row._mapping, remote))
    return rules


def _routers(session: Session, project_id: str) -> dict[str, Router]:
    query = """SELECT r.id, r.admin_state_up, r.enable_snat, x.availability_zone_hints AS zones FROM routers r
        LEFT JOIN router_extra_attributes x ON x.router_id = r.id WHERE r.project_id = :project ORDER BY r.id"""
    routers = {
        row.id: Router(row.id, bool(row.admin_state_up), bool(row.enable_snat), zones=json.loads(row.zones or "[]"))
        for row in rows(session, query, project=project_id)
    }
    query = "SELECT * FROM routerroutes WHERE router_id IN :ids ORDER BY destination, nexthop"
    for row in rows(session, query, ids=list(routers)):
        routers[row.router_id].routes.append(Route(_prefix(row.destination), ip_address(row.nexthop)))
    # A router's ports are found by device_id, because Neutron links them to it only after it has committed them.
    # Any user can give a port that device_id and device_owner, but only Neutron creates one without a project.
    query = f"""SELECT p.id, p.device_id, p.network_id, p.status, p.admin_state_up AND n.admin_state_up AS enabled,
            g.physical_network, g.segmentation_id, a.ip_address, s.gateway_ip, s.cidr
        FROM ports p JOIN networks n ON n.id = p.network_id
        JOIN routers r ON r.id = p.device_id AND (p.id = r.gw_port_id OR p.project_id = '')
        LEFT JOIN networksegments g ON g.network_id = n.id AND g.network_type IN ('flat', 'vlan')
        LEFT JOIN ipallocations a ON a.port_id = p.id LEFT JOIN subnets s ON s.id = a.subnet_id
        WHERE p.device_id IN :ids AND p.device_owner = '{GATEWAY}' ORDER BY p.standard_attr_id, a.ip_address"""
    for row in rows(session, query, ids=list(routers)):
        router = routers[row.device_id]
        router.gateway = port = router.gateway or GatewayPort(
            row.id,
            router.id,
            row.network_id,
            bool(row.enabled),
            row.status,
            physical_network=row.physical_network,
            vlan=row.segmentation_id,
        )
        if row.id == port.id and row.ip_address:
            port.addresses.append(ip_address(row.ip_address))
            port.prefixes.append(_prefix(row.cidr))
            if row.gateway_ip and ip_address(row.gateway_ip) not in port.next_hops:
                port.next_hops.append(ip_address(row.gateway_ip))
    return routers


def _interfaces(session: Session, project_id: str) -> list[RouterPort]:
    query = f"""SELECT p.id, p.device_id, p.network_id, p.admin_state_up, p.status, a.ip_address
        FROM ports p JOIN networks n ON n.id = p.network_id JOIN routers r ON r.id = p.device_id
        LEFT JOIN ipallocations a ON a.port_id = p.id
        WHERE n.project_id = :project AND p.device_owner = '{INTERFACE}' ORDER BY p.id, a.ip_address"""
    ports: dict[str, RouterPort] = {}
    for row in rows(session, query, project=project_id):
        port = RouterPort(row.id, row.device_id, row.network_id, bool(row.admin_state_up), row.status)
        ports.setdefault(row.id, port).addresses.extend([ip_address(row.ip_address)] if row.ip_address else [])
    return list(ports.values())


def _floating_ips(session: Session, project_id: str) -> list[FloatingIP]:
    query = """SELECT f.* FROM floatingips f JOIN routers r ON r.id = f.router_id
        WHERE r.project_id = :project AND f.fixed_ip_address IS NOT NULL ORDER BY f.id"""
    floating_ips = []
    for row in rows(session, query, project=project_id):
        address, fixed_address = ip_address(row.floating_ip_address), ip_address(row.fixed_ip_address)
        floating_ips.append(FloatingIP(row.id, address, row.router_id, row.fixed_port_id, fixed_address, row.status))
    return floating_ips


def _forwarding_ips(session: Session, project_id: str) -> list[ForwardingIP]:
    query = """SELECT x.*, f.floating_ip_address, f.router_id, f.status FROM portforwardings x
        JOIN floatingips f ON f.id = x.floatingip_id JOIN routers r ON r.id = f.router_id
        WHERE r.project_id = :project ORDER BY x.standard_attr_id"""
    found: dict[str, ForwardingIP] = {}
    for row in rows(session, query, project=project_id):
        floating = ForwardingIP(row.floatingip_id, ip_address(row.floating_ip_address), row.router_id, row.status)
        external = range(row.external_port_start, row.external_port_end + 1)
        internal = range(row.internal_port_start, row.internal_port_end + 1)
        rule = Forwarding(row.protocol.lower(), external, ip_address(row.internal_ip_address), internal)
        found.setdefault(floating.id, floating).forwardings.append(rule)
    return list(found.values())
