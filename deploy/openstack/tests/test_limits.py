import unittest
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any
from unittest import mock

from networking_fabric import limits, policies
from networking_fabric.model import AddressPair, Network, Router, RouterPort, Rule

from . import example
from .example import PORT_ID, SETTINGS, route, subnet

MAC = "02:00:00:00:00:01"


def pairs(*prefixes: str, mac: str = MAC) -> list[AddressPair]:
    return [AddressPair(mac, ip_network(prefix)) for prefix in prefixes]


class Limits(unittest.TestCase):
    def setUp(self) -> None:
        self.project = example.project()
        self.lan, self.port = self.project.networks["lan"], self.project.ports[0]
        self.router = self.project.routers["core"]

    def reasons(self, resource_id: str) -> str:
        found = limits.problems(self.project, SETTINGS, [ip_network("10.99.0.0/16")])
        return "; ".join(problem.reason for problem in found if resource_id in problem.ids)

    def check(self, resource: Any, reason: str, blamed: str | None = None, **changes: Any) -> None:
        """Changes fields for one check. An empty reason means that the change is valid."""
        before = {name: getattr(resource, name) for name in changes}
        vars(resource).update(changes)
        with self.subTest(reason=reason, changed=list(changes)):
            self.assertRegex(self.reasons(blamed or resource.id), reason or "^$")
        vars(resource).update(before)

    def join(self, name: str, cidr: str) -> None:
        self.project.networks[name] = Network(name, subnets=[subnet(name, cidr)])
        self.project.interfaces.append(RouterPort(f"to-{name}", "core", name, addresses=[ip_network(cidr)[1]]))

    def test_example_is_valid(self) -> None:
        self.assertEqual(list(limits.problems(self.project, SETTINGS)), [])

    def test_networks(self) -> None:
        self.check(self.lan, "", mtu=1280)
        self.check(self.lan, "MTU", mtu=1279)
        self.check(self.lan, "MTU", mtu=9151)
        self.check(self.lan, "one segment", segments=2)
        self.check(self.lan, "type", type="gre")
        self.check(self.lan, "", type="vlan", physical_network="public")
        self.check(self.lan, "", type="flat", external=True, physical_network="public")

    def test_subnets(self) -> None:
        v4, v6 = self.lan.subnets
        self.check(v4, "prefix length", prefix=ip_network("10.0.0.0/31"))
        self.check(v6, "prefix length", prefix=ip_network("fd00::/121"))
        self.check(v6, "reserved", prefix=ip_network("::/64"))
        self.check(v4, "metadata", prefix=ip_network("198.51.100.0/24"))
        self.check(v4, "external address", prefix=ip_network("203.0.113.16/28"))
        self.check(v4, "gateway outside", gateway=ip_address("10.9.0.1"))
        self.check(v4, "", gateway=ip_address("10.9.0.1"), dhcp=False)
        self.check(v6, "host routes", routes=[route("fd07::/64", "fd00::7")])
        self.check(v4, "next hop", routes=[route("10.7.0.0/16", "10.9.0.1")])
        self.check(v4, "", routes=[route(f"10.7.{number}.0/24", "0.0.0.0") for number in range(30)])
        self.check(v4, "32 host routes", routes=[route(f"10.7.{number}.0/24", "0.0.0.0") for number in range(31)])
        self.check(v4, "one host route", routes=[route("10.7.0.0/16", via) for via in ("10.0.0.7", "10.0.0.8")])
        self.check(v4, "8 name servers", dns_servers=[ip_address(f"10.9.0.{number}") for number in range(9)])
        many = [subnet("v4", f"10.0.{number}.0/24") for number in range(9)]
        self.check(self.lan, "", "v4", subnets=many[:8])
        self.check(self.lan, "8 subnets", "v4", subnets=many)
        differing = [replace(it, dns_servers=[it.prefix[2]]) for it in many[:2]]
        self.check(self.lan, "", "v4", subnets=differing)
        self.lan.type, self.lan.external = "flat", True
        self.check(v4, "needs a gateway_ip", gateway=None)

    def test_ports(self) -> None:
        self.check(self.port, "16 fixed IPs", addresses=[f"10.0.0.{number}" for number in range(2, 19)])
        self.check(self.port, "32 security groups", group_ids=[str(number) for number in range(33)])
        self.check(self.port, "64 allowed", pairs=pairs(*(f"10.9.0.{number}" for number in range(65))))
        self.check(self.port, "unicast", mac="01:00:5e:00:00:01")
        self.check(self.port, "reserved", pairs=pairs("fe80::/64"))
        self.check(self.port, "", pairs=pairs("0.0.0.0/0", "10.0.0.0/24", "10.0.0.11"))
        self.check(self.port, "router's address", pairs=pairs("10.0.0.1"))
        self.check(self.lan, "MTU", PORT_ID, type="flat", has_instances=True, mtu=9216)

    def test_pair_clashes_only_with_a_bound_port(self) -> None:
        other = example.port("other", "10.0.0.12")
        self.project.ports.append(other)
        for clashing in (pairs("10.0.0.12"), pairs("10.0.0.99", mac=other.mac)):
            self.port.pairs = clashing
            self.assertIn("bound port", self.reasons("other"))
            self.check(other, "", PORT_ID, host=None)

    def test_interfaces(self) -> None:
        inner = self.project.interfaces[0]
        self.check(inner, "same project", router_id="foreign")
        self.check(inner, "one address", addresses=[ip_address("10.0.0.1"), ip_address("10.0.0.2")])
        self.check(self.lan, "provider network", "inner", type="flat")
        self.check(self.project, "one router", "inner", interfaces=[inner, replace(inner, id="x", router_id="second")])
        self.join("twin", "10.0.0.0/25")
        self.assertIn("overlap", self.reasons("twin"))
        for number in range(63):
            self.join(f"net-{number}", f"10.1.{number}.0/24")
        self.assertIn("64 networks", self.reasons("core"))
        self.check(self.router, "64 subnets without SNAT", snat=False)

    def test_routes(self) -> None:
        for reason, routes in (
            ("", [route("0.0.0.0/0", "10.0.0.11")]),
            ("connected", [route("10.0.0.0/24", "10.0.0.11")]),
            ("", [route("10.7.0.0/16", "203.0.113.2")]),
            ("no other", [route("10.7.0.0/16", via) for via in ("203.0.113.2", "10.0.0.11")]),
            ("an IPv6 subnet", [route("fd07::/64", "10.0.0.11")]),
            ("8 next hops", [route("10.7.0.0/16", f"10.0.0.{number}") for number in range(2, 11)]),
            ("256 route", [route(f"fd07:{number}::/64", "fd00::11") for number in range(257)]),
        ):
            self.check(self.router, reason, routes=routes)

    def test_gateways(self) -> None:
        gateway = self.router.gateway
        self.check(gateway, "type flat", "core", physical_network=None)
        self.check(gateway, "need an IPv4 address", "core", next_hops=[ip_address("2001:db8::1")])
        self.check(self.project, "512 floating", "core", floating_ips=self.project.floating_ips * 513)
        self.router.snat = False
        self.join("twin", "10.0.0.0/25")
        self.project.interfaces[-1].router_id = "second"
        self.project.routers["second"] = second = Router("second", snat=False, gateway=gateway)
        self.assertIn("without SNAT", self.reasons("second"))
        self.check(second, "", "core", gateway=None)
        self.join("taken", "10.99.0.0/24")
        self.check(second, "10.99.0.0/24 would be routed", "core", gateway=None)

    def test_rule_count(self) -> None:
        prefixes = tuple(ip_network(f"fd00:{number:x}::/64") for number in range(1, 5))
        self.project.rules["web"] = [Rule("ingress", 6, remote_prefix=prefix) for prefix in prefixes]
        self.enterContext(mock.patch.object(policies, "DOMAIN_RULES", 4))
        self.assertEqual(self.reasons("web"), "")
        self.project.rules["web"].append(Rule("egress", 4))
        self.assertIn("security group rules", self.reasons("web"))

    def test_address_group_counts_once_if_the_cluster_has_sets(self) -> None:
        group = example.address_group("offices", "10.1.0.0/16", "10.3.0.0/16")
        self.project.rules["web"] = [Rule("ingress", 4, address_group=group)]
        self.enterContext(mock.patch.object(policies, "DOMAIN_RULES", 1))
        self.assertEqual(self.reasons("web"), "")
        self.assertTrue(list(limits.problems(self.project, SETTINGS, has_sets=lambda: False)))
