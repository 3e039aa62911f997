"""A namespace that behaves like a virtual machine.

    guest       hypervisor                 hosts
    eth0 ────── bridge ─┬─ vm1-fab3 ────── vm1 on fab3
                        └─ vm1-fab4 ────── vm1 on fab4 (during a migration)

At the cutover, one port leaves the bridge and the other joins it. As under QEMU, frames are lost in between.
"""

import itertools
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import lab

from . import aio
from .machine import Machine, configure

HYPERVISOR = "hypervisor"
serials = itertools.count(1)


async def start_hypervisor():
    await aio.add_namespace(HYPERVISOR, {"ipv6/conf/default/disable_ipv6": 1})


def inner(subnet, number):
    return f"10.{subnet}.0.{number}", f"fd0{subnet}::{number}"


@dataclass(eq=False, kw_only=True)
class Guest(Machine):
    domain: str
    endpoint: str
    role: str
    host: str
    subnet: int
    number: int
    mtu: int
    tap: str = field(default_factory=lambda: f"vm{next(serials)}")
    # Set if a binding attaches the guest: applies its tenant's manifest.
    apply_binding: Callable[[], Awaitable[None]] | None = None
    standby_host: str | None = None

    @property
    def mac(self):
        return f"02:00:00:00:{self.subnet:02x}:{self.number:02x}"

    def binding(self):
        binding = dict(node=self.host, interface=self.tap, standbyNode=self.standby_host)
        return dict(binding=binding) if self.apply_binding else {}

    async def boot(self):
        # The holders of a floating IP must not collide with each other's TIME-WAIT sockets at a server.
        first_port = 20000 + self.number % 2 * 20000
        await aio.add_namespace(self.name, {"ipv4/ip_local_port_range": f"{first_port} {first_port + 19999}"})
        await aio.ip(
            HYPERVISOR,
            f"link add {self.tap} up type bridge mcast_snooping 0",
            f"link add {self.tap}-guest up master {self.tap} type veth peer name eth0 netns {lab.netns(self.name)}",
        )
        await self.add_tap(self.host)
        await aio.ip(HYPERVISOR, f"link set {self.tap}-{self.host} master {self.tap}")
        if self.apply_binding:
            await aio.eventually(f"{self.name} is attached", lambda: self.is_seen_by(self.host))
        else:
            await self.endpoint_command(self.host, "attach")
        link = f"link set eth0 address {self.mac} mtu {self.mtu}"
        await aio.ip(self.name, link, *configure("eth0", self.addresses, inner(self.subnet, 1)))
        if self.role != "client":
            await self.serve()

    async def destroy(self):
        """Cuts the link first, so that no FIN or RST leaves the guest."""
        await aio.ip(HYPERVISOR, f"link delete {self.tap}-guest", f"link delete {self.tap}")
        await self.remove()

    async def delete_tap(self, host):
        await aio.ip(HYPERVISOR, f"link delete {self.tap}-{host}")

    async def add_tap(self, host):
        port = f"{self.tap}-{host}"
        await aio.ip(HYPERVISOR, f"link add {port} up type veth peer name {self.tap} netns {lab.netns(host)}")
        await aio.ip(host, f"link set {self.tap} up")

    async def endpoint_command(self, host, action):
        await aio.fabricctl(host, f"endpoint {action} {self.domain}/{self.endpoint} --interface {self.tap}")

    async def migrate(self, destination, subports):
        """Returns the times of the cutover and of the moment when all hosts know of it."""
        source = self.host
        await self.add_tap(destination)
        if self.apply_binding:
            self.standby_host = destination
            await self.apply_binding()
            await aio.eventually(f"{destination} has a port for {self.name}", lambda: self.has_port_on(destination))
            await aio.fabricctl(destination, "status --wait")
        else:
            await self.endpoint_command(destination, "attach --standby")
        # Subports follow their parent a moment later, during what would be QEMU's copying of the memory.
        for subport in subports:
            await aio.eventually(f"{subport.name} is on standby", lambda each=subport: each.is_standby_on(destination))
        cutover = time.monotonic()
        unplug, plug = f"link set {self.tap}-{source} nomaster", f"link set {self.tap}-{destination} master {self.tap}"
        await aio.ip(HYPERVISOR, unplug, plug)
        self.announce()
        self.host, self.standby_host = destination, None
        for host in aio.HOSTS:
            await aio.eventually(f"{host} sees {self.name} on {destination}", lambda host=host: self.is_seen_by(host))
        await aio.concurrently(aio.fabricctl(host, "status --wait") for host in aio.HOSTS)
        known = time.monotonic()
        await self.delete_tap(source)
        await (self.apply_binding() if self.apply_binding else self.endpoint_command(source, "detach"))
        return cutover, known

    def announce(self):
        """Sends the RARP request (RFC 903) that QEMU sends when a migrated guest resumes."""
        mac = self.mac.replace(":", "")
        frame = bytes.fromhex(f"ffffffffffff {mac} 8035 0001 0800 06 04 0003 {mac} 00000000 {mac}") + bytes(22)
        with lab.inside(self.name), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
            raw.sendto(frame, ("eth0", 0))

    async def has_port_on(self, host):
        return self.tap in (await aio.fabricctl(host, "status")).split()

    async def is_standby_on(self, host):
        return host in (await self.status(host)).get("standby", [])

    async def is_seen_by(self, host):
        return ((await self.status(host)).get("attachment") or {}).get("name") == self.host

    async def status(self, host):
        return (await aio.query(host, f"get endpoint {self.domain}/{self.endpoint}"))["status"]
