"""Renders port forwardings as load balancers with one backend."""

from itertools import cycle

from .model import Address, ForwardingIP, Subnet
from .names import Key, Objects, Spec

PROTOCOLS = ("tcp", "udp")
PORTS_PER_BALANCER = 64
# Each port is a map entry on every host of the project.
PORTS_PER_ROUTER = 16_384


def render(floating: ForwardingIP, subnets: list[Subnet]) -> Objects:
    """Omits the forwardings whose targets are not in the router's `subnets`."""
    ports: dict[Address, list[Spec]] = {}
    for rule in floating.forwardings:
        if rule.protocol in PROTOCOLS and any(rule.address in subnet.prefix for subnet in subnets):
            ports.setdefault(rule.address, []).extend(
                {"protocol": rule.protocol, "port": port, "targetPort": target}
                for port, target in zip(rule.external_ports, cycle(rule.ports))
            )
    return {
        Key("LoadBalancer", f"{floating.id}-{int(address):x}-{start // PORTS_PER_BALANCER}"): {
            "addresses": [str(floating.address)],
            "ports": own[start : start + PORTS_PER_BALANCER],
            "backends": {"addresses": [str(address)]},
        }
        for address, own in ports.items()
        for start in range(0, len(own), PORTS_PER_BALANCER)
    }
