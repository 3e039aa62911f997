"""The events of the schedule. Each returns when the change is complete."""

import asyncio
import itertools
import json
import time
from dataclasses import dataclass
from functools import partial
from random import Random

from . import lab, outside
from .connections import LongConnections
from .guest import inner
from .load import DNS_TIMEOUT, HTTP_TIMEOUT, Load
from .machine import Machine
from .recorder import Recorder
from .tenant import API_HOST, BACK, OTHER_HOSTS, PREFERRED_NODE, NatTenant, Path

# How long an intermediate state, such as a drained node, carries the load.
DWELL = 1.5
RECOVERY_SECONDS = 3
# A UDP flow leaves a failed backend this much later than new connections do.
REBALANCE_SECONDS = 2
# The uncertainty of the time at which a lost query was sent.
MARGIN = 0.5
container_serials = itertools.count(1)


@dataclass
class Events:
    random: Random
    recorder: Recorder
    load: Load
    connections: LongConnections
    tenants: list[NatTenant]

    def planned(self):
        """The events that can run in any order."""
        per_tenant = [self.scale, self.replace_backend, self.move_floating_ip, self.migrate, self.run_containers]
        events = {event.__name__: self.for_two_tenants(event) for event in [*per_tenant, self.edit_policies]}
        shared = [self.drain_gateway, self.restart_daemons, self.rotate_keys]
        return events | {event.__name__: event for event in shared}

    def for_two_tenants(self, event):
        """The third tenant shows that a change does not affect another domain with the same addresses."""

        async def run():
            tenants = self.random.sample(self.tenants, 2)
            self.recorder.log(f"  in {tenants[0].name} and {tenants[1].name}")
            await lab.concurrently(event(tenant, Random(self.random.random())) for tenant in tenants)

        return run

    async def scale(self, tenant, random):
        """Adds the spare backend, then removes another, which keeps running and keeps its connections."""
        leaving = random.choice(movable_backends(tenant))
        for guest, role in (tenant.with_role("spare")[0], "web"), (leaving, "spare"):
            guest.role = role
            await tenant.apply()
            await tenant.await_backends()
            await asyncio.sleep(DWELL)
        # The other tenant's former backend is included, because this sample reads its counters too.
        await self.excuse_health_checks([guest for each in self.tenants for guest in each.with_role("spare")])

    async def replace_backend(self, tenant, random):
        old = random.choice(tenant.with_role("web"))
        new = tenant.add_guest("web", old.host)
        await tenant.apply()
        await new.boot()
        tenant.draining = [old]
        await tenant.apply()
        await tenant.await_backends()
        await lab.eventually(f"{old.name} gets no more requests", lambda: is_quiet(old))
        await self.recorder.sample()
        self.recorder.log(f"  {new.name} replaces {old.name} on {old.host}")
        doomed, since = self.connections.select(lambda connection: connection.server == old.name), time.monotonic()
        tenant.guests.remove(old)
        await old.destroy()
        await old.delete_tap(old.host)
        # The backend counts as healthy until two checks have failed, so it drains until it is deleted.
        await lab.fabricctl(API_HOST, f"delete endpoint {tenant.name}/{old.endpoint}")
        tenant.draining = []
        await tenant.apply()
        await self.connections.expect_reset(doomed, since)

    async def move_floating_ip(self, tenant, _random):
        old, since = tenant.holder, time.monotonic()
        doomed = self.connections.select(lambda each: {each.path.address, each.source} & set(tenant.floating))
        tenant.holder, tenant.next_holder = tenant.next_holder, old
        await tenant.apply()
        moved = time.monotonic()
        # A request in flight is a connection through the floating IP like any other: it is reset, but must not hang.
        self.recorder.excuse(
            lambda failure: (
                (failure.path.address in tenant.floating or failure.path.client is old)
                and failure.started < moved
                and "reset by peer" in failure.error
            )
        )
        await self.connections.expect_reset(doomed, since)

    async def migrate(self, tenant, random):
        for guest in tenant.client, random.choice([*movable_backends(tenant), tenant.holder]):
            destination = random.choice([host for host in OTHER_HOSTS if host != guest.host])
            self.recorder.log(f"  {guest.name} from {guest.host} to {destination}")
            cutover, known = await guest.migrate(destination)
            served = {"web": tenant.internal + tenant.public + tenant.host_port, "floating": tenant.floating}.get(
                guest.role, ()
            )
            served += guest.addresses
            self.recorder.excuse(partial(is_lost_in_cutover, guest, served, cutover - MARGIN, known + MARGIN))
            if guest.role == "web":
                await self.excuse_health_checks([guest])
        # This event permits `policy` drops anyway.
        await self.load.expect_rejection(tenant.client, tenant.outside.addresses)

    async def run_containers(self, tenant, random):
        """Starts a container that sends a burst at once, and deletes it."""
        container, host = Machine(f"{tenant.name}-container-{next(container_serials)}"), random.choice(lab.HOSTS)
        await lab.add_namespace(container.name)
        self.recorder.containers.add(container)
        await cni("ADD", tenant, host, container)
        path = Path(tenant.name, "snat", container, random.choice(tenant.outside.addresses), tenant.load)
        await self.load.burst(path)
        await self.recorder.sample()
        await cni("DEL", tenant, host, container)
        self.recorder.containers.discard(container)
        await container.remove()

    async def edit_policies(self, tenant, _random):
        for _ in range(3):
            tenant.policy_revision += 1
            await tenant.apply()
            await self.load.expect_user_data(tenant.client, tenant.user_data(tenant.client))

    async def drain_gateway(self):
        for command, ready in ("drain", outside.GATEWAY_NODES[1:]), ("undrain", outside.GATEWAY_NODES):
            await lab.fabricctl(API_HOST, f"node {command} {PREFERRED_NODE}")
            await self.await_active(ready)
            await asyncio.sleep(DWELL)
            await self.connections.verify(lambda connection: connection.reader)

    async def rotate_keys(self):
        await lab.fabricctl(API_HOST, "encryption rotate --wait")

    async def restart_daemons(self):
        # The daemon is the DHCP server, and clients retry.
        self.recorder.excuse(lambda failure: failure.kind == "dhcp" and failure.error == "unanswered")
        for host in PREFERRED_NODE, self.random.choice([host for host in OTHER_HOSTS if host != API_HOST]):
            self.recorder.log(f"  on {host}")
            await lab.lab_sh("stop", host)
            await lab.lab_sh("start", host)
            await lab.fabricctl(host, "status --wait")
            guests = [guest for tenant in self.tenants for guest in tenant.guests if guest.host == host]
            await self.excuse_health_checks([guest for guest in guests if guest.role in ("web", "bulk")])
        await self.await_active()

    async def excuse_health_checks(self, backends):
        """Ends interrupted health checks, whose retransmissions would count against this and later events."""
        checks = " or ".join(f"dst [{router}]" for router in inner(BACK, 1))
        await lab.concurrently(lab.run(guest.name, "ss", "--kill", "--tcp", "--all", checks) for guest in backends)
        with self.recorder.ignoring_retransmissions(backends):
            await self.recorder.sample()

    async def power_off(self):
        # Requests are attributed by their start, so those in flight at the cut must have started in this phase.
        await asyncio.sleep(0.5)
        guests = [guest for tenant in self.tenants for guest in tenant.guests if guest.host == PREFERRED_NODE]
        doomed = self.connections.select(lambda connection: connection.server in {guest.name for guest in guests})
        # The lost host was both the gateway node and the backend's host, so no other host knows these connections.
        for connection in doomed:
            if connection.path.name == "external-lb":
                connection.keep_alive()
        await lab.concurrently([lab.ip("underlay", f"link set {PREFERRED_NODE} down"), *self.unplug()])
        since = time.monotonic()
        recovered = since + RECOVERY_SECONDS
        self.recorder.excuse(partial(may_fail_in_outage, recovered))
        self.recorder.hosts.remove(PREFERRED_NODE)
        del self.recorder.previous[PREFERRED_NODE]

        async def probe():
            await lab.sleep_until(recovered)
            await self.connections.probe()

        removals = [lab.lab_sh("off", PREFERRED_NODE), *(guest.destroy() for guest in guests)]
        await lab.concurrently([*removals, probe(), self.connections.expect_reset(doomed, since)])
        # By then the clients have reported what was lost in the outage and just after it.
        await lab.sleep_until(max(since + HTTP_TIMEOUT, recovered + REBALANCE_SECONDS + DNS_TIMEOUT) + 1)

    async def power_on(self):
        await lab.lab_sh("start", PREFERRED_NODE)
        await self.plug()
        await lab.fabricctl(PREFERRED_NODE, "status --wait")
        await lab.fabricctl(API_HOST, "encryption status --wait")
        self.recorder.hosts.append(PREFERRED_NODE)
        for tenant in self.tenants:
            for guest in tenant.guests:
                if guest.host == PREFERRED_NODE:
                    del self.recorder.previous[guest]
                    await guest.boot()
            await tenant.await_backends()
        await self.await_active()

    def unplug(self):
        return [lab.ip(outside.ROUTER, f"link set {PREFERRED_NODE} down")]

    async def plug(self):
        await outside.plug_host(PREFERRED_NODE)

    async def await_active(self, ready=outside.GATEWAY_NODES):
        await self.await_status(ready[0])

    async def await_status(self, active):
        async def is_active():
            gateways = [await lab.query(API_HOST, f"get gateway {tenant.name}/out") for tenant in self.tenants]
            return all(gateway["status"].get("active") == active for gateway in gateways)

        await lab.eventually(f"the active gateway nodes are {active}", is_active)


