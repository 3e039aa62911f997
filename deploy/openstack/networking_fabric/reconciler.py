"""Reads a project, applies it to Fabric and reports the status. Changes and repairs take this same path."""

import logging
import threading
import time
from collections.abc import Callable
from functools import partial

from . import agents, config, database, routed, status, tables
from .apply import Outcome
from .client import Node, RefusedError, UnavailableError
from .domain import AppliedDomain
from .mirror import Contents, Mirror
from .model import Project
from .names import Key, domain_name
from .report import Reporter
from .schedule import URGENT, Job, Schedule

LOG = logging.getLogger(__name__)

THREADS = 4
POLL_INTERVAL = 0.05
IDLE_TIMEOUT = 0.25
MAX_RETRY_DELAY = 30
# Neutron takes tens of milliseconds per status, so a long list yields to the project's next change.
STATUS_SECONDS = 1


class Reconciler:
    """Runs for one term of the lease. It starts without state, so a term begins with a full repair."""

    def __init__(self, is_leader: Callable[[], bool]) -> None:
        self._is_leader = is_leader
        self._settings = config.settings()
        self._stopped = threading.Event()
        self._schedule = Schedule()
        self._mirror = Mirror(config.nodes, f"{self._settings.owner}-", self._on_fabric_change)
        self._project_ids: dict[str, str] = {}
        self._applied: dict[str, AppliedDomain] = {}
        self._reporter = Reporter()

    def start(self) -> None:
        for target in [
            lambda: self._mirror.run(self._stopped),
            self._poll,
            self._report_agents,
            *[self._work] * THREADS,
        ]:
            threading.Thread(target=target, daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def is_running(self) -> bool:
        return not self._stopped.is_set()

    def _may_write(self) -> bool:
        return self._is_leader() and self.is_running()

    def _on_fabric_change(self, domain: str, keys: set[Key]) -> None:
        port_ids = [key.name for key in keys] if all(key.kind == "Endpoint" for key in keys) else None
        self._schedule.add(domain, URGENT if domain in self._applied else 0, port_ids)

    def _report_agents(self) -> None:
        delay = 1.0
        while not self._stopped.wait(delay):
            try:
                if node := self._mirror.node():
                    delay = agents.interval()
                    agents.report(node.members(), self._settings)
            except UnavailableError as error:
                LOG.warning("Fabric is unavailable: %s", error)
            except Exception:
                LOG.exception("Reporting the agents failed")

    def _poll(self) -> None:
        repair_at = 0.0
        while not self._stopped.wait(POLL_INTERVAL) and self._is_leader():
            try:
                for project_id, port_id in tables.take_changes():
                    self._schedule.add(self._register(project_id), URGENT, [port_id] if port_id else None)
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
            with self._schedule.take(IDLE_TIMEOUT) as job:
                if job:
                    self._reconcile_or_retry(job)

    def _reconcile_or_retry(self, job: Job) -> None:
        domain = job.domain
        new = AppliedDomain(domain, self._settings, partial(self._schedule.add, domain))
        applied = self._applied.setdefault(domain, new)
        try:
            if self._reconcile(job, applied):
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

    def _reconcile(self, job: Job, applied: AppliedDomain) -> bool:
        """Returns False if it must be repeated later."""
        if not (view := self._mirror.read(job.domain)):
            self._schedule.add(job.domain, 1)
            return True
        node, stored = view
        try:
            if not self._reconcile_ports(job, applied, node, stored):
                self._reconcile_all(Job(job.domain, None), applied, node, stored)
        except UnavailableError:
            self._mirror.avoid(node)
            raise
        return not applied.outcome.refused

    def _reconcile_ports(self, job: Job, applied: AppliedDomain, node: Node, stored: Contents) -> bool:
        if not job.port_ids:
            return False
        project = self._read(job)
        if not self._may_write() or not applied.apply_ports(node, project, job.port_ids, stored):
            return False
        project.floating_ips = [floating for floating in project.floating_ips if floating.port_id in job.port_ids]
        project.routers, project.trunks, project.forwarding_ips = {}, [], []
        self._report(job, project, applied.outcome, stored)
        return True

    def _reconcile_all(self, job: Job, applied: AppliedDomain, node: Node, stored: Contents) -> None:
        project = self._read(job)
        if not project.networks and not any(each.owner == self._settings.owner for each in stored.values()):
            # The domain is gone or someone else's. If an apply is still on its way, the mirror reports it.
            self._applied.pop(job.domain, None)
            applied.outcome = Outcome()
        elif self._may_write():
            applied.apply_all(node, project, stored)
        self._report(job, project, applied.outcome, stored)

    def _read(self, job: Job) -> Project:
        # A domain counts as left over only if a fresh list of the projects lacks it.
        if job.domain not in self._project_ids and job.domain not in self._register_all():
            return Project("")
        with tables.reading() as session:
            project = database.read_project(session, self._project_ids[job.domain], job.port_ids)
            if job.port_ids is None:
                routed.mark_unroutable_ipv6(session, project)
        return project

    def _report(self, job: Job, project: Project, outcome: Outcome, stored: Contents) -> None:
        deadline = time.monotonic() + STATUS_SECONDS
        for update in status.updates(project, outcome, stored, self._settings):
            if time.monotonic() > deadline or not self._may_write():
                self._schedule.add(job.domain, URGENT, job.port_ids)
                return
            self._reporter.write(update)
        self._reporter.notify_replugged(project.ports, stored)
