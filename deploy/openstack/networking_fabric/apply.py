"""Makes a domain equal to its rendered objects, apart from those that Fabric refuses."""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import Any

from . import policies
from .client import Node, RefusedError
from .mirror import Contents
from .names import Key, Objects, Spec

DELETION_ORDER = (
    "FloatingIP",
    "LoadBalancer",
    "Gateway",
    "Chain",
    "Endpoint",
    "SecurityPolicy",
    "AddressSet",
    "Router",
    "Network",
)
# The field in which other objects name one of this kind, which they cannot exist without.
REFERENCES = {"Network": "network", "Router": "router", "Gateway": "gateway", "Endpoint": "parent"}
# The lists in which each item grants access.
GRANTS = ("networks", "routes", "snatAddresses", "poolAddresses", "routedPrefixes", "virtualAddresses")
# The deny-all policy that an interrupted apply leaves behind.
FENCE = Key("SecurityPolicy", "0-apply-in-progress")


@dataclass
class Outcome:
    # The version of each object that the driver left in the domain.
    versions: dict[Key, str] = field(default_factory=dict)
    # The reason for each object that is not as rendered.
    refused: dict[Key, str] = field(default_factory=dict)

    def matches(self, stored: Contents, owner: str) -> bool:
        """Whether this apply was complete, and the domain is still as it left it."""
        owned = {key: it.version for key, it in stored.items() if it.owner == owner and not it.in_conflict}
        return owned == self.versions and not self.refused and FENCE not in stored


def apply(node: Node, domain: str, owner: str, rendered: Objects, stored: Contents) -> Outcome:
    own_key = Key("Domain", domain)
    own = stored.get(own_key)
    if own and own.owner != owner:
        return Outcome(refused=dict.fromkeys([own_key, *rendered], f"the domain does not belong to {owner}"))
    if not own and not rendered:
        return Outcome()

    refused = {
        key: f"it belongs to {stored[key].owner}"
        for key in rendered
        if key in stored and stored[key].owner not in (owner, None)
    }
    # Fabric would refuse these one at a time, or the whole request for its size.
    refused |= dict.fromkeys(policies.excess(rendered), f"the limit is {policies.DOMAIN_RULES} rules in a domain")
    # The other settings of a Domain, such as encryption and quota, are the operator's.
    objects = {own_key: {**(own and own.spec or {}), "defaultPolicy": "deny"}}
    objects |= {key: spec for key, spec in rendered.items() if key not in refused}
    outcome = _Attempt(node, domain, owner, stored, objects, refused).run()

    # Fabric removes the fence only when the very same apply is repeated, and the project may have changed since.
    if own and FENCE in stored and any(it.user == stored[FENCE].user and it.owner == owner for it in stored.values()):
        with suppress(RefusedError):
            node.delete(domain, *FENCE)
    if not rendered and all(it.owner == owner for it in stored.values()):
        with suppress(RefusedError):
            node.delete(domain, *own_key)
            return Outcome()
    return outcome


def amend(node: Node, domain: str, owner: str, changed: Objects, last: Outcome) -> Outcome | None:
    """Applies only these objects, which is much faster in a large domain. None if Fabric refuses any."""
    manifests = [_manifest(domain, key, spec) for key, spec in changed.items()]
    try:
        return Outcome(last.versions | _versions(node.apply({"owner": owner, "objects": manifests})))
    except RefusedError:
        return None


