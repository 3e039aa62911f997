"""The subnets of all projects that routers connect to the outside without SNAT. Fabric routes each prefix only once."""

from ipaddress import ip_network

from .database import INTERFACE, Session, rows
from .model import Prefix, Project

_ROUTED = f"""FROM routers r
    JOIN ports outer_port ON outer_port.id = r.gw_port_id
    JOIN ipallocations outer_ip ON outer_ip.port_id = r.gw_port_id
    JOIN subnets outer_subnet ON outer_subnet.id = outer_ip.subnet_id
    JOIN routerports rp ON rp.router_id = r.id AND rp.port_type = '{INTERFACE}'
    JOIN ports p ON p.id = rp.port_id JOIN ipallocations a ON a.port_id = p.id
    JOIN subnets s ON s.id = a.subnet_id AND s.ip_version = outer_subnet.ip_version"""


def ipv4_elsewhere(session: Session, project_id: str) -> list[Prefix]:
    """The prefixes of other projects' routers, on which an admin has disabled SNAT."""
    query = (
        f"SELECT DISTINCT s.cidr {_ROUTED} WHERE r.project_id != :project AND s.ip_version = 4 AND NOT r.enable_snat"
    )
    return [ip_network(cidr) for (cidr,) in rows(session, query, project=project_id)]


def mark_unroutable_ipv6(session: Session, project: Project) -> None:
    """Any project may choose any IPv6 prefix. Of those that overlap, the first to be connected reaches the outside.

    The prefixes of external networks, and of shared subnet pools, are reserved for their own subnets.
    """
    subnets = [subnet for subnet in project.subnets_of(project.interfaces) if subnet.prefix.version == 6]
    if not subnets or not any(router.gateway for router in project.routers.values()):
        return
    query = """SELECT cidr, '' FROM subnets JOIN externalnetworks USING (network_id) WHERE ip_version = 6
        UNION SELECT x.cidr, x.subnetpool_id FROM subnetpoolprefixes x
        JOIN subnetpoolrbacs b ON b.object_id = x.subnetpool_id AND b.target_project = '*'"""
    reserved = [(ip_network(cidr), pool_id) for cidr, pool_id in rows(session, query)]
    query = f"""SELECT s.id, s.cidr, s.subnetpool_id {_ROUTED} WHERE s.ip_version = 6
        ORDER BY GREATEST(outer_port.standard_attr_id, p.standard_attr_id, s.standard_attr_id), s.id"""
    claims = {}
    for subnet_id, cidr, own_pool_id in rows(session, query):
        prefix = ip_network(cidr)
        if not any(prefix.overlaps(other) and pool_id != own_pool_id for other, pool_id in reserved):
            claims[subnet_id] = prefix
    for subnet in subnets:
        first = next((subnet_id for subnet_id, prefix in claims.items() if prefix.overlaps(subnet.prefix)), None)
        subnet.is_routable = first == subnet.id
