"""Summarizes the node_facts results of an inventory. Internal to the role."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ansible.errors import AnsibleFilterError

EXCLUSION_ALARMS = ("cluster-recovered", "node-removed")


def survey(hosts: list[str], hostvars: Mapping[str, Any], leaving: list[str]) -> dict[str, Any]:
    probes = {host: hostvars[host].get("fabric_probe", {}).get("ansible_facts", {}).get("fabric") for host in hosts}
    members = {host: facts for host, facts in probes.items() if facts and facts["member"]}
    clusters: dict[str, list[str]] = {}
    for host, facts in members.items():
        clusters.setdefault(facts["cluster_id"], []).append(host)
    running = {host: facts["status"] for host, facts in members.items() if facts["running"] and host not in leaving}
    excluded = {
        host: alarm["message"]
        for host, status in running.items()
        for alarm in status["alarms"]
        if alarm["name"] in EXCLUSION_ALARMS
    }
    # An isolated node has no quorum and may lack changes, so the best connected one comes first.
    active = sorted((host for host in running if host not in excluded), key=lambda it: -running[it]["peers"]["live"])
    anchors = agreed_anchors({host: running[host]["cluster"] for host in active})
    return {
        "names": node_names(hosts, hostvars),
        "unknown": [host for host, facts in probes.items() if not facts],
        "clusters": clusters,
        "members": sorted(members, key=lambda host: not members[host]["anchor"]),
        "excluded": excluded,
        "active": active,
        "anchors": [host for host in active if members[host]["id"] in anchors],
        "stopped": len(members) > 1 and not any(facts["running"] for facts in members.values()),
    }


def agreed_anchors(views: Mapping[str, Any]) -> set[str]:
    """The anchors that every host lists. A former anchor that has not noticed a recovery still lists itself."""
    if not views:
        return set()
    agreed: set[str] = set.intersection(*(set(view["anchors"]) for view in views.values()))
    # survey.yml reports different clusters.
    if not agreed and len({view["id"] for view in views.values()}) == 1:
        names = {host: view["anchor_names"] for host, view in views.items()}
        advice = (
            "Exclude the hosts that missed a recovery with --limit. Once they can reach the others, "
            "follow their alarm cluster-recovered in `fabricctl status`."
        )
        raise AnsibleFilterError(f"The hosts disagree on the anchors: {names}. {advice}")
    return agreed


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
