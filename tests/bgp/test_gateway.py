"""What a gateway with `bgp` forwards, how it follows the learned routes, and what it reports."""

import json
import re
import select
import socket
from contextlib import ExitStack
from itertools import count
from random import Random

from gateway import (
    BALANCER,
    FLOATING,
    NODES,
    POOL,
    REMOTE,
    ROUTED_WORKLOAD,
    SNAT,
    Case,
    configure_router,
    dual_stack,
    links,
)
from traffic import (
    PAYLOAD,
    PORT,
    Connection,
    connect_without_handshake,
    exchange,
    exchange_datagrams,
    readable,
    repeating,
)

import lab
from lab import eventually

DEFAULTS = "0.0.0.0/0", "::/0"
NEXT_HOP = r"via fe80::ff:fe00:[12] dev (up[01])"
SPECIFIC = f"{REMOTE[0]}/32", f"{REMOTE[1]}/128"


def ping(namespace, address, *options):
    return lab.run(namespace, "ping", "-n", "-c", 1, "-W", 1, *options, address, status=None)


class Gateway(Case):
    def test_every_path_carries_tcp_udp_and_ping(self):
        self.assert_works(self.site.paths())
        for path in self.site.paths():
            if path.name != "balancer":
                self.assertIn(" 1 received", ping(path.client, path.address), path)

    def test_connections_spread_over_nodes_and_links(self):
        for path in self.site.paths("snat", "balancer"):
            counts = self.site.spread(path, 1000)
            for node in NODES:
                self.assertAlmostEqual(sum(counts[link] for link in links(node)), 500, delta=100, msg=(path, counts))
            self.assertGreater(min(counts[link] for link in links(*NODES)), 150, (path, counts))

    def test_hairpin(self):
        for workload, source in dict(client=SNAT, local=SNAT, floating=FLOATING).items():
            self.assert_works(dual_stack("hairpin", self.site.namespace(workload), FLOATING, source), flows=4)
        # A load balancer serves the domain's own workloads without the gateway.
        own = "10.1.0.10", "fd01::10"
        self.assert_works(dual_stack("hairpin", self.site.namespace("client"), BALANCER, own), flows=4)

    def test_gateway_node_is_a_client(self):
        own = "192.0.2.1", "2001:db8:a::1"
        for namespace, kind, arguments in [
            ("fab1", "address", f"{own[1]} dev lo"),
            ("router", "route", f"{own[0]} via inet6 fe80::ff:fe00:100 dev fab1-up0"),
            ("router", "route", f"{own[1]} via fe80::ff:fe00:100 dev fab1-up0"),
        ]:
            lab.ip(namespace, f"{kind} add {arguments}")
            self.addCleanup(lab.ip, namespace, f"{kind} delete {arguments}")
        for addresses in FLOATING, BALANCER, ROUTED_WORKLOAD:
            self.assert_works(dual_stack("node", "fab1", addresses, own))

    def assert_dropped(self, reason, client, addresses):
        def dropped():
            return sum(row["packets"] for node in NODES for row in lab.query("drops", node) if row["reason"] == reason)

        for path in dual_stack(reason, client, addresses, [None, None]):
            before = dropped()
            with path.connect(socket.SOCK_DGRAM) as sock:
                sock.send(PAYLOAD)
            eventually(lambda before=before: dropped() > before)

    def test_one_segment_of_an_unknown_connection_leads_to_a_reset(self):
        # Clients ignore a prompt that follows another too soon. With a longer interval they always do.
        limit = "net.ipv4.tcp_invalid_ratelimit"
        self.addCleanup(lab.run, "remote", "sysctl", f"{limit}=500")
        lab.run("remote", "sysctl", f"{limit}=800")
        for address in BALANCER:
            # Below the ephemeral ports, because the hosts still know the tuples of other tests' connections.
            with connect_without_handshake("remote", address, source_port=10000) as client:
                self.assertRaises(ConnectionResetError, client.recv, 1)

    def test_first_replies_reach_the_former_holder_of_a_floating_ip(self):
        """About half of the replies arrive at a node that has seen no packet of their flow."""

        def lost_replies(former, new):
            self.site.give_floating_ips(former)
            with ExitStack() as stack:
                requests = []
                for path in dual_stack("floating-out", self.site.namespace(former), REMOTE, FLOATING) * 32:
                    client = stack.enter_context(path.connect(socket.SOCK_DGRAM, next(ports)))
                    client.send(PAYLOAD)
                    server = readable(self.site.servers.udp, path)
                    requests.append((client, server, server.recvfrom(len(PAYLOAD))[1]))
                self.site.give_floating_ips(new)
                for _, server, peer in requests:
                    server.sendto(PAYLOAD, peer)
                # The former holder is asked for these flows too, and must return them.
                self.assert_works(dual_stack("floating-in", "remote", FLOATING, REMOTE), flows=4)
                self.assert_works(dual_stack("floating-out", self.site.namespace(new), REMOTE, FLOATING), flows=4)
                return len(requests) - len(select.select([client for client, *_ in requests], [], [], 0)[0])

        self.addCleanup(self.site.give_floating_ips, "floating")
        # Below the ephemeral ports, so that no other flow has the same tuple.
        ports = count(10000)
        # A loaded machine may take longer for the apply than the former holder is asked.
        eventually(lambda: lost_replies("floating", "local"), 0)
        eventually(lambda: lost_replies("local", "floating"), 0)

    def test_unused_pool_address_is_dropped(self):
        self.assert_dropped("no_translation", "remote", ["203.0.113.30", "2001:db8:e:1::30"])

    def test_routed_source_is_dropped_when_it_returns_from_the_router(self):
        self.assert_dropped("gateway_source", self.site.namespace("routed"), FLOATING)

    def test_large_transfers_and_fragments(self):
        data = Random(0).randbytes(1 << 20)
        for path in self.site.paths():
            with Connection(self.site.servers, path) as connection:
                connection.transfer(data)
        # Larger fragments would be refused with an ICMP error.
        self.addCleanup(lab.ip, "remote", "link set eth0 mtu 1500")
        lab.ip("remote", "link set eth0 mtu 1430")
        for path in self.site.paths() * 8:
            with path.connect(socket.SOCK_DGRAM) as client:
                exchange_datagrams(self.site.servers, path, client, data[:4000])

    def test_path_mtu_discovery(self):
        for path in self.site.paths():
            for family in "-4", "-6":
                self.addCleanup(lab.run, path.client, "ip", family, "route", "flush", "cache")
        for path in self.site.paths("floating-in", "routed-in"):
            self.assertRegex(ping("remote", path.address, "-M", "do", "-s", 1450), r"mtu ?= ?1430", path)
        self.addCleanup(lab.ip, "router", "link set wan mtu 1500")
        lab.ip("router", "link set wan mtu 1300")
        for path in self.site.paths("snat", "snat-on-node", "floating-out", "routed-out"):
            self.assertRegex(ping(path.client, path.address, "-M", "do", "-s", 1350), r"mtu ?= ?1300", path)
        # The router's errors are hashed apart from their connections, so they arrive at either node.
        for path in self.site.paths("balancer") * 8:
            for backend in self.site.backends:
                lab.run(
                    self.site.namespace(backend), "ip", "-6" if ":" in path.address else "-4", "r", "flush", "cache"
                )
            with Connection(self.site.servers, path) as connection:
                connection.transfer(PAYLOAD * 1000)

    def change_router(self, ipv4, ipv6):
        """Adds a line to each address family until the test ends. A line that starts with `no` removes one."""

        def configure(*lines):
            families = zip(["address-family ipv4", "address-family ipv6"], lines, ["exit"] * 2, strict=True)
            configure_router("router bgp", *(line for family in families for line in family))

        self.addCleanup(configure, *(f"no {line}".removeprefix("no no ") for line in (ipv4, ipv6)))
        configure(ipv4, ipv6)

    def withhold(self, prefixes, *router_links):
        """Makes the router keep a pair of prefixes from some links."""
        for family, prefix in zip(["ip", "ipv6"], prefixes, strict=True):
            self.addCleanup(configure_router, f"no {family} prefix-list withheld")
            configure_router(*(f"{family} prefix-list withheld {rule}" for rule in [f"deny {prefix}", "permit any"]))
        for link in router_links:
            self.change_router(*[f"neighbor {link} prefix-list withheld out"] * 2)

    def test_next_hops_follow_a_specific_route_and_a_withdrawn_default(self):
        self.withhold(SPECIFIC, "fab1-up0", "fab2-up0")
        self.change_router(*(f"network {prefix}" for prefix in SPECIFIC))
        specific = dict.fromkeys(SPECIFIC, ["up1"])
        for node in NODES:
            eventually(lambda node=node: self.site.learned(node), specific | dict.fromkeys(DEFAULTS, ["up0", "up1"]))
        self.assert_spread("snat", {"fab1-up1", "fab2-up1"})
        self.assertIn(f"learned route {SPECIFIC[0]}", lab.fabricctl(f"trace {self.site.name}/client {REMOTE[0]}"))

        client, router = self.site.namespace("client"), ["198.51.100.1", "2001:db8:f::1"]
        for address in router:
            self.assertIn(" 1 received", ping(client, address))
        self.change_router(*(f"no network {prefix}" for prefix in DEFAULTS))
        for node in NODES:
            eventually(lambda node=node: self.site.learned(node), specific)
        self.assert_works(self.site.paths())
        for address in router:
            self.assertIn(" 0 received", ping(client, address, "-W", 0.2))
            self.assertIn("no_gateway", lab.fabricctl(f"trace {self.site.name}/client {address}", status=1))

    def test_node_without_routes_is_avoided_and_has_a_condition(self):
        self.withhold(DEFAULTS, *links("fab1"))
        self.site.await_active(["fab2"])
        self.site.await_links(links("fab2"))
        self.assert_spread("snat", links("fab2"))
        self.assert_works(self.site.paths())
        status = self.site.status()
        messages = " ".join(each["message"] for each in status["conditions"] if each["reason"] == "NoRoutes")
        for text in "fab1 has learned no IPv4 route", "fab1 has learned no IPv6 route", "route show table 78":
            self.assertIn(text, messages)
        self.assertNotIn("fab2", messages)
        self.assertEqual({node["name"]: node["state"] for node in status["nodes"]}, dict(fab1="down", fab2="ready"))
        self.assertEqual(status["bgp"][0]["announced"], [])
        self.assertCountEqual(status["bgp"][0]["standby"], self.site.prefixes)

    def test_node_that_loses_only_its_default_routes_is_avoided(self):
        unrelated = "198.18.0.0/24", "2001:db8:b::/64"
        self.change_router(*(f"network {prefix}" for prefix in unrelated))
        eventually(lambda: set(unrelated) <= set(self.site.learned("fab1")))
        running = [self.enterContext(Connection(self.site.servers, path)) for path in self.site.paths("snat") * 8]
        exchange(running)
        self.withhold(DEFAULTS, *links("fab1"))
        eventually(lambda: set(self.site.learned("fab1")), set(unrelated))
        self.site.await_active(["fab2"])
        exchange(running)
        self.assert_works(self.site.paths())
        self.assertIn("NoRoutes", self.site.conditions())

    @lab.long
    def test_node_disables_ipv6_on_new_interfaces(self):
        def delete_devices():
            lab.ip("fab1", "link delete fabready", "link delete fabstandby")

        self.addCleanup(delete_devices)
        self.addCleanup(lab.run, "fab1", "sysctl", "net.ipv6.conf.default.disable_ipv6=0")
        lab.run("fab1", "sysctl", "net.ipv6.conf.default.disable_ipv6=1")
        delete_devices()
        for device in "fabready", "fabstandby":
            eventually(lambda device=device: lab.run("fab1", "ip", "route", "show", "proto", 77).count(device), 3)
        self.site.await_ready()
        self.assert_works(self.site.paths())

    def test_node_receives_on_a_link_without_a_route(self):
        self.withhold(DEFAULTS, "fab1-up0")
        eventually(lambda: self.site.learned("fab1"), dict.fromkeys(DEFAULTS, ["up1"]))
        self.assert_spread("snat", links(*NODES) - {"fab1-up0"})
        self.assert_spread("balancer", links(*NODES))

    def test_nexthop_objects_without_compatibility_mode(self):
        self.addCleanup(lab.run, "fab1", "sysctl", "net.ipv4.nexthop_compat_mode=1")
        lab.run("fab1", "sysctl", "net.ipv4.nexthop_compat_mode=0")
        for number in 0, 1:
            lab.ip("fab1", f"nexthop add id 100{number} via fe80::ff:fe00:{number + 1} dev up{number}")
            self.addCleanup(lab.ip, "fab1", f"nexthop delete id 100{number}")
        routes = [f"route add {prefix} nhid 1002 table 78" for prefix in SPECIFIC]
        lab.ip("fab1", "nexthop add id 1002 group 1000/1001", *routes)
        for group, used in ("1000/1001", ["up0", "up1"]), ("1001", ["up1"]), ("1000", ["up0"]):
            lab.ip("fab1", f"nexthop replace id 1002 group {group}")
            eventually(lambda: [self.site.learned("fab1").get(prefix) for prefix in SPECIFIC], [used] * 2, seconds=3)
            self.assert_spread("snat", links("fab2") | {f"fab1-{link}" for link in used})

    @lab.long
    def test_routes_are_learned_from_the_main_table(self):
        def restart(files):
            lab.lab_sh("stop", "fab1")
            lab.lab_sh("bgp", "stop", "fab1")
            for path, text in files.items():
                path.write_text(text)
            lab.lab_sh("bgp", "start", "fab1")
            lab.lab_sh("start", "fab1")

        settings, routing = lab.STATE / "fab1/config.toml", next((lab.STATE / "routing/fab1").glob("[fb][ri]*.conf"))
        original = {path: path.read_text() for path in (settings, routing)}
        self.addCleanup(restart, original)
        text = re.sub(r".*(table 78|protocol pipe).*\n", "", original[routing])
        text = text.replace("learn;", "learn; merge paths;").replace("export none", "export where source = RTS_BGP")
        restart({settings: original[settings] + '[bgp]\ntable = "main"\n', routing: text})
        eventually(lambda: [self.site.learned("fab1").get(prefix) for prefix in DEFAULTS], [["up0", "up1"]] * 2)
        self.assertNotIn("default", lab.run("fab1", "ip", "route", "show", "table", 78, status=None))
        self.site.await_active(NODES)
        self.site.await_links(links(*NODES))
        self.assert_spread("snat", links(*NODES))
        self.assert_works(self.site.paths())

    def test_status_and_describe(self):
        for host in lab.HOSTS:
            status = self.site.status(host)
            self.assertEqual((status["active"], status["conditions"]), ("fab1,fab2", []))
            self.assertEqual([node["name"] for node in status["bgp"]], NODES)
            for node in status["bgp"]:
                self.assertCountEqual(node["announced"], self.site.prefixes)
                self.assertEqual((node["standby"], node["learned_count"]), ([], 2))
                for route in node["learned_routes"]:
                    self.assertCountEqual(re.findall(NEXT_HOP, " ".join(route["next_hops"])), ["up0", "up1"])
        described = lab.fabricctl(f"describe gateway {self.site.name}/out")
        for node in NODES:
            self.assertRegex(described, rf"{node} +ready +active")
            self.assertRegex(described, rf"(?s)Announced prefixes.*{node} [^\n]*{POOL[0]}.*Learned routes")
            self.assertRegex(described, rf"{node} +0\.0\.0\.0/0 .*dev up0")

    def test_trace(self):
        for family, default in enumerate(DEFAULTS):
            outward = lab.fabricctl(f"trace {self.site.name}/client {REMOTE[family]} tcp/{PORT}")
            self.assertIn(SNAT[family], outward)
            self.assertRegex(outward, f"learned route {default} {NEXT_HOP}")
            inward = lab.fabricctl(f"trace -d {self.site.name} {REMOTE[family]} {FLOATING[family]} tcp/{PORT}")
            self.assertIn(f"announce {POOL[family]}", inward)
            self.assertIn("delivered", inward)

    def test_live_trace(self):
        domain = self.site.name
        for name, ends, pattern in [
            ("snat", f"{domain}/client {REMOTE[0]}", r"fab[12] .*sent to the outside"),
            ("floating-in", f"-d {domain} {REMOTE[0]} {FLOATING[0]}", r"(?s)\nfab[12] .*\nfab3 .*delivered"),
        ]:
            with repeating(lambda name=name: self.assert_works(self.site.paths(name)[:1], flows=1)):
                self.assertRegex(lab.fabricctl(f"trace {ends} udp/{PORT} --live"), pattern)

    def test_refusals(self):
        for change, expected in [
            (dict(interface="up0"), "spec.interface.*`bgp` replaces it"),
            (dict(nextHops=["203.0.113.1"]), "spec.nextHops.*`bgp` replaces it"),
            (dict(virtualAddresses=["203.0.113.2"]), "spec.virtualAddresses.*`bgp` replaces it"),
            (dict(nodes=[]), "spec.nodes"),
            (dict(bgp=dict(peers=[])), "peers"),
            (dict(addressPool=[*POOL, "192.0.2.0/24"]), "spec.addressPool.*192.0.2"),
            (dict(mode="host", nodes=[], snatAddresses=[], addressPool=[], routedPrefixes=[]), "spec.bgp"),
        ]:
            with self.subTest(change):
                gateway = "Gateway", "out", self.site.gateway() | change
                self.assertRegex(lab.apply(self.site.name, gateway, status=65), expected)

    def test_deletion_withdraws_the_routes_and_removes_the_devices(self):
        def devices(node):
            return {link["ifname"] for link in json.loads(lab.run(node, "ip", "-j", "link"))} & names

        names = {"fabready", "fabstandby", "fabstandbypeer"}
        self.assertEqual([devices(host) for host in lab.HOSTS], [names, names, set()])
        self.addCleanup(self.site.apply)
        for objects in "loadbalancer web", "floatingip ipv4 ipv6", "gateway out":
            lab.fabricctl(f"delete -d {self.site.name} {objects}")
        self.site.await_links(set())
        eventually(lambda: [devices(node) for node in NODES], [set(), set()])
