"""Collects results and counters, and attributes them to the event that was in progress."""

import asyncio
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field

from . import lab
from .tenant import API_HOST, Path

RETRANSMISSION_COUNTERS = ["TcpExtTCPTimeouts", "TcpExtTCPSynRetrans"]


@dataclass
class Failure:
    kind: str
    path: Path
    error: str
    started: float


@dataclass
class Phase:
    """The time from the start of one event to the start of the next."""

    event: str
    started: float
    # Predicates for the failures that this event is allowed to cause.
    excuses: list = field(default_factory=list)
    # Growth by (reason, host, endpoint) and by (machine, counter).
    drops: Counter = field(default_factory=Counter)
    retransmissions: Counter = field(default_factory=Counter)
    usage: dict = field(default_factory=dict)


class Recorder:
    def __init__(self, tenants):
        self.tenants = tenants
        self.hosts = list(lab.HOSTS)
        self.containers = set()
        self.phases = [Phase("set-up", time.monotonic())]
        self.successes = Counter()
        self.failures = []
        self.previous = {}
        self.uncounted = Counter()
        self.sampling = asyncio.Lock()

    def begin(self, event):
        self.phases.append(Phase(event, time.monotonic()))
        self.log(event)

    def log(self, text):
        print(f"[{self.elapsed(time.monotonic()):6.1f} s] {text}", flush=True)

    def elapsed(self, moment):
        return moment - self.phases[0].started

    def excuse(self, predicate):
        self.phases[-1].excuses.append(predicate)

    def record(self, kind, path, error, age=0):
        """Records the result of something that started `age` seconds ago."""
        if error:
            self.failures.append(Failure(kind, path, error, time.monotonic() - age))
        else:
            self.successes[kind, path] += 1

    def phase_at(self, moment):
        return next(phase for phase in reversed(self.phases) if phase.started <= moment)

    async def sample(self):
        """Adds the counters' growth to the current phase. Call it also before removing anything that has counters."""
        async with self.sampling:
            reports = await lab.concurrently(lab.query(host, "drops") for host in self.hosts)
            for host, rows in zip(self.hosts, reports, strict=True):
                drops = Counter()
                for row in rows:
                    drops[row["reason"], host, f"{row['domain'] or '-'}/{row['endpoint'] or '-'}"] += row["packets"]
                self.phases[-1].drops += self.growth(host, drops)
            machines = [machine for tenant in self.tenants for machine in [tenant.outside, *tenant.guests]]
            self.count_retransmissions([*machines, *self.containers])

    def count_retransmissions(self, machines):
        for machine in machines:
            if machine.name in lab.namespaces:
                counters = machine.counters()
                current = Counter({(machine.name, name): counters[name] for name in RETRANSMISSION_COUNTERS})
                growth = self.growth(machine, current)
                if not self.uncounted[machine]:
                    self.phases[-1].retransmissions += growth

    @contextmanager
    def ignoring_retransmissions(self, machines):
        """Discards what these machines have retransmitted since they were last counted, up to the end of the block."""
        self.uncounted.update(machines)
        try:
            yield
            self.count_retransmissions(machines)
        finally:
            self.uncounted.subtract(machines)

    def growth(self, source, current):
        growth = current - self.previous.get(source, Counter())
        self.previous[source] = current
        return growth

    async def sample_usage(self):
        usage = self.phases[-1].usage
        for host in self.hosts:
            pid = (lab.STATE / host / "pid").read_text().split()[0]
            with open(f"/proc/{pid}/status") as status:
                usage[f"RSS in MiB of {host}"] = int(status.read().split("VmRSS:")[1].split()[0]) / 1024
        tables = [(await lab.query(host, "status"))["datapath"]["connections"] for host in self.hosts]
        for state in "established", "half_open":
            usage[f"{state} conntrack entries"] = sum(table[state] for table in tables)
        for tenant in self.tenants:
            ports = (await lab.query(API_HOST, f"get gateway {tenant.name}/out"))["status"].get("ports", [])
            usage[f"SNAT ports of {tenant.name}"] = sum(endpoint["allocated"] for endpoint in ports)
