#!/usr/bin/python
from __future__ import annotations

import os
import re
import shutil
import tempfile
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: frr_config
short_description: Write FRR's configuration, and reload it
description:
  - Validates and writes C(/etc/frr/frr.conf), enables C(bgpd) and C(bfdd), and reloads a running FRR.
  - Refuses to replace a configuration that it did not write. Supports check and diff mode, and hides passwords.
  - Internal to the role C(fabric.cluster.fabric).
author: The Fabric authors
options:
  content:
    description: The configuration.
    type: str
    required: true
"""

EXAMPLES = """
- name: Configure FRR
  fabric.cluster.frr_config:
    content: "{{ lookup('template', 'frr.conf.j2') }}"
"""

RETURN = """
installed:
  description: Whether FRR and its reload script are installed.
  returned: success
  type: bool
restart_needed:
  description: Whether FRR runs without C(bgpd) or C(bfdd).
  returned: success
  type: bool
"""

CONFIG = Path("/etc/frr/frr.conf")
DAEMONS = Path("/etc/frr/daemons")
# Fedora and its relatives use libexec.
RELOAD = shutil.which("frr-reload.py", path="/usr/lib/frr:/usr/libexec/frr")
MARKER = "! Managed by Ansible (fabric.cluster). Changes are overwritten.\n"
# The lines of a configuration that nobody has edited.
STOCK_LINE = re.compile(r"\s*([!#].*|log syslog.*|frr (version|defaults) .*|hostname .*|service integrated-.*)?")


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""


def hide_passwords(text: str) -> str:
    return re.sub(r"\bpassword +\S.*", "password (hidden)", text)


def foreign_file() -> Path | None:
    """A file that shows that somebody else has configured FRR."""
    if read(CONFIG).startswith(MARKER):
        return None
    for path in [CONFIG, CONFIG.with_name("zebra.conf"), *CONFIG.parent.glob("*d.conf")]:
        if not all(map(STOCK_LINE.fullmatch, read(path).splitlines())):
            return path
    return DAEMONS if re.search(r"(?m)^(?!staticd)\w+d=\W?yes", read(DAEMONS)) else None


def write(module: AnsibleModule, path: Path, text: str) -> None:
    handle, temporary = tempfile.mkstemp(dir=path.parent)
    with os.fdopen(handle, "w", encoding="utf-8") as file:
        file.write(text)
    shutil.chown(temporary, "frr", "frr")
    os.chmod(temporary, 0o640)
    os.replace(temporary, path)
    module.set_default_selinux_context(str(path), False)


def run(module: AnsibleModule, *command: str) -> tuple[bool, str]:
    # vtysh would save commands, and so passwords, in its history.
    status, output, error = module.run_command(list(command), environ_update={"VTYSH_HISTFILE": os.devnull})
    return status == 0, hide_passwords(output + error).strip()


def validate(module: AnsibleModule, text: str) -> None:
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=module.tmpdir) as file:
        file.write(text)
        file.flush()
        is_valid, output = run(module, "vtysh", "--dryrun", "--inputfile", file.name)
    if not is_valid:
        module.fail_json(msg=f"FRR's configuration was not changed: {output}")


def reload(module: AnsibleModule, previous: str) -> None:
    # `systemctl reload frr` would write the changed lines, with their passwords, to /var/log/frr/frr-reload.log.
    # It would also remove zebra's `no ip forwarding`, and so turn the host into a router.
    command = (str(RELOAD), "--reload", "--daemon", "bgpd", "--stdout", "--log-level", "warning", str(CONFIG))

    def load() -> tuple[bool, str]:
        # The script sends new lines twice, and FRR 8.4 refuses a repeated `neighbor … graceful-restart`.
        # A second run fails only if a line is really missing.
        is_loaded, output = run(module, *command)
        return is_loaded or run(module, *command)[0], output

    is_loaded, output = load()
    if not is_loaded:
        write(module, CONFIG, previous)
        outcome = "The previous one was restored" if load()[0] else "Restart it to load the previous one"
        module.fail_json(msg=f"FRR refused the configuration. {outcome}. {output}")


def main() -> None:
    module = AnsibleModule(
        argument_spec={"content": {"type": "str", "required": True, "no_log": True}},
        supports_check_mode=True,
    )
    content = module.params["content"]
    # Otherwise Ansible would find the whole value in the diff, and blank it.
    if hide_passwords(content) == content:
        module.no_log_values.clear()
    foreign = foreign_file()
    if foreign:
        module.fail_json(
            msg=f"Refusing to replace a configuration of FRR that this role did not write: see {foreign}. "
            "Unset fabric_bgp_peers for this host, and add the lines from the guide's bgp.md yourself."
        )
    before = {path: read(path) for path in (CONFIG, DAEMONS)}
    after = {
        CONFIG: MARKER + content,
        DAEMONS: re.sub(r"(?m)^(bgpd|bfdd)=.*", r"\1=yes", before[DAEMONS]),
    }
    changed = [path for path in after if after[path] != before[path]]
    installed = RELOAD is not None and DAEMONS.exists()
    is_running, daemons = run(module, "vtysh", "-c", "show daemons") if installed else (False, "")
    restart_needed = is_running and not {"bgpd", "bfdd"} <= set(daemons.split())
    if installed and CONFIG in changed:
        validate(module, after[CONFIG])
    if not module.check_mode:
        if not installed:
            module.fail_json(msg="Install FRR with frr-reload.py, which Debian has in the package frr-pythontools.")
        for path in changed:
            write(module, path, after[path])
        if CONFIG in changed and is_running and not restart_needed:
            reload(module, before[CONFIG])
    diff = [
        {
            "before_header": str(path),
            "before": hide_passwords(before[path]),
            "after_header": str(path),
            "after": hide_passwords(after[path]),
        }
        for path in changed
    ]
    module.exit_json(changed=bool(changed), diff=diff, installed=installed, restart_needed=restart_needed)


if __name__ == "__main__":
    main()
