"""Lists Fabric's nodes as Neutron agents, and decides which of them take new ports."""

import logging
import time

from neutron_lib import context as neutron_context
from neutron_lib.plugins import directory
from oslo_config import cfg

from . import config, database, tables
from .client import Node, RefusedError, UnavailableError
from .model import Settings
from .names import LABEL

LOG = logging.getLogger(__name__)

AGENT_TYPE = "Fabric node"
MEMBERS_SECONDS = 2


def interval() -> float:
    return float(cfg.CONF.agent_down_time) / 3


def report(members: dict[str, bool], settings: Settings) -> None:
    """Sends a heartbeat for each live node, and deletes the agents of removed ones."""
    plugin, context = directory.get_plugin(), neutron_context.get_admin_context()
    for name in filter(members.get, members):
        state = {"agent_type": AGENT_TYPE, "binary": "fabric-node", "host": name, "topic": "N/A"}
        role = {
            "availability_zone": settings.gateway_zones.get(name),
            "configurations": {"gateway": name in settings.gateway_nodes},
        }
        plugin.create_or_update_agent(context, state | role)
    for agent in plugin.get_agents(context, {"agent_type": [AGENT_TYPE]}):
        if agent["host"] not in members and not agent["alive"]:
            plugin.delete_agent(context, agent["id"])


class Hosts:
    def __init__(self) -> None:
        self._members: dict[str, bool] = {}
        self._valid_until = 0.0

    def refusal(self, name: str, domain: str, port_id: str) -> str | None:
        """Why a node cannot take a port. None while Fabric is unavailable, because Neutron never binds again."""
        if not LABEL.fullmatch(name):
            return f"Fabric has no node {name!r}"
        query = "SELECT 1 FROM agents WHERE agent_type = :type AND host = :host AND NOT admin_state_up"
        with tables.reading() as session:
            is_disabled = bool(database.rows(session, query, type=AGENT_TYPE, host=name))
        if self._members.get(name) and not is_disabled and time.monotonic() < self._valid_until:
            return None
        for node in config.nodes():
            try:
                self._members, self._valid_until = node.members(), time.monotonic() + MEMBERS_SECONDS
                if name not in self._members:
                    return f"Fabric has no node {name}"
                is_usable = not is_disabled and (self._members[name] or not node.has_quorum())
                # Neutron binds a running instance's port again when its profile changes.
                if is_usable or name in _hosts_of(node, domain, port_id):
                    return None
                return f"the node {name} is {'disabled' if is_disabled else 'dead'}"
            except UnavailableError as error:
                LOG.warning("Fabric is unavailable: %s", error)
        return None


def _hosts_of(node: Node, domain: str, port_id: str) -> list[str]:
    try:
        status = node.get(f"/v1/domains/{domain}/endpoints/{port_id}")["status"]
    except RefusedError:
        return []
    return [status["attachment"]["name"]] if "attachment" in status else []
