"""Renders a project as the objects of a Fabric domain. Start here."""

import hashlib
import hmac
import re
from ipaddress import IPv4Address, IPv4Network, IPv6Address

from . import policies, routers
from .model import Address, Network, Port, Project, Route, Settings, Subnet
from .names import LABEL, Key, Objects, Spec, interface_name, node_name

DEFAULT_ROUTE = IPv4Network("0.0.0.0/0")
# Unlike the router's address, these answer DNS before, while and after a subnet has a router, so leases stay valid.
RESOLVERS: list[Address] = [IPv4Address("169.254.255.1"), IPv6Address("fe80::1")]
RESOLVER_ROUTE = Route(IPv4Network(RESOLVERS[0]), IPv4Address("0.0.0.0"))


def render(project: Project, settings: Settings) -> Objects:
    """Every object but the Domain."""
    # A host whose name is no node name appears only until its binding has failed.
    ports = [port for port in project.connected_ports() if LABEL.fullmatch(node_name(port.host or "", settings))]
    objects = {Key("Endpoint", port.id): _endpoint(port, settings) for port in ports}
    objects |= policies.render(project.rules, ports)
    objects |= routers.render(project, settings)
    # Fabric blames the last changed object if a subnet clashes with a gateway, so the networks come last.
    networks = [network for network in project.networks.values() if network.is_overlay]
    forwarders = _forwarders(networks, settings)
    for network in networks:
        objects[Key("Network", network.id)] = _network(network, project, forwarders, settings)
    return objects


def router_addresses(network: Network, project: Project) -> list[Address]:
    ports = [port for port in project.interfaces if port.network_id == network.id and port.enabled]
    return [address for port in ports for address in port.addresses]


def dns_servers(network: Network) -> list[Address]:
    return list(dict.fromkeys(server for subnet in network.subnets if subnet.dhcp for server in subnet.dns_servers))


def dhcp_routes(network: Network, own_addresses: list[Address]) -> list[Route]:
    """The host routes, the route to the resolver, and a default route for each gateway but Fabric's router."""
    routes: list[Route] = []
    for subnet in network.subnets:
        if subnet.dhcp and subnet.prefix.version == 4:
            routes += subnet.routes if dns_servers(network) else [*subnet.routes, RESOLVER_ROUTE]
            has_default = any(route.prefix == DEFAULT_ROUTE for route in subnet.routes)
            if subnet.gateway and subnet.gateway not in own_addresses and not has_default:
                routes.append(Route(DEFAULT_ROUTE, subnet.gateway))
    return list(dict.fromkeys(routes))


def _network(network: Network, project: Project, forwarders: list[str], settings: Settings) -> Spec:
    addresses = router_addresses(network, project)
    unrouted = [subnet for subnet in network.subnets if not any(address in subnet.prefix for address in addresses)]
    spec: Spec = {
        "subnets": _prefixes(network.subnets),
        "unroutedSubnets": _prefixes(unrouted),
        "routerAddresses": [str(address) for address in addresses],
        "allocateAddresses": False,
        "mtu": network.mtu,
    }
    if served := [subnet for subnet in network.subnets if subnet.dhcp]:
        spec["dhcp"] = _dhcp(network, served, addresses)
        # Without forwarders Fabric uses the host's resolvers, which the operator's option has ruled out.
        if not dns_servers(network) and (forwarders or not settings.dns_forwarders):
            spec["dns"] = {"enabled": True, "forwarders": forwarders}
    if settings.metadata_url and network.subnets:
        spec["metadata"] = {"enabled": True, "proxy": settings.metadata_url}
        if settings.metadata_address:
            spec["metadata"]["address"] = str(settings.metadata_address)
    return spec


def _dhcp(network: Network, served: list[Subnet], addresses: list[Address]) -> Spec:
    return {
        "enabled": True,
        "subnets": _prefixes(served),
        "slaac": any(subnet.slaac for subnet in served),
        "defaultRoute": any(subnet.gateway or subnet.routes for subnet in served),
        # In Neutron, the name server 0.0.0.0 or :: means that none is offered.
        "dnsServers": [str(server) for server in dns_servers(network) or RESOLVERS if not server.is_unspecified],
        "routes": [{"prefix": str(route.prefix), "via": str(route.via)} for route in dhcp_routes(network, addresses)],
    }


def _forwarders(networks: list[Network], settings: Settings) -> list[str]:
    """Fabric refuses a forwarder that lies in a subnet of the domain."""
    prefixes = [subnet.prefix for network in networks for subnet in network.subnets]
    return [str(address) for address in settings.dns_forwarders if not any(address in prefix for prefix in prefixes)]


def _prefixes(subnets: list[Subnet]) -> list[str]:
    return [str(subnet.prefix) for subnet in subnets]


def _endpoint(port: Port, settings: Settings) -> Spec:
    spec: Spec = {
        "network": port.network_id,
        "mac": port.mac,
        "addresses": port.addresses,
        "labels": policies.labels(port),
        "binding": _binding(port, settings),
    }
    if not port.port_security:
        spec["portSecurity"] = False
    if port.pairs:
        spec["allowedAddresses"] = sorted({str(pair.prefix) for pair in port.pairs})
        spec["allowedMacs"] = sorted({pair.mac for pair in port.pairs} - {port.mac})
    # Users may write any text into device_id, and only an instance's ID is of use in a header.
    if settings.metadata_url and re.fullmatch(r"[0-9A-Za-z-]+", port.device_id):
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
