"""Renders each security group as a label on its ports and allow-only policies, under the domain's default deny."""

import json
from collections.abc import Collection, Iterator
from dataclasses import replace
from ipaddress import ip_network
from itertools import accumulate

from . import address_sets
from .address_sets import Sets
from .model import Port, Rule
from .names import Key, Objects, Spec

ICMP = {4: 1, 6: 58}
PROTOCOLS_WITH_PORTS = {6: "tcp", 17: "udp", 132: "sctp"}
ANYWHERE = {4: "0.0.0.0/0", 6: "::/0"}
UNFILTERED = "no-port-security"
CIDRS_PER_RULE = 64
DOMAIN_RULES = 120_000
# This much JSON stays below both limits of a policy: 12,288 stored bytes and 256 rules.
POLICY_BYTES = 10_000


def labels(port: Port) -> dict[str, str]:
    return {_label(group_id): "" for group_id in port.group_ids} if port.port_security else {UNFILTERED: ""}


def render(
    rules: dict[str, list[Rule]], ports: list[Port], provider_ids: Collection[str], has_sets: bool = True
) -> Objects:
    members = _members(ports)
    sets = address_sets.render(rule for group_id in members for rule in rules.get(group_id, [])) if has_sets else {}
    objects = {key: spec for parts in sets.values() for key, spec in parts.items()}
    for group_id in members:
        entries = _entries(rules.get(group_id, []), members[group_id], members, provider_ids, sets)
        for number, spec in enumerate(_split(entries)):
            objects[Key("SecurityPolicy", f"{group_id}-{number}")] = {"appliesTo": _selector(_label(group_id)), **spec}
    if not all(port.port_security for port in ports):
        allow = [{"action": "allow"}]
        spec = {"appliesTo": _selector(UNFILTERED), "ingress": allow, "egress": allow}
        objects[Key("SecurityPolicy", UNFILTERED)] = spec
    return objects


def listed_groups(rules: dict[str, list[Rule]], ports: list[Port], provider_ids: Collection[str]) -> set[str]:
    """The groups whose members appear in policies by address."""
    members, listed = _members(ports), set()
    for group_id, own in members.items():
        group_rules = set(rules.get(group_id, []))
        for rule in group_rules:
            if (remote := rule.remote_group_id) and (
                _other_family(rule) not in group_rules or _unlabelled(own, members.get(remote, []), provider_ids)
            ):
                listed.add(remote)
    return listed


def excess(objects: Objects, has_sets: bool = True) -> list[Key]:
    """The policies beyond the domain's limit of rules. They are the last ones of the largest groups."""
    keys = sorted((key for key in objects if key.kind == "SecurityPolicy"), key=_number)
    totals = accumulate(_rule_count(objects[key], objects, has_sets) for key in keys)
    return [key for key, total in zip(keys, totals, strict=True) if total > DOMAIN_RULES]


def sets_of(spec: Spec) -> list[Key]:
    """The AddressSets that a policy names, once for each rule."""
    return [Key("AddressSet", name) for peer in _peers(spec) for name in peer.get("addressSets", [])]


def unsupported(rule: Rule) -> str | None:
    """Why Fabric cannot match the rule's protocol, if it cannot."""
    if rule.low is not None and rule.protocol not in (*PROTOCOLS_WITH_PORTS, ICMP[rule.version]):
        return "a security group rule can match ports only for TCP, UDP and SCTP"
    return None


def _members(ports: list[Port]) -> dict[str, list[Port]]:
    members: dict[str, list[Port]] = {}
    for port in ports:
        for group_id in port.group_ids:
            members.setdefault(group_id, []).append(port)
    return members


def _unlabelled(own: list[Port], remote: list[Port], provider_ids: Collection[str]) -> list[Port]:
    """The remote ports that are behind the site's router for some own port, so that no selector matches them."""
    network_ids = {port.network_id for port in own}
    return [port for port in remote if port.network_id in provider_ids and network_ids != {port.network_id}]


