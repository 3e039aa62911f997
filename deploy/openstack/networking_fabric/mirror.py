"""A copy of the driver's domains as one Fabric node has them, kept current by the watch stream."""

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from .client import Node, RefusedError, UnavailableError
from .names import Key, Spec

LOG = logging.getLogger(__name__)

QUORUM_INTERVAL = 5
RECONNECT_DELAY = 1
# Refused changes to these kinds keep part of the stored spec, because whole networks depend on them.
KEPT_KINDS = ("Domain", "Network", "Router", "Gateway")
NOT_FORWARDING = {"NotAttached", "PortWaiting", "UnknownNode", "AddressConflict", "NoActiveNode", "NoBackend"}


@dataclass(frozen=True)
class Stored:
    """What the driver needs to know of a stored object."""

    version: str
    owner: str | None = None
    user: str = ""
    in_conflict: bool = False
    is_forwarding: bool = True
    # Only for KEPT_KINDS.
    spec: Spec | None = field(default=None, repr=False)
    # An endpoint's host and those with a standby port. None if the node is too old to report them.
    ready_nodes: tuple[str, ...] | None = None
    # In UTC.
    attached_at: datetime | None = None
    # A load balancer's.
    addresses: tuple[str, ...] = ()

    @classmethod
    def parse(cls, stored: dict[str, Any]) -> "Stored":
        kind, spec, status = stored["kind"], stored["spec"], stored["status"]
        reasons = {condition["reason"] for condition in status["conditions"]}
        details: dict[str, Any] = {"addresses": tuple(spec["addresses"])} if kind == "LoadBalancer" else {}
        if "attached_at" in status:
            details["attached_at"] = datetime.fromisoformat(status["attached_at"]).replace(tzinfo=None)
            details["ready_nodes"] = (status["attachment"]["name"], *status.get("standby", []))
        if kind == "Endpoint":
            attachment, binding = status.get("attachment", {}), spec.get("binding", {})
            nodes = (binding.get("node"), binding.get("standbyNode"))
            is_in_place = bool(attachment) and ("trunk" in spec or attachment["name"] in nodes)
            is_forwarding = is_in_place and attachment["state"] != "dead" and not reasons & NOT_FORWARDING
        elif kind == "Gateway":
            # One unknown node among several does not stop a gateway.
            is_forwarding = "active" in status and "AddressConflict" not in reasons
        else:
            is_forwarding = not reasons & NOT_FORWARDING
        user = status["author"].rpartition("@")[0]
        kept = spec if kind in KEPT_KINDS else None
        return cls(stored["version"], spec.get("owner"), user, status["versions"] > 1, is_forwarding, kept, **details)


Contents = dict[Key, Stored]


class Mirror:
    """Follows one node for as long as it works and has a quorum. The driver writes to that node only."""

    def __init__(
        self, nodes: Callable[[], list[Node]], prefix: str, on_change: Callable[[str, set[Key]], None]
    ) -> None:
        self._nodes = nodes
        self._prefix = prefix
        self._on_change = on_change
        self._lock = threading.Lock()
        self._node: Node | None = None
        self._failed: Node | None = None
        self._domains: dict[str, Contents] = {}

    def read(self, domain: str) -> tuple[Node, Contents] | None:
        """None while no node is followed."""
        with self._lock:
            return (self._node, dict(self._domains.get(domain, {}))) if self._node else None

    def node(self) -> Node | None:
        return self._node

    def domains(self) -> list[str]:
        with self._lock:
            return list(self._domains)

    def avoid(self, node: Node) -> None:
        """Prefers the other nodes from the next check on."""
        self._failed = node

    def run(self, stopped: threading.Event) -> None:
        while not stopped.is_set():
            try:
                self._follow(self._choose(), stopped)
            except (UnavailableError, RefusedError) as error:
                LOG.warning("Fabric is unavailable: %s", error)
                stopped.wait(RECONNECT_DELAY)
            except Exception:
                LOG.exception("Watching Fabric failed")
                stopped.wait(RECONNECT_DELAY)

    def _choose(self) -> Node:
        """The first node that has a quorum, or else the first that answers."""
        answering, errors = [], []
        for node in sorted(self._nodes(), key=lambda node: (node == self._failed, node != self._node)):
            try:
                if node.has_quorum():
                    return node
                answering.append(node)
            except UnavailableError as error:
                errors.append(str(error))
        if not answering:
            raise UnavailableError("; ".join(errors))
        return answering[0]

    def _follow(self, node: Node, stopped: threading.Event) -> None:
        events: list[dict[str, Any]] = []
        is_first, checked_at = True, time.monotonic()
        try:
            for event in node.watch():
                if event["type"] != "synced":
                    if event.get("object", event)["domain"].startswith(self._prefix):
                        events.append(event)
                    continue
                if stopped.is_set():
                    return
                # A node that is cut off reports the others as dead, which must not reach the ports' status.
                if not is_first and (_has_dead(events) or time.monotonic() > checked_at + QUORUM_INTERVAL):
                    checked_at = time.monotonic()
                    if self._choose() != node:
                        return
                self._commit(node, events, is_first)
                events, is_first = [], False
        except Exception:
            with self._lock:
                self._node, self._failed = None, node
            raise

    def _commit(self, node: Node, events: list[dict[str, Any]], is_first: bool) -> None:
        with self._lock:
            changed = self._update(events, is_first)
            if self._node != node:
                LOG.info("Using the Fabric node at %s", node.url)
            self._node = node
        for domain, keys in changed.items():
            self._on_change(domain, keys)

    def _update(self, events: list[dict[str, Any]], is_first: bool) -> dict[str, set[Key]]:
        """Returns what has changed. The first events of a stream list everything that exists."""
        latest: dict[tuple[str, Key], Stored | None] = {}
        if is_first:
            latest = {(domain, key): None for domain, contents in self._domains.items() for key in contents}
        for event in events:
            subject = event.get("object", event)
            key = Key(subject["kind"], subject["name"])
            latest[subject["domain"], key] = None if event["type"] == "deleted" else Stored.parse(subject)
        changed: dict[str, set[Key]] = {}
        for (domain, key), stored in latest.items():
            contents = self._domains.setdefault(domain, {})
            if contents.pop(key, None) != stored:
                changed.setdefault(domain, set()).add(key)
            if stored:
                contents[key] = stored
            elif not contents:
                del self._domains[domain]
        return changed


def _has_dead(events: list[dict[str, Any]]) -> bool:
    statuses = (event["object"]["status"] for event in events if "object" in event)
    return any(status.get("attachment", {}).get("state") == "dead" for status in statuses)
