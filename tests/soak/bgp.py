"""The variant `--bgp`: the gateways use the router of `deploy/lab.sh bgp up`, and one network reaches its switch."""

import asyncio
import json
import time

from . import aio, outside
from .events import DWELL, MARGIN, Events
from .guest import inner
from .machine import Machine
from .tenant import API_HOST, BACK, NETWORKS, PREFERRED_NODE, VXLAN, NatTenant, labels

VNI = 4712
LINKS = ["up0", "up1"]


class BgpTenant(NatTenant):
    """With VXLAN, a machine behind the switch is a client of the guests that take turns holding the floating IP."""

    def __init__(self, name, index, tunnels, bulk):
        super().__init__(name, index, tunnels, bulk)
        self.nodes = outside.GATEWAY_NODES
        self.metal = Machine(f"{name}-metal", inner(BACK, 201)) if tunnels == VXLAN else None

    async def start(self):
        await super().start()
        if self.metal:
            ipv4, ipv6 = self.metal.addresses
            await aio.lab_sh("bgp", "machine", self.metal.name, "switch1", VNI, f"{ipv4}/24", f"{ipv6}/64")

    def peers_of(self, guest):
        return super().peers_of(guest) + ([self.metal] if self.metal and guest.role == "floating" else [])

    def uplink(self):
        return dict(nodes=self.nodes, bgp={})

    def objects(self):
        for kind, name, spec in super().objects():
            if self.metal and (kind, name) == ("Network", NETWORKS[BACK]):
                ipv4, ipv6 = self.metal.addresses
                evpn = dict(vteps=["192.0.2.201/32"], accept=[f"{ipv4}/32", f"{ipv6}/128"], labels=labels("client"))
                spec |= dict(vni=VNI, evpn=evpn)
            yield kind, name, spec

    def paths(self):
        servers = self.with_role("floating") if self.metal else []
        evpn = [path for guest in servers for path in self.dual_stack("evpn", self.metal, guest.addresses, 0.5)]
        return super().paths() + evpn


class BgpEvents(Events):
    """Adds the events that make the router rehash."""

    def planned(self):
        events = [self.add_node, self.lose_carrier, self.lose_link_silently, self.restart_frr]
        return super().planned() | {event.__name__: event for event in events}

    async def add_node(self):
        await self.set_nodes([*outside.GATEWAY_NODES, API_HOST])
        await self.dwell()
        # A node stops forwarding as soon as it is removed, so it is drained first.
        await aio.fabricctl(API_HOST, f"node drain {API_HOST}")
        await self.await_active()
        await self.dwell()
        self.recorder.log(f"  removing {API_HOST}")
        await self.set_nodes(outside.GATEWAY_NODES)
        await aio.fabricctl(API_HOST, f"node undrain {API_HOST}")

    async def set_nodes(self, nodes):
        for tenant in self.tenants:
            tenant.nodes = nodes
        await aio.concurrently(tenant.apply() for tenant in self.tenants)
        await self.await_active(nodes)

    async def lose_carrier(self):
        await self.lose_link("down")

    async def lose_link_silently(self):
        await self.lose_link("silent")

    async def lose_link(self, how):
        node, link = self.random.choice(outside.GATEWAY_NODES), self.random.choice(LINKS)
        self.recorder.log(f"  {link} of {node}")
        # Queries are attributed by their start, which is only estimated for lost ones.
        await asyncio.sleep(MARGIN)
        cut = time.monotonic()
        await aio.lab_sh("bgp", "link", node, link, how)
        await self.await_router(links(outside.GATEWAY_NODES) - {f"{node}-{link}"})
        self.allow_lost_path(cut, time.monotonic() + MARGIN)
        await self.dwell()
        await aio.lab_sh("bgp", "link", node, link, "up")
        await self.await_active()

    async def restart_frr(self):
        # The switch withdraws the endpoints of a host whose FRR stops, so hosts that serve its machine are left out.
        servers = [guest for tenant in self.tenants if tenant.metal for guest in tenant.with_role("floating")]
        node = self.random.choice(sorted(set(outside.GATEWAY_NODES) - {guest.host for guest in servers}))
        self.recorder.log(f"  on {node}")
        await aio.lab_sh("bgp", "stop", node)
        await self.await_active([other for other in outside.GATEWAY_NODES if other != node])
        await self.dwell()
        await aio.lab_sh("bgp", "start", node)
        await self.await_active()

    async def dwell(self):
        await asyncio.sleep(DWELL)
        await self.connections.verify(lambda connection: connection.reader)

    def unplug(self):
        return [aio.lab_sh("bgp", "link", PREFERRED_NODE, link, "silent") for link in LINKS]

    async def plug(self):
        """lab.sh has restored the links."""

    async def await_active(self, ready=outside.GATEWAY_NODES):
        await self.await_status(",".join(ready))
        await self.await_router(links(ready))

    async def await_router(self, expected):
        async def uses_them():
            tables = [await aio.run(outside.ROUTER, "ip", "-j", family, "route") for family in ("-4", "-6")]
            routes = [route for table in tables for route in json.loads(table) if route.get("protocol") == "bgp"]
            used = [{hop["dev"] for hop in route.get("nexthops", [route])} for route in routes]
            # Each tenant has an SNAT address and a pool in each family.
            return used == [expected] * 4 * len(self.tenants)

        await aio.eventually(f"the router uses {' '.join(sorted(expected))}", uses_them)


def links(nodes):
    return {f"{node}-{link}" for node in nodes for link in LINKS}
