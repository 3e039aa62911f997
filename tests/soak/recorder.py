"""Collects results, counters and allowances, with their times."""

import asyncio
import json
import time
from collections import Counter
from dataclasses import dataclass, field

import lab

from . import aio
from .allowances import NO_DOMAIN, RETRANSMISSIONS, Allowance, Symptom, gone, target
from .tenant import API_HOST

HEARTBEAT_SECONDS = 0.1
LOGGED_STALL_SECONDS = 3
PROBLEMS_LOGGED = 5
# Counts the retransmission timeouts after which TCP found that the segment was only late.
UNDONE = "TcpExtTCPLossUndo"


@dataclass(eq=False)
class Phase:
    """The time from the start of one event to the start of the next."""

    event: str
    started: float
    usage: dict = field(default_factory=dict)


class Recorder:
    def __init__(self, tenants):
        self.tenants = tenants
        self.hosts = list(aio.HOSTS)
        self.containers = set()
        self.phases = [Phase("set-up", time.monotonic())]
        self.successes = Counter()
        self.failures, self.drops, self.retransmissions = [], [], []
        # Only for the timeline.
        self.undone = []
        self.allowances = []
        # By symptom, the count that no allowance covers; and (phase, cause, kind, count) for the rest.
        self.unexcused, self.excused = {}, []
        self.dropped_flows = set()
        # The time and the values of the last sample, by host or machine.
        self.previous = {}
        self.sampling = asyncio.Lock()
        # The last two heartbeats. What a client wrote before the older one has been read.
        self.heartbeats = None

    async def watch_stalls(self):
        """Measures how late this process may read a result, which a blocking call or a paused machine delays."""
        self.heartbeats = time.monotonic(), time.monotonic()
        while True:
            await asyncio.sleep(HEARTBEAT_SECONDS)
            last, now = self.heartbeats = self.heartbeats[1], time.monotonic()
            if now - last > LOGGED_STALL_SECONDS:
                self.log(f"  the test itself stalled for {now - last:.1f} s")

    def begin(self, event):
        self.judge()
        now = time.monotonic()
        for allowance in self.allowances:
            allowance.end = allowance.end or now
        self.phases.append(Phase(event, now))
        self.log(event)

    def log(self, text):
        print(f"[{self.elapsed(time.monotonic()):6.1f} s] {text}", flush=True)

    def elapsed(self, moment):
        return moment - self.phases[0].started

    def allow(self, cause, subjects, start=None, end=None, limit=None):
        """Subjects are machines or names. The window defaults to the rest of the event."""
        names = {getattr(subject, "name", subject) for subject in subjects}
        self.allowances.append(Allowance(cause, names, start or time.monotonic(), end, limit))

    def record(self, kind, path, error, age=0):
        """Records the result of something that started `age` seconds ago."""
        if error:
            now, subjects = time.monotonic(), {path.client.name, target(path.tenant, path.address)}
            written = min(now, self.heartbeats[0] + 2 * HEARTBEAT_SECONDS) if self.heartbeats else now
            self.failures.append(Symptom(kind, frozenset(subjects), f"{path}: {error}", written - age, now - age))
        else:
            self.successes[kind, path] += 1

    def judge(self):
        """Applies the allowances to the new symptoms. An event may grant them afterwards, so call it between events."""
        symptoms = [each for each in [*self.failures, *self.drops, *self.retransmissions] if each not in self.unexcused]
        since, problems = min((symptom.start for symptom in symptoms), default=0), Counter()
        allowances = [each for each in self.allowances if each.end is None or each.end >= since]
        for symptom in symptoms:
            left = symptom.count
            for allowance in allowances:
                if left and (taken := allowance.take(symptom, left)):
                    left -= taken
                    self.excused.append((self.phase_at(symptom.start), allowance.cause, symptom.kind, taken))
            self.unexcused[symptom] = left
            problems[symptom.description] += left
        for description, count in (+problems).most_common(PROBLEMS_LOGGED):
            self.log(f"  not excused: {count} {description}")

    def phase_at(self, moment):
        return next(phase for phase in reversed(self.phases) if phase.started <= moment)

    async def sample(self):
        """Records the counters' growth. Call it also before removing anything that has counters."""
        async with self.sampling:
            reports = await aio.concurrently(aio.query(host, "drops") for host in self.hosts)
            for host, rows in zip(self.hosts, reports, strict=True):
                drops = Counter()
                for row in rows:
                    drops[row["reason"], subject_of(row)] += row["packets"]
                self.drops += self.growth(host, drops, f" on {host}")
            for machine in [*(machine for tenant in self.tenants for machine in tenant.machines()), *self.containers]:
                if machine.name in aio.namespaces:
                    counters = machine.counters()
                    current = Counter({(name, machine.name): counters[name] for name in RETRANSMISSIONS})
                    self.retransmissions += self.growth(machine, current)
                    self.undone += self.growth((machine, UNDONE), Counter({(UNDONE, machine.name): counters[UNDONE]}))

    def growth(self, source, current, place=""):
        since, before = self.previous.get(source, (self.phases[-1].started, Counter()))
        # An event begins just after a sample, and its allowances must not cover the time before it.
        since, now = max(since, self.phases[-1].started + 1e-6), time.monotonic()
        self.previous[source] = now, current
        if len(self.phases) == 1:
            return []
        return [
            Symptom(kind, frozenset([subject]), f"{kind} {subject}{place}", since, now, count)
            for (kind, subject), count in (current - before).items()
        ]

    def timeline(self):
        """Every symptom, excused or not, in the order of time."""
        symptoms = [*self.failures, *self.drops, *self.retransmissions, *self.undone]
        for symptom in sorted(symptoms, key=lambda each: each.start):
            window = f"{self.elapsed(symptom.start):.1f}-{self.elapsed(symptom.end):.1f} s"
            yield f"{window} {self.phase_at(symptom.start).event}: {symptom.count} {symptom.description}\n"

    async def sample_dropped_flows(self):
        """Keeps the tuples behind the drop counters, which a host loses when it is powered off."""
        flows = (await aio.query(API_HOST, "flows --dropped --limit 300"))["flows"]
        self.dropped_flows.update(json.dumps(flow) for flow in flows)

    async def sample_usage(self):
        usage = self.phases[-1].usage
        for host in self.hosts:
            pid = (lab.STATE / host / "pid").read_text().split()[0]
            with open(f"/proc/{pid}/status") as status:
                usage[f"RSS in MiB of {host}"] = int(status.read().split("VmRSS:")[1].split()[0]) / 1024
        tables = [(await aio.query(host, "status"))["datapath"]["connections"] for host in self.hosts]
        for state in "established", "half_open":
            usage[f"{state} conntrack entries"] = sum(table[state] for table in tables)
        for tenant in self.tenants:
            ports = (await aio.query(API_HOST, f"get gateway {tenant.name}/out"))["status"].get("ports", [])
            usage[f"SNAT ports of {tenant.name}"] = sum(endpoint["allocated"] for endpoint in ports)


def subject_of(row):
    """The machine that a row of `fabricctl drops` is charged to."""
    match row["domain"], row["endpoint"]:
        case None, _:
            return NO_DOMAIN
        case domain, None:
            return gone(domain)
        case domain, endpoint if endpoint == "host" or endpoint.startswith("vm-"):
            return f"{domain}-{endpoint}"
        case domain, _:
            return f"{domain}-container"