@dataclass
class _Attempt:
    """Repeats an apply without the objects that Fabric refuses, until it accepts the rest."""

    node: Node
    domain: str
    owner: str
    stored: Contents
    objects: Objects
    refused: dict[Key, str]
    prune: bool = True

    def run(self) -> Outcome:
        for key in [key for key in self.refused if key.kind == "AddressSet"]:
            self._leave_out(key, self.refused[key])
        while True:
            keys = list(self.objects)
            request = {"owner": self.owner, "prune": self.prune, "objects": [self._manifest(key) for key in keys]}
            try:
                return Outcome(_versions(self.node.apply(request)), self.refused)
            except RefusedError as error:
                if error.code == "refused" and self.prune:
                    self._delete_singly()
                elif blamed := _blamed(error, keys) or self._unwritten(error, request):
                    for key, reason in blamed.items():
                        self._give_up(key, reason)
                    if not self.prune:
                        self._delete_singly()
                else:
                    raise

    def _manifest(self, key: Key) -> Spec:
        manifest = _manifest(self.domain, key, self.objects[key])
        if key.kind == "Domain" and key in self.stored:
            # The spec is a copy, which must not undo a change that the operator has made since.
            manifest["version"] = self.stored[key].version
        return manifest

    def _unwritten(self, error: RefusedError, request: dict[str, Any]) -> dict[Key, str]:
        """The changed objects, if the apply is valid but was not written. A full store still accepts deletions."""
        planned = self.node.apply(request | {"dry_run": True})["objects"] if error.code == "refused" else []
        changed = [Key(it["kind"], it["name"]) for it in planned if it["action"] != "unchanged"]
        return {key: str(error) for key in changed if key.kind != "Domain"}

    def _give_up(self, key: Key, reason: str) -> None:
        """Falls back to what is still wanted of the stored spec, if there is one. Otherwise leaves the object out."""
        stored = self.stored.get(key)
        if key not in self.refused and stored and stored.spec:
            self.objects[key] = _narrowed(stored.spec, self.objects[key])
            self.refused[key] = reason
        else:
            self._leave_out(key, reason)

    def _leave_out(self, key: Key, reason: str) -> None:
        """Denies the object's traffic. What needs it goes too, because Fabric would otherwise keep the stored one."""
        self.objects.pop(key, None)
        self.refused.setdefault(key, reason)
        if reference := REFERENCES.get(key.kind):
            for other in [other for other, spec in self.objects.items() if _referenced(spec, reference) == key.name]:
                self._leave_out(other, f"its {reference} {key.name} was refused")
        elif key.kind == "AddressSet":
            for other in [other for other in self.objects if other.kind == "SecurityPolicy"]:
                if key in policies.sets_of(self.objects[other]):
                    self._leave_out(other, f"its address set {key.name} was refused")

    def _delete_singly(self) -> None:
        """Replaces pruning, which fails as a whole if someone else's object needs one of the driver's."""
        self.prune = False
        owned = [key for key, it in self.stored.items() if it.owner == self.owner and key.kind in DELETION_ORDER]
        for key in sorted(set(owned) - set(self.objects), key=lambda key: DELETION_ORDER.index(key.kind)):
            try:
                self.node.delete(self.domain, *key)
            except RefusedError as error:
                if error.code != "not_found":
                    self.refused.setdefault(key, str(error))


def _referenced(spec: Spec, field: str) -> Any:
    return spec.get(field) or spec.get("trunk", {}).get(field)


def _narrowed(stored: Spec, wanted: Spec) -> Spec:
    """The stored spec of a Network, Router or Gateway, without the access that `wanted` no longer grants."""
    spec = {name: value for name, value in stored.items() if name in wanted}
    spec |= {name: [it for it in spec[name] if it in wanted[name]] for name in GRANTS if name in spec}
    if "mode" in spec and not spec.get("routedPrefixes"):
        spec |= {"mode": "nat", "virtualAddresses": []}
    if "subnets" in spec:
        routed = set(spec["subnets"]) & set(wanted["subnets"])
        routed -= {*spec.get("unroutedSubnets", []), *wanted["unroutedSubnets"]}
        spec["unroutedSubnets"] = [subnet for subnet in spec["subnets"] if subnet not in routed]
        spec["routerAddresses"] = [
            address
            for address in spec.get("routerAddresses", [])
            if any(ip_address(address) in ip_network(subnet) for subnet in routed)
        ]
    return spec


def _manifest(domain: str, key: Key, spec: Spec) -> Spec:
    return {"kind": key.kind, "domain": domain, "name": key.name, "spec": spec}


def _versions(applied: dict[str, Any]) -> dict[Key, str]:
    return {Key(it["kind"], it["name"]): it["version"] for it in applied["objects"]}


def _blamed(error: RefusedError, keys: list[Key]) -> dict[Key, str]:
    blamed = {}
    for detail in error.details if error.code == "invalid_manifest" else []:
        if match := re.fullmatch(r"objects\[(\d+)\]", detail.get("source", "")):
            key, path = keys[int(match[1])], detail.get("field", "spec")
            # A message may quote the value, and the metadata settings have credentials.
            reason = "the value is invalid" if ".metadata" in path else detail["message"]
            # Fabric blames the last changed object for an unchanged one that the apply makes invalid.
            broken = re.match(r"this change conflicts with (FloatingIP|LoadBalancer) (\S+):", reason)
            if broken and Key(*broken.groups()) in keys:
                key = Key(*broken.groups())
            if key.kind != "Domain":
                blamed[key] = f"{path}: {reason}"
    return blamed
