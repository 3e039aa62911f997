#!/usr/bin/python
from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.fabricctl import fabricctl

DOCUMENTATION = """
module: node_facts
short_description: Gather facts about the host's Fabric node
description: Sets C(ansible_facts.fabric). Also works if Fabric is not installed or not running.
author: The Fabric authors
"""

EXAMPLES = """
- name: Gather Fabric facts
  fabric.cluster.node_facts:
"""

RETURN = """
ansible_facts:
  description: These facts, under the key C(fabric).
  returned: always
  type: dict
  contains:
    member: {description: Whether the host has created or joined a cluster., type: bool}
    id: {description: The node id or null., type: str}
    name: {description: The node name or null., type: str}
    cluster_id: {description: The cluster id or null., type: str}
    running: {description: Whether the daemon answers., type: bool}
    anchor: {description: Whether the node is running and is an anchor., type: bool}
    restart_needed: {description: Whether the program or its configuration is newer than the daemon., type: bool}
    status: {description: The output of C(fabricctl status) or null., type: dict}
"""

IDENTITY = Path("/var/lib/fabric/node.json")
SOCKET = Path("/run/fabric/api.sock")
READ_AT_START = (Path("/usr/bin/fabric-node"), Path("/etc/fabric/fabric-node.toml"))


def identity(status: Any) -> Any:
    if status:
        return {"node": status["node"]["id"], "name": status["node"]["name"], "cluster": status["cluster"]["id"]}
    try:
        return json.loads(IDENTITY.read_text())
    except FileNotFoundError:
        return {}


def restart_needed() -> bool:
    # The daemon creates the socket when it starts. Packages preserve mtime, so ctime is the time of installation.
    started = SOCKET.stat().st_mtime
    return any(path.exists() and path.stat().st_ctime > started for path in READ_AT_START)


def main() -> None:
    module = AnsibleModule(argument_spec={}, supports_check_mode=True)
    status = None
    if SOCKET.exists() and module.get_bin_path("fabricctl"):
        status = fabricctl(module, "status", tolerate="no_daemon")
    try:
        node = identity(status)
    except (OSError, ValueError) as error:
        module.fail_json(msg=f"cannot read {IDENTITY}: {error}")
    facts = {
        "member": bool(node),
        "id": node.get("node"),
        "name": node.get("name"),
        "cluster_id": node.get("cluster"),
        "running": status is not None,
        "anchor": status is not None and node["node"] in status["cluster"]["anchors"],
        "restart_needed": status is not None and restart_needed(),
        "status": status,
    }
    module.exit_json(changed=False, ansible_facts={"fabric": facts})


if __name__ == "__main__":
    main()
