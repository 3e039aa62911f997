"""The tenant whose network `back` is a VLAN on the underlay's switch. Its client reaches that through a trunk."""

import lab

from . import aio
from .guest import HYPERVISOR, inner
from .machine import configure
from .tenant import API_HOST, BACK, FRONT, NETWORKS, Tenant, labels

PROVIDER_VLAN, TRUNK_VLAN = 120, 20


class VlanTenant(Tenant):
    def __init__(self, name, index, tunnels):
        super().__init__(name, index, tunnels)
        self.outside.addresses = inner(BACK, 201)
        self.tunnelled, self.server = (self.add_guest("web", API_HOST, subnet) for subnet in (FRONT, BACK))
        self.subport = self.add_guest("client", None, BACK)
        self.server.mtu = 1500

    async def start(self):
        await self.apply()
        await aio.concurrently(guest.boot() for guest in (self.client, self.tunnelled, self.server))
        await plug(self.subport, HYPERVISOR, self.client.tap, TRUNK_VLAN, f"address {self.subport.mac}")
        await plug(self.outside, "underlay", "br0", PROVIDER_VLAN)
        await self.outside.serve()

    def objects(self):
        provider = dict(name="physnet1", vlan=PROVIDER_VLAN, labels=labels("client"))
        changes = {
            NETWORKS[BACK]: dict(provider=provider),
            "core": dict(networks=[NETWORKS[FRONT], "wing"]),
            self.subport.endpoint: dict(trunk=dict(parent=self.client.endpoint, vlan=TRUNK_VLAN)),
        }
        return [(kind, name, spec | changes.get(name, {})) for kind, name, spec in super().objects()]

    def pairs(self):
        return {
            "trunk-parent": (self.client, self.tunnelled),
            "trunk-to-guest": (self.subport, self.server),
            "trunk-to-vlan": (self.subport, self.outside),
            "from-vlan": (self.outside, self.server),
        }

    def paths(self):
        pairs = self.pairs().items()
        return [path for name, (client, to) in pairs for path in self.dual_stack(name, client, to.addresses, 0.2, to)]

    def addresses_of(self, guest):
        return guest.addresses

    def peers_of(self, guest):
        return [machine for pair in self.pairs().values() if guest in pair for machine in pair]


async def plug(machine, switch, bridge, vlan, options=""):
    await aio.add_namespace(machine.name)
    await aio.ip(
        switch, f"link add up master {bridge} type veth peer name eth0 {options} netns {lab.netns(machine.name)}"
    )
    await aio.lab_sh("vlan", "tag", machine.name, "eth0", vlan)
    await aio.ip(machine.name, *configure("eth0", machine.addresses))
