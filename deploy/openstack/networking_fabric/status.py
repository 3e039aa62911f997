"""Derives the status of Neutron's ports and floating IPs from what Fabric reports."""

from collections.abc import Iterator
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
    found = []
    for resource, keys in _dependencies(project):
        status = _status(keys, outcome, stored)
        if status == ACTIVE and isinstance(resource, Port) and not resource.is_bound:
            continue
        if status and status != resource.status:
            found.append(Update(resource, status))
    return sorted(found, key=lambda update: update.status != ACTIVE)


def _dependencies(project: Project) -> Iterator[tuple[Resource, list[Key]]]:
    """Each resource with the objects that must forward for it to be ACTIVE. Without any, it is DOWN."""
    for port in project.ports:
        yield port, [Key("Endpoint", port.id)]
    for router in project.routers.values():
        connected = routers.connected_interfaces(router, project)
        for interface in project.interfaces_of(router):
            keys = [Key("Router", router.id), Key("Network", interface.network_id)]
            yield interface, keys if interface in connected else []
        if router.gateway:
            yield router.gateway, [Key("Gateway", router.id)]
    for floating in project.floating_ips:
        yield floating, [Key("FloatingIP", floating.id), Key("Gateway", floating.router_id)]


def _status(keys: list[Key], outcome: Outcome, stored: Contents) -> str | None:
    """None until the watch stream has caught up with the apply."""
    # A router or network whose change was refused keeps working as it was.
    if keys and keys[0] in outcome.refused and (keys[0] not in outcome.versions or keys[0].kind == "Gateway"):
        return ERROR
    if not keys or any(key not in outcome.versions for key in keys):
        return DOWN
    if any(key not in stored or stored[key].version != outcome.versions[key] for key in keys):
        return None
    return ACTIVE if all(stored[key].is_forwarding for key in keys) else DOWN
