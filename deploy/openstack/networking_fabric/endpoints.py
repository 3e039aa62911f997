"""Renders ports."""

import hashlib
import hmac
import re
from ipaddress import ip_address

from . import chains, dhcp_options, networks, policies
from .model import Network, Port, Project, Settings, Subnet
from .names import LABEL, Key, Objects, Spec, interface_name, node_name

DNS_NAME = re.compile(r"(?=.{1,253}$)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})+")


def ports_of(project: Project, settings: Settings) -> list[Port]:
    # A host whose name is no node name appears only until its binding has failed.
    return [port for port in project.connected_ports() if LABEL.fullmatch(node_name(port.host or "", settings))]


def labels(port: Port) -> dict[str, str]:
    return policies.labels(port) | chains.labels(port)


def render(ports: list[Port], project: Project, settings: Settings) -> Objects:
    exceptions = {network.id: _subnets_with_own_resolvers(network) for network in project.networks.values()}
    objects: Objects = {}
    for port in ports:
        network = project.networks[port.network_id]
        spec = _endpoint(port, settings) | _names(port, project, settings)
        if dhcp := dhcp_options.render(port.dhcp_options, _resolvers(port, network, exceptions[network.id])):
            spec["dhcp"] = dhcp
        objects[Key("Endpoint", port.id)] = spec
    return objects


def _endpoint(port: Port, settings: Settings) -> Spec:
    spec: Spec = {
        "network": port.network_id,
        "mac": port.mac,
        "addresses": port.addresses,
        "labels": labels(port),
    }
    if port.tag:
        spec["trunk"] = {"parent": port.tag.parent_id, "vlan": port.tag.vlan}
    else:
        spec["binding"] = _binding(port, settings)
    if not port.port_security:
        spec["portSecurity"] = False
    if port.pairs:
        spec["allowedAddresses"] = sorted({str(pair.prefix) for pair in port.pairs})
        spec["allowedMacs"] = sorted({pair.mac for pair in port.pairs} - {port.mac})
    # Users may write any text into device_id, and only an instance's ID is of use in a header.
    if settings.metadata_url and not port.tag and re.fullmatch(r"[0-9A-Za-z-]+", port.device_id):
        signature = hmac.new(settings.metadata_secret.encode(), port.device_id.encode(), hashlib.sha256)
        spec["metadata"] = {
            "proxyHeaders": {
                "X-Instance-ID": port.device_id,
                "X-Tenant-ID": port.project_id,
                "X-Instance-ID-Signature": signature.hexdigest(),
            }
        }
    return spec


def _binding(port: Port, settings: Settings) -> Spec:
    binding = {"node": node_name(port.host or "", settings), "interface": interface_name(port.id)}
    # Nova clears migrating_to only some time after it has activated the destination's binding.
    standby = node_name(port.migration_host or "", settings)
    if standby != binding["node"] and LABEL.fullmatch(standby):
        binding["standbyNode"] = standby
    return binding


def _names(port: Port, project: Project, settings: Settings) -> Spec:
    """The name of Neutron's dns_assignment, and one in the port's or network's own dns_domain."""
    if not settings.dns_domain or not port.addresses:
        return {}
    name = port.dns_name or "host-" + re.sub("[.:]", "-", port.addresses[0])
    hostname = name[:-1] if name.endswith(".") else f"{name}.{settings.dns_domain}"
    spec: Spec = {"hostname": hostname} if DNS_NAME.fullmatch(hostname) else {}
    # On a shared network, a port's own domain would let one project replace outside names for the others.
    domain = port.project_id == project.id and port.dns_domain or project.networks[port.network_id].dns_domain
    if port.dns_name and DNS_NAME.fullmatch(alias := f"{name}.{domain.rstrip('.')}") and alias != hostname:
        spec["aliases"] = [alias]
    return spec


def _subnets_with_own_resolvers(network: Network) -> list[Subnet]:
    shared = networks.network_resolvers(network)
    by_version = {version: [server for server in shared if server.version == version] for version in (4, 6)}
    served = [subnet for subnet in network.subnets if subnet.dhcp]
    return [
        subnet for subnet in served if networks.subnet_resolvers(subnet, network) != by_version[subnet.prefix.version]
    ]


def _resolvers(port: Port, network: Network, subnets: list[Subnet]) -> dict[int, list[str]]:
    return {
        subnet.prefix.version: [str(server) for server in networks.subnet_resolvers(subnet, network)]
        for subnet in reversed(subnets)
        if any(ip_address(address) in subnet.prefix for address in port.addresses)
    }
