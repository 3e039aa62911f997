"""Runs the soak test. Needs root, and the release build or FABRIC_BIN. FABRIC_SEED selects the schedule."""

import argparse
import asyncio
import json
import os
import resource
import signal
import sys
import time
import traceback
from contextlib import suppress
from random import Random

from . import aio, bulk, checks, guest, learn, machine, outside
from .bgp import BgpEvents, BgpTenant
from .connections import LongConnections, try_path
from .events import NEW_INTERFACE_SECONDS, Events
from .load import Load
from .recorder import Recorder
from .tenant import API_HOST, ENCRYPTED, GENEVE, PREFERRED_NODE, VXLAN, NatTenant, Path, SameHostTenant
from .vlan import VlanTenant

# A round has every planned event, and ends with the power-off, which takes the last quarter.
ROUND_SECONDS = 60
PLANNED_SHARE = 0.75
# Longer than TCP's initial retransmission timeout, so that a lost SYN counts against the event that lost it.
SETTLE_SECONDS = 1.2
IDLE_SHARE_CHECKED = 0.2


class Soak:
    def __init__(self, seed, arguments):
        bgp, has_bulk = arguments.bgp, arguments.bulk
        self.random, self.seconds, self.has_bulk, self.bgp = Random(seed), arguments.seconds, has_bulk, bgp
        nat_tenant, events = (BgpTenant, BgpEvents) if bgp else (NatTenant, Events)
        domains = [("red", VXLAN), ("blue", GENEVE), ("green", ENCRYPTED)]
        self.nat_tenants = [nat_tenant(name, index, tunnel, has_bulk) for index, (name, tunnel) in enumerate(domains)]
        vlan_tenant = VlanTenant("teal", len(domains) + 1, VXLAN)
        self.tenants = [*self.nat_tenants, SameHostTenant("gray", len(domains), GENEVE), vlan_tenant]
        self.learners = self.tenants if arguments.learn else []
        for tenant in self.learners:
            tenant.learns, tenant.default_policy = True, "allow"
        self.paths = [path for tenant in self.tenants for path in tenant.paths()]
        self.recorder = Recorder(self.tenants)
        server, client = (tenant.outside for tenant in self.nat_tenants[:2])
        control = Path(self.nat_tenants[0].name, "control", client, server.addresses[0], server=server)
        self.load = Load(self.recorder, self.paths, control, arguments.load)
        self.connections = LongConnections(self.recorder, self.paths)
        self.events = events(self.random, self.recorder, self.load, self.connections, self.nat_tenants, vlan_tenant)
        self.load_seconds, self.recovers = 0, arguments.recover
        self.planned, self.is_partial = self.events.planned(), bool(arguments.event)
        if unknown := set(arguments.event) - set(self.planned):
            sys.exit(f"unknown event {min(unknown)}; the events are {', '.join(self.planned)}")
        self.planned = {name: self.planned[name] for name in arguments.event} or self.planned

    async def run(self):
        self.recorder.log(f"started at {time.strftime('%T', time.gmtime())} UTC")
        await self.set_up()
        bulk_paths = [path for tenant in self.nat_tenants if self.has_bulk for path in tenant.bulk_paths()]
        holders = await bulk.open_all(bulk_paths) if bulk_paths else {}
        await self.recorder.sample()
        # Before the steady load, because a connection that opens during a move may be reset.
        for _ in range(2):
            await self.run_event("move_zones", self.move_zones, 0)
        started = time.monotonic()
        async with asyncio.TaskGroup() as group:
            generators = [group.create_task(generator) for generator in self.load.generators()]
            generators.append(group.create_task(self.recorder.watch_stalls()))
            if self.learners:
                await self.run_event("observe", lambda: asyncio.sleep(0), learn.OBSERVED_SECONDS)
                await self.run_event("lock_down", self.lock_down, 0)
            await self.run_schedule(time.monotonic() + self.seconds)
            await self.connections.verify(lambda _: True)
            for generator in generators:
                generator.cancel()
        self.recorder.heartbeats = None
        self.load_seconds = time.monotonic() - started
        await self.recorder.sample_dropped_flows()
        await bulk.verify(self.recorder, holders)

    def omitted_checks(self):
        omitted = set() if self.has_bulk else {"bulk"}
        return omitted if "edit_policies" in self.planned else omitted | {"metadata", "reject"}

    async def set_up(self):
        await aio.up()
        machine.write_served_files()
        await aio.concurrently([outside.start(self.bgp), guest.start_hypervisor()])
        await aio.concurrently(tenant.start() for tenant in self.tenants)
        await aio.fabricctl(API_HOST, "encryption status --wait")
        await aio.concurrently(tenant.await_backends() for tenant in self.nat_tenants)
        await self.events.await_active()
        await outside.start_forwarder([tenant.outside for tenant in self.nat_tenants])
        await self.look_up_names()
        await aio.concurrently(aio.eventually(f"{path} works", lambda path=path: works(path)) for path in self.paths)
        await self.connections.reopen()
        await asyncio.sleep(NEW_INTERFACE_SECONDS)

    async def look_up_names(self):
        await aio.concurrently(tenant.look_up_outside(tenant.client) for tenant in self.nat_tenants)

    async def move_zones(self):
        """Moves every tenant's connections to another conntrack zone."""
        for tenant in self.tenants:
            tenant.has_own_zone = not tenant.has_own_zone
            await tenant.apply()
        await self.connections.verify(lambda _: True)

    async def lock_down(self):
        for tenant in self.learners:
            await learn.lock_down(self.recorder, tenant)

    async def run_schedule(self, end):
        planned = list(self.planned.items())
        slot = min(self.seconds, ROUND_SECONDS) * PLANNED_SHARE / (len(self.events.planned()) + 1)
        await self.run_event("steady", lambda: asyncio.sleep(0), slot)
        while True:
            for name, event in self.random.sample(planned, len(planned)):
                await self.run_event(name, event, slot)
            if self.is_partial and time.monotonic() < end:
                continue
            await self.recorder.sample_dropped_flows()
            if self.recovers:
                await self.run_event("lose_quorum", self.events.lose_quorum, slot)
                return await self.run_event("run_containers", self.events.planned()["run_containers"], slot)
            await self.run_event("power_off", self.events.power_off, slot)
            if time.monotonic() > end - ROUND_SECONDS / 2:
                return
            await self.run_event("power_on", self.events.power_on, slot)
            # Only once a round, so that the answers must survive its migrations and restarts.
            await self.look_up_names()

    async def run_event(self, name, event, slot):
        self.recorder.begin(name)
        end = time.monotonic() + slot
        await event()
        # Drawn for all connections, so that the schedule does not depend on which of them are open.
        due = {each for each in self.connections.all if each.reader or self.random.random() < IDLE_SHARE_CHECKED}
        await aio.concurrently([self.connections.verify(due.__contains__), asyncio.sleep(SETTLE_SECONDS)])
        # Reopening waits for the powered-off host, so that its backends get long connections again.
        if PREFERRED_NODE in self.recorder.hosts:
            await self.connections.reopen()
            await self.recorder.sample_usage()
        await aio.sleep_until(end)
        await self.recorder.sample()


