"""Renders address groups as AddressSets. A rule matches one address family, so each family has its own sets."""

from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network, collapse_addresses

from .model import AddressGroup, Prefix, Rule
from .names import Key, Objects

CLUSTER_VERSION = 8
SET_PREFIXES = 10_000
DOMAIN_SETS = 1_000
DOMAIN_PREFIXES = 50_000
IPV4_MAPPED = IPv6Network("::ffff:0:0/96")

# By address group and IP version.
Sets = dict[tuple[AddressGroup | None, int], Objects]


def render(rules: Iterable[Rule]) -> Sets:
    """Leaves out the groups for which the domain has no room. Their rules must list the prefixes."""
    used = {(rule.address_group, rule.version) for rule in rules if rule.address_group}
    sets: Sets = {}
    free_sets, free_prefixes = DOMAIN_SETS, DOMAIN_PREFIXES
    for group, version in sorted(used, key=lambda use: (use[0].id, use[1])):
        own = cidrs(group.prefixes, version)
        parts = {
            Key("AddressSet", f"{group.id}-v{version}-{number}"): {"cidrs": own[start : start + SET_PREFIXES]}
            for number, start in enumerate(range(0, len(own), SET_PREFIXES))
        }
        if len(parts) <= free_sets and len(own) <= free_prefixes:
            sets[group, version] = parts
            free_sets, free_prefixes = free_sets - len(parts), free_prefixes - len(own)
    return sets


def cidrs(prefixes: Iterable[Prefix], version: int) -> list[str]:
    """The prefixes of one family, merged and sorted."""
    if version == 4:
        return [str(prefix) for prefix in collapse_addresses(it for it in prefixes if isinstance(it, IPv4Network))]
    # IPv4-mapped addresses never appear in packets, and Fabric refuses them.
    usable = (it for it in prefixes if isinstance(it, IPv6Network) and not it.subnet_of(IPV4_MAPPED))
    return [str(prefix) for prefix in collapse_addresses(usable)]
