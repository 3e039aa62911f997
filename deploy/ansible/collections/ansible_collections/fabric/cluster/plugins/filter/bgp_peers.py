"""Checks fabric_bgp_peers and fills in the defaults. Internal to the role."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import Any

from ansible.errors import AnsibleFilterError
from ansible.module_utils.parsing.convert_bool import boolean

FLAGS = {"gateway": True, "evpn": False, "underlay": False, "bfd": False}
PATTERNS = {
    "interface": (r"[\w.-]{1,15}", "the name of an interface"),
    "address": (r"[0-9a-fA-F.:]+", "an IP address"),
    "as": (r"[0-9]+|external|internal", "a number, external or internal"),
    "password": (r"[!-~]{1,80}", "1 to 80 ASCII characters without spaces"),
}


def bgp_peers(peers: list[Any]) -> list[dict[str, Any]]:
    result = []
    for index, given in enumerate(peers):
        try:
            result.append(parse(given))
        except (TypeError, ValueError) as error:
            raise AnsibleFilterError(f"fabric_bgp_peers[{index}]: {error}") from None
    if len({peer["name"] for peer in result}) < len(result):
        raise AnsibleFilterError("fabric_bgp_peers lists a peer twice")
    return result


def parse(given: Any) -> dict[str, Any]:
    """No error quotes the password."""
    if not isinstance(given, Mapping) or ("interface" in given) == ("address" in given):
        raise ValueError("set either interface or address")
    for key, value in given.items():
        if key not in (*FLAGS, *PATTERNS, "options"):
            raise ValueError(f"unknown key {key}")
        if key in PATTERNS and (value is None or not re.fullmatch(PATTERNS[key][0], str(value))):
            raise ValueError(f"{key} must be {PATTERNS[key][1]}")
    peer = {"as": "external", "options": [], **given}
    peer.update({key: boolean(given.get(key, default)) for key, default in FLAGS.items()})
    if not isinstance(peer["options"], list):
        raise ValueError("options must be a list")
    if "interface" in given:
        return {**peer, "name": given["interface"], "families": ["ipv4", "ipv6"]}
    address = ipaddress.ip_address(str(given["address"]))
    return {**peer, "name": str(address), "families": [f"ipv{address.version}"]}


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"bgp_peers": bgp_peers}