def movable_backends(tenant):
    return [guest for guest in tenant.with_role("web") if guest.host != PREFERRED_NODE]


def is_lost_in_cutover(guest, served, start, end, failure):
    """A migrating guest misses datagrams, and dnsperf does not retry. TCP requests must still succeed."""
    path = failure.path
    involved = path.client is guest or (path.tenant == guest.domain and path.address in served)
    return failure.kind in ("dns", "dhcp") and involved and start < failure.started < end


def may_fail_in_outage(recovered, failure):
    """Only load balancers lead to the lost host. dnsperf does not retry, so the failover costs it queries too."""
    if failure.path.name.endswith("-lb"):
        return failure.started < recovered + (REBALANCE_SECONDS if failure.kind == "dns" else 0)
    return failure.started < recovered and failure.kind == "dns" and failure.path.name != "host-mode"


async def is_quiet(guest):
    """Whether a backend receives no datagram for a second, and then has no short request in progress."""
    before = guest.counters()
    await asyncio.sleep(1)
    growth = guest.counters() - before
    requests = await lab.run(guest.name, "ss", "-Ht", "state", "connected", "exclude", "time-wait", "sport = 80")
    return not (growth["UdpInDatagrams"] or growth["Udp6InDatagrams"] or requests)


async def cni(command, tenant, host, container):
    config = dict(cniVersion="1.1.0", name=tenant.name, type="fabric-cni", api=lab.api(host))
    config |= dict(domain=tenant.name, network="front", labels=dict(role="client"))
    variables = [f"CNI_COMMAND={command}", f"CNI_CONTAINERID={container.name}", "CNI_IFNAME=eth0"]
    variables += [f"CNI_NETNS=/run/netns/{lab.netns(container.name)}", f"CNI_PATH={lab.BINARIES}"]
    await lab.run(host, "env", *variables, lab.BINARIES / "fabric-cni", stdin=json.dumps(config))
