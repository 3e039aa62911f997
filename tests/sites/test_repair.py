"""Other software on a host removes what Fabric has put into the kernel."""

import json
import socket

import campus
from campus import ADDRESSES, TUNNELS, await_ping
from repair import assert_repaired, shell
from traffic import PORT, TIMEOUT

import lab
from lab import eventually

HOST, NODE_PORT = "fab1", 30080
# Without indexes, counters and other values that a repair may change.
STATE = """
ip -br link show up | grep -o '^fab[^@ ]*'
ip -br address show dev fabhost scope global
ip rule
ip -6 rule | sed 's/^/IPv6 /'
ip route show table all | grep 'via.*fabhost'
ip neighbour show proto 250 | cut -d ' ' -f 1-3
nft --stateless list table inet fabric
iptables -S FORWARD
"""


def state():
    return shell(HOST, STATE)


def device(prefix):
    names = (link["ifname"] for link in json.loads(lab.run(HOST, "ip", "-j", "link")))
    return next(name for name in names if name.startswith(prefix))


def node_port_answers():
    with lab.inside("remote"), socket.socket() as sock:
        sock.settimeout(TIMEOUT)
        return sock.connect_ex((TUNNELS[HOST], NODE_PORT)) == 0


class Repair(campus.Case):
    workloads = "lan1", "jumbo2"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        lab.sysctl(HOST, {"ipv4/ip_forward": 1})
        # As with Docker.
        lab.run(HOST, "iptables", "-P", "FORWARD", "DROP")
        cls.addClassCleanup(lab.run, HOST, "iptables", "-P", "FORWARD", "ACCEPT")
        port = dict(network="lan", addresses=["10.1.0.50", "fd01::50"], binding=dict(node=HOST, host=True))
        service = campus.balancer(
            [dict(port=PORT, nodePort=NODE_PORT)], "jumbo2", addresses=["10.1.0.100", "fd01::100"]
        )
        campus.apply(("Endpoint", "host", port), service)

    def await_traffic(self):
        eventually(node_port_answers)
        for client in HOST, "lan1":
            await_ping(client, ADDRESSES["jumbo2"])

    def assert_undone(self, *commands):
        self.await_traffic()
        for command in commands:
            with self.subTest(command):
                assert_repaired(HOST, command, state)
                self.await_traffic()

    def test_rules(self):
        self.assert_undone("ip rule delete priority 7900", "ip -6 rule delete priority 7900")

    def test_rules_have_the_protocol_that_networkd_spares(self):
        self.await_traffic()
        for family in "-4", "-6":
            self.assertIn("proto kernel", lab.run(HOST, "ip", "-d", family, "rule", "show", "priority", 7900))

    def test_routes(self):
        self.assert_undone(*(f"ip -{v} route flush {which}" for v in (4, 6) for which in ("table 79", "proto 250")))

    def test_addresses(self):
        self.assert_undone("ip -4 address flush dev fabhost", "ip -6 address flush dev fabhost scope global")

    def test_next_hops_neighbour_entry(self):
        delete = "neighbour delete 198.18.1.254 dev eth0"
        # As traffic does, which can create an ordinary entry before the daemon looks.
        use = "neighbour replace 198.18.1.254 dev eth0 use"
        self.assert_undone(f"ip {delete}", f"printf '%s\\n' '{delete}' '{use}' | ip -batch -")

    def test_firewall(self):
        self.assert_undone(
            "nft delete table inet fabric",
            "nft flush chain inet fabric forward",
            "nft flush map inet fabric node_ports4",
            "iptables -F FORWARD",
        )

    def test_host_port(self):
        self.assert_undone("ip link set fabhost down", "ip link delete fabhost")

    def test_workloads_link(self):
        index = json.loads(lab.run("lan1", "ip", "-j", "link", "show", "eth0"))[0]["link_index"]
        with lab.inside(HOST):
            name = socket.if_indextoname(index)
        self.assert_undone(f"ip link set {name} down", f"ip link delete {name}")

    def test_tunnel_devices(self):
        self.change_domain(encryption="required")
        lab.fabricctl("encryption status --wait")
        for name in device("fabvx"), device("fabex"):
            self.assert_undone(f"ip link set {name} down", f"ip link delete {name}")
