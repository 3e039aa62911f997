"""The events of the schedule. Each returns when the change is complete."""

import asyncio
import itertools
import json
import time
from dataclasses import dataclass
from random import Random

import lab

from . import aio, outside
from . import allowances as causes
from .allowances import NO_DOMAIN, gone, target
from .connections import LongConnections
from .load import DNS_TIMEOUT, HTTP_TIMEOUT, TFTP_RETRIES, TIMEOUTS, Load
from .machine import Machine
from .recorder import Recorder
from .tenant import API_HOST, OTHER_HOSTS, PREFERRED_NODE, NatTenant, Path, labels
from .vlan import VlanTenant

# How long an intermediate state, such as a drained node, carries the load.
DWELL = 1.5
RECOVERY_SECONDS = 3
# A UDP flow leaves a failed backend this much later than new connections do.
REBALANCE_SECONDS = 2
# A host reports a connection from outside to the other gateway nodes within this time.
REPORT_SECONDS = 3
# The uncertainty of the time at which a lost query was sent.
MARGIN = 0.5
# Silent ends of broken connections are prompted for a minute, which begins when a lost host is declared dead.
AFTERMATH_SECONDS = 80
# Linux has finished the address detection, MLD reports and router solicitations of a new interface by then.
NEW_INTERFACE_SECONDS = 5
NEW_INTERFACE_PACKETS = 20
# Per tenant. Few connections to a guest are still open when its host boots.
ABSENT_GUEST_PACKETS = 20
container_serials = itertools.count(1)


