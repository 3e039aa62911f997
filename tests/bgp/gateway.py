"""A domain behind a gateway with `bgp`, the router as the tests see it, and the base class of the gateway tests."""

import json
import socket
import unittest
from collections import Counter
from contextlib import ExitStack

from traffic import PORT, Connection, Path, Servers, exchange, exchange_datagrams

import lab
from lab import eventually

NODES = ["fab1", "fab2"]
# Addresses come in pairs: IPv4 and IPv6.
REMOTE = "198.51.100.2", "2001:db8:f::2"
SNAT = "203.0.113.10", "2001:db8:e::10"
POOL = "203.0.113.16/28", "2001:db8:e:1::/64"
FLOATING = "203.0.113.17", "2001:db8:e:1::17"
BALANCER = "203.0.113.18", "2001:db8:e:1::18"
ROUTED = "10.2.0.0/24", "fd02::/64"
ROUTED_WORKLOAD = "10.2.0.10", "fd02::10"
# fab1 has no workload, because tests power it off.
WORKLOADS = dict(client="fab3", local="fab2", floating="fab3", routed="fab3", web1="fab2", web2="fab3", web3="fab3")


def links(*hosts):
    return {f"{host}-up{number}" for host in hosts for number in (0, 1)}


def router_links(prefix):
    """The links over which the router reaches a prefix."""
    routes = json.loads(lab.run("router", "ip", "-j", "-6" if ":" in prefix else "-4", "route", "show", prefix))
    return {hop["dev"] for route in routes for hop in route.get("nexthops", [route])}


def configure_router(*commands):
    lab.vtysh("router", "configure", *commands)


class Site:
    def __init__(self, name, mode, **domain):
        self.name, self.mode, self.domain = name, mode, domain
        self.nodes, self.backends, self.is_broken = NODES, ["web1", "web2"], False
        self.prefixes = [f"{SNAT[0]}/32", f"{SNAT[1]}/128", *POOL, *(ROUTED if mode == "routed" else ())]

    def namespace(self, workload):
        return f"{self.name}-{workload}"

    def start(self, cleanup):
        self.apply()
        cleanup(eventually, lambda: router_links(SNAT[0]), set())
        cleanup(lab.fabricctl, f"delete domain {self.name} --cascade")
        for workload, host in WORKLOADS.items():
            lab.add_namespace(self.namespace(workload))
            cleanup(lab.delete_namespace, self.namespace(workload))
            lab.fabricctl(f"endpoint attach {self.name}/{workload} --netns {lab.netns(self.namespace(workload))}", host)
        self.servers = Servers(["remote", *map(self.namespace, WORKLOADS)])
        cleanup(self.servers.close)
        self.await_ready()

    def gateway(self):
        routed = dict(routedPrefixes=ROUTED) if self.mode == "routed" else {}
        addresses = dict(snatAddresses=SNAT, addressPool=POOL, **routed)
        return dict(router="core", mode=self.mode, nodes=self.nodes, bgp={}, **addresses)

    def apply(self, **changes):
        vars(self).update(changes)
        lab.apply(self.name, *self.objects())

    def objects(self):
        yield "Domain", self.name, dict(defaultPolicy="allow", **self.domain)
        yield "Network", "lan", dict(subnets=["10.1.0.0/24", "fd01::/64"])
        yield "Network", "routed", dict(subnets=ROUTED)
        yield "Router", "core", dict(networks=["lan", "routed"])
        yield "Gateway", "out", self.gateway()
        for number, workload in enumerate(WORKLOADS, 10):
            spec = dict(network="lan", addresses=[f"10.1.0.{number}", f"fd01::{number}"])
            spec = dict(network="routed", addresses=ROUTED_WORKLOAD) if workload == "routed" else spec
            yield "Endpoint", workload, spec | dict(labels=dict(backend="yes" if workload in self.backends else "no"))
        for name, address in zip(["ipv4", "ipv6"], FLOATING, strict=True):
            yield "FloatingIP", name, dict(gateway="out", address=address, endpoint="floating")
        ports = [dict(protocol=protocol, port=PORT) for protocol in ("tcp", "udp")]
        backends = dict(selector=dict(matchLabels=dict(backend="yes")))
        yield "LoadBalancer", "web", dict(addresses=BALANCER, ports=ports, backends=backends)

    def give_floating_ips(self, holder):
        specs = [dict(gateway="out", address=address, endpoint=holder) for address in FLOATING]
        lab.apply(self.name, ("FloatingIP", "ipv4", specs[0]), ("FloatingIP", "ipv6", specs[1]))

    def paths(self, *names):
        table = [
            ("snat", self.namespace("client"), REMOTE, SNAT),
            ("snat-on-node", self.namespace("local"), REMOTE, SNAT),
            ("floating-out", self.namespace("floating"), REMOTE, FLOATING),
            ("floating-in", "remote", FLOATING, REMOTE),
            ("balancer", "remote", BALANCER, REMOTE),
        ]
        if self.mode == "routed":
            table.append(("routed-out", self.namespace("routed"), REMOTE, ROUTED_WORKLOAD))
            table.append(("routed-in", "remote", ROUTED_WORKLOAD, REMOTE))
        return [path for row in table if row[0] in names or not names for path in dual_stack(*row)]

    def status(self, host=lab.API_HOST):
        return lab.query(f"get gateway {self.name}/out", host)["status"]

    def conditions(self):
        return {condition["reason"] for condition in self.status()["conditions"]}

    def learned(self, node):
        """The interfaces of each route that a node has learned."""
        routes = [route for each in self.status()["bgp"] if each["name"] == node for route in each["learned_routes"]]
        # BIRD also installs the gateway's own prefixes, if the router passes them on from another node.
        routes = [route for route in routes if route["prefix"] not in self.prefixes]
        return {route["prefix"]: sorted(hop.split()[-1] for hop in route["next_hops"]) for route in routes}

    def await_links(self, expected):
        for prefix in self.prefixes:
            eventually(lambda prefix=prefix: router_links(prefix), expected)

    def spread(self, path, count=64):
        """Opens connections, and counts them by the router's link to or from the gateway."""
        counters = f"inet fabric_lab {'syn_out' if path.client == 'remote' else 'syn_in'}"
        lab.run("router", "nft", f"flush set {counters}")
        with ExitStack() as stack:
            exchange([stack.enter_context(Connection(self.servers, path)) for _ in range(count)])
        elements = json.loads(lab.run("router", "nft", "-j", f"list set {counters}"))["nftables"][1]["set"]["elem"]
        return Counter({each["elem"]["val"]: each["elem"]["counter"]["packets"] for each in elements})

    def await_active(self, nodes):
        """The status has one node's view. Other hosts follow within two probes, which only their traffic shows."""
        eventually(lambda: self.status().get("active"), ",".join(nodes))
        for path in self.paths("snat-on-node", "floating-out"):
            eventually(lambda path=path: {link.split("-")[0] for link in self.spread(path, 32)}, set(nodes))

    def await_ready(self):
        """Waits until every node carries traffic over both its links."""
        expected = [sorted(self.prefixes)] * len(self.nodes)
        eventually(lambda: [sorted(node["announced"]) for node in self.status()["bgp"]], expected)
        for node in self.nodes:
            eventually(lambda node=node: self.learned(node), dict.fromkeys(["0.0.0.0/0", "::/0"], ["up0", "up1"]))
        self.await_links(links(*self.nodes))
        self.await_active(self.nodes)
        eventually(self.conditions, set())


