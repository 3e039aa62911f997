"""What Neutron has withdrawn must not stay in force because Fabric refuses something."""

import unittest
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from typing import Any, cast

from networking_fabric.apply import Outcome, apply
from networking_fabric.client import Node, RefusedError
from networking_fabric.mirror import KEPT_KINDS, Stored
from networking_fabric.model import Network
from networking_fabric.names import Key, Objects, Spec
from networking_fabric.render import render

from . import example
from .example import PORT_ID, SETTINGS

LAN, ROUTER, GATEWAY = Key("Network", "lan"), Key("Router", "core"), Key("Gateway", "core")
ENDPOINT, FLOATING, POLICY = Key("Endpoint", PORT_ID), Key("FloatingIP", "float"), Key("SecurityPolicy", "web-0")


class Store:
    """A node that keeps its objects. Like Fabric, it checks only changed ones, and deletes none that is needed."""

    def __init__(self) -> None:
        self.objects: Objects = {}
        # For a changed object, the reason to refuse it.
        self.fault: Callable[[Key, Spec], str | None] = lambda _key, _spec: None
        self.is_full = False

    def apply(self, request: dict[str, Any]) -> Any:
        given = {Key(it["kind"], it["name"]): deepcopy(it["spec"]) for it in request["objects"]}
        changed = {key for key in given if given[key] != self.objects.get(key)}
        after = given if request["prune"] else self.objects | given
        self._check_needed(after)
        details = [
            {"source": f"objects[{index}]", "message": reason}
            for index, key in enumerate(given)
            if key in changed and (reason := self.fault(key, given[key]))
        ]
        if details:
            raise RefusedError({"code": "invalid_manifest", "message": "invalid", "details": details})
        if not request.get("dry_run"):
            if changed and self.is_full:
                raise RefusedError({"code": "refused", "message": "the store is full"})
            self.objects = after
        actions = {key: "configured" if key in changed else "unchanged" for key in given}
        return {"objects": [{**key._asdict(), "version": "v1", "action": action} for key, action in actions.items()]}

    def delete(self, domain: str, kind: str, name: str) -> None:
        after = {key: spec for key, spec in self.objects.items() if key != (kind, name)}
        self._check_needed(after)
        self.objects = after

    def _check_needed(self, after: Objects) -> None:
        for spec in after.values():
            needed = {Key(field.title(), spec[field]) for field in ("network", "router", "gateway") if field in spec}
            needed |= {Key("Network", name) for name in spec.get("networks", [])}
            if needed & (self.objects.keys() - after.keys()):
                raise RefusedError({"code": "refused", "message": "another object needs it"})

    def run(self, rendered: Objects) -> Outcome:
        stored = {
            key: Stored("v1", "neutron", spec=spec if key.kind in KEPT_KINDS else None)
            for key, spec in self.objects.items()
        }
        return apply(cast(Node, self), "red", "neutron", rendered, stored)


class Revocation(unittest.TestCase):
    def setUp(self) -> None:
        self.project, self.store = example.project(), Store()
        self.project.networks["back"] = Network("back", subnets=[example.subnet("back", "10.0.1.0/24")])
        addresses = [self.project.networks["back"].subnets[0].prefix[1]]
        self.project.interfaces.append(
            replace(self.project.interfaces[0], id="back", network_id="back", addresses=addresses)
        )
        self.router = self.project.routers["core"]
        self.apply()

    def apply(self) -> Outcome:
        return self.store.run(render(self.project, SETTINGS))

    def refuse(self, text: str) -> None:
        self.store.fault = lambda _, spec: "invalid" if text in repr(spec) else None

    def test_refused_router_loses_its_removed_networks_and_routes(self) -> None:
        self.router.routes = [example.route("10.8.0.0/16", "10.0.0.255")]
        self.project.interfaces.pop()
        self.refuse("10.0.0.255")
        self.assertEqual(set(self.apply().refused), {ROUTER})
        self.assertEqual(self.store.objects[ROUTER], {"networks": ["lan"], "routes": []})

    def test_refused_gateway_loses_its_removed_addresses_and_prefixes(self) -> None:
        self.router.snat, self.project.floating_ips = False, []
        self.refuse("'routedPrefixes': ['10.0.0.0/24'")
        self.apply()
        gateway = self.store.objects[GATEWAY]
        self.assertEqual((gateway["snatAddresses"], gateway.get("poolAddresses")), ([], None))
        self.assertEqual(gateway["routedPrefixes"], ["fd00::/64"])

    def test_refused_gateway_keeps_translating_without_its_routed_prefixes(self) -> None:
        self.project.interfaces[0].addresses.pop()
        self.project.floating_ips[0].address += 1
        self.refuse("203.0.113.21")
        self.apply()
        gateway = self.store.objects[GATEWAY]
        self.assertEqual((gateway["mode"], gateway["snatAddresses"]), ("nat", ["203.0.113.10"]))
        self.assertNotIn("routedPrefixes", gateway)

    def test_refused_network_loses_its_removed_router_address(self) -> None:
        self.project.interfaces[0].addresses.pop()
        self.project.networks["lan"].mtu = 99_999
        self.refuse("99999")
        self.apply()
        network = self.store.objects[LAN]
        self.assertEqual((network["unroutedSubnets"], network["routerAddresses"]), (["fd00::/64"], ["10.0.0.1"]))
        self.assertIn(ENDPOINT, self.store.objects)

    def test_object_without_an_acceptable_spec_is_deleted_with_what_needs_it(self) -> None:
        self.router.routes = []
        self.store.fault = lambda key, _: "invalid" if key == ROUTER else None
        self.assertEqual(set(self.apply().refused), {ROUTER, GATEWAY, FLOATING})
        self.assertFalse({ROUTER, GATEWAY, FLOATING} & self.store.objects.keys())

    def test_floating_ip_gives_way_to_a_change_that_breaks_it(self) -> None:
        self.project.networks["lan"].mtu = 1400
        reasons = ["this change conflicts with FloatingIP float: the address lies in an unrouted subnet"]
        self.store.fault = lambda key, _: reasons.pop() if key == LAN and reasons else None
        self.assertEqual(set(self.apply().refused), {FLOATING})
        self.assertEqual(self.store.objects[LAN]["mtu"], 1400)

    def test_changed_objects_are_deleted_if_fabric_accepts_only_deletions(self) -> None:
        self.project.rules["web"].pop()
        self.store.is_full = True
        before = set(self.store.objects)
        self.assertEqual(self.apply().refused, {POLICY: "the store is full"})
        self.assertEqual(set(self.store.objects), before - {POLICY})

    def test_refused_policy_and_endpoint_are_deleted(self) -> None:
        self.project.rules["web"].pop()
        self.project.ports[0].addresses.pop()
        self.store.fault = lambda _key, _spec: "quota exceeded"
        self.assertEqual(set(self.apply().refused), {POLICY, ENDPOINT})
        self.assertFalse({POLICY, ENDPOINT} & self.store.objects.keys())

    def test_rules_beyond_the_domains_limit_are_never_sent(self) -> None:
        spec = {"ingress": [{"from": {"cidrs": ["10.0.0.1/32"] * 500}}]}
        large = {Key("SecurityPolicy", f"large-{number}"): spec for number in range(250)}
        outcome = self.store.run(large | render(self.project, SETTINGS))
        self.assertEqual(set(outcome.refused), set(list(large)[239:]))
        self.assertIn(POLICY, self.store.objects)