async def works(path):
    return not await try_path(path, 1)


async def main(seed, arguments):
    soak, errors = Soak(seed, arguments), []
    task = asyncio.create_task(soak.run())
    # A signal cancels only this task, so the clean-up always completes.
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    try:
        await task
    except (Exception, asyncio.CancelledError) as error:
        errors = describe(error)
    finally:
        await aio.down()
    (aio.KEPT_LOGS / "symptoms.log").write_text("".join(soak.recorder.timeline()))
    (aio.KEPT_LOGS / "drops.log").write_text("\n".join(sorted(soak.recorder.dropped_flows)))
    usage = [json.dumps(phase.usage) for phase in soak.recorder.phases if phase.usage]
    (aio.KEPT_LOGS / "usage.log").write_text("\n".join(usage))
    soak.recorder.log(f"done with FABRIC_SEED={seed}")
    return checks.report(soak.recorder, soak.load, soak.load_seconds, soak.omitted_checks(), errors)


def describe(error):
    match error:
        case BaseExceptionGroup():
            return [line for each in error.exceptions for line in describe(each)]
        case asyncio.CancelledError():
            return ["interrupted"]
        case aio.StepError():
            return str(error).splitlines()
    return "".join(traceback.format_exception(error)).splitlines()


def prepare_process():
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    # This process timestamps the results, so it must not wait behind the load. Its children get the normal priority.
    with suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, os.sched_param(0))
        os.nice(-10)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python3 -m soak", description=__doc__)
    help_text = "duration of the load, which always includes one round of events (default 1800)"
    parser.add_argument("--seconds", type=int, default=1800, metavar="N", help=help_text)
    parser.add_argument("--bgp", action="store_true", help="gateways use BGP, and one network uses EVPN")
    parser.add_argument("--recover", action="store_true", help="end by losing the quorum and recovering the cluster")
    parser.add_argument("--learn", action="store_true", help="start with open domains, and apply proposed policies")
    parser.add_argument("--no-bulk", dest="bulk", action="store_false", help="omit the 100,000 idle connections")
    help_text = "repeat only this event until the final power-off; may be given several times"
    parser.add_argument("--event", action="append", default=[], metavar="NAME", help=help_text)
    help_text = "factor for the steady HTTP and DNS rates (default: FABRIC_LOAD, or 1)"
    parser.add_argument("--load", type=float, default=os.environ.get("FABRIC_LOAD", "1"), help=help_text)
    arguments = parser.parse_args()
    if not 0.1 <= arguments.load <= 10:
        parser.error("the load must be between 0.1 and 10")
    prepare_process()
    sys.exit(not asyncio.run(main(int(os.environ.get("FABRIC_SEED", 0)), arguments)))
