"""Derives the status of Neutron's ports and floating IPs from what Fabric reports."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from . import routers
from .apply import Outcome
from .mirror import Contents
from .model import FloatingIP, Port, Project, RouterPort
from .names import Key

ACTIVE, DOWN, ERROR = "ACTIVE", "DOWN", "ERROR"

Resource = Port | RouterPort | FloatingIP


@dataclass(frozen=True)
class Update:
    resource: Resource
    status: str


def updates(project: Project, outcome: Outcome, stored: Contents) -> list[Update]:
    """The statuses to change. ACTIVE comes first, because instances wait for it."""
    found = _statuses(project, lambda *keys: _status(keys, outcome, stored))
    changed = [Update(resource, status) for resource, status in found if status and status != resource.status]
    return sorted(changed, key=lambda update: update.status != ACTIVE)


def _statuses(project: Project, status_of: Callable[..., str | None]) -> Iterator[tuple[Resource, str | None]]:
    for port in project.ports:
        status = status_of(Key("Endpoint", port.id))
        yield port, None if status == ACTIVE and not port.is_bound else status
    for router in project.routers.values():
        usable = routers.usable_interfaces(router, project)
        # As with other drivers, a disabled router's interfaces stay up. DHCP and DNS still answer at their addresses.
        keys = [Key("Router", router.id)] if router.enabled else []
        for interface in project.interfaces_of(router):
            yield interface, status_of(*keys, Key("Network", interface.network_id)) if interface in usable else DOWN
        if router.gateway:
            yield router.gateway, status_of(Key("Gateway", router.id))
    ports = {port.id: port for port in project.ports}
    with_pairs = [port for port in project.ports if port.pairs]
    for floating in project.floating_ips:
        status = status_of(Key("FloatingIP", floating.id), Key("Gateway", floating.router_id))
        if status == ACTIVE:
            holders = _holders(floating, ports.get(floating.port_id), with_pairs)
            statuses = {status_of(Key("Endpoint", port.id)) for port in holders}
            status = next((it for it in (ACTIVE, None) if it in statuses), DOWN)
        yield floating, status


def _holders(floating: FloatingIP, port: Port | None, with_pairs: list[Port]) -> list[Port]:
    """The floating IP's port if it is bound. Otherwise the address is a virtual one, of the ports that list it."""
    if not port or port.host:
        return [port] if port else []
    neighbours = [other for other in with_pairs if other.network_id == port.network_id]
    return [other for other in neighbours if any(floating.fixed_address in pair.prefix for pair in other.pairs)]


def _status(keys: tuple[Key, ...], outcome: Outcome, stored: Contents) -> str | None:
    """The status of a resource that needs all these objects. None until the watch has caught up with the apply."""
    if any(key in outcome.refused for key in keys):
        return ERROR
    if any(key not in outcome.versions for key in keys):
        return DOWN
    if any(key not in stored or stored[key].version != outcome.versions[key] for key in keys):
        return None
    return ACTIVE if all(stored[key].is_forwarding for key in keys) else DOWN
