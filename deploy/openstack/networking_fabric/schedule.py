"""A work queue that merges requests for the same domain, and gives a domain to one thread at a time."""

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

# As a delay, this puts a domain ahead of all that wait for a periodic repair.
URGENT = -86_400.0


class Job(NamedTuple):
    domain: str
    # The only ports that have changed, or None for the whole domain.
    port_ids: set[str] | None


class Schedule:
    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._due: dict[str, float] = {}
        self._port_ids: dict[str, set[str]] = {}
        self._running: set[str] = set()

    def add(self, domain: str, delay: float = 0, port_ids: Iterable[str] | None = None) -> None:
        due = time.monotonic() + delay
        with self._changed:
            if port_ids is None:
                self._port_ids.pop(domain, None)
            elif domain in self._port_ids or domain not in self._due:
                self._port_ids.setdefault(domain, set()).update(port_ids)
            self._due[domain] = min(due, self._due.get(domain, due))
            self._changed.notify()

    @contextmanager
    def take(self, timeout: float) -> Iterator[Job | None]:
        """The domain that has been due the longest, or None after the timeout."""
        with self._changed:
            if domain := self._changed.wait_for(self._next, timeout):
                del self._due[domain]
                self._running.add(domain)
            job = Job(domain, self._port_ids.pop(domain, None)) if domain else None
        try:
            yield job
        finally:
            with self._changed:
                self._running.discard(domain or "")

    def _next(self) -> str | None:
        domain = min(self._due.keys() - self._running, key=self._due.__getitem__, default=None)
        return domain if domain and self._due[domain] <= time.monotonic() else None
