"""A site around the lab's routed underlay, a domain in it, and the base class of the tests.

fab1, fab2, fab3 ─ eth0, MTU 9000 ─┐
                                underlay (a router) ─ remote
      fab1, fab2 ─ ext0, MTU 1500 ─┘
"""

import socket
import unittest
from contextlib import closing
from pathlib import Path as File

from traffic import Connection, Path, Servers, exchange, exchange_datagrams

import lab
from lab import eventually

DOMAIN = "site"
NODES = ["fab1", "fab2"]
TUNNELS = {host: f"198.18.{host[-1]}.1" for host in lab.HOSTS}
UNDERLAY_MTU, LAN_MTU, JUMBO_MTU = 9000, 1340, 8000
# Addresses come in pairs: IPv4 and IPv6.
REMOTE = "198.51.100.2", "2001:db8:f::2"
NEXT_HOPS = "203.0.113.1", "2001:db8:e::1"
SNAT = "203.0.113.10", "2001:db8:e::10"
POOL = "203.0.113.16/28", "2001:db8:e::100/120"
FLOATING = "203.0.113.17", "2001:db8:e::117"
BALANCER = "203.0.113.18", "2001:db8:e::118"
FAB3 = TUNNELS["fab3"], "2001:db8:3::1"
# Each workload's name ends with the number of its host.
ADDRESSES = {
    f"{network}{host}": (f"10.{subnet}.0.1{host}", f"fd0{subnet}::1{host}")
    for subnet, network in enumerate(["lan", "jumbo"], 1)
    for host in (1, 2, 3)
} | dict(remote=REMOTE)


def add_addresses(namespace, link, addresses):
    lab.ip(namespace, *map(f"address add {{}}/{{}} dev {link} nodad".format, addresses, (24, 64)))


def set_underlay_mtu(mtu):
    for host in lab.HOSTS:
        lab.ip("underlay", f"link set {host} mtu {mtu}")
        lab.ip(host, f"link set eth0 mtu {mtu}")


def wire():
    lab.add_namespace("remote")
    lab.sysctl("underlay", {"ipv6/conf/all/forwarding": 1, "ipv6/conf/default/accept_dad": 0})
    veth = "type veth peer name"
    lab.ip("underlay", "link add ext address 02:00:00:00:0e:01 up type bridge mcast_snooping 0")
    add_addresses("underlay", "ext", NEXT_HOPS)
    for node in NODES:
        lab.ip("underlay", f"link add {node}-ext up master ext {veth} ext0 netns {lab.netns(node)}")
        lab.ip(node, "link set ext0 up")
    lab.ip("underlay", f"link add wan up {veth} eth0 netns {lab.netns('remote')}")
    routers = "198.51.100.1", "2001:db8:f::1"
    add_addresses("underlay", "wan", routers)
    add_addresses("remote", "eth0", REMOTE)
    lab.ip("remote", "link set eth0 up", *(f"route add default via {each}" for each in routers))
    # As on a wire, packets are segmented, and their checksums completed and verified.
    for namespace, link in ("underlay", "wan"), ("remote", "eth0"):
        lab.run(namespace, "ethtool", "-K", link, "tx", "off", "rx", "off")
    # Only fab3 has IPv6, for mode `host`, so all tunnels use IPv4.
    lab.lab_sh("stop", "fab3")
    lab.ip("underlay", "address add 2001:db8:3::fe/64 dev fab3 nodad")
    lab.ip("fab3", "address add 2001:db8:3::1/64 dev eth0 nodad", "route add default via 2001:db8:3::fe")
    set_underlay_mtu(UNDERLAY_MTU)
    lab.lab_sh("start", "fab3")


def apply(*objects, **options):
    return lab.apply(DOMAIN, *objects, **options)


def domain(**fields):
    return "Domain", DOMAIN, dict(defaultPolicy="allow", **fields)


def gateway(**fields):
    spec = dict(router="core", mode="nat", nodes=NODES, interface="ext0", nextHops=NEXT_HOPS)
    return "Gateway", "out", spec | dict(snatAddresses=SNAT, addressPool=POOL, **fields)


def floating_ips(endpoint):
    specs = [dict(gateway="out", address=address, endpoint=endpoint) for address in FLOATING]
    return [("FloatingIP", f"ip{number}", spec) for number, spec in enumerate(specs)]


def balancer(ports, *workloads, **fields):
    backends = dict(addresses=[address for name in workloads for address in ADDRESSES[name]])
    return "LoadBalancer", "service", dict(ports=ports, backends=backends, **fields)


def paths(client, addresses, sources=None):
    return [Path("path", client, *pair) for pair in zip(addresses, sources or ADDRESSES[client], strict=True)]


def pings(client, address, *options):
    return " 1 received" in lab.run(client, "ping", "-nc1", "-W0.3", *options, address, status=None)


def await_ping(client, addresses, *options):
    for address in addresses:
        eventually(lambda address=address: pings(client, address, *options))


def await_active(node):
    for host in lab.HOSTS:
        eventually(lambda host=host: lab.query(f"get gateway {DOMAIN}/out", host)["status"].get("active"), node)


class Case(unittest.TestCase):
    """The tests of a class share the domain, and each restores what it has changed."""

    workloads = "lan1", "lan2", "lan3"

    @classmethod
    def setUpClass(cls):
        if not File("/run/netns", lab.netns("remote")).exists():
            wire()
        apply(
            domain(),
            ("Network", "lan", dict(subnets=["10.1.0.0/24", "fd01::/64"], mtu=LAN_MTU)),
            ("Network", "jumbo", dict(subnets=["10.2.0.0/24", "fd02::/64"], mtu=JUMBO_MTU)),
            ("Router", "core", dict(networks=["lan", "jumbo"])),
            *(("Endpoint", name, dict(network=name[:-1], addresses=ADDRESSES[name])) for name in cls.workloads),
        )
        cls.addClassCleanup(lab.fabricctl, f"delete domain {DOMAIN} --cascade")
        for name in cls.workloads:
            lab.add_namespace(name)
            cls.addClassCleanup(lab.delete_namespace, name)
            lab.fabricctl(f"endpoint attach {DOMAIN}/{name} --netns {lab.netns(name)}", f"fab{name[-1]}")
        for name in cls.workloads:
            await_ping(cls.workloads[0], ADDRESSES[name])

    def setUp(self):
        self.servers = self.enterContext(closing(Servers(["remote", *self.workloads])))

    def add(self, *objects):
        apply(*objects)
        for kind, name, _ in objects:
            self.addCleanup(lab.fabricctl, f"delete {kind} {DOMAIN}/{name}")

    def add_gateway(self, *objects):
        self.add(*objects)
        await_active(NODES[0])
        for name in self.workloads:
            await_ping(name, REMOTE)

    def add_host_gateway(self):
        self.add(("Gateway", "out", dict(router="core", mode="host")))
        await_ping("lan3", REMOTE)

    def change_domain(self, **fields):
        self.addCleanup(apply, domain())
        apply(domain(**fields))

    def ip(self, namespace, change, undo):
        lab.ip(namespace, change)
        self.addCleanup(lab.ip, namespace, undo)

    def nft(self, namespace, hook, rules):
        lab.run(
            namespace, "nft", f"table inet site {{ chain test {{ type filter hook {hook} priority 0; {rules}; }}; }}"
        )
        self.addCleanup(lab.run, namespace, "nft", "delete table inet site")

    def assert_works(self, paths):
        for path in paths:
            with Connection(self.servers, path) as connection, path.connect(socket.SOCK_DGRAM) as client:
                exchange([connection])
                exchange_datagrams(self.servers, path, client)
