"""What the driver has applied to one domain, so that it can send only what differs."""

import hashlib
import logging
import time
from collections import Counter
from collections.abc import Callable

from . import address_sets, endpoints, policies
from .apply import Outcome, amend, apply
from .client import Node, RefusedError
from .mirror import Contents
from .model import Port, Project, Settings
from .names import Key, Objects
from .render import render

LOG = logging.getLogger(__name__)

# For this long after the domain was last known to be right, a mirror that differs counts as behind, not as drift.
MIRROR_LAG = 2
# Existing objects get these fields, and must keep working until the cluster has this version.
RECENT_FIELDS, RECENT_VERSION = {"Endpoint": ("hostname", "dhcp"), "Network": ("interceptDns",)}, 8


class AppliedDomain:
    def __init__(self, name: str, settings: Settings, recheck: Callable[[float], None]) -> None:
        self.name, self._settings, self._recheck = name, settings, recheck
        self.outcome = Outcome()
        self.retry_delay = 0.0
        self._digests: dict[Key, bytes] = {}
        self._trusted_until = 0.0
        self._cluster_version = 0
        # Each endpoint's network and labels, and how many endpoints have each. They decide the other objects.
        self._uses: dict[str, list[str]] = {}
        self._users: Counter[str] = Counter()
        self._listed_groups: set[str] = set()
        self._coupled: set[str] = set()
        self._definitions: dict[str, object] = {}

    def apply_all(self, node: Node, project: Project, stored: Contents) -> None:
        """Sends just the new and changed objects if that is all that differs, and otherwise the whole domain."""
        # If the apply fails, it is unknown what Fabric has.
        last, self._digests = self._digests, {}
        if self._cluster_version < RECENT_VERSION:
            self._cluster_version = node.cluster_version()
        has_sets = self._cluster_version >= address_sets.CLUSTER_VERSION
        rendered = self._supported(render(project, self._settings, has_sets))
        digests, owner, outcome = _digests(rendered), self._settings.owner, None
        if self._is_trusted(stored) and last and last.keys() <= digests.keys() and not self.outcome.refused:
            changed = {key: rendered[key] for key, digest in digests.items() if last.get(key) != digest}
            outcome = amend(node, self.name, owner, changed, self.outcome) if changed else self.outcome
        if not outcome:
            outcome = apply(node, self.name, owner, rendered, stored)
            self._trusted_until = time.monotonic() + MIRROR_LAG
        for key, reason in sorted(outcome.refused.items() - self.outcome.refused.items()):
            LOG.error("Fabric refused %s %s/%s: %s", key.kind, self.name, key.name, reason)
        self._index(project)
        self._digests, self.outcome = digests, outcome

    def apply_ports(self, node: Node, project: Project, port_ids: set[str], stored: Contents) -> bool:
        """`project` has only these ports. Returns False if they affect other objects, or if Fabric refuses them."""
        ports = endpoints.ports_of(project, self._settings)
        uses = {port_id: list[str]() for port_id in port_ids} | {port.id: _uses(port) for port in ports}
        users = Counter(use for own in uses.values() for use in own)
        users.subtract(use for port_id in port_ids for use in self._uses.get(port_id, []))
        is_first_or_last = any(0 in (self._users[use], self._users[use] + more) for use, more in users.items())
        is_coupled = port_ids & self._coupled or port_ids & self._coupled_ports(project)
        # A change of a group or policy marks no project while no port uses it.
        is_outdated = not _definitions(project, ports).items() <= self._definitions.items()
        if not self._digests or self.outcome.refused or is_first_or_last or is_coupled or is_outdated:
            return False
        last, self._digests = self._digests, {}
        rendered = self._supported(endpoints.render(ports, project, self._settings))
        digests, gone = _digests(rendered), {Key("Endpoint", port_id) for port_id in port_ids} - rendered.keys()
        stale = [key for key in rendered if last.get(key) != digests[key] or self._differs(key, stored)]
        if not self._send(node, {key: rendered[key] for key in stale}, gone, stored):
            return False
        self._users.update(users)
        self._uses |= uses
        self._digests = last | digests
        for key in gone:
            del self._uses[key.name]
            self._digests.pop(key, None)
        return True

    def _send(self, node: Node, changed: Objects, gone: set[Key], stored: Contents) -> bool:
        owner = self._settings.owner
        for key in gone:
            was_applied = self.outcome.versions.pop(key, None)
            try:
                if stored[key].owner == owner if key in stored else was_applied:
                    node.delete(self.name, *key)
            except RefusedError as error:
                if error.code != "not_found":
                    return False
        outcome = amend(node, self.name, owner, changed, self.outcome) if changed else self.outcome
        self.outcome = outcome or self.outcome
        return bool(outcome)

    def _differs(self, key: Key, stored: Contents) -> bool:
        return key not in stored or stored[key].in_conflict or stored[key].version != self.outcome.versions.get(key)

    def _is_trusted(self, stored: Contents) -> bool:
        now = time.monotonic()
        if self.outcome.matches(stored, self._settings.owner):
            self._trusted_until = now + MIRROR_LAG
        elif now < self._trusted_until:
            self._recheck(self._trusted_until - now)
        return now < self._trusted_until

    def _supported(self, objects: Objects) -> Objects:
        if self._cluster_version < RECENT_VERSION:
            for key in [key for key in objects if key.kind in RECENT_FIELDS]:
                recent = RECENT_FIELDS[key.kind]
                objects[key] = {name: value for name, value in objects[key].items() if name not in recent}
        return objects

    def _index(self, project: Project) -> None:
        ports = endpoints.ports_of(project, self._settings)
        self._uses = {port.id: _uses(port) for port in ports}
        self._users = Counter(use for own in self._uses.values() for use in own)
        self._listed_groups = policies.listed_groups(project.rules, ports, project.provider_ids())
        self._coupled = self._coupled_ports(project)
        self._definitions = _definitions(project, ports)

    def _coupled_ports(self, project: Project) -> set[str]:
        """The ports that appear in other objects, or whose status is linked to that of other ports."""
        virtual = {floating.port_id for floating in project.floating_ips}
        return {trunk.port_id for trunk in project.trunks} | {
            port.id
            for port in project.ports
            if port.tag
            or (port.pairs or self._listed_groups.intersection(port.group_ids) if port.host else port.id in virtual)
        }


def _uses(port: Port) -> list[str]:
    return [port.network_id, *(f"{port.network_id}/{label}" for label in endpoints.labels(port))]


def _definitions(project: Project, ports: list[Port]) -> dict[str, object]:
    """The security groups and QoS policies of these ports."""
    ids = {own for port in ports for own in (*port.group_ids, port.qos_policy_id) if own}
    return {own: project.rules.get(own) or project.qos_policies.get(own) for own in ids}


def _digests(objects: Objects) -> dict[Key, bytes]:
    return {key: hashlib.sha256(repr(spec).encode()).digest() for key, spec in objects.items()}
