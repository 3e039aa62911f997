"""Reads a project, applies it to Fabric and reports the status. Changes and repairs take this same path."""

import hashlib
import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from neutron.db import provisioning_blocks
from neutron_lib import context as neutron_context
from neutron_lib.callbacks import resources
from neutron_lib.plugins import directory

from . import config, database, status, tables
from .apply import Outcome, amend, apply
from .client import Node, RefusedError, UnavailableError
from .mirror import Contents, Mirror
from .model import FloatingIP, Port, Project
from .names import Key, Objects, domain_name
from .render import render
from .schedule import URGENT, Schedule

LOG = logging.getLogger(__name__)

THREADS = 4
POLL_INTERVAL = 0.05
IDLE_TIMEOUT = 0.25
MAX_RETRY_DELAY = 30
# Neutron takes tens of milliseconds per status, so a long list yields to the project's next change.
STATUS_SECONDS = 1
# For this long after the domain was last known to be right, a mirror that differs counts as behind, not as drift.
MIRROR_LAG = 2


@dataclass
class _Applied:
    digests: dict[Key, bytes] = field(default_factory=dict)
    outcome: Outcome = field(default_factory=Outcome)
    trusted_until: float = 0
    retry_delay: float = 0


class Reconciler:
    """Runs for one term of the lease. It starts without state, so a term begins with a full repair."""

    def __init__(self, is_leader: Callable[[], bool]) -> None:
        self._is_leader = is_leader
        self._settings = config.settings()
        self._stopped = threading.Event()
        self._schedule = Schedule()
        self._mirror = Mirror(config.nodes, f"{self._settings.owner}-", self._on_fabric_change)
        self._project_ids: dict[str, str] = {}
        self._applied: dict[str, _Applied] = {}

    def start(self) -> None:
        for target in [lambda: self._mirror.run(self._stopped), self._poll, *[self._work] * THREADS]:
            threading.Thread(target=target, daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def is_running(self) -> bool:
        return not self._stopped.is_set()

    def _may_write(self) -> bool:
        return self._is_leader() and self.is_running()

    def _on_fabric_change(self, domain: str) -> None:
        self._schedule.add(domain, URGENT if domain in self._applied else 0)

    def _poll(self) -> None:
        repair_at = 0.0
        while not self._stopped.wait(POLL_INTERVAL) and self._is_leader():
            try:
                for project_id in tables.take_changes():
                    self._schedule.add(self._register(project_id), URGENT)
                if time.monotonic() >= repair_at:
                    for domain in {*self._register_all(), *self._mirror.domains()}:
                        self._schedule.add(domain)
                    repair_at = time.monotonic() + config.repair_interval()
            except Exception:
                LOG.exception("Reading the changed projects failed")
                # The changes may have been deleted although the commit failed.
                repair_at = 0
                self._stopped.wait(1)
        self.stop()

    def _register(self, project_id: str) -> str:
        domain = domain_name(project_id, self._settings)
        self._project_ids[domain] = project_id
        return domain

    def _register_all(self) -> list[str]:
        with tables.reading() as session:
            return [self._register(project_id) for project_id in database.project_ids(session)]

    def _work(self) -> None:
        while not self._stopped.is_set():
            with self._schedule.take(IDLE_TIMEOUT) as domain:
                if domain:
                    self._reconcile_or_retry(domain)

    def _reconcile_or_retry(self, domain: str) -> None:
        applied = self._applied.setdefault(domain, _Applied())
        try:
            if self._reconcile(domain, applied):
                applied.retry_delay = 0
                return
        except (UnavailableError, RefusedError) as error:
            # The mirror lags at times. When it catches up, it schedules the domain at once.
            is_lag = isinstance(error, RefusedError) and error.code == "precondition_failed"
            level = logging.DEBUG if is_lag else logging.WARNING
            LOG.log(level, "Domain %s was not applied, and will be tried again: %s", domain, error)
        except Exception:
            LOG.exception("Reconciling domain %s failed", domain)
        applied.retry_delay = min(2 * applied.retry_delay or 1, MAX_RETRY_DELAY)
        self._schedule.add(domain, applied.retry_delay)

    def _reconcile(self, domain: str, applied: _Applied) -> bool:
        """Returns False if it must be repeated later."""
        if not (view := self._mirror.read(domain)):
            self._schedule.add(domain, 1)
            return True
        node, stored = view
        owner = self._settings.owner
        project = self._read(domain)
        if not project.networks and not any(it.owner == owner for it in stored.values()):
            # The domain is gone or someone else's. If an apply is still on its way, the mirror reports it.
            self._applied.pop(domain, None)
            self._report(domain, status.updates(project, Outcome(), stored))
            return True
        rendered = render(project, self._settings)
        if not self._may_write():
            return True
        try:
            self._apply(node, domain, rendered, stored, applied)
        except UnavailableError:
            self._mirror.avoid(node)
            raise
        self._report(domain, status.updates(project, applied.outcome, stored))
        return not applied.outcome.refused

    def _apply(self, node: Node, domain: str, rendered: Objects, stored: Contents, applied: _Applied) -> None:
        """Sends just the new and changed objects if that is all that differs, and otherwise the whole domain."""
        owner, now = self._settings.owner, time.monotonic()
        digests = {key: hashlib.sha256(repr(spec).encode()).digest() for key, spec in rendered.items()}
        # If the apply fails, it is unknown what Fabric has.
        last, applied.digests = applied.digests, {}
        if applied.outcome.matches(stored, owner):
            applied.trusted_until = now + MIRROR_LAG
        elif now < applied.trusted_until:
            self._schedule.add(domain, applied.trusted_until - now)
        outcome = None
        if last and last.keys() <= digests.keys() and now < applied.trusted_until and not applied.outcome.refused:
            changed = {key: rendered[key] for key, digest in digests.items() if last.get(key) != digest}
            outcome = amend(node, domain, owner, changed, applied.outcome) if changed else applied.outcome
        if not outcome:
            outcome = apply(node, domain, owner, rendered, stored)
            applied.trusted_until = time.monotonic() + MIRROR_LAG
        for key, reason in sorted(outcome.refused.items() - applied.outcome.refused.items()):
            LOG.error("Fabric refused %s %s/%s: %s", key.kind, domain, key.name, reason)
        applied.digests, applied.outcome = digests, outcome

    def _read(self, domain: str) -> Project:
        # A domain counts as left over only if a fresh list of the projects lacks it.
        if domain not in self._project_ids and domain not in self._register_all():
            return Project("")
        with tables.reading() as session:
            return database.read_project(session, self._project_ids[domain])

    def _report(self, domain: str, updates: list[status.Update]) -> None:
        deadline = time.monotonic() + STATUS_SECONDS
        for update in updates:
            if time.monotonic() > deadline or not self._may_write():
                self._schedule.add(domain, URGENT)
                return
            _write_status(update)


def _write_status(update: status.Update) -> None:
    context, resource = neutron_context.get_admin_context(), update.resource
    if isinstance(resource, FloatingIP):
        with tables.writing() as session:
            database.set_floating_ip_status(session, resource, update.status)
    elif isinstance(resource, Port) and update.status == status.ACTIVE:
        with tables.reading() as session:
            is_current = database.bound_host(session, resource.id) == resource.host
        # If the port has moved since it was read, Nova would take the event for the new host's.
        if is_current:
            provisioning_blocks.provisioning_complete(
                context, resource.id, resources.PORT, provisioning_blocks.L2_AGENT_ENTITY
            )
    else:
        directory.get_plugin().update_port_status(context, resource.id, update.status)
