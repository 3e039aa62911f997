import unittest
from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import Any, cast

from networking_fabric.client import Node
from networking_fabric.domain import AppliedDomain
from networking_fabric.mirror import Contents, Stored
from networking_fabric.model import Network, QosPolicy, Rule
from networking_fabric.names import Key, Objects
from networking_fabric.render import render

from . import example

SETTINGS = replace(example.SETTINGS, dns_domain="cloud.test")


class FakeCluster:
    def __init__(self, version: int) -> None:
        self.objects: Objects = {}
        self.cluster_version = lambda: version

    def apply(self, request: dict[str, Any]) -> Any:
        given = {Key(manifest["kind"], manifest["name"]): deepcopy(manifest["spec"]) for manifest in request["objects"]}
        self.objects = given if request.get("prune") else self.objects | given
        return {"objects": [{**key._asdict(), "version": repr(spec)} for key, spec in given.items()]}

    def delete(self, domain: str, kind: str, name: str) -> None:
        del self.objects[Key(kind, name)]

    def stored(self) -> Contents:
        return {key: Stored(repr(spec), "neutron") for key, spec in self.objects.items()}


class Domain(unittest.TestCase):
    def setUp(self) -> None:
        self.project, self.domain = example.project(), AppliedDomain("red", SETTINGS, lambda _: None)

    def test_changes_of_single_ports_give_the_whole_render(self) -> None:
        project, cluster, random, shortcuts = self.project, FakeCluster(8), Random(1), 0
        project.networks["site"] = Network("site", "flat", "public", has_instances=True)
        project.rules["web"].append(Rule("ingress", 4, remote_group_id="listed"))
        project.rules["db"] = [Rule("ingress", version, remote_group_id="db") for version in (4, 6)]
        project.qos_policies["marked"] = QosPolicy(dscp=10)
        for step in range(1000):
            port = example.port(f"port-{random.randrange(10)}", f"10.0.0.{random.randrange(20, 250)}")
            port.network_id, port.host = random.choice(["lan", "lan", "site"]), random.choice(["fab1", "fab2", None])
            port.group_ids = [random.choice(["web", "web", "web", "db", "listed"])]
            port.qos_policy_id = random.choice([None, None, None, "marked"])
            changed = [port] if random.random() < 0.9 else []
            project.ports = [other for other in project.ports if other.id != port.id] + changed
            node, stored = cast(Node, cluster), cluster.stored()
            if self.domain.apply_ports(node, replace(project, ports=changed), {port.id}, stored):
                shortcuts += 1
            else:
                self.domain.apply_all(node, project, stored)
            applied = {key: spec for key, spec in cluster.objects.items() if key.kind != "Domain"}
            self.assertEqual(applied, render(project, SETTINGS), step)
        self.assertGreater(shortcuts, 200)

    def test_ports_get_names_only_once_the_cluster_accepts_them(self) -> None:
        for version, expected in ((7, None), (8, "host-10-0-0-11.cloud.test")):
            cluster = FakeCluster(version)
            self.domain.apply_all(cast(Node, cluster), self.project, {})
            self.assertEqual(cluster.objects[Key("Endpoint", example.PORT_ID)].get("hostname"), expected)

    def test_address_groups_become_sets_once_the_cluster_accepts_them(self) -> None:
        self.project.rules["web"] = [Rule("ingress", 4, address_group=example.address_group("a", "10.1.0.0/16"))]
        for version, peer in ((7, {"cidrs": ["10.1.0.0/16"]}), (8, {"addressSets": ["a-v4-0"]})):
            cluster = FakeCluster(version)
            self.domain.apply_all(cast(Node, cluster), self.project, {})
            self.assertEqual(cluster.objects[Key("SecurityPolicy", "web-0")]["ingress"][0]["from"], peer)
            self.assertEqual(Key("AddressSet", "a-v4-0") in cluster.objects, version == 8)
