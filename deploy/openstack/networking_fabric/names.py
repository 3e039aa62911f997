"""Fabric's names for Neutron's projects, hosts and ports. Every other object is named by its Neutron ID."""

import hashlib
import re
from typing import Any, NamedTuple

from .model import Settings

LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Key(NamedTuple):
    """Identifies an object within its domain."""

    kind: str
    name: str


Spec = dict[str, Any]
Objects = dict[Key, Spec]


def domain_name(project_id: str, settings: Settings) -> str:
    # Projects from Keystone's own database have 32 hexadecimal digits, but Neutron accepts any ID.
    if not re.fullmatch(r"[a-z0-9]{1,32}", project_id):
        project_id = "x-" + hashlib.sha256(project_id.encode()).hexdigest()[:30]
    return f"{settings.owner}-{project_id}"


def node_name(host: str, settings: Settings) -> str:
    return settings.host_nodes.get(host) or host.partition(".")[0].lower()


def interface_name(port_id: str) -> str:
    """The name that Nova gives to the port's tap."""
    return f"tap{port_id[:11]}"


def provider_name(physical_network: str) -> str:
    """The key under [providers] in the hosts' fabric-node.toml."""
    return re.sub(r"[^a-z0-9]+", "-", physical_network.lower())[:63].strip("-")