def _number(key: Key) -> int:
    return 0 if key.name == UNFILTERED else int(key.name.rpartition("-")[2])


def _rule_count(spec: Spec, objects: Objects, has_sets: bool) -> int:
    listed = sum(len(peer.get("cidrs", [None])) for peer in _peers(spec) if "addressSets" not in peer)
    return listed + sum(1 if has_sets else len(objects[key]["cidrs"]) for key in sets_of(spec))


def _peers(spec: Spec) -> list[Spec]:
    return [entry.get("from", entry.get("to", {})) for entry in (*spec.get("ingress", []), *spec.get("egress", []))]


def _label(group_id: str) -> str:
    return f"sg-{group_id}"


def _selector(label: str) -> Spec:
    return {"matchLabels": {label: ""}}


def _entries(
    rules: list[Rule], own: list[Port], members: dict[str, list[Port]], provider_ids: Collection[str], sets: Sets
) -> Iterator[tuple[str, Spec]]:
    """Each Fabric rule with its direction."""
    supported = dict.fromkeys(rule for rule in rules if not unsupported(rule))
    for rule in supported:
        peers: list[Spec] = []
        listed = members.get(rule.remote_group_id or "", [])
        if rule.remote_group_id and _other_family(rule) in supported:
            # A selector matches both families, so it can only stand for a pair of rules.
            peers = [{"selector": _selector(_label(rule.remote_group_id))}] if rule.version == 4 else []
            listed = _unlabelled(own, listed, provider_ids)
        if parts := sets.get((rule.address_group, rule.version)):
            peers = [{"addressSets": [key.name for key in parts]}]
        cidrs = [] if parts else _cidrs(rule, listed)
        peers += [{"cidrs": cidrs[start : start + CIDRS_PER_RULE]} for start in range(0, len(cidrs), CIDRS_PER_RULE)]
        side = "from" if rule.direction == "ingress" else "to"
        for peer in peers:
            yield rule.direction, {"action": "allow", side: peer, **_traffic(rule)}


def _other_family(rule: Rule) -> Rule:
    version = 6 if rule.version == 4 else 4
    return replace(
        rule, version=version, protocol=ICMP[version] if rule.protocol == ICMP[rule.version] else rule.protocol
    )


def _cidrs(rule: Rule, ports: list[Port]) -> list[str]:
    if rule.remote_group_id:
        prefixes = [ip_network(address) for port in ports for address in port.addresses]
        # A wider pair, such as 0.0.0.0/0, would admit everyone who has an address in it.
        prefixes += [pair.prefix for port in ports for pair in port.pairs if pair.prefix.num_addresses == 1]
    elif rule.address_group:
        prefixes = list(rule.address_group.prefixes)
    elif rule.remote_prefix:
        prefixes = [rule.remote_prefix]
    else:
        return [ANYWHERE[rule.version]]
    return address_sets.cidrs(prefixes, rule.version)


def _traffic(rule: Rule) -> Spec:
    spec: Spec
    if rule.protocol == ICMP[rule.version]:
        spec = {"protocol": "icmp", "icmpType": rule.low, "icmpCode": rule.high}
    elif rule.protocol in PROTOCOLS_WITH_PORTS and rule.low is not None:
        ports = str(rule.low) if rule.low == rule.high else f"{rule.low}-{rule.high}"
        spec = {"protocol": PROTOCOLS_WITH_PORTS[rule.protocol], "ports": [ports]}
    else:
        spec = {"protocol": rule.protocol}
    return {field: value for field, value in spec.items() if value is not None}


def _split(entries: Iterator[tuple[str, Spec]]) -> Iterator[Spec]:
    spec: Spec = {}
    size = 0
    for direction, entry in entries:
        entry_size = len(json.dumps(entry))
        if size + entry_size > POLICY_BYTES:
            yield spec
            spec, size = {}, 0
        spec.setdefault(direction, []).append(entry)
        size += entry_size
    if spec:
        yield spec
