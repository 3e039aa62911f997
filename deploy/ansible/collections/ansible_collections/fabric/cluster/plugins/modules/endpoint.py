#!/usr/bin/python
from __future__ import annotations

import os
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.fabricctl import fabricctl

DOCUMENTATION = """
module: endpoint
short_description: Attach or detach a Fabric endpoint on this host
description:
  - Attaching an endpoint that is attached on another host moves it here. Detaching it changes nothing.
  - Supports check and diff mode.
author: The Fabric authors
options:
  domain:
    description: The domain of the endpoint.
    type: str
    required: true
  name:
    description: The name of the endpoint.
    type: str
    required: true
  netns:
    description: An existing network namespace, by name or absolute path.
    type: str
  ifname:
    description: The name of the interface to create in I(netns).
    type: str
    default: eth0
  interface:
    description: An existing interface of the host, such as a tap.
    type: str
  state:
    description: Whether the endpoint should be attached on this host.
    type: str
    choices: [attached, detached]
    default: attached
"""

EXAMPLES = """
- name: Attach a container
  fabric.cluster.endpoint:
    domain: red
    name: web-1
    netns: web
"""

RETURN = """
interface: {description: The host-side interface., returned: if attached and not in check mode, type: str}
mac: {description: The MAC address., returned: if attached and not in check mode, type: str}
addresses: {description: The addresses with prefix lengths., returned: if attached and not in check mode, type: list}
"""

REPLICATION_TIMEOUT = 10


def current_attachment(module: AnsibleModule, wait: bool) -> dict[str, str]:
    """With `wait`, gives an endpoint that was just created on another node time to replicate."""
    args = ["get", "endpoint", f"--domain={module.params['domain']}", "--", module.params["name"]]
    deadline = time.monotonic() + REPLICATION_TIMEOUT
    while not (endpoint := fabricctl(module, *args, tolerate="not_found")) and wait and time.monotonic() < deadline:
        time.sleep(0.2)
    attachment = endpoint and endpoint["status"].get("attachment")
    return {"node": attachment["name"], "binding": attachment["binding"]} if attachment else {}


def attach(module: AnsibleModule, endpoint: str, node: str) -> dict[str, Any]:
    netns, ifname, interface = (module.params[key] for key in ("netns", "ifname", "interface"))
    if netns is None:
        flags, binding = [f"--interface={interface}"], f"interface {interface}"
    else:
        flags = [f"--netns={netns}", f"--ifname={ifname}"]
        binding = f"netns {os.path.join('/run/netns', netns)} ({ifname})"
    before, after = current_attachment(module, wait=not module.check_mode), {"node": node, "binding": binding}
    # Attaching again changes nothing, but verifies the port and returns its addresses.
    answer = {} if module.check_mode else fabricctl(module, "endpoint", "attach", endpoint, *flags)
    return {**answer, "changed": before != after, "diff": {"before": before, "after": after}}


def detach(module: AnsibleModule, endpoint: str, node: str) -> dict[str, Any]:
    before = current_attachment(module, wait=False)
    if before.get("node") != node:
        return {"changed": False}
    if not module.check_mode:
        fabricctl(module, "endpoint", "detach", endpoint)
    return {"changed": True, "diff": {"before": before, "after": {}}}


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "domain": {"required": True},
            "name": {"required": True},
            "netns": {},
            "ifname": {"default": "eth0"},
            "interface": {},
            "state": {"choices": ["attached", "detached"], "default": "attached"},
        },
        mutually_exclusive=[("netns", "interface"), ("ifname", "interface")],
        required_if=[("state", "attached", ["netns", "interface"], True)],
        supports_check_mode=True,
    )
    action = attach if module.params["state"] == "attached" else detach
    node = fabricctl(module, "status")["node"]["name"]
    module.exit_json(**action(module, f"{module.params['domain']}/{module.params['name']}", node))


if __name__ == "__main__":
    main()
