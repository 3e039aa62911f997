#!/usr/bin/python
from __future__ import annotations

import json
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.fabricctl import fabricctl

DOCUMENTATION = """
module: manifest
short_description: Apply or delete Fabric objects
description: Changes replicate to the whole cluster, so run the task on one host. Supports check and diff mode.
author: The Fabric authors
options:
  content:
    description: The text of a manifest to apply, with any number of YAML documents.
    type: str
  objects:
    description: Objects to apply or delete. Deletion needs only C(kind), C(domain) and C(name).
    type: list
    elements: dict
  state:
    description: Whether the objects should exist.
    type: str
    choices: [present, absent]
    default: present
  cascade:
    description: Also delete dependent objects that are not listed.
    type: bool
    default: false
  owner:
    description: Mark the applied objects as managed by this name, and refuse to change those of another owner.
    type: str
  prune:
    description: When applying, delete the unlisted objects of the same owner in the domains of the listed ones.
    type: bool
    default: false
  wait:
    description: Wait until all reachable hosts have programmed the applied objects.
    type: bool
    default: true
"""

EXAMPLES = """
- name: Apply a manifest
  fabric.cluster.manifest:
    content: "{{ lookup('file', 'red.yaml') }}"
  run_once: true

- name: Apply it, and delete what was removed from it
  fabric.cluster.manifest:
    content: "{{ lookup('file', 'red.yaml') }}"
    owner: ansible
    prune: true
  run_once: true

- name: Delete its objects
  fabric.cluster.manifest:
    objects: "{{ lookup('file', 'red.yaml') | from_yaml_all | list }}"
    state: absent
  run_once: true
"""

RETURN = """
objects:
  description: The kind, domain, name, action and version of each object.
  returned: if state is present
  type: list
deleted:
  description: The deleted or pruned objects, such as C(Network red/lan).
  returned: always
  type: list
"""


def title(item: dict[str, Any]) -> str:
    return f"Domain {item['name']}" if item["kind"] == "Domain" else f"{item['kind']} {item['domain']}/{item['name']}"


def apply(module: AnsibleModule) -> dict[str, Any]:
    text = module.params["content"] or "\n".join(map(json.dumps, module.params["objects"] or []))
    if not text:
        return {"changed": False, "objects": [], "deleted": []}
    args = ["apply", "-f", "-"]
    args += [f"--owner={module.params['owner']}"] if module.params["owner"] else []
    args += ["--prune"] if module.params["prune"] else []
    answer = fabricctl(module, *args, "--dry-run", stdin=text)
    changes = [item for item in answer["objects"] if item["action"] != "unchanged"]
    diff = {
        side: {title(item): item[side] for item in changes if item.get(side) is not None}
        for side in ("before", "after")
    }
    diff["before"].update({name: {} for name in answer.get("pruned", [])})
    if not module.check_mode:
        wait = ["--wait"] if module.params["wait"] else []
        answer = fabricctl(module, *args, *wait, stdin=text)
    objects, deleted = answer["objects"], answer.get("pruned", [])
    changed = bool(deleted) or any(item["action"] != "unchanged" for item in objects)
    return {"changed": changed, "objects": objects, "deleted": deleted, "diff": diff}


def delete_with_dependants(module: AnsibleModule, item: dict[str, Any], *flags: str) -> list[str]:
    if "kind" not in item or "name" not in item:
        module.fail_json(msg=f"an object needs a kind and a name: {item}")
    domain = [f"--domain={item['domain']}"] if "domain" in item else []
    args = ["delete", "--cascade", *flags, *domain, "--", str(item["kind"]), str(item["name"])]
    answer = fabricctl(module, *args, tolerate="not_found")
    return list(answer["deleted"]) if answer else []


def delete(module: AnsibleModule) -> dict[str, Any]:
    # Planning everything first makes the order irrelevant, and a refusal deletes nothing.
    plans = [delete_with_dependants(module, item, "--dry-run") for item in module.params["objects"]]
    deleted = sorted({name for plan in plans for name in plan})
    # Each plan ends with the object itself.
    unlisted = sorted(set(deleted) - {plan[-1] for plan in plans if plan})
    if unlisted and not module.params["cascade"]:
        module.fail_json(msg=f"list these dependent objects too, or set cascade: {', '.join(unlisted)}")
    if deleted and not module.check_mode:
        for item in module.params["objects"]:
            delete_with_dependants(module, item)
    diff = {"before": "".join(f"{name}\n" for name in deleted), "after": ""}
    return {"changed": bool(deleted), "deleted": deleted, "diff": diff}


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "content": {"type": "str"},
            "objects": {"type": "list", "elements": "dict"},
            "state": {"choices": ["present", "absent"], "default": "present"},
            "cascade": {"type": "bool", "default": False},
            "owner": {"type": "str"},
            "prune": {"type": "bool", "default": False},
            "wait": {"type": "bool", "default": True},
        },
        mutually_exclusive=[("content", "objects")],
        required_one_of=[("content", "objects")],
        required_if=[("state", "absent", ["objects"])],
        supports_check_mode=True,
    )
    module.exit_json(**(apply(module) if module.params["state"] == "present" else delete(module)))


if __name__ == "__main__":
    main()
