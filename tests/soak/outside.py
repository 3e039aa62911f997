"""The network outside the cluster: an upstream router, and a machine for each tenant.

fab1…3                      router                            TENANT-outside
ext0 ─── 203.0.113.0/24 ─── lan    wan ─── 198.51.100.0/24 ─── eth0
         2001:db8:e::/64                   2001:db8:f::/64
"""

from . import lab
from .machine import configure

ROUTER = "router"
GATEWAY_NODES = ["fab1", "fab2"]
# The host whose own addresses and routes serve the gateway in mode `host`.
MASQUERADING_HOST = "fab3"
PREFIXES = ["198.51.100.0/24", "2001:db8:f::/64"]


def external(number):
    return f"203.0.113.{number}", f"2001:db8:e::{number:x}"


def remote(number):
    return f"198.51.100.{number}", f"2001:db8:f::{number:x}"


async def start(bgp):
    """With `bgp`, lab.sh makes the router, with `wan` and its own links to the gateway nodes."""
    if bgp:
        await lab.lab_sh("bgp", "up")
    else:
        await lab.add_namespace(ROUTER, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        await add_bridge("wan", 1, remote(1))
    await add_bridge("lan", 0, external(1))
    await lab.concurrently(plug_host(host) for host in [*([] if bgp else GATEWAY_NODES), MASQUERADING_HOST])
    await lab.ip(MASQUERADING_HOST, *configure("ext0", external(3), external(1)))


async def add_bridge(name, number, addresses):
    # A bridge without a fixed MAC address changes it when ports come and go.
    add = f"link add {name} address 02:00:00:00:0e:0{number} type bridge mcast_snooping 0"
    await lab.ip(ROUTER, add, *configure(name, addresses))


async def plug_host(host):
    await lab.ip(ROUTER, f"link add {host} up master lan type veth peer name ext0 netns {lab.netns(host)}")
    lab.sysctl(host, {"ipv6/conf/ext0/accept_dad": 0})
    await lab.ip(host, "link set ext0 up")


async def add_machine(machine):
    await lab.add_namespace(machine.name)
    await lab.ip(ROUTER, f"link add up master wan type veth peer name eth0 netns {lab.netns(machine.name)}")
    await lab.ip(machine.name, *configure("eth0", machine.addresses, remote(1)))
    await machine.serve()
