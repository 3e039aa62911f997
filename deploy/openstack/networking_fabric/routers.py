"""Renders routers, their external gateways and their floating IPs."""

import zlib

from . import forwardings
from .model import Address, GatewayPort, Prefix, Project, Route, Router, RouterPort, Settings, Subnet
from .names import Key, Objects, Spec

GATEWAY_NODES_MAX = 8


def render(project: Project, settings: Settings) -> Objects:
    objects: Objects = {}
    for router in project.routers.values():
        interfaces = usable_interfaces(router, project)
        # Fabric has no router without a network.
        if not interfaces or not router.enabled:
            continue
        subnets = project.subnets_of(interfaces)
        objects[Key("Router", router.id)] = {
            "networks": sorted({port.network_id for port in interfaces}),
            "routes": _routes(router.routes, subnets),
        }
        # One behind a disabled interface would make Fabric refuse to disconnect its subnet.
        floating_ips = [
            floating
            for floating in project.floating_ips
            if floating.router_id == router.id and any(floating.fixed_address in subnet.prefix for subnet in subnets)
        ]
        forwarding_ips = [floating for floating in project.forwarding_ips if floating.router_id == router.id]
        pool = [floating.address for floating in floating_ips] + [floating.address for floating in forwarding_ips]
        if gateway := _gateway(router, subnets, pool, settings):
            objects[Key("Gateway", router.id)] = gateway
            for forwarding in forwarding_ips:
                objects |= forwardings.render(forwarding, subnets)
            for floating in floating_ips:
                objects[Key("FloatingIP", floating.id)] = {
                    "gateway": router.id,
                    "address": str(floating.address),
                    "innerAddress": str(floating.fixed_address),
                }
    return objects


def usable_interfaces(router: Router, project: Project) -> list[RouterPort]:
    ports = [port for port in project.interfaces_of(router) if project.networks[port.network_id].is_overlay]
    return [port for port in ports if port.enabled and port.addresses and project.networks[port.network_id].forwards]


def routed_prefixes(router: Router, subnets: list[Subnet]) -> list[Prefix]:
    """The subnets that reach the outside untranslated. Neutron never translates IPv6."""
    versions = {address.version for address in _external_addresses(router.gateway)} - ({4} if router.snat else set())
    return [subnet.prefix for subnet in subnets if subnet.prefix.version in versions and subnet.is_routable]


def gateway_nodes(router_id: str, zones: list[str], settings: Settings) -> list[str]:
    """The nodes in these zones, or else all. Only the first one varies, because each order needs its own probes."""
    nodes = [node for node in settings.gateway_nodes if settings.gateway_zones.get(node) in zones]
    nodes = nodes or list(settings.gateway_nodes)
    first = zlib.crc32(router_id.encode()) % max(len(nodes), 1)
    return (nodes[first:] + nodes[:first])[:GATEWAY_NODES_MAX]


def external_routes(router: Router) -> list[Route]:
    prefixes = router.gateway.prefixes if router.gateway else []
    return [route for route in router.routes if any(route.via in prefix for prefix in prefixes)]


def next_hops(routes: list[Route]) -> dict[Prefix, list[Address]]:
    hops: dict[Prefix, list[Address]] = {}
    for route in routes:
        hops.setdefault(route.prefix, []).append(route.via)
    return hops


def _routes(routes: list[Route], subnets: list[Subnet]) -> list[Spec]:
    # A route through a disabled interface is withdrawn.
    usable = [route for route in routes if any(route.via in subnet.prefix for subnet in subnets)]
    return [{"prefix": str(prefix), "via": [str(hop) for hop in hops]} for prefix, hops in next_hops(usable).items()]


def _external_addresses(port: GatewayPort | None) -> list[Address]:
    versions = {hop.version for hop in port.next_hops} if port else set()
    return [address for address in port.addresses if address.version in versions] if port else []


def _gateway(router: Router, subnets: list[Subnet], pool: list[Address], settings: Settings) -> Spec | None:
    port = router.gateway
    if not port or not port.enabled or not (uplink := _uplink(router, port, settings)):
        return None
    addresses = _external_addresses(port)
    snat = [address for address in addresses if router.snat and address.version == 4]
    routed = routed_prefixes(router, subnets)
    if not (snat or routed or pool):
        return None
    spec: Spec = {
        "router": router.id,
        "mode": "routed" if routed else "nat",
        "nodes": gateway_nodes(router.id, router.zones, settings),
        **uplink,
        "snatAddresses": [str(address) for address in snat],
    }
    if pool:
        spec["poolAddresses"] = [str(address) for address in pool]
    if routed:
        spec["routedPrefixes"] = [str(prefix) for prefix in routed]
    if routed and "bgp" not in uplink:
        spec["virtualAddresses"] = [str(address) for address in addresses if address not in snat]
    return spec


def _uplink(router: Router, port: GatewayPort, settings: Settings) -> Spec | None:
    if port.physical_network in settings.bgp_networks:
        return {"bgp": {}}
    if not (interface := settings.external_interfaces.get(port.physical_network or "")):
        return None
    spec: Spec = {"interface": interface, "nextHops": [str(hop) for hop in port.next_hops]}
    if port.vlan:
        spec["vlan"] = port.vlan
    if routes := next_hops(external_routes(router)):
        spec["routes"] = [{"prefix": str(prefix), "via": str(hops[0])} for prefix, hops in routes.items()]
    return spec
