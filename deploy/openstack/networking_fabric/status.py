"""Derives the status of Neutron's ports and floating IPs from what Fabric reports."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain

from . import forwardings, routers
from .apply import Outcome
from .mirror import Contents
from .model import FloatingIP, ForwardingIP, Port, Project, RouterPort, Settings, Trunk
from .names import Key, node_name

ACTIVE, DEGRADED, DOWN, ERROR = "ACTIVE", "DEGRADED", "DOWN", "ERROR"

Resource = Port | RouterPort | FloatingIP | ForwardingIP | Trunk
StatusOf = Callable[..., str | None]
Statuses = Iterator[tuple[Resource, str | None]]


@dataclass(frozen=True)
class Update:
    resource: Resource
    status: str


def updates(project: Project, outcome: Outcome, stored: Contents, settings: Settings) -> list[Update]:
    """The statuses to change. ACTIVE comes first, because instances wait for it."""
    status_of = partial(_status, outcome, stored)
    found = chain(
        _ports(project, status_of, stored, settings),
        _trunks(project, status_of),
        _routers(project, status_of),
        _floating_ips(project, status_of, stored),
        _forwarding_ips(project, status_of),
    )
    changed = [Update(resource, status) for resource, status in found if status and status != resource.status]
    return sorted(changed, key=lambda update: update.status != ACTIVE)


def _ports(project: Project, status_of: StatusOf, stored: Contents, settings: Settings) -> Statuses:
    for port in project.ports:
        status = status_of(key := Key("Endpoint", port.id))
        if status == ACTIVE and port.is_migrating and (ready := stored[key].ready_nodes):
            # Nova takes ACTIVE as proof that the destination is wired.
            status = ACTIVE if node_name(port.migration_host or "", settings) in ready else None
        yield port, None if status == ACTIVE and not port.is_bound else status


def _trunks(project: Project, status_of: StatusOf) -> Statuses:
    subports: dict[str, list[Key]] = {}
    for port in project.ports:
        if port.tag and port.enabled:
            subports.setdefault(port.tag.parent_id, []).append(Key("Endpoint", port.id))
    for trunk in project.trunks:
        status = status_of(Key("Endpoint", trunk.port_id), *subports.get(trunk.port_id, []))
        # With ERROR, Neutron would refuse to add subports.
        yield trunk, DEGRADED if status == ERROR else status


def _routers(project: Project, status_of: StatusOf) -> Statuses:
    for router in project.routers.values():
        usable = routers.usable_interfaces(router, project)
        # As with other drivers, a disabled router's interfaces stay up. DHCP and DNS still answer at their addresses.
        keys = [Key("Router", router.id)] if router.enabled else []
        for interface in project.interfaces_of(router):
            yield interface, status_of(*keys, Key("Network", interface.network_id)) if interface in usable else DOWN
        if router.gateway:
            yield router.gateway, status_of(Key("Gateway", router.id))


def _floating_ips(project: Project, status_of: StatusOf, stored: Contents) -> Statuses:
    ports = {port.id: port for port in project.ports}
    with_pairs = [port for port in project.ports if port.pairs]
    for floating in project.floating_ips:
        status = status_of(Key("FloatingIP", floating.id), Key("Gateway", floating.router_id))
        if status == ACTIVE:
            holders = _holders(floating, ports.get(floating.port_id), with_pairs)
            statuses = {status_of(Key("Endpoint", port.id)) for port in holders}
            inner = str(floating.fixed_address)
            if not holders and any(inner in balancer.addresses for balancer in stored.values()):
                statuses = {ACTIVE}
            status = next((it for it in (ACTIVE, None) if it in statuses), DOWN)
        yield floating, status


def _forwarding_ips(project: Project, status_of: StatusOf) -> Statuses:
    for floating in project.forwarding_ips:
        keys = forwardings.render(floating, project.subnets_of(project.interfaces))
        statuses = {status_of(key, Key("Gateway", floating.router_id)) for key in keys}
        yield floating, next((status for status in (ERROR, ACTIVE, None) if status in statuses), DOWN)


def _holders(floating: FloatingIP, port: Port | None, with_pairs: list[Port]) -> list[Port]:
    """The floating IP's port if it is bound. Otherwise the address is a virtual one, of the ports that list it."""
    if not port or port.host:
        return [port] if port else []
    neighbours = [other for other in with_pairs if other.network_id == port.network_id]
    return [other for other in neighbours if any(floating.fixed_address in pair.prefix for pair in other.pairs)]


def _status(outcome: Outcome, stored: Contents, *keys: Key) -> str | None:
    """The status of a resource that needs all these objects. None until the watch has caught up with the apply."""
    if any(key in outcome.refused for key in keys):
        return ERROR
    if any(key not in outcome.versions for key in keys):
        return DOWN
    if any(key not in stored or stored[key].version != outcome.versions[key] for key in keys):
        return None
    return ACTIVE if all(stored[key].is_forwarding for key in keys) else DOWN
