"""Finds what Fabric cannot do in a project, so that Neutron's API can refuse the change that introduces it."""

from collections.abc import Callable, Iterable, Iterator, Sized
from dataclasses import dataclass
from ipaddress import ip_network
from itertools import combinations, product

from . import dhcp_options, endpoints, forwardings, networks, policies, routers
from .model import PROVIDER_TYPES, Network, Port, Prefix, Project, Route, Router, Settings, Subnet

MTUS = range(1280, 9151)
PREFIX_LENGTHS = {4: range(8, 31), 6: range(32, 121)}
RESERVED = [
    ip_network(prefix)
    for prefix in ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8")
]


@dataclass(frozen=True)
class Problem:
    # The resources whose change can cause it.
    ids: frozenset[str]
    reason: str


def problems(
    project: Project,
    settings: Settings,
    routed_elsewhere: Iterable[Prefix] = (),
    has_sets: Callable[[], bool] = lambda: True,
) -> Iterator[Problem]:
    """`routed_elsewhere` has the IPv4 prefixes that other projects' routers leave untranslated."""
    for network in project.networks.values():
        yield from _network_and_subnets(network, project, settings)
    yield from _subports(project)
    for port in project.ports:
        yield from _blame([port.id], _port(port))
        if port.pairs:
            yield from _pairs(port, project)
    yield from _interfaces(project)
    taken = list(routed_elsewhere)
    for router in project.routers.values():
        yield from _blame([router.id], _routes(router, project))
        yield from _blame([router.id], _gateway(router, project, settings))
        yield from _overlaps(router, project, taken)
        yield from _blame([router.id], _forwardings(router, project))
    yield from _blame(project.rules, _rule_count(project, has_sets))


def _blame(ids: Iterable[str], reasons: Iterable[str]) -> Iterator[Problem]:
    return (Problem(frozenset(ids), reason) for reason in reasons)


def _at_most(limit: int, items: Sized, what: str) -> Iterator[str]:
    if len(items) > limit:
        yield f"the limit is {limit} {what}"


def _is_reserved(prefix: Prefix) -> bool:
    return any(prefix[0] in reserved and prefix[-1] in reserved for reserved in RESERVED)


def _network_and_subnets(network: Network, project: Project, settings: Settings) -> Iterator[Problem]:
    # Most limits apply to a provider network only from its first instance on.
    ports = [] if network.is_overlay else [port for port in project.ports if port.network_id == network.id]
    bound = [port.id for port in ports if port.host]
    yield from _blame([network.id, *bound], _network(network))
    for subnet in network.subnets:
        yield from _blame([subnet.id, *bound], _subnet(subnet, network, settings))
    if network.is_rendered:
        yield from _blame([*(subnet.id for subnet in network.subnets), *bound], _subnets(network))


def _network(network: Network) -> Iterator[str]:
    if network.segments > 1:
        yield "a network can have only one segment"
    elif not network.is_overlay and network.type not in PROVIDER_TYPES:
        yield "a network must have the type geneve, vxlan, flat or vlan"
    elif network.is_rendered and network.mtu not in MTUS:
        yield f"the MTU must be from {MTUS[0]} to {MTUS[-1]}"


def _subnet(subnet: Subnet, network: Network, settings: Settings) -> Iterator[str]:
    prefix, lengths = subnet.prefix, PREFIX_LENGTHS[subnet.prefix.version]
    if _is_reserved(prefix):
        yield f"{prefix} lies in a reserved range"
    if subnet.has_segment:
        yield "a subnet cannot belong to a segment"
    if network.external and not network.is_overlay and not subnet.gateway:
        yield "a subnet of an external network needs a gateway_ip, which is the routers' next hop"
    if not network.is_rendered:
        return
    yield from _at_most(networks.DNS_SERVERS_MAX, subnet.dns_servers, "name servers per subnet")
    if prefix.prefixlen not in lengths:
        yield f"an IPv{prefix.version} subnet must have a prefix length from {lengths[0]} to {lengths[-1]}"
    if settings.metadata_url and settings.metadata_address and settings.metadata_address in prefix:
        yield f"{prefix} contains the address of the metadata service"
    if subnet.dhcp and prefix.version == 4 and subnet.gateway and subnet.gateway not in prefix:
        yield "DHCP cannot offer a gateway outside the subnet"
    if len({route.prefix for route in subnet.routes}) < len(subnet.routes):
        yield "a subnet can have only one host route to a destination"
    for route in subnet.routes:
        if prefix.version == 6:
            yield "an IPv6 subnet cannot have host routes"
        elif route.via not in prefix and not route.via.is_unspecified:
            yield f"the next hop {route.via} of a host route must be in the subnet, or 0.0.0.0"


