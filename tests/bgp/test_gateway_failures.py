"""Connections through a gateway with `bgp` survive whatever makes the router or the hosts choose another node."""

import os
import signal
import socket
import time
from contextlib import ExitStack, contextmanager, suppress
from subprocess import PIPE

from gateway import NODES, Case, links
from repair import assert_repaired, shell
from traffic import PAYLOAD, Connection, exchange, exchange_datagrams, readable, repeating

import lab
from lab import eventually

PER_PATH = 8
# More flows than an endpoint's first port block has ports.
BURST = 200
REPORT_SECONDS = 6


def peer_state(name, host):
    return next(peer["state"] for peer in lab.query("peers", host) if peer["name"] == name)


class Survival(Case):
    @contextmanager
    def long_connections(self):
        """Keeps some connections busy in the block, and yields a check of others, which are idle between checks.

        The load balancer's backends change twice after they have opened, so that no hash leads to their hosts.
        """
        site = self.site
        with ExitStack() as stack:
            opened = [stack.enter_context(Connection(site.servers, path)) for path in site.paths() * 3 * PER_PATH]
            third = len(opened) // 3
            busy, client_first, server_first = (opened[start : start + third] for start in range(0, 3 * third, third))
            exchange(opened)
            stack.callback(site.apply, backends=site.backends)
            for backends in ["web2", "web3"], ["web3"]:
                site.apply(backends=backends)

            def check():
                exchange(client_first)
                exchange(server_first, first=1)

            with repeating(lambda: exchange(busy)):
                yield check
                check()

    @contextmanager
    def no_loss(self):
        """Fails if a datagram is lost on any path while the block runs."""
        with ExitStack() as stack:
            paths = self.site.paths() * PER_PATH
            flows = [(path, stack.enter_context(path.connect(socket.SOCK_DGRAM))) for path in paths]
            with repeating(lambda: [exchange_datagrams(self.site.servers, *flow) for flow in flows]):
                yield

    def await_only(self, *nodes):
        self.site.await_links(links(*nodes))
        self.site.await_active(nodes)

    def drain_and_undrain(self):
        self.addCleanup(lab.fabricctl, "node undrain fab1")
        with self.long_connections() as check, self.no_loss():
            lab.fabricctl("node drain fab1")
            self.await_only("fab2")
            check()
            self.assertEqual(self.site.conditions(), {"NodeDrained"})
            self.assert_spread("snat", links("fab2"))
            lab.fabricctl("node undrain fab1")
            self.site.await_ready()

    @contextmanager
    def interrupted(self, *command):
        """Ends something on fab1 with a command of lab.sh, and starts it again after the block."""
        lab.lab_sh(*command, "fab1")
        try:
            yield
        finally:
            lab.lab_sh(*command[:-1], "start", "fab1")
        self.site.await_ready()


class Failures(Survival):
    def test_drain_loses_no_packet(self):
        self.drain_and_undrain()

    @contextmanager
    def udp_sessions(self):
        """Yields a check that sessions from outside still have their backends, although the hash has changed."""
        site = self.site
        flows = [(path, self.enterContext(path.connect(socket.SOCK_DGRAM))) for path in site.paths("balancer") * 30]
        first = [exchange_datagrams(site.servers, *flow) for flow in flows]

        def check():
            self.assertEqual([exchange_datagrams(site.servers, *flow) for flow in flows], first)

        self.addCleanup(site.apply, backends=site.backends)
        site.apply(backends=[*site.backends, "web3", "client"])
        # Hosts report their sessions to the other nodes periodically, and no status shows it.
        with repeating(check):
            time.sleep(REPORT_SECONDS)
        yield check
        check()

    def test_udp_sessions_keep_their_backends_through_a_drain(self):
        self.addCleanup(lab.fabricctl, "node undrain fab1")
        with self.udp_sessions() as check, repeating(check):
            lab.fabricctl("node drain fab1")
            self.await_only("fab2")

    @lab.long
    def test_udp_sessions_keep_their_backends_when_a_node_fails_and_returns(self):
        with self.udp_sessions() as check, ExitStack() as during_return, self.interrupted("off"):
            self.await_only("fab2")
            check()
            # Hosts repeat their reports only to a node that they have missed, and a lab host boots too quickly.
            eventually(lambda: {peer_state("fab1", host) for host in ("fab2", "fab3")}, {"dead"})
            during_return.enter_context(repeating(check))

    @lab.long
    def test_udp_sessions_keep_their_backends_when_a_node_is_added(self):
        self.addCleanup(self.site.apply, nodes=NODES)
        with self.udp_sessions() as check, repeating(check):
            self.site.apply(nodes=lab.HOSTS)
            self.site.await_ready()

    @lab.long
    def test_node_is_added_and_removed(self):
        self.addCleanup(self.site.apply, nodes=NODES)
        with self.long_connections() as check:
            with self.no_loss():
                self.site.apply(nodes=lab.HOSTS)
                self.site.await_ready()
            check()
            self.site.apply(nodes=NODES)
            self.site.await_ready()

    def test_node_is_powered_off(self):
        with self.long_connections() as check:
            self.fail_link("fab1", "up0", "silent")
            self.fail_link("fab1", "up1", "silent")
            lab.ip("underlay", "link set fab1 down")
            try:
                check()
                self.await_only("fab2")
            finally:
                with self.interrupted("off"):
                    self.assert_works(self.site.paths())

    @lab.long
    def test_deleted_devices_and_routes_are_restored(self):
        def state():
            routes = "ip route show proto 77; ip -6 route show proto 77"
            return shell("fab1", f"{routes}; ip -4 address | grep 169.254.77.1")

        for command in [
            "ip route flush proto 77",
            "ip -6 route flush proto 77",
            "ip address flush dev fabready",
            "ip link set fabstandby down",
            "ip link delete fabready",
            "ip link delete fabstandby",
        ]:
            with self.subTest(command):
                assert_repaired("fab1", command, state)

    def lose_link(self, how):
        with self.long_connections() as check:
            self.fail_link("fab1", "up0", how)
            check()
            self.site.await_links(links(*NODES) - {"fab1-up0"})
            lab.lab_sh("bgp", "link", "fab1", "up0", "up")
            self.site.await_ready()

    @lab.long
    def test_link_loses_carrier(self):
        self.lose_link("down")

    @lab.long
    def test_link_fails_silently(self):
        self.lose_link("silent")

    def restart(self, *command):
        with self.long_connections() as check, self.interrupted(*command):
            self.site.await_links(links("fab2"))
            check()

    def test_daemon_restarts(self):
        self.restart("stop")

    @lab.long
    def test_daemon_is_killed(self):
        self.restart("kill")

    @lab.long
    def test_routing_daemon_restarts(self):
        with self.no_loss():
            self.restart("bgp", "stop")

    @lab.long
    def test_routing_daemon_is_killed(self):
        self.restart("bgp", "kill")

    @lab.long
    def test_node_is_cut_off_from_the_underlay(self):
        self.addCleanup(lab.ip, "underlay", "link set fab1 master br0")
        with self.long_connections() as check:
            lab.ip("underlay", "link set fab1 nomaster")
            self.await_only("fab2")
            check()
            eventually(lambda: "NodeNotReady" in {each["reason"] for each in self.site.status("fab1")["conditions"]})
            lab.ip("underlay", "link set fab1 master br0")
            self.site.await_ready()

    @lab.long
    def test_single_node_loses_no_packet_when_its_daemon_restarts(self):
        self.addCleanup(self.site.apply, nodes=NODES)
        self.site.apply(nodes=["fab1"])
        self.site.await_ready()
        with self.long_connections() as check, self.no_loss(), self.interrupted("stop"):
            eventually(lambda: self.site.status()["nodes"][0]["state"], "stopped")
            check()
            self.assert_spread("balancer", links("fab1"))


