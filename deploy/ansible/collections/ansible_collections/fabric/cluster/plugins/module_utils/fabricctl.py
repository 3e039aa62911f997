"""Runs fabricctl on the managed host."""

from __future__ import annotations

import json
import os
from typing import Any

from ansible.module_utils.basic import AnsibleModule


def fabricctl(module: AnsibleModule, *args: str, stdin: str | None = None, tolerate: str | None = None) -> Any:
    """Returns the JSON output, or None after the error code `tolerate`. Any other error fails the module."""
    program = module.get_bin_path("fabricctl", required=True)
    rc, out, err = module.run_command([program, "-o", "json", *args], data=stdin, expand_user_and_vars=False)
    if rc == 0:
        answer = json.loads(out)
        if isinstance(answer, dict):
            for warning in answer.pop("warnings", []):
                module.warn(warning)
        return answer
    try:
        error = json.loads(err)
    except ValueError:
        error = {"code": "unknown", "message": err.strip()}
    if rc == os.EX_UNAVAILABLE:
        error["code"] = "no_daemon"
    if error["code"] != tolerate:
        module.fail_json(msg=error["message"], code=error["code"], details=error.get("details", []), rc=rc)
    return None
