import unittest
from ipaddress import ip_network
from typing import Any

from networking_fabric import status
from networking_fabric.apply import Outcome
from networking_fabric.mirror import Stored
from networking_fabric.model import AddressPair
from networking_fabric.names import Key
from networking_fabric.render import render

from . import example
from .example import PORT_ID, SETTINGS

ENDPOINT, GATEWAY = Key("Endpoint", PORT_ID), Key("Gateway", "core")


class Status(unittest.TestCase):
    def setUp(self) -> None:
        self.project = example.project()
        self.outcome = Outcome(dict.fromkeys(render(self.project, SETTINGS), "v2"))
        self.stored = dict.fromkeys(self.outcome.versions, Stored("v2"))

    def updates(self) -> dict[str, str]:
        return {it.resource.id: it.status for it in status.updates(self.project, self.outcome, self.stored, SETTINGS)}

    def test_what_forwards_is_active(self) -> None:
        self.assertEqual(self.updates(), dict.fromkeys([PORT_ID, "inner", "outer", "float"], "ACTIVE"))
        self.stored[GATEWAY] = Stored("v2", is_forwarding=False)
        self.assertEqual(set(self.updates()), {PORT_ID, "inner"})

    def test_floating_ip_needs_a_port_that_holds_its_address(self) -> None:
        self.project.ports[0].host = None
        del self.outcome.versions[ENDPOINT]
        holder, key = example.port("holder", "10.0.0.12"), Key("Endpoint", "holder")
        self.project.ports.append(holder)
        self.outcome.versions[key], self.stored[key] = "v2", Stored("v2")
        self.assertNotIn("float", self.updates())
        holder.pairs = [AddressPair(holder.mac, ip_network("10.0.0.11"))]
        self.assertEqual(self.updates()["float"], "ACTIVE")

    def test_older_version_changes_nothing(self) -> None:
        for self.project.ports[0].status, is_forwarding in (("DOWN", True), ("ACTIVE", False)):
            self.stored[ENDPOINT] = Stored("v1", is_forwarding=is_forwarding)
            self.assertNotIn(PORT_ID, self.updates())

    def test_port_waits_until_neutron_has_bound_it(self) -> None:
        self.project.ports[0].is_bound = False
        self.assertNotIn(PORT_ID, self.updates())

    def test_migrating_port_waits_for_its_destination(self) -> None:
        self.project.ports[0].migration_host, self.project.ports[0].is_migrating = "fab1.example.org", True
        self.stored[ENDPOINT] = Stored("v2", ready_nodes=("fab3",))
        self.assertNotIn(PORT_ID, self.updates())
        self.stored[ENDPOINT] = Stored("v2", ready_nodes=("fab3", "fab1"))
        self.assertEqual(self.updates()[PORT_ID], "ACTIVE")

    def test_missing_endpoint_is_down_and_refused_one_is_an_error(self) -> None:
        self.project.ports[0].status = "ACTIVE"
        del self.outcome.versions[ENDPOINT]
        self.assertEqual(self.updates()[PORT_ID], "DOWN")
        self.outcome.refused[ENDPOINT] = "invalid"
        self.assertEqual(self.updates()[PORT_ID], "ERROR")

    def test_endpoint_forwards_only_on_a_living_node_of_its_binding(self) -> None:
        rows: list[tuple[dict[str, Any], list[str], bool]] = [
            ({"name": "fab1", "state": "live"}, [], True),
            ({"name": "fab2", "state": "suspect"}, ["PrefixOfOther"], True),
            ({"name": "fab3", "state": "live"}, [], False),
            ({"name": "fab1", "state": "dead"}, [], False),
            ({"name": "fab1", "state": "live"}, ["PortWaiting"], False),
            ({}, [], False),
        ]
        for attachment, reasons, expected in rows:
            conditions = [{"reason": reason} for reason in reasons]
            stored = {
                "kind": "Endpoint",
                "version": "v1",
                "spec": {"binding": {"node": "fab1", "standbyNode": "fab2"}},
                "status": {"author": "root@fab1", "versions": 1, "conditions": conditions, "attachment": attachment},
            }
            self.assertEqual(Stored.parse(stored).is_forwarding, expected, stored)