def _subnets(network: Network) -> Iterator[str]:
    yield from _at_most(8, network.subnets, "subnets per network")
    # Counted as if there were no router, so that removing one stays possible.
    yield from _at_most(
        32, networks.dhcp_routes(network, []), "host routes per network, including those to its gateways and resolver"
    )


def _subports(project: Project) -> Iterator[Problem]:
    parents = {trunk.port_id for trunk in project.trunks}
    for port in project.ports:
        if port.tag and port.tag.parent_id not in parents:
            yield Problem(frozenset([port.id]), "the networks of a trunk must belong to one project")


def _port(port: Port) -> Iterator[str]:
    yield from _at_most(dhcp_options.OPTIONS_MAX, port.dhcp_options, "DHCP options per port")
    yield from filter(None, map(dhcp_options.unsupported, port.dhcp_options))
    yield from _at_most(16, port.addresses, "fixed IPs per port")
    yield from _at_most(32, endpoints.labels(port), "security groups per port, less one with a QoS policy")
    yield from _at_most(64, port.pairs, "allowed address pairs per port")
    for mac in {port.mac, *(pair.mac for pair in port.pairs)}:
        if int(mac[:2], 16) & 1:
            yield f"{mac} is not a unicast MAC address"
    for pair in port.pairs:
        if _is_reserved(pair.prefix):
            yield f"the allowed address {pair.prefix} lies in a reserved range"


def _pairs(port: Port, project: Project) -> Iterator[Problem]:
    """An allowed address pair cannot have an address of another bound port, or of a router."""
    claimed = {str(pair.prefix[0]) for pair in port.pairs if pair.prefix.num_addresses == 1}
    claimed |= {pair.mac for pair in port.pairs}
    for other in project.ports:
        if other.host and other.network_id == port.network_id and other is not port:
            for address in claimed.intersection([other.mac, *other.addresses]):
                reason = f"{address} cannot be both an allowed address of one port and the address of a bound port"
                yield Problem(frozenset([port.id, other.id]), reason)
    for interface in project.interfaces:
        if interface.network_id == port.network_id and claimed.intersection(map(str, interface.addresses)):
            reason = f"an allowed address of port {port.id} is the router's address"
            yield Problem(frozenset([port.id, interface.id]), reason)


def _interfaces(project: Project) -> Iterator[Problem]:
    router_of: dict[str, set[str]] = {}
    for port in project.interfaces:
        router_of.setdefault(port.network_id, set()).add(port.router_id)
    for port in project.interfaces:
        reasons = []
        if port.router_id not in project.routers:
            reasons.append("a router and its networks must belong to the same project")
        if len(router_of[port.network_id]) > 1:
            reasons.append("a network can have only one router")
        if not project.networks[port.network_id].is_overlay:
            reasons.append("a provider network can only be a router's external gateway")
        if len(project.subnets_of([port])) < len(port.addresses):
            reasons.append("a router can have only one address in a subnet")
        yield from _blame([port.id], reasons)


