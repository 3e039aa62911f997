"""Derives the statuses of a load balancer and its parts from the states of Fabric's backends."""

from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import NamedTuple

from ..model import Prefix
from .model import LoadBalancer, Member, Pool, Resource
from .render import usable_members

# The state of each backend's address, by listener.
Backends = dict[str, dict[str, str]]
Report = dict[str, list[dict[str, str]]]


class Part(NamedTuple):
    collection: str
    resource: Resource
    operating: str
    is_deleted: bool = False


def report(balancer: LoadBalancer, subnets: list[Prefix], backends: Backends, has_failed: bool = False) -> Report:
    """The changes. It sets provisioning statuses only while Octavia waits, or it could overwrite a new request's."""
    changes: Report = {}
    for part in _parts(balancer, subnets, backends):
        resource = part.resource
        wanted = {"operating_status": part.operating if resource.enabled and balancer.enabled else "OFFLINE"}
        if balancer.is_deleted or part.is_deleted or resource.is_deleted:
            wanted = {"provisioning_status": "DELETED"}
        elif has_failed and resource is balancer:
            wanted = {"provisioning_status": "ERROR", "operating_status": "ERROR"}
        else:
            wanted["provisioning_status"] = "ACTIVE"
        if not balancer.is_pending:
            del wanted["provisioning_status"]
        if changed := {name: value for name, value in wanted.items() if getattr(resource, name) != value}:
            changes.setdefault(part.collection, []).append({"id": resource.id, **changed})
    return changes


def _parts(balancer: LoadBalancer, subnets: list[Prefix], backends: Backends) -> Iterator[Part]:
    states = {pool.id: backends.get(listener.id) for listener, pool in balancer.served() if pool}
    pools: dict[str | None, str] = {}
    for pool in balancer.pools.values():
        usable = {member.id for member in usable_members(pool, subnets)}
        members = [_member(member, pool, member.id in usable, states.get(pool.id)) for member in pool.members]
        pools[pool.id] = _combined(part.operating for part in members)
        yield from members
        yield Part("pools", pool, pools[pool.id])
        if pool.monitor:
            yield Part("healthmonitors", pool.monitor, "ONLINE", pool.is_deleted)
    for listener in balancer.listeners:
        yield Part("listeners", listener, pools.get(listener.default_pool_id, "ONLINE"))
    yield Part("loadbalancers", balancer, _combined(pools[pool_id] for pool_id in states))


def _member(member: Member, pool: Pool, is_usable: bool, states: dict[str, str] | None) -> Part:
    if not member.is_wanted or not pool.is_wanted:
        operating = "OFFLINE"
    elif not member.weight:
        operating = "DRAINING"
    elif not is_usable:
        operating = "ERROR"
    elif not pool.monitor or not pool.monitor.is_wanted:
        operating = "NO_MONITOR"
    elif states is None:
        operating = member.operating_status
    else:
        state = states.get(str(ip_address(member.ip_address)), "detached")
        operating = {"healthy": "ONLINE", "pending": member.operating_status}.get(state, "ERROR")
    return Part("members", member, operating, pool.is_deleted)


def _combined(statuses: Iterable[str]) -> str:
    counted = set(statuses) - {"OFFLINE", "DRAINING"}
    if counted == {"ERROR"}:
        return "ERROR"
    return "DEGRADED" if counted & {"ERROR", "DEGRADED"} else "ONLINE"
