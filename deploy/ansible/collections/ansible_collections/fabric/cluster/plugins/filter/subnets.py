"""Compares addresses with subnets. Internal to the role fabric_kube."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

from ansible.errors import AnsibleFilterError


def in_subnets(host: str, subnets: list[str]) -> bool:
    """A host name is in no subnet."""
    try:
        networks = [ip_network(subnet) for subnet in subnets]
    except ValueError as error:
        raise AnsibleFilterError(f"invalid subnet: {error}") from error
    try:
        return any(ip_address(host) in network for network in networks)
    except ValueError:
        return False


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"in_subnets": in_subnets}
