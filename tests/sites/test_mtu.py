"""Links of unequal MTUs, where path MTU discovery does not help."""

import socket
from random import Random

import campus
from campus import ADDRESSES, BALANCER, FAB3, FLOATING, LAN_MTU, REMOTE, SNAT, balancer, floating_ips, gateway, paths
from traffic import PORT, Connection, exchange_datagrams

import lab

DATA = Random(0).randbytes(300_000)
IP_MTU_DISCOVER, IP_PMTUDISC_OMIT = 10, 5
INTERNAL = "10.1.0.100", "fd01::100"
VIRTUAL = "203.0.113.9", "2001:db8:e::9"


class Case(campus.Case):
    def add_routed_gateway(self, *prefixes):
        for prefix, via in zip(prefixes, VIRTUAL, strict=True):
            self.ip("underlay", f"route add {prefix} via {via}", f"route delete {prefix}")
        self.add_gateway(gateway(mode="routed", routedPrefixes=prefixes, virtualAddresses=VIRTUAL))


class Mss(Case):
    """The workloads offer the MSS of Ethernet, as containers in a guest do, and the outside ignores ICMP errors."""

    workloads = "lan1", "lan3"

    def assert_clamped(self, paths, offered=1440):
        for name in self.workloads:
            for remote, router in zip(REMOTE, ("10.1.0.1", "fd01::1"), strict=True):
                self.ip(name, f"route add {remote} via {router} advmss {offered}", f"route delete {remote}")
        self.nft("remote", "input", "icmp type destination-unreachable drop; icmpv6 type packet-too-big drop")
        # A later connection may take a cached path.
        for path in paths * 2:
            with self.subTest(str(path)), Connection(self.servers, path) as connection:
                outside, timestamps = connection.ends[path.client != "remote"], 12
                expected = min(offered, LAN_MTU - (60 if ":" in path.address else 40))
                self.assertEqual(outside.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) + timestamps, expected)
                connection.transfer(DATA)

    def test_snat(self):
        self.add_gateway(gateway())
        self.assert_clamped(paths("lan1", REMOTE, SNAT) + paths("lan3", REMOTE, SNAT))

    def test_smaller_mss_is_kept(self):
        self.add_gateway(gateway())
        self.assert_clamped(paths("lan3", REMOTE, SNAT), offered=1230)

    def test_floating_ip(self):
        self.add_gateway(gateway(), *floating_ips("lan3"))
        self.assert_clamped(paths("lan3", REMOTE, FLOATING) + paths("remote", FLOATING))

    def test_load_balancer(self):
        self.add_gateway(gateway(), balancer([PORT], *self.workloads, addresses=BALANCER))
        self.assert_clamped(paths("remote", BALANCER) * 3)

    def test_mode_routed(self):
        self.add_routed_gateway("10.1.0.0/24", "fd01::/64")
        self.assert_clamped(paths("lan3", REMOTE) + paths("remote", ADDRESSES["lan3"]))

    def test_mode_host(self):
        self.add_host_gateway()
        self.assert_clamped(paths("lan3", REMOTE, FAB3))


class Fragments(Case):
    workloads = "lan1", "lan2", "lan3", "jumbo1", "jumbo3"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        # A host publishes a larger MTU after a hold-down time, and only if it has tunnels.
        lab.eventually(lambda: lab.query(f"get network {campus.DOMAIN}/jumbo")["status"]["conditions"], [], seconds=120)

    def assert_fragmented(self, paths):
        """Both ends send IPv4 without DF and ignore the path MTU, as DNS servers do."""
        for path in (each for each in paths if "." in each.address):
            # Large datagrams open a flow, and follow small ones. The sender itself fragments the largest.
            for sizes in (3000, 3000), (10, 10, LAN_MTU - 27, 1473, campus.JUMBO_MTU - 28, 20_000):
                with path.connect(socket.SOCK_DGRAM) as client:
                    for sock in client, *self.servers.udp:
                        sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_OMIT)
                    for size in sizes:
                        try:
                            exchange_datagrams(self.servers, path, client, DATA[:size])
                        except (AssertionError, OSError) as error:
                            raise AssertionError(f"{size} bytes: {error}") from None

    def test_between_networks(self):
        for other in "lan1", "lan3":
            self.assert_fragmented(paths("jumbo1", ADDRESSES[other]) + paths(other, ADDRESSES["jumbo1"]))

    def test_internal_load_balancer(self):
        self.add(balancer([f"{PORT}/udp"], "lan3", addresses=INTERNAL))
        self.assert_fragmented(paths("jumbo1", INTERNAL))

    def test_snat(self):
        self.add_gateway(gateway())
        self.assert_fragmented(paths("jumbo1", REMOTE, SNAT) + paths("jumbo3", REMOTE, SNAT))

    def test_floating_ip(self):
        self.add_gateway(gateway(), *floating_ips("jumbo3"))
        self.assert_fragmented(paths("remote", FLOATING) + paths("jumbo3", REMOTE, FLOATING))

    def test_external_load_balancer(self):
        self.add_gateway(gateway(), balancer([f"{PORT}/udp"], "jumbo1", "jumbo3", addresses=BALANCER))
        self.assert_fragmented(paths("remote", BALANCER) * 3)

    def test_mode_routed(self):
        self.add_routed_gateway("10.2.0.0/24", "fd02::/64")
        self.assert_fragmented(paths("jumbo3", REMOTE) + paths("remote", ADDRESSES["jumbo3"]))

    def test_mode_host(self):
        self.ip("fab1", "address add 203.0.113.2/24 dev ext0", "address delete 203.0.113.2/24 dev ext0")
        lab.ip("fab1", f"route add {REMOTE[0]} via {campus.NEXT_HOPS[0]}")
        self.add_host_gateway()
        campus.await_ping("jumbo1", REMOTE[:1])
        self.assert_fragmented(paths("jumbo1", REMOTE[:1], ["203.0.113.2"]))

    def test_packet_with_df_gets_an_error(self):
        self.add_gateway(gateway())
        for family in "-4", "-6":
            self.addCleanup(lab.run, "jumbo3", "ip", family, "route", "flush", "cache")
        for addresses, mtu in (ADDRESSES["lan1"], LAN_MTU), (REMOTE, 1500):
            for address in addresses:
                output = lab.run("jumbo3", "ping", "-nc1", "-W5", "-Mdo", "-s3000", address, status=None)
                self.assertRegex(output, f"mtu ?= ?{mtu}")
