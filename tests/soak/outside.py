"""The network outside the cluster: an upstream router, and a machine for each tenant.

fab1…3                      router                            TENANT-outside
ext0 ─── 203.0.113.0/24 ─── lan    wan ─── 198.51.100.0/24 ─── eth0
         2001:db8:e::/64                   2001:db8:f::/64
"""

import os
from pathlib import Path
from subprocess import DEVNULL

import lab

from . import aio
from .machine import DNSMASQ, configure

ROUTER = "router"
GATEWAY_NODES = ["fab1", "fab2"]
# The host whose own addresses and routes serve the gateway in mode `host`.
MASQUERADING_HOST = "fab3"
# The name server that the hosts ask, on their underlay.
FORWARDER = "192.0.2.53"
PREFIXES = ["198.51.100.0/24", "2001:db8:f::/64"]


def external(number):
    return f"203.0.113.{number}", f"2001:db8:e::{number:x}"


def remote(number):
    return f"198.51.100.{number}", f"2001:db8:f::{number:x}"


async def start(bgp):
    """With `bgp`, lab.sh makes the router, with `wan` and its own links to the gateway nodes."""
    if bgp:
        await aio.lab_sh("bgp", "up")
    else:
        await aio.add_namespace(ROUTER, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        await add_bridge("wan", 1, remote(1))
    await add_bridge("lan", 0, external(1))
    await aio.concurrently(plug_host(host) for host in [*([] if bgp else GATEWAY_NODES), MASQUERADING_HOST])
    await aio.ip(MASQUERADING_HOST, *configure("ext0", external(3), external(1)))
    await start_vpn()


async def start_vpn():
    """A routing rule sends the masquerading host's HTTP through WireGuard. Its other traffic keeps the main table."""
    keys = [await aio.run(None, "wg", "genkey") for _ in range(2)]
    ends = [(ROUTER, 1, external(3)[0]), (MASQUERADING_HOST, 3, external(1)[0])]
    for (name, number, peer), key, peer_key in zip(ends, keys, reversed(keys), strict=True):
        # The control sockets of all namespaces share one directory.
        device = f"soak{os.getpid()}-{number}"
        # It stands in for the kernel's module, which does not wait for the CPU behind the load.
        # With autogroups, Linux divides the CPU among sessions first.
        await aio.spawn(name, "nice", "-n", -10, "wireguard-go", "-f", device, stdout=DEVNULL, own_session=True)
        await aio.eventually("wireguard-go starts", Path(f"/run/wireguard/{device}.sock").exists)
        public = (await aio.run(None, "wg", "pubkey", stdin=peer_key)).strip()
        settings = f"listen-port 51820 private-key /dev/stdin peer {public} endpoint {peer}:51820"
        await aio.run(name, "wg", "set", device, *settings.split(), "allowed-ips", "0.0.0.0/0,::/0", stdin=key)
        addresses = f"172.16.0.{number}", f"2001:db8:aa::{number}"
        await aio.ip(name, f"link set {device} mtu 1500", *configure(device, addresses))
    for prefix in PREFIXES:
        commands = f"route add {prefix} dev {device} table 52\nrule add ipproto tcp dport 80 table 52"
        await aio.run(MASQUERADING_HOST, "ip", "-6" if ":" in prefix else "-4", "-batch", "-", stdin=commands)


async def start_forwarder(machines):
    await aio.lab_sh("vlan", "machine", "forwarder", "untagged", f"{FORWARDER}/24")
    records = [f"--host-record={dns_name(machine)},{','.join(machine.addresses)}" for machine in machines]
    await aio.spawn("forwarder", *DNSMASQ.split(), "--local-ttl=0", *records, stdout=DEVNULL)
    await aio.eventually("the forwarder listens", lambda: aio.run("forwarder", "ss", "-Hlnu"))


def dns_name(machine):
    return f"{machine.name}.soak.test"


async def add_bridge(name, number, addresses):
    # A bridge without a fixed MAC address changes it when ports come and go.
    add = f"link add {name} address 02:00:00:00:0e:0{number} type bridge mcast_snooping 0"
    await aio.ip(ROUTER, add, *configure(name, addresses))


async def plug_host(host):
    await aio.ip(ROUTER, f"link add {host} up master lan type veth peer name ext0 netns {lab.netns(host)}")
    lab.sysctl(host, {"ipv6/conf/ext0/accept_dad": 0})
    await aio.ip(host, "link set ext0 up")


async def add_machine(machine):
    await aio.add_namespace(machine.name)
    await aio.ip(ROUTER, f"link add up master wan type veth peer name eth0 netns {lab.netns(machine.name)}")
    await aio.ip(machine.name, *configure("eth0", machine.addresses, remote(1)))
    await machine.serve()