def dual_stack(name, client, addresses, sources):
    return [Path(name, client, address, source) for address, source in zip(addresses, sources, strict=True)]


class Case(unittest.TestCase):
    """The tests of a class share a site, and each leaves it ready."""

    site_options = dict(name="gw-plain", mode="routed")

    @classmethod
    def setUpClass(cls):
        # Without offloads the router segments packets and completes their checksums, so a wrong checksum shows.
        for link in "remote", *links(*lab.HOSTS):
            lab.run("router", "ethtool", "-K", link, "tx", "off", "rx", "off")
        cls.site = Site(**cls.site_options)
        cls.site.start(cls.addClassCleanup)

    def setUp(self):
        self.assertFalse(self.site.is_broken, "an earlier test has not restored the gateway")
        self.site.is_broken = True
        self.addCleanup(self.await_restored)

    def await_restored(self):
        self.site.await_ready()
        self.site.is_broken = False

    def assert_works(self, paths, flows=8):
        """Several flows of each protocol, so that they take different nodes and links."""
        for path in paths * flows:
            with Connection(self.site.servers, path) as connection, path.connect(socket.SOCK_DGRAM) as client:
                exchange([connection])
                exchange_datagrams(self.site.servers, path, client)

    def assert_spread(self, name, expected):
        """The chance that 64 connections miss one of four links is below one in ten million."""
        for path in self.site.paths(name):
            self.assertEqual(set(self.site.spread(path)), expected, path)

    def fail_link(self, host, link, how):
        self.addCleanup(lab.lab_sh, "bgp", "link", host, link, "up")
        lab.lab_sh("bgp", "link", host, link, how)
