import unittest
from collections.abc import Callable
from typing import Any, cast

from networking_fabric.apply import FENCE, Outcome, amend, apply
from networking_fabric.client import Node, RefusedError
from networking_fabric.mirror import Contents, Stored
from networking_fabric.names import Key, Objects, Spec

DOMAIN, LAN, WEB = Key("Domain", "red"), Key("Network", "lan"), Key("Endpoint", "web")
RENDERED: Objects = {WEB: {"network": "lan"}, LAN: {"mtu": 1}}
OWN: Contents = {DOMAIN: Stored("v1", "neutron", "user:neutron", spec={"encryption": "required"})}


class FakeNode:
    def __init__(self, is_invalid: Callable[[Spec], bool] = lambda _: False, field: str = "spec") -> None:
        self.is_invalid, self.field = is_invalid, field
        self.can_prune = True
        self.applied: Objects = {}
        self.deleted: list[Key] = []

    def apply(self, request: dict[str, Any]) -> Any:
        objects = request["objects"]
        details = [
            {"source": f"objects[{index}]", "field": self.field, "message": "quoted value"}
            for index, manifest in enumerate(objects)
            if self.is_invalid(manifest["spec"])
        ]
        if details:
            raise RefusedError({"code": "invalid_manifest", "message": "invalid", "details": details})
        if request.get("prune") and not self.can_prune:
            raise RefusedError({"code": "refused", "message": "cannot prune"})
        self.applied = {Key(manifest["kind"], manifest["name"]): manifest["spec"] for manifest in objects}
        return {"objects": [{**manifest, "version": "v1"} for manifest in objects]}

    def delete(self, domain: str, kind: str, name: str) -> None:
        self.deleted.append(Key(kind, name))

    def run(self, rendered: Objects, stored: Contents) -> Outcome:
        return apply(cast(Node, self), "red", "neutron", rendered, stored)


class Apply(unittest.TestCase):
    def test_keeps_the_operators_domain_settings(self) -> None:
        node = FakeNode()
        self.assertEqual(node.run(RENDERED, OWN), Outcome(dict.fromkeys([DOMAIN, WEB, LAN], "v1")))
        self.assertEqual(node.applied, {DOMAIN: {"encryption": "required", "defaultPolicy": "deny"}, **RENDERED})

    def test_leaves_what_belongs_to_others(self) -> None:
        node = FakeNode()
        self.assertEqual(set(node.run(RENDERED, {DOMAIN: Stored("v1")}).refused), {DOMAIN, WEB, LAN})
        self.assertEqual(node.applied, {})
        self.assertEqual(set(node.run(RENDERED, OWN | {WEB: Stored("v1", "other")}).refused), {WEB})
        self.assertEqual(set(node.applied), {DOMAIN, LAN})

    def test_refused_network_keeps_its_stored_spec(self) -> None:
        node = FakeNode(lambda spec: spec.get("mtu") == 1)
        outcome = node.run(RENDERED, OWN | {LAN: Stored("v1", "neutron", spec={"mtu": 1400})})
        self.assertEqual(outcome.refused, {LAN: "spec: quoted value"})
        self.assertEqual((node.applied[LAN], node.applied[WEB]), ({"mtu": 1400}, RENDERED[WEB]))

    def test_network_without_an_acceptable_spec_is_left_out_with_its_endpoints(self) -> None:
        for stored in (OWN, OWN | {LAN: Stored("v1", "neutron", spec={"mtu": 2})}):
            node = FakeNode(lambda spec: "mtu" in spec)
            self.assertEqual(set(node.run(RENDERED, stored).refused), {LAN, WEB})
            self.assertEqual(set(node.applied), {DOMAIN})

    def test_refused_or_foreign_address_set_takes_its_policies_along(self) -> None:
        offices, policy = Key("AddressSet", "offices"), Key("SecurityPolicy", "web-0")
        rendered: Objects = {offices: {"cidrs": []}, policy: {"egress": [{"to": {"addressSets": ["offices"]}}]}}
        for node, owner in ((FakeNode(lambda spec: "cidrs" in spec), "neutron"), (FakeNode(), "other")):
            self.assertEqual(set(node.run(rendered, OWN | {offices: Stored("v1", owner)}).refused), {offices, policy})
            self.assertEqual(set(node.applied), {DOMAIN})

    def test_refused_domain_is_an_error(self) -> None:
        with self.assertRaises(RefusedError):
            FakeNode(lambda spec: "defaultPolicy" in spec).run(RENDERED, OWN)

    def test_reason_never_quotes_metadata(self) -> None:
        outcome = FakeNode(lambda spec: "network" in spec, "spec.metadata.proxyHeaders").run(RENDERED, OWN)
        self.assertEqual(outcome.refused, {WEB: "spec.metadata.proxyHeaders: the value is invalid"})

    def test_deletes_singly_if_pruning_is_refused(self) -> None:
        node, stale = FakeNode(), [Key("Endpoint", "old"), Key("Network", "old")]
        node.can_prune = False
        node.run(RENDERED, OWN | dict.fromkeys(stale, Stored("v1", "neutron")) | {Key("Endpoint", "x"): Stored("v1")})
        self.assertEqual((node.deleted, set(node.applied)), (stale, {DOMAIN, WEB, LAN}))

    def test_deletes_only_its_own_fence(self) -> None:
        for user, deleted in (("user:neutron", [FENCE]), ("user:alice", [])):
            node = FakeNode()
            node.run(RENDERED, OWN | {FENCE: Stored("v1", user=user)})
            self.assertEqual(node.deleted, deleted)

    def test_deletes_an_empty_domain_unless_others_use_it(self) -> None:
        for stored, deleted in ((OWN, [DOMAIN]), (OWN | {WEB: Stored("v1")}, []), ({}, [])):
            node = FakeNode()
            node.run({}, stored)
            self.assertEqual(node.deleted, deleted)

    def test_amendment_adds_to_the_last_outcome_unless_it_is_refused(self) -> None:
        last, changed = Outcome({LAN: "v0", WEB: "v0"}), {WEB: RENDERED[WEB]}
        for node, expected in ((FakeNode(), Outcome({LAN: "v0", WEB: "v1"})), (FakeNode(lambda _: True), None)):
            self.assertEqual(amend(cast(Node, node), "red", "neutron", changed, last), expected)

    def test_outcome_notices_drift(self) -> None:
        outcome = Outcome({DOMAIN: "v1"})
        self.assertTrue(outcome.matches(OWN | {WEB: Stored("v1", "other")}, "neutron"))
        for stored in (
            {},
            {DOMAIN: Stored("v2", "neutron")},
            {DOMAIN: Stored("v1", "neutron", in_conflict=True)},
            OWN | {WEB: Stored("v1", "neutron")},
            OWN | {FENCE: Stored("v1")},
        ):
            self.assertFalse(outcome.matches(stored, "neutron"))
