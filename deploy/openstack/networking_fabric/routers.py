"""Renders routers, their external gateways and their floating IPs."""

from .model import Address, FloatingIP, GatewayPort, Prefix, Project, Route, Router, RouterPort, Settings, Subnet
from .names import Key, Objects, Spec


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
        if gateway := _gateway(router, subnets, floating_ips, settings):
            objects[Key("Gateway", router.id)] = gateway
            for floating in floating_ips:
                objects[Key("FloatingIP", floating.id)] = {
                    "gateway": router.id,
                    "address": str(floating.address),
                    "innerAddress": str(floating.fixed_address),
                }
    return objects


def usable_interfaces(router: Router, project: Project) -> list[RouterPort]:
    ports = project.interfaces_of(router)
    return [port for port in ports if port.enabled and port.addresses and project.networks[port.network_id].forwards]


def routed_prefixes(router: Router, subnets: list[Subnet]) -> list[Prefix]:
    """The subnets that reach the outside untranslated. Neutron never translates IPv6."""
    versions = {address.version for address in _external_addresses(router.gateway)} - ({4} if router.snat else set())
    return [subnet.prefix for subnet in subnets if subnet.prefix.version in versions]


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


def _gateway(router: Router, subnets: list[Subnet], floating_ips: list[FloatingIP], settings: Settings) -> Spec | None:
    port = router.gateway
    if not port or not port.enabled or not (interface := settings.external_interfaces.get(port.physical_network or "")):
        return None
    addresses = _external_addresses(port)
    snat = [address for address in addresses if router.snat and address.version == 4]
    routed = routed_prefixes(router, subnets)
    if not (snat or routed or floating_ips):
        return None
    spec: Spec = {
        "router": router.id,
        "mode": "routed" if routed else "nat",
        "nodes": list(settings.gateway_nodes),
        "interface": interface,
        "nextHops": [str(hop) for hop in port.next_hops],
        "snatAddresses": [str(address) for address in snat],
    }
    if floating_ips:
        spec["poolAddresses"] = [str(floating.address) for floating in floating_ips]
    if routed:
        spec["routedPrefixes"] = [str(prefix) for prefix in routed]
        spec["virtualAddresses"] = [str(address) for address in addresses if address not in snat]
    return spec