def _routes(router: Router, project: Project) -> Iterator[str]:
    interfaces = project.interfaces_of(router)
    network_ids = {port.network_id for port in interfaces}
    yield from _at_most(64, network_ids, "networks per router")
    connected = [subnet.prefix for subnet in project.subnets_of(interfaces)]
    hops = routers.next_hops(router.routes)
    external = routers.external_routes(router)
    yield from _at_most(64, external, "routes with an external next hop")
    yield from _at_most(256, hops, "route destinations per router")
    for prefix, addresses in hops.items():
        yield from _at_most(8, addresses, "next hops per destination")
        if prefix in connected or _is_reserved(prefix):
            yield f"a route cannot lead to {prefix}, which is connected or reserved"
        for address in addresses:
            is_external = Route(prefix, address) in external
            if address.version != prefix.version or not (is_external or any(address in subnet for subnet in connected)):
                yield f"the next hop {address} must be in an IPv{prefix.version} subnet of the router"
            if is_external and len(addresses) > 1:
                yield f"the route to {prefix} has an external next hop, so it can have no other"


def _gateway(router: Router, project: Project, settings: Settings) -> Iterator[str]:
    if not (port := router.gateway):
        return
    if port.physical_network in settings.bgp_networks:
        if routers.external_routes(router):
            yield "this external network uses BGP, so a route cannot have a next hop on it"
    elif port.physical_network not in settings.external_interfaces:
        yield "a router's external network must have the type flat or vlan, and be in the option external_interfaces"
    yield from _at_most(8, port.addresses, "external addresses per router")
    subnets = project.subnets_of(project.interfaces_of(router))
    yield from _at_most(64, routers.routed_prefixes(router, subnets), "subnets without SNAT per router")
    floating_ips = project.pool_of(router)
    yield from _at_most(512, floating_ips, "floating IPs per router")
    if floating_ips and not any(hop.version == 4 for hop in port.next_hops):
        yield "floating IPs need an IPv4 address on the router's external gateway"


def _forwardings(router: Router, project: Project) -> Iterator[str]:
    own = [floating for floating in project.forwarding_ips if floating.router_id == router.id]
    rules = [rule for floating in own for rule in floating.forwardings]
    if any(rule.protocol not in forwardings.PROTOCOLS for rule in rules):
        yield "a port forwarding must have the protocol tcp or udp"
    if sum(len(rule.external_ports) for rule in rules) > forwardings.PORTS_PER_ROUTER:
        yield f"the limit is {forwardings.PORTS_PER_ROUTER} forwarded ports per router"


def _overlaps(router: Router, project: Project, routed_elsewhere: list[Prefix]) -> Iterator[Problem]:
    interfaces = project.interfaces_of(router)
    network_ids = {port.network_id for port in interfaces}
    joined = [subnet for network_id in sorted(network_ids) for subnet in project.networks[network_id].subnets]
    for one, other in combinations(joined, 2):
        if one.prefix.overlaps(other.prefix):
            reason = f"{one.prefix} and {other.prefix} overlap, so their networks cannot have the same router"
            yield Problem(frozenset([router.id, one.id, other.id]), reason)
    if not router.gateway:
        return
    external = project.pool_of(router)
    inner = [subnet for network in project.networks.values() if network.is_overlay for subnet in network.subnets]
    for subnet, address in product(inner, external + router.gateway.addresses):
        if address in subnet.prefix:
            reason = f"the project's subnet {subnet.prefix} contains its external address {address}"
            yield Problem(frozenset([router.id, subnet.id]), reason)
    if routed := routers.routed_prefixes(router, project.subnets_of(interfaces)):
        taken = list(routed_elsewhere)
        for sibling in project.routers.values():
            if sibling is not router:
                taken += routers.routed_prefixes(sibling, project.subnets_of(project.interfaces_of(sibling)))
        for prefix in routed:
            if prefix.version == 4 and any(prefix.overlaps(other) for other in taken):
                reason = f"{prefix} would be routed without SNAT, and overlaps such a subnet of another router"
                yield Problem(frozenset([router.id]), reason)


def _rule_count(project: Project, has_sets: Callable[[], bool]) -> Iterator[str]:
    objects = policies.render(project.rules, project.connected_ports(), project.provider_ids())
    # `has_sets` asks Fabric, so it is called only if the answer matters.
    if policies.excess(objects, has_sets=False) and (policies.excess(objects) or not has_sets()):
        limit = policies.DOMAIN_RULES
        yield f"the limit is {limit} security group rules on a project's networks, counting each remote prefix"