class PortBlocks(Survival):
    """A node drops replies to a block that it does not know. A burst exhausts the first block of one family."""

    def open_flows(self, path):
        return [self.enterContext(path.connect(socket.SOCK_DGRAM)) for _ in range(BURST)]

    def burst_while_fab1_stops(self, path):
        flows = self.open_flows(path)
        self.addCleanup(lab.lab_sh, "start", "fab1")
        pid = int((lab.STATE / "fab1" / "pid").read_text().split()[0])
        self.addCleanup(eventually, lambda: os.path.exists(f"/proc/{pid}"), False)
        # lab.sh would return only after the router has noticed.
        os.kill(pid, signal.SIGTERM)
        for flow in flows:
            exchange_datagrams(self.site.servers, path, flow)


@lab.long
class RollingRestart(PortBlocks):
    """A restarted node is a last resort for a while. If the other node stops then, the router uses both."""

    site_options = dict(name="gw-rolling", mode="nat")

    def restart_fab2(self):
        lab.lab_sh("stop", "fab2")
        lab.lab_sh("start", "fab2")

    def test_next_node_stops_at_once(self):
        self.restart_fab2()
        # Allocation needs a quorum.
        eventually(lambda: peer_state("fab2", "fab3"), "live")
        self.burst_while_fab1_stops(self.site.paths("snat")[0])

    def test_healthy_node_is_no_last_resort(self):
        self.restart_fab2()
        lab.fabricctl("status --wait", "fab2")
        self.assertEqual([node["standby"] for node in self.site.status("fab2")["bgp"]], [[], []])


@lab.long
class NewPortBlocks(PortBlocks):
    site_options = dict(name="gw-blocks", mode="nat")

    def test_node_stops(self):
        self.burst_while_fab1_stops(self.site.paths("snat")[0])

    def test_host_restarts(self):
        path = self.site.paths("snat")[1]
        flows, answered = self.open_flows(path), set()
        server = next(sock for sock, name in self.site.servers.udp.items() if name == "remote")

        def send_until_forwarded():
            for number in set(range(BURST)) - answered:
                flows[number].send(b"%d" % number)
            with suppress(BlockingIOError):
                while True:
                    number, peer = server.recvfrom(100, socket.MSG_DONTWAIT)
                    server.sendto(number, peer)
                    readable([flows[int(number)]], f"the reply of {path}").recv(100)
                    answered.add(int(number))

        lab.lab_sh("stop", "fab3")
        with repeating(send_until_forwarded):
            lab.lab_sh("start", "fab3")
            eventually(lambda: len(answered), BURST)


@lab.long
class Encrypted(Survival):
    site_options = dict(name="gw-secret", mode="nat", encryption="required")

    def setUp(self):
        super().setUp()
        lab.fabricctl("encryption status --wait")

    def test_underlay_shows_no_payload(self):
        capture = lab.STATE / "gateway.pcap"
        options = ["-i", "fab1", "-U", "--immediate-mode", "-Z", "root", "-w", capture]
        with lab.background("underlay", "tcpdump", *options, stderr=PIPE) as tcpdump:
            self.assertIn("listening", tcpdump.stderr.readline())
            self.assert_works(self.site.paths())
            for path in self.site.paths() * PER_PATH:
                with Connection(self.site.servers, path) as connection:
                    connection.transfer(PAYLOAD * 1000)
        self.assertGreater(capture.stat().st_size, 100_000)
        self.assertFalse(PAYLOAD in capture.read_bytes())

    def test_drain_loses_no_packet(self):
        self.drain_and_undrain()
