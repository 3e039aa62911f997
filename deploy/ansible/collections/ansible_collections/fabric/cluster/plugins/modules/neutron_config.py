#!/usr/bin/python
from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.ini import IniFile

DOCUMENTATION = """
module: neutron_config
short_description: Configure Neutron for Fabric's driver
description:
  - Edits Neutron's files in place, and keeps their comments and unrelated options. Supports check and diff mode.
  - Internal to the playbook C(fabric.cluster.neutron).
author: The Fabric authors
options:
  neutron_conf:
    description: The path of C(neutron.conf).
    type: path
    required: true
  ml2_conf:
    description: The path of C(ml2_conf.ini).
    type: path
    required: true
  options:
    description: The options of the section C([fabric]). All others are removed from it.
    type: dict
    required: true
  metadata_secret:
    description: The option C(metadata_proxy_shared_secret), which is never logged.
    type: str
  validate:
    description: A command that gets the path of a changed C(ml2_conf.ini). If it fails, neither file is written.
    type: list
    elements: str
    required: true
"""

EXAMPLES = """
- name: Configure Neutron
  fabric.cluster.neutron_config:
    neutron_conf: /etc/neutron/neutron.conf
    ml2_conf: /etc/neutron/plugins/ml2/ml2_conf.ini
    options: { urls: ["unix:///run/fabric/api.sock"] }
    validate: [/usr/bin/python3, check_options.py]
"""

SECRET = "metadata_proxy_shared_secret"
# Neutron loads only one router plugin.
ROUTER_PLUGINS = (
    "router",
    "ovn-router",
    "neutron.services.l3_router.l3_router_plugin.L3RouterPlugin",
    "neutron.services.ovn_l3.plugin.OVNL3RouterPlugin",
)


def configure_server(file: IniFile) -> None:
    plugins = [plugin for plugin in file.items("DEFAULT", "service_plugins") if plugin not in ROUTER_PLUGINS]
    file.set("DEFAULT", "core_plugin", "ml2")
    file.set("DEFAULT", "service_plugins", union(plugins, ["fabric-router"]))
    file.set("DEFAULT", "dhcp_agent_notification", "false")
    file.set("DEFAULT", "enable_traditional_dhcp", "false")


def configure_ml2(file: IniFile, options: dict[str, Any]) -> None:
    file.set("ml2", "mechanism_drivers", "fabric")
    file.set("ml2", "project_network_types", "vxlan")
    file.set("ml2", "tenant_network_types", None)
    file.set("ml2", "extension_drivers", union(file.items("ml2", "extension_drivers"), ["port_security"]))
    # Neutron's default includes both types.
    if file.items("ml2", "type_drivers"):
        file.set("ml2", "type_drivers", union(file.items("ml2", "type_drivers"), ["vxlan", "flat"]))
    # Networks then get Fabric's default MTU for an underlay of 1,500 bytes.
    file.set("ml2", "path_mtu", file.get("ml2", "path_mtu") or "1480")
    file.set("ml2_type_vxlan", "vni_ranges", file.get("ml2_type_vxlan", "vni_ranges") or "1:65535")
    for key in [*file.keys("fabric"), *options]:
        file.set("fabric", key, oslo_value(options.get(key)))


def union(items: list[str], more: list[str]) -> str:
    return ",".join(dict.fromkeys(items + more))


def oslo_value(value: Any) -> str | None:
    """Writes lists and dictionaries in the syntax of oslo.config, which would also expand a single `$`."""
    if isinstance(value, dict):
        value = [f"{key}:{item}" for key, item in value.items()]
    if isinstance(value, list):
        value = ",".join(map(str, value))
    return None if value is None else str(value).replace("$", "$$")


def diff(path: str, file: IniFile) -> dict[str, str]:
    """Lists only the changed options, because the lines around them may hold passwords."""
    result = {"before_header": path, "after_header": path, "before": "", "after": ""}
    for section, key, *values in file.changes:
        for side, value in zip(("before", "after"), values):
            if value is not None:
                result[side] += f"[{section}] {key} = {f'(hidden, {side})' if key == SECRET else value}\n"
    return result


def write_temporary(module: AnsibleModule, file: IniFile) -> str:
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=module.tmpdir, delete=False) as temporary:
        temporary.write(file.text())
    return temporary.name


def validate(module: AnsibleModule, file: IniFile) -> None:
    command = [*module.params["validate"], write_temporary(module, file)]
    status, _, error = module.run_command(command, expand_user_and_vars=False)
    if status != 0:
        module.fail_json(msg=f"the configuration was not changed: {error.strip()}")


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "neutron_conf": {"type": "path", "required": True},
            "ml2_conf": {"type": "path", "required": True},
            "options": {"type": "dict", "required": True},
            "metadata_secret": {"type": "str", "no_log": True},
            "validate": {"type": "list", "elements": "str", "required": True},
        },
        supports_check_mode=True,
    )
    paths = [module.params["neutron_conf"], module.params["ml2_conf"]]
    try:
        server, ml2 = (IniFile(Path(path).read_text(encoding="utf-8")) for path in paths)
        configure_server(server)
        configure_ml2(ml2, {**module.params["options"], SECRET: module.params["metadata_secret"]})
    except (OSError, ValueError) as error:
        module.fail_json(msg=str(error))
    changed = {path: file for path, file in zip(paths, (server, ml2)) if file.changes}
    if not module.check_mode:
        if ml2.changes:
            validate(module, ml2)
        for path, file in changed.items():
            module.atomic_move(write_temporary(module, file), os.path.realpath(path))
    module.exit_json(changed=bool(changed), diff=[diff(path, file) for path, file in changed.items()])


if __name__ == "__main__":
    main()
