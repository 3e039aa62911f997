"""The process in octavia-driver-agent that applies the load balancers and reports their status, while it has the lease.

Each load balancer is the owner of its own objects, in the domain of its network. Neutron's driver adds the floating IP.
"""

import logging
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Any

from octavia.common import clients
from octavia.db import api as db_api
from octavia_lib.api.drivers import driver_lib
from oslo_config import cfg

from .. import config
from ..client import Node, RefusedError, UnavailableError
from ..lease import LEASE, Lease, create_table
from ..model import Prefix
from ..names import Objects, domain_name
from . import database, status
from .model import LoadBalancer
from .render import render

LOG = logging.getLogger(__name__)

POLL_INTERVAL = 0.5
STATUS_INTERVAL = 5
# Neutron's worker may not have applied the network yet.
PATIENCE = 60


def run(stopped: Any) -> None:
    """Octavia calls it again after an exception."""
    agent = Agent()
    try:
        while not stopped.wait(POLL_INTERVAL):
            try:
                agent.poll()
            except UnavailableError as error:
                LOG.warning("Fabric is unavailable: %s", error)
                stopped.wait(STATUS_INTERVAL)
    finally:
        agent.lease.release()


@dataclass
class Applied:
    objects: Objects
    versions: dict[str, str]


class Domain:
    """A snapshot of the objects that matter to load balancers."""

    def __init__(self, node: Node, name: str) -> None:
        self.node, self.name = node, name
        self.networks, self.routers, self.balancers = map(self._list, ("networks", "routers", "loadbalancers"))

    def _list(self, kind: str) -> dict[str, Any]:
        with suppress(RefusedError):
            return {stored["name"]: stored for stored in self.node.get(f"/v1/domains/{self.name}/{kind}")}
        return {}

    def subnets(self, balancer: LoadBalancer) -> list[Prefix]:
        """Those that its network's router joins, in the families of its addresses."""
        joined = (router["spec"]["networks"] for router in self.routers.values())
        names = next((names for names in joined if balancer.network_id in names), [balancer.network_id])
        specs = [self.networks[name]["spec"] for name in names if name in self.networks]
        routed = [cidr for spec in specs for cidr in spec["subnets"] if cidr not in spec.get("unroutedSubnets", [])]
        versions = {ip_address(address).version for address in balancer.addresses}
        return [prefix for prefix in map(ip_network, routed) if prefix.version in versions]

    def owned_by(self, owner: str) -> dict[str, Any]:
        return {name: stored for name, stored in self.balancers.items() if stored["spec"].get("owner") == owner}

    def replace(self, owner: str, objects: Objects) -> Applied:
        if objects:
            manifests = [{**key._asdict(), "domain": self.name, "spec": spec} for key, spec in objects.items()]
            applied = self.node.apply({"owner": owner, "prune": True, "objects": manifests})
            return Applied(objects, {stored["name"]: stored["version"] for stored in applied["objects"]})
        # An extension's name starts with that of the load balancer that it needs.
        for name in sorted(self.owned_by(owner), reverse=True):
            self.node.delete(self.name, "LoadBalancer", name)
        return Applied({}, {})


class Agent:
    def __init__(self) -> None:
        self._engine, sockets = db_api.get_engine(), cfg.CONF.driver_agent
        create_table(self._engine, LEASE)
        self.lease = Lease(self._engine)
        self._octavia = driver_lib.DriverLibrary(
            sockets.status_socket_path, sockets.stats_socket_path, sockets.get_socket_path
        )
        self._applied: dict[str, Applied] = {}
        self._refused_since: dict[str, float] = {}
        self._status_at = 0.0
        self._node: Node | None = None

    def poll(self) -> None:
        self.lease.renew()
        if not self.lease.is_held():
            return
        only_pending = time.monotonic() < self._status_at
        with self._engine.begin() as connection:
            balancers = database.read(connection, only_pending)
        if balancers:
            self._reconcile_all(self._choose_node(), balancers)
        if not only_pending:
            self._status_at = time.monotonic() + STATUS_INTERVAL

    def _choose_node(self) -> Node:
        """Stays with one node, which has all that the agent has written."""
        for node in sorted(config.nodes(), key=lambda node: node != self._node):
            with suppress(UnavailableError):
                if node.has_quorum():
                    self._node = node
                    return node
        raise UnavailableError("no node with a quorum answers")

    def _reconcile_all(self, node: Node, balancers: list[LoadBalancer]) -> None:
        domains: dict[str, Domain] = {}
        for balancer in balancers:
            try:
                if (name := _domain_of(balancer.network_id)) not in domains:
                    self.lease.renew()
                    domains[name] = Domain(node, name)
                if not self.lease.is_held():
                    return
                if changes := self._reconcile(balancer, domains[name]):
                    self._octavia.update_loadbalancer_status(changes)
            except UnavailableError:
                raise
            except Exception:
                LOG.exception("Reconciling load balancer %s failed", balancer.id)

    def _reconcile(self, balancer: LoadBalancer, domain: Domain) -> status.Report:
        owner, subnets = f"octavia-{balancer.id}", domain.subnets(balancer)
        objects, stored = render(balancer, subnets), domain.owned_by(owner)
        versions = {name: each["version"] for name, each in stored.items()}
        if self._applied.get(balancer.id) == Applied(objects, versions):
            return status.report(balancer, subnets, {name: _states(each) for name, each in stored.items()})
        try:
            self._applied[balancer.id] = domain.replace(owner, objects)
        except RefusedError as error:
            if time.monotonic() < self._refused_since.setdefault(balancer.id, time.monotonic()) + PATIENCE:
                return {}
            del self._refused_since[balancer.id]
            LOG.error("Fabric refused load balancer %s: %s %s", balancer.id, error, error.details)
            # Its former settings may allow more than the new ones.
            domain.replace(owner, {})
            return status.report(balancer, subnets, {}, has_failed=True)
        self._refused_since.pop(balancer.id, None)
        if balancer.is_deleted:
            del self._applied[balancer.id]
        return status.report(balancer, subnets, {})


def _states(stored: dict[str, Any]) -> dict[str, str]:
    return {backend["address"]: backend["state"] for backend in stored["status"].get("backends", [])}


@lru_cache(maxsize=65_536)
def _domain_of(network_id: str) -> str:
    """A deleted network gets a domain that does not exist, so that its load balancers can be deleted too."""
    network = clients.NeutronAuth.get_neutron_client().network.find_network(network_id)
    return domain_name(network.project_id if network else network_id, config.settings())