@dataclass
class Events:
    random: Random
    recorder: Recorder
    load: Load
    connections: LongConnections
    tenants: list[NatTenant]
    vlan_tenant: VlanTenant

    def planned(self):
        """The events that can run in any order."""
        per_tenant = [self.scale, self.replace_backend, self.move_floating_ip, self.migrate, self.run_containers]
        events = {event.__name__: self.for_two_tenants(event) for event in [*per_tenant, self.edit_policies]}
        shared = [self.drain_gateway, self.restart_daemons, self.rotate_keys, self.migrate_on_vlan]
        return events | {event.__name__: event for event in shared}

    def for_two_tenants(self, event):
        """The third tenant shows that a change does not affect another domain with the same addresses."""

        async def run():
            tenants = self.random.sample(self.tenants, 2)
            self.recorder.log(f"  in {tenants[0].name} and {tenants[1].name}")
            await aio.concurrently(event(tenant, Random(self.random.random())) for tenant in tenants)

        return run

    async def scale(self, tenant, random):
        """Adds the spare backend, then removes another, which keeps running and keeps its connections."""
        leaving = random.choice(movable_backends(tenant))
        self.allow_late_checks(leaving)
        for guest, role in (tenant.with_role("spare")[0], "web"), (leaving, "spare"):
            guest.role = role
            await tenant.apply()
            await tenant.await_backends()
            await asyncio.sleep(DWELL)

    async def replace_backend(self, tenant, random):
        old = random.choice(tenant.with_role("web"))
        new = tenant.add_guest("web", old.host)
        await tenant.apply()
        self.allow_new_interface(new)
        await new.boot()
        tenant.draining = [old]
        await tenant.apply()
        await tenant.await_backends()
        await aio.eventually(f"{old.name} gets no more requests", lambda: is_quiet(old))
        await self.recorder.sample()
        self.recorder.log(f"  {new.name} replaces {old.name} on {old.host}")
        doomed, since = self.connections.select(lambda connection: connection.server == old.name), time.monotonic()
        self.allow_removed(tenant, old)
        tenant.guests.remove(old)
        await old.destroy()
        await old.delete_tap(old.host)
        # The backend counts as healthy until two checks have failed, so it drains until it is deleted.
        await aio.fabricctl(API_HOST, f"delete endpoint {tenant.name}/{old.endpoint}")
        tenant.draining = []
        await tenant.apply()
        await self.connections.expect_reset(doomed, since)

    async def move_floating_ip(self, tenant, _random):
        old, since = tenant.holder, time.monotonic()
        doomed = self.connections.select(lambda each: {each.path.address, each.source} & set(tenant.floating))
        self.recorder.allow(causes.BROKEN_CONNECTIONS, [old, tenant.next_holder], end=since + AFTERMATH_SECONDS)
        self.recorder.allow(causes.UNKNOWN_CONNECTIONS, [tenant.next_holder])
        self.recorder.allow(causes.ABANDONED_PEER, [tenant.outside, old])
        ends = [tenant.outside, old, tenant.next_holder]
        self.recorder.allow(causes.CUT_HANDSHAKE, ends, end=since + AFTERMATH_SECONDS, limit=18)
        tenant.holder, tenant.next_holder = tenant.next_holder, old
        await tenant.apply()
        # A request in flight is a connection through the floating IP like any other: it is reset, but must not hang.
        addresses = [target(tenant.name, address) for address in tenant.floating]
        self.recorder.allow(causes.MOVED_ADDRESS, [old, *addresses], since - MARGIN, time.monotonic(), limit=4)
        await self.connections.expect_reset(doomed, since)

    async def migrate(self, tenant, random):
        for guest in tenant.client, random.choice([*movable_backends(tenant), tenant.holder]):
            await self.move(tenant, random, guest)
            self.allow_late_checks(guest)

    async def migrate_on_vlan(self):
        tenant = self.vlan_tenant
        await self.move(tenant, self.random, tenant.client, tenant.subport)
        await self.move(tenant, self.random, tenant.server)

    async def move(self, tenant, random, parent, *subports):
        destination = random.choice([host for host in OTHER_HOSTS if host != parent.host])
        self.recorder.log(f"  {parent.name} from {parent.host} to {destination}")
        self.allow_new_interface(parent)
        cutover, known = await parent.migrate(destination, subports)
        self.recorder.log(f"  {parent.name} moved in {known - cutover:.1f} s")
        for guest in parent, *subports:
            addresses = [target(tenant.name, address) for address in tenant.addresses_of(guest)]
            self.recorder.allow(causes.PAUSED_GUEST, [guest, *addresses], cutover - MARGIN, known + MARGIN)
            self.recorder.allow(causes.PAUSED_GUEST_TCP, tenant.peers_of(guest), cutover)
            self.recorder.allow(causes.IN_FLIGHT, [guest, gone(tenant.name), NO_DOMAIN], cutover, known)
        if tenant is self.vlan_tenant:
            self.recorder.allow(causes.VLAN_FRAMES, [gone(tenant.name)], cutover, known)
        self.recorder.allow(causes.ANNOUNCEMENT, [parent], cutover, limit=1)

    async def run_containers(self, tenant, random):
        """Starts a container that sends a burst at once, and deletes it."""
        hosts = sorted(self.recorder.hosts)
        container, host = Machine(f"{tenant.name}-container-{next(container_serials)}"), random.choice(hosts)
        await aio.add_namespace(container.name)
        self.recorder.containers.add(container)
        self.allow_new_interface(f"{tenant.name}-container")
        self.recorder.allow(causes.UNKNOWN_SENDER, [gone(tenant.name)], limit=len(aio.HOSTS) - 1)
        await cni("ADD", tenant, host, container)
        await tenant.look_up_outside(container)
        path = Path(tenant.name, "snat", container, random.choice(tenant.outside.addresses), tenant.load)
        await self.load.burst(path)
        await self.recorder.sample()
        self.recorder.allow(causes.LATE_FRAME, [f"{tenant.name}-container"], limit=2)
        await cni("DEL", tenant, host, container)
        self.recorder.containers.discard(container)
        await container.remove()

    async def edit_policies(self, tenant, _random):
        for _ in range(3):
            tenant.policy_revision += 1
            await tenant.apply()
            await self.load.expect_user_data(tenant.client, tenant.user_data(tenant.client))
        await self.load.expect_rejection(tenant.client, tenant.outside.addresses)

    async def drain_gateway(self):
        for command, ready in ("drain", outside.GATEWAY_NODES[1:]), ("undrain", outside.GATEWAY_NODES):
            await aio.fabricctl(API_HOST, f"node {command} {PREFERRED_NODE}")
            await self.await_active(ready)
            await asyncio.sleep(DWELL)
            await self.connections.verify(lambda connection: connection.reader)

    async def rotate_keys(self):
        await aio.fabricctl(API_HOST, "encryption rotate --wait")

    async def restart_daemons(self):
        for host in PREFERRED_NODE, self.random.choice([host for host in OTHER_HOSTS if host != API_HOST]):
            self.recorder.log(f"  on {host}")
            since, guests = time.monotonic(), self.guests_on(host)
            await aio.lab_sh("stop", host)
            await aio.lab_sh("start", host)
            await aio.fabricctl(host, "status --wait")
            self.recorder.allow(causes.STOPPED_DAEMON, guests, since - MARGIN, time.monotonic())
        await self.await_active()

    async def power_off(self):
        # Requests are attributed by their start, so those in flight at the cut must have started in this phase.
        await asyncio.sleep(0.5)
        guests = self.guests_on(PREFERRED_NODE)
        doomed = self.connections.select(lambda connection: connection.server in {guest.name for guest in guests})
        await self.recorder.sample()
        cut = time.monotonic()
        await aio.concurrently([aio.ip("underlay", f"link set {PREFERRED_NODE} down"), *self.unplug()])
        since = time.monotonic()
        recovered = since + RECOVERY_SECONDS
        self.allow_lost_path(cut, recovered)
        for tenant, guest in zip(self.tenants, guests, strict=True):
            addresses = [target(tenant.name, address) for address in tenant.addresses_of(guest)]
            self.recorder.allow(causes.LOST_BACKEND, addresses, cut - MARGIN, recovered + REBALANCE_SECONDS)
            self.allow_removed(tenant, guest)
            retries = TFTP_RETRIES * len(tenant.internal)
            self.recorder.allow(causes.CUT_TRANSFER, [tenant.client], end=cut + TIMEOUTS["tftp"], limit=retries)
            silent = [each for each in doomed if each.reader and each.path.client is tenant.outside]
            young = [each for each in silent if each.opened > cut - REPORT_SECONDS]
            for connection in young:
                self.recorder.allow(causes.UNREPORTED, [target(tenant.name, connection.path.address)], limit=1)
        self.recorder.hosts.remove(PREFERRED_NODE)
        del self.recorder.previous[PREFERRED_NODE]

        async def probe():
            await aio.sleep_until(recovered)
            await self.connections.probe()

        removals = [aio.lab_sh("off", PREFERRED_NODE), *(guest.destroy() for guest in guests)]
        await aio.concurrently([*removals, probe(), self.connections.expect_reset(doomed, since)])
        # By then the clients have reported what was lost in the outage and just after it.
        await aio.sleep_until(max(since + HTTP_TIMEOUT, recovered + REBALANCE_SECONDS + DNS_TIMEOUT) + 1)

    async def lose_quorum(self):
        """Powers off the only anchor, and recovers the cluster at once."""
        anchors = json.loads(await aio.fabricctl(PREFERRED_NODE, "anchor list -o json"))["anchors"]
        for host in sorted({anchor["name"] for anchor in anchors} - {PREFERRED_NODE}):
            await aio.fabricctl(PREFERRED_NODE, f"anchor remove {host}")
        await aio.concurrently([self.power_off(), self.recover()])

    async def recover(self):
        await aio.eventually("the anchor is off", lambda: PREFERRED_NODE not in self.recorder.hosts)
        recovered = json.loads(await aio.fabricctl(API_HOST, "cluster recover --yes -o json"))
        self.recorder.log(f"  recovered without {', '.join(recovered['removed'])}")
        for host in recovered["survivors"]:
            await aio.fabricctl(host, f"cluster recover --token {recovered['token']}")
            self.recorder.log(f"  {host} has followed")

    async def power_on(self):
        since = time.monotonic()
        self.recorder.allow(causes.BOOTING_HOST, [NO_DOMAIN])
        await aio.lab_sh("start", PREFERRED_NODE)
        await self.plug()
        await aio.fabricctl(PREFERRED_NODE, "status --wait")
        await aio.fabricctl(API_HOST, "encryption status --wait")
        self.recorder.hosts.append(PREFERRED_NODE)
        for tenant in self.tenants:
            for guest in tenant.guests:
                if guest.host == PREFERRED_NODE:
                    del self.recorder.previous[guest]
                    self.allow_new_interface(guest)
                    await guest.boot()
                    subjects = [*tenant.peers_of(guest), gone(tenant.name)]
                    self.recorder.allow(causes.ABSENT_GUEST, subjects, since, time.monotonic(), ABSENT_GUEST_PACKETS)
            await tenant.await_backends()
        await self.await_active()

    def guests_on(self, host):
        return [guest for tenant in self.tenants for guest in tenant.guests if guest.host == host]

    def allow_new_interface(self, machine):
        end = time.monotonic() + NEW_INTERFACE_SECONDS
        self.recorder.allow(causes.NEW_INTERFACE, [machine, NO_DOMAIN], end=end, limit=NEW_INTERFACE_PACKETS)

    def allow_late_checks(self, backend):
        """One health check per address may be under way."""
        self.recorder.allow(causes.LATE_ANSWER, [backend], limit=2 * len(backend.addresses))

    def allow_removed(self, tenant, backend):
        host_port, end = f"{tenant.name}-host", time.monotonic() + AFTERMATH_SECONDS
        subjects = [*tenant.peers_of(backend), host_port, gone(tenant.name)]
        self.recorder.allow(causes.REMOVED_GUEST, subjects)
        self.recorder.allow(causes.BROKEN_CONNECTIONS, subjects, end=end)
        self.recorder.allow(causes.UNKNOWN_CONNECTIONS, [host_port], end=end)
        connections = self.connections.select(lambda connection: connection.server == backend.name)
        self.recorder.allow(causes.STRAY_RESET, tenant.with_role("web"), end=end, limit=len(connections))

    def allow_lost_path(self, start, end):
        """Covers the traffic through the gateway nodes. dnsperf does not retry, but TCP requests must succeed."""
        for tenant in self.tenants:
            external = [*tenant.outside.addresses, *tenant.public, *tenant.floating]
            self.recorder.allow(causes.LOST_PATH, [target(tenant.name, each) for each in external], start - MARGIN, end)
            self.recorder.allow(causes.LOST_TCP, tenant.machines(), start)

    def unplug(self):
        return [aio.ip(outside.ROUTER, f"link set {PREFERRED_NODE} down")]

    async def plug(self):
        await outside.plug_host(PREFERRED_NODE)

    async def await_active(self, ready=outside.GATEWAY_NODES):
        await self.await_status(ready[0])

    async def await_status(self, active):
        async def is_active():
            gateways = [await aio.query(API_HOST, f"get gateway {tenant.name}/out") for tenant in self.tenants]
            return all(gateway["status"].get("active") == active for gateway in gateways)

        await aio.eventually(f"the active gateway nodes are {active}", is_active)


def movable_backends(tenant):
    return [guest for guest in tenant.with_role("web") if guest.host != PREFERRED_NODE]


async def is_quiet(guest):
    """Whether a backend receives no datagram for a second, and then has no short request in progress."""
    before = guest.counters()
    await asyncio.sleep(1)
    growth = guest.counters() - before
    requests = await aio.run(guest.name, "ss", "-Ht", "state", "connected", "exclude", "time-wait", "sport = 80")
    return not (growth["UdpInDatagrams"] or growth["Udp6InDatagrams"] or requests)


async def cni(command, tenant, host, container):
    config = dict(cniVersion="1.1.0", name=tenant.name, type="fabric-cni", api=lab.api(host))
    config |= dict(domain=tenant.name, network="front", labels=labels("client"))
    variables = [f"CNI_COMMAND={command}", f"CNI_CONTAINERID={container.name}", "CNI_IFNAME=eth0"]
    variables += [f"CNI_NETNS=/run/netns/{lab.netns(container.name)}", f"CNI_PATH={aio.BINARIES}"]
    await aio.run(host, "env", *variables, aio.BINARIES / "fabric-cni", stdin=json.dumps(config))
