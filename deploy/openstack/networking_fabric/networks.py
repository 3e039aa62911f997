"""Renders networks, with their DHCP, DNS and metadata services."""

from ipaddress import IPv4Address, IPv4Network, IPv6Address

from .model import Address, Network, Project, Route, Settings, Subnet
from .names import Key, Objects, Spec, provider_name

DEFAULT_ROUTE = IPv4Network("0.0.0.0/0")
# Unlike the router's address, these answer DNS before, while and after a subnet has a router, so leases stay valid.
RESOLVERS: dict[int, Address] = {4: IPv4Address("169.254.255.1"), 6: IPv6Address("fe80::1")}
PROVIDER_RESOLVERS = RESOLVERS | {6: IPv6Address("fe80::fab:1")}
RESOLVER_ROUTE = Route(IPv4Network(RESOLVERS[4]), IPv4Address("0.0.0.0"))
DNS_SERVERS_MAX = 8


def render(project: Project, settings: Settings) -> Objects:
    networks = [network for network in project.networks.values() if network.is_rendered]
    forwarders = _forwarders(networks, settings)
    return {Key("Network", network.id): _network(network, project, forwarders, settings) for network in networks}


def subnet_resolvers(subnet: Subnet, network: Network) -> list[Address]:
    own = RESOLVERS if network.is_overlay else PROVIDER_RESOLVERS
    return subnet.dns_servers or [own[subnet.prefix.version]]


def network_resolvers(network: Network) -> list[Address]:
    """Those of each family's first subnet. Endpoints in other subnets list their own."""
    first = {subnet.prefix.version: subnet for subnet in reversed(network.subnets) if subnet.dhcp}
    servers = [server for version in sorted(first) for server in subnet_resolvers(first[version], network)]
    # In Neutron, the name server 0.0.0.0 or :: means that none is offered.
    return [server for server in servers if not server.is_unspecified][:DNS_SERVERS_MAX]


def dhcp_routes(network: Network, own_addresses: list[Address]) -> list[Route]:
    """The host routes, the route to the resolver, and a default route for each gateway but Fabric's router."""
    routes: list[Route] = []
    for subnet in network.subnets:
        if subnet.dhcp and subnet.prefix.version == 4:
            routes += subnet.routes if subnet.dns_servers else [*subnet.routes, RESOLVER_ROUTE]
            has_default = any(route.prefix == DEFAULT_ROUTE for route in subnet.routes)
            if subnet.gateway and subnet.gateway not in own_addresses and not has_default:
                routes.append(Route(DEFAULT_ROUTE, subnet.gateway))
    return list(dict.fromkeys(routes))


def _network(network: Network, project: Project, forwarders: list[str], settings: Settings) -> Spec:
    interfaces = [port for port in project.interfaces if port.network_id == network.id and network.is_overlay]
    routers = addresses = [address for port in interfaces if port.enabled for address in port.addresses]
    if network.is_overlay and not interfaces:
        # A load balancer needs a router address, from which it checks its backends.
        addresses = _free_gateways([subnet for subnet in network.subnets if subnet.has_load_balancer])
    unrouted = [subnet for subnet in network.subnets if not any(address in subnet.prefix for address in addresses)]
    spec: Spec = {
        "subnets": _prefixes(network.subnets),
        "unroutedSubnets": _prefixes(unrouted),
        "routerAddresses": [str(address) for address in addresses],
        "allocateAddresses": False,
        "mtu": network.mtu,
    }
    if not network.is_overlay:
        spec["provider"] = _provider(network)
    if served := [subnet for subnet in network.subnets if subnet.dhcp]:
        spec["dhcp"] = _dhcp(network, served, routers)
        # Without forwarders Fabric uses the host's resolvers, which the operator's option has ruled out.
        if not all(subnet.dns_servers for subnet in served) and (forwarders or not settings.dns_forwarders):
            spec["dns"] = {"enabled": True, "forwarders": forwarders}
    if settings.dns_domain and any(subnet.dns_servers for subnet in network.subnets):
        spec["interceptDns"] = True
    if settings.metadata_url and network.subnets:
        spec["metadata"] = {"enabled": True, "proxy": settings.metadata_url}
        if settings.metadata_address:
            spec["metadata"]["address"] = str(settings.metadata_address)
    return spec


def _free_gateways(subnets: list[Subnet]) -> list[Address]:
    """The gateway addresses that no port has."""
    free = [subnet for subnet in subnets if not subnet.gateway_is_port and subnet.gateway != subnet.prefix[0]]
    return [subnet.gateway for subnet in free if subnet.gateway and subnet.gateway in subnet.prefix]


def _provider(network: Network) -> Spec:
    gateways = [str(address) for address in _free_gateways(network.subnets)]
    vlan = {"vlan": network.vlan} if network.vlan else {}
    return {"name": provider_name(network.physical_network or ""), "gateways": gateways, **vlan}


def _dhcp(network: Network, served: list[Subnet], addresses: list[Address]) -> Spec:
    return {
        "enabled": True,
        "subnets": _prefixes(served),
        "slaac": any(subnet.slaac for subnet in served),
        "defaultRoute": any(subnet.gateway or subnet.routes for subnet in served),
        "dnsServers": [str(server) for server in network_resolvers(network)],
        "routes": [{"prefix": str(route.prefix), "via": str(route.via)} for route in dhcp_routes(network, addresses)],
    }


def _forwarders(networks: list[Network], settings: Settings) -> list[str]:
    """Fabric refuses a forwarder that lies in an overlay subnet of the domain."""
    prefixes = [subnet.prefix for network in networks if network.is_overlay for subnet in network.subnets]
    return [str(address) for address in settings.dns_forwarders if not any(address in prefix for prefix in prefixes)]


def _prefixes(subnets: list[Subnet]) -> list[str]:
    return [str(subnet.prefix) for subnet in subnets]
