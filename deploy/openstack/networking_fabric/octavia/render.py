"""Renders each listener as a LoadBalancer, with an extension for each group of members that have the same settings."""

from ipaddress import ip_address
from typing import NamedTuple

from ..model import Address, Prefix
from ..names import Key, Objects, Spec
from .model import Listener, LoadBalancer, Member, Monitor, Pool

MONITOR_TYPES = {"TCP": "tcp", "UDP-CONNECT": "udp", "HTTP": "http"}
PERSISTENCE_SECONDS = 360
# This many IPv6 addresses fit an object.
MEMBERS_PER_OBJECT = 250
NO_BACKENDS = {"selector": {"matchLabels": {"no-backend": ""}}}


class Group(NamedTuple):
    port: int
    weight: int
    monitor_port: int


def render(balancer: LoadBalancer, subnets: list[Prefix]) -> Objects:
    """`subnets` are those that the load balancer reaches."""
    objects: Objects = {}
    for listener, pool in balancer.served():
        objects[Key("LoadBalancer", listener.id)] = {
            "addresses": balancer.addresses,
            "network": balancer.network_id,
            "ports": [_port(listener)],
            "backends": NO_BACKENDS,
            **({"sourceRanges": listener.allowed_cidrs} if listener.allowed_cidrs else {}),
            **(_affinity(pool) if pool else {}),
        }
        if pool:
            objects |= _extensions(listener, pool, usable_members(pool, subnets))
    return objects


def usable_members(pool: Pool, subnets: list[Prefix]) -> list[Member]:
    """The members within reach. An address is one backend, so only its oldest member counts."""
    found: dict[Address, Member] = {}
    for member in pool.members:
        address = ip_address(member.ip_address)
        if member.is_wanted and member.weight and any(address in subnet for subnet in subnets):
            found.setdefault(address, member)
    return list(found.values())


def _port(listener: Listener) -> Spec:
    return {"protocol": listener.protocol.lower(), "port": listener.protocol_port}


def _affinity(pool: Pool) -> Spec:
    if pool.persistence_type:
        return {"affinity": "clientAddress", "affinityTimeout": f"{pool.persistence_timeout or PERSISTENCE_SECONDS}s"}
    return {"affinity": "clientAddress"} if pool.lb_algorithm == "SOURCE_IP" else {}


def _extensions(listener: Listener, pool: Pool, members: list[Member]) -> Objects:
    groups: dict[Group, list[str]] = {}
    for member in members:
        group = Group(member.protocol_port, member.weight, member.monitor_port or member.protocol_port)
        groups.setdefault(group, []).append(member.ip_address)
    return {
        Key("LoadBalancer", "-".join(map(str, [listener.id, *group, start]))): {
            "extends": listener.id,
            "ports": [_port(listener) | {"targetPort": group.port}],
            "backends": {"addresses": addresses[start : start + MEMBERS_PER_OBJECT], "weight": group.weight},
            **_health_check(pool.monitor, group.monitor_port),
        }
        for group, addresses in groups.items()
        for start in range(0, len(addresses), MEMBERS_PER_OBJECT)
    }


def _health_check(monitor: Monitor | None, port: int) -> Spec:
    if not monitor or not monitor.is_wanted:
        return {}
    times = {"interval": f"{monitor.delay}s", "timeout": f"{monitor.timeout}s"}
    counts = {"rise": monitor.rise_threshold, "fall": monitor.fall_threshold}
    path = {"path": monitor.url_path} if monitor.type == "HTTP" else {}
    return {"healthCheck": {"type": MONITOR_TYPES[monitor.type], "port": port, **times, **counts, **path}}
