"""What the switches' queues see of a domain's packets."""

import select
import socket
from contextlib import ExitStack

import campus
from campus import ADDRESSES, FLOATING, REMOTE
from traffic import PAYLOAD, PORT, TIMEOUT

import lab

EF, AF41, CS3 = 46 << 2, 34 << 2, 24 << 2
ECT, CE = 2, 3
ETH_P_ALL = 3
GROUPS = "10.1.0.255", "239.1.1.1", "ff02::1"


def traffic_class(capture):
    while select.select([capture], [], [], TIMEOUT)[0]:
        packet = capture.recv(65535)
        if packet.endswith(PAYLOAD):
            return packet[1] if packet[0] >> 4 == 4 else int.from_bytes(packet[:2]) >> 4 & 0xFF
    return None


def observe(sender, address, sent, *namespaces):
    """Sends a datagram, always in the same flow. Returns the class of its outermost header at each eth0."""
    with ExitStack() as stack:
        captures = []
        for name in namespaces:
            with lab.inside(name):
                captures.append(stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)))
            captures[-1].bind(("eth0", ETH_P_ALL))
        with lab.inside(sender), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, sent)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, sent)
            sock.bind(("", PORT + 1))
            sock.sendto(PAYLOAD, (address if ":" in address else f"::ffff:{address}", PORT))
        return [traffic_class(capture) for capture in captures]


class Dscp(campus.Case):
    workloads = "lan1", "lan3", "jumbo3"
    # Each crosses the tunnel between fab1 and fab3.
    unicast = [
        ("lan1", ADDRESSES["lan3"], "lan3"),
        ("lan1", ADDRESSES["jumbo3"], "jumbo3"),
        ("lan3", REMOTE, "remote"),
        ("remote", FLOATING, "jumbo3"),
    ]

    def setUp(self):
        super().setUp()
        self.add_gateway(campus.gateway(), *campus.floating_ips("jumbo3"))

    def assert_outer(self, dscp):
        """None stands for the packet's own DSCP. The inner header must arrive unchanged."""
        for sender, addresses, receiver in *self.unicast, ("lan1", GROUPS, "lan3"):
            for address in addresses:
                with self.subTest(f"from {sender} to {address}", dscp=dscp):
                    for sent in EF | ECT, EF | ECT, AF41, 0:
                        outer = sent if dscp is None else dscp | sent & CE
                        self.assertEqual(observe(sender, address, sent, "fab3", receiver), [outer, sent])

    def test_running_flows_follow_the_setting(self):
        self.assert_outer(0)
        for setting, dscp in ("inherit", None), ("CS3", CS3), (63, 63 << 2):
            self.change_domain(dscp=setting)
            self.assert_outer(dscp)
        campus.apply(campus.domain())
        self.assert_outer(0)

    def test_another_domains_setting_has_no_effect(self):
        network = "Network", "lan", dict(subnets=["10.1.0.0/24"])
        lab.apply("voice", ("Domain", "voice", dict(dscp="EF")), network, ("Endpoint", "phone", dict(network="lan")))
        self.addCleanup(lab.fabricctl, "delete domain voice --cascade")
        lab.add_namespace("phone")
        self.addCleanup(lab.delete_namespace, "phone")
        lab.fabricctl(f"endpoint attach voice/phone --netns {lab.netns('phone')}", "fab1")
        self.assert_outer(0)

    def test_switches_change_only_the_congestion_mark(self):
        self.change_domain(dscp="inherit")
        self.nft("underlay", "forward", "udp dport 4789 ip ecn ect0 ip ecn set ce ip dscp set cs1")
        for sender, addresses, receiver in self.unicast:
            for address in addresses * 2:
                self.assertEqual(observe(sender, address, EF | ECT, receiver), [EF | CE], address)

    def test_inner_class_survives_encryption(self):
        self.change_domain(dscp="CS3", encryption="required")
        lab.fabricctl("encryption status --wait")
        for sender, addresses, receiver in self.unicast:
            campus.await_ping(sender, addresses)
            for address in addresses:
                self.assertEqual(observe(sender, address, EF | ECT, receiver), [EF | ECT], address)
