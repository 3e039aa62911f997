import json
import unittest
from dataclasses import replace
from ipaddress import ip_address, ip_network
from unittest import mock

from networking_fabric import address_sets
from networking_fabric.model import AddressGroup, AddressPair, Rule
from networking_fabric.names import LABEL, Key, Spec, domain_name, node_name
from networking_fabric.render import render

from . import example
from .example import PORT_ID, SETTINGS


class Render(unittest.TestCase):
    maxDiff = None

    def setUp(self) -> None:
        self.project = example.project()

    def spec(self, kind: str, name: str) -> Spec:
        return render(self.project, SETTINGS)[Key(kind, name)]

    def kinds(self) -> list[str]:
        return sorted(key.kind for key in render(self.project, SETTINGS))

    def ingress(self, *rules: Rule) -> list[Spec]:
        self.project.rules["web"] = list(rules)
        policies = [spec for key, spec in render(self.project, SETTINGS).items() if key.kind == "SecurityPolicy"]
        return [entry for spec in policies for entry in spec["ingress"]]

    def test_whole_project(self) -> None:
        signature = "d01de1f41d4a78fbaed37260f9bc0e83fd35c2b9fa33b57a08fe3eaed2fd7750"
        expected = {
            ("Network", "lan"): {
                "subnets": ["10.0.0.0/24", "fd00::/64"],
                "unroutedSubnets": [],
                "routerAddresses": ["10.0.0.1", "fd00::1"],
                "allocateAddresses": False,
                "mtu": 1430,
                "dhcp": {
                    "enabled": True,
                    "subnets": ["10.0.0.0/24", "fd00::/64"],
                    "slaac": False,
                    "defaultRoute": True,
                    "dnsServers": ["169.254.255.1", "fe80::1"],
                    "routes": [{"prefix": "169.254.255.1/32", "via": "0.0.0.0"}],
                },
                "dns": {"enabled": True, "forwarders": ["192.0.2.53"]},
                "metadata": {"enabled": True, "proxy": "http://192.0.2.100:8775", "address": "198.51.100.254"},
            },
            ("Endpoint", PORT_ID): {
                "network": "lan",
                "mac": self.project.ports[0].mac,
                "addresses": ["10.0.0.11", "fd00::11"],
                "labels": {"sg-web": ""},
                "binding": {"node": "fab3", "interface": "tap0123456789a"},
                "metadata": {
                    "proxyHeaders": {
                        "X-Instance-ID": "instance-1",
                        "X-Tenant-ID": "red",
                        "X-Instance-ID-Signature": signature,
                    }
                },
            },
            ("SecurityPolicy", "web-0"): {
                "appliesTo": {"matchLabels": {"sg-web": ""}},
                "ingress": [{"action": "allow", "from": {"cidrs": ["0.0.0.0/0"]}, "protocol": "tcp", "ports": ["80"]}],
                "egress": [{"action": "allow", "to": {"cidrs": ["::/0"]}}],
            },
            ("Router", "core"): {"networks": ["lan"], "routes": [{"prefix": "10.7.0.0/16", "via": ["10.0.0.11"]}]},
            ("Gateway", "core"): {
                "router": "core",
                "mode": "routed",
                "nodes": ["fab2", "fab1"],
                "interface": "ext0",
                "nextHops": ["203.0.113.1", "2001:db8::1"],
                "snatAddresses": ["203.0.113.10"],
                "poolAddresses": ["203.0.113.20"],
                "routedPrefixes": ["fd00::/64"],
                "virtualAddresses": ["2001:db8::10"],
            },
            ("FloatingIP", "float"): {"gateway": "core", "address": "203.0.113.20", "innerAddress": "10.0.0.11"},
        }
        self.assertEqual(render(self.project, SETTINGS), expected)

    def test_unbound_and_disabled_resources_are_left_out(self) -> None:
        self.project.ports[0].host = None
        self.assertEqual(self.kinds(), ["FloatingIP", "Gateway", "Network", "Router"])
        self.project.routers["core"].enabled = False
        self.assertEqual(self.kinds(), ["Network"])
        self.project = example.project()
        self.project.networks["lan"].enabled = False
        self.assertEqual(self.kinds(), ["Network"])
        self.project.networks["lan"].type = "flat"
        self.assertEqual(self.kinds(), [])

    def test_gateway_that_is_not_the_router_is_offered_by_dhcp(self) -> None:
        self.project.interfaces = []
        self.project.networks["lan"].subnets[0].dns_servers = [ip_address("10.0.0.53")]
        network = self.spec("Network", "lan")
        self.assertEqual(network["unroutedSubnets"], network["subnets"])
        self.assertEqual(network["dhcp"]["routes"], [{"prefix": "0.0.0.0/0", "via": "10.0.0.1"}])
        self.project.networks["lan"].subnets[0].routes = [example.route("0.0.0.0/0", "10.0.0.9")]
        self.assertEqual(self.spec("Network", "lan")["dhcp"]["routes"], [{"prefix": "0.0.0.0/0", "via": "10.0.0.9"}])

    def test_subnets_that_cover_all_forwarders_do_not_get_the_hosts_resolvers(self) -> None:
        self.project.networks["lan"].subnets.append(example.subnet("cover", "192.0.2.0/24"))
        self.assertNotIn("dns", self.spec("Network", "lan"))
        network = render(self.project, replace(SETTINGS, dns_forwarders=()))[Key("Network", "lan")]
        self.assertEqual(network["dns"], {"enabled": True, "forwarders": []})

    def test_floating_ip_behind_a_disabled_interface_is_left_out(self) -> None:
        (inner,) = self.project.interfaces
        self.project.interfaces.append(replace(inner, id="v6", addresses=[inner.addresses.pop()]))
        inner.enabled = False
        self.assertNotIn("FloatingIP", self.kinds())
        self.assertNotIn("poolAddresses", self.spec("Gateway", "core"))

    def test_gateway_modes(self) -> None:
        self.project.routers["core"].snat = False
        gateway = self.spec("Gateway", "core")
        self.assertEqual(gateway["snatAddresses"], [])
        self.assertEqual(gateway["routedPrefixes"], ["10.0.0.0/24", "fd00::/64"])
        self.assertEqual(gateway["virtualAddresses"], ["203.0.113.10", "2001:db8::10"])
        self.project.routers["core"].snat = True
        self.project.interfaces[0].addresses.pop()
        self.assertEqual(self.spec("Gateway", "core")["mode"], "nat")

    def test_migration_destination_is_standby_until_it_is_the_host(self) -> None:
        self.project.ports[0].migration_host = "fab2.example.org"
        self.assertEqual(self.spec("Endpoint", PORT_ID)["binding"]["standbyNode"], "fab2")
        self.project.ports[0].host = "fab2"
        self.assertNotIn("standbyNode", self.spec("Endpoint", PORT_ID)["binding"])

    def test_device_id_that_is_no_instance_id_gets_no_headers(self) -> None:
        for device_id in ("", "two words", "line\n"):
            self.project.ports[0].device_id = device_id
            self.assertNotIn("metadata", self.spec("Endpoint", PORT_ID))

    def test_remote_group_is_a_selector_only_for_both_families(self) -> None:
        self.project.ports.append(example.port("other", "10.0.0.10"))
        v4, v6 = Rule("ingress", 4, 1, remote_group_id="web"), Rule("ingress", 6, 58, remote_group_id="web")
        for rules, peer in (
            ([v4], {"cidrs": ["10.0.0.10/31"]}),
            ([v6], {"cidrs": ["fd00::11/128"]}),
            ([v4, v6], {"selector": {"matchLabels": {"sg-web": ""}}}),
        ):
            self.assertEqual(self.ingress(*rules), [{"action": "allow", "from": peer, "protocol": "icmp"}])

    def test_remote_group_has_the_single_addresses_of_pairs_but_not_their_prefixes(self) -> None:
        member = self.project.ports[0]
        member.pairs = [AddressPair(member.mac, ip_network(prefix)) for prefix in ("0.0.0.0/0", "10.0.0.100")]
        (entry,) = self.ingress(Rule("ingress", 4, remote_group_id="web"))
        self.assertEqual(entry["from"], {"cidrs": ["10.0.0.11/32", "10.0.0.100/32"]})

    def test_address_groups_are_split_by_family_and_size_until_the_domain_is_full(self) -> None:
        self.enterContext(mock.patch.multiple(address_sets, SET_PREFIXES=2, DOMAIN_PREFIXES=4))
        first = example.address_group("a", "10.1.0.0/16", "10.3.0.0/16", "10.5.0.0/16", "fd00::/8")
        uses = (first, 4), (first, 6), (example.address_group("b", "10.7.0.0/16"), 4)
        entries = self.ingress(*(Rule("ingress", version, address_group=group) for group, version in uses))
        peers = [{"addressSets": ["a-v4-0", "a-v4-1"]}, {"addressSets": ["a-v6-0"]}, {"cidrs": ["10.7.0.0/16"]}]
        self.assertEqual([entry["from"] for entry in entries], peers)
        sets = [self.spec("AddressSet", name)["cidrs"] for name in ("a-v4-0", "a-v4-1", "a-v6-0")]
        self.assertEqual(sets, [["10.1.0.0/16", "10.3.0.0/16"], ["10.5.0.0/16"], ["fd00::/8"]])

    def test_rules_that_match_nothing_allow_nothing(self) -> None:
        rules = [
            Rule("ingress", 4, remote_group_id="empty"),
            Rule("ingress", 4, address_group=example.address_group("empty")),
            Rule("ingress", 4, address_group=example.address_group("v6", "fd00::/8")),
            Rule("ingress", 6, remote_prefix=ip_network("::ffff:0:0/96")),
            Rule("ingress", 4, 33, 80, 80),
        ]
        self.assertEqual(self.ingress(*rules), [])

    def test_protocols(self) -> None:
        for rule, expected in (
            (Rule("ingress", 4, 17, 53, 54), {"protocol": "udp", "ports": ["53-54"]}),
            (Rule("ingress", 4, 1, 0, 0), {"protocol": "icmp", "icmpType": 0, "icmpCode": 0}),
            (Rule("ingress", 4, 112), {"protocol": 112}),
            (Rule("ingress", 4, 0), {"protocol": 0}),
        ):
            self.assertEqual(self.ingress(rule), [{"action": "allow", "from": {"cidrs": ["0.0.0.0/0"]}, **expected}])

    def test_large_group_is_split_within_the_limits_of_a_policy(self) -> None:
        prefixes = tuple(ip_network(f"fd00:{number:x}::1/128") for number in range(1, 2001))
        rules = [Rule("ingress", 6, 6, number, number) for number in range(1, 601)]
        self.enterContext(mock.patch.object(address_sets, "DOMAIN_SETS", 0))
        entries = self.ingress(Rule("ingress", 6, address_group=AddressGroup("large", prefixes)), *rules)
        self.assertEqual(sum(len(entry["from"]["cidrs"]) for entry in entries), 2600)
        self.assertEqual(max(len(entry["from"]["cidrs"]) for entry in entries), 64)
        for spec in render(self.project, SETTINGS).values():
            self.assertLess(len(json.dumps(spec)), 12_288)
            self.assertLessEqual(len(spec.get("ingress", [])), 256)

    def test_names(self) -> None:
        settings = replace(SETTINGS, owner="o" * 30, host_nodes={"a.example.org": "b"})
        names = {domain_name(project_id, settings) for project_id in ("f" * 32, "F" * 32, "f" * 64, "a b", "")}
        self.assertEqual(len([name for name in names if LABEL.fullmatch(name)]), 5)
        self.assertEqual([node_name(host, settings) for host in ("a.example.org", "A.example.com")], ["b", "a"])
