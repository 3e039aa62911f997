"""Summarizes the node_facts results of an inventory. Internal to the role."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ansible.errors import AnsibleFilterError


def survey(hosts: list[str], hostvars: Mapping[str, Any], leaving: list[str]) -> dict[str, Any]:
    probes = {host: hostvars[host].get("fabric_probe", {}).get("ansible_facts", {}).get("fabric") for host in hosts}
    members = {host: facts for host, facts in probes.items() if facts and facts["member"]}
    clusters: dict[str, list[str]] = {}
    for host, facts in members.items():
        clusters.setdefault(facts["cluster_id"], []).append(host)
    anchors = [host for host, facts in members.items() if facts["anchor"] and host not in leaving]
    return {
        "names": node_names(hosts, hostvars),
        "unknown": [host for host, facts in probes.items() if not facts],
        "clusters": clusters,
        # An isolated anchor has no quorum, so the best connected one comes first.
        "anchors": sorted(anchors, key=lambda host: -members[host]["status"]["peers"]["live"]),
        "stopped": len(members) > 1 and not any(facts["running"] for facts in members.values()),
    }


def node_names(hosts: list[str], hostvars: Mapping[str, Any]) -> dict[str, str]:
    owners: dict[str, str] = {}
    for host in hosts:
        name = str(hostvars[host].get("fabric_node_name") or default_name(host))
        if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", name):
            raise AnsibleFilterError(f"{host}: '{name}' is not a lower-case DNS label; set fabric_node_name")
        if name in owners:
            raise AnsibleFilterError(f"{owners[name]} and {host} have the same node name {name}; set fabric_node_name")
        owners[name] = host
    return {host: name for name, host in owners.items()}


def default_name(host: str) -> str:
    """Host1.example.com becomes host1, and 192.0.2.1 becomes 192-0-2-1."""
    label = host if re.fullmatch(r"[0-9.]+", host) else host.split(".")[0]
    return re.sub(r"[^a-z0-9]", "-", label.lower()).strip("-")


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"survey": survey}
