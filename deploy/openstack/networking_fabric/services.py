"""The drivers for Neutron's trunk, QoS and port forwarding plugins."""

from contextlib import suppress
from typing import Any

import sqlalchemy
from neutron.db.models import port_forwarding
from neutron.services.portforwarding import pf_plugin
from neutron.services.trunk.drivers import base as trunk_base
from neutron_lib import constants, exceptions
from neutron_lib.api.definitions import portbindings
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.db import constants as db_constants
from neutron_lib.plugins import directory
from neutron_lib.services.qos import base as qos_base
from neutron_lib.services.trunk import constants as trunk_constants

from . import database, hooks, tables

ANY_NUMBER = {"type:range": [0, db_constants.DB_INTEGER_MAX_VALUE]}
QOS_RULES = {
    "bandwidth_limit": {
        "max_kbps": ANY_NUMBER,
        "max_burst_kbps": ANY_NUMBER,
        "direction": {"type:values": constants.VALID_DIRECTIONS},
    },
    "dscp_marking": {"dscp_mark": {"type:values": constants.VALID_DSCP_MARKS}},
}


def register() -> None:
    """Must run before the service plugins load. Each driver subscribes to its plugin's start."""
    QosDriver("fabric", [database.VIF_TYPE], [portbindings.VNIC_NORMAL], QOS_RULES)
    TrunkDriver("fabric", [database.VIF_TYPE], [trunk_constants.SEGMENTATION_TYPE_VLAN], can_trunk_bound_port=True)
    for resource in (resources.TRUNK, resources.SUBPORTS):
        registry.subscribe(_trunk_changed, resource, events.PRECOMMIT_CREATE)
        registry.subscribe(_trunk_changed, resource, events.PRECOMMIT_DELETE)
        registry.subscribe(_set_subport_owners, resource, events.AFTER_CREATE)
        registry.subscribe(_set_subport_owners, resource, events.AFTER_DELETE)
    # The plugin knows only Neutron's own router plugins, and would load the one with agents beside Fabric's.
    pf_plugin.PortForwardingPlugin.required_service_plugins = ["fabric-router"]
    pf_plugin.PortForwardingPlugin._rpc_notifications_required = False
    # It publishes its events only after the commit.
    sqlalchemy.event.listen(port_forwarding.PortForwarding, "after_insert", _forwarding_changed)
    sqlalchemy.event.listen(port_forwarding.PortForwarding, "after_update", _forwarding_changed)
    sqlalchemy.event.listen(port_forwarding.PortForwarding, "after_delete", _forwarding_deleted)


class QosDriver(qos_base.DriverBase):
    def update_policy_precommit(self, context: Any, policy: Any) -> None:
        hooks.mark(context, hooks.QOS_POLICY, policy.id)


class TrunkDriver(trunk_base.DriverBase):
    is_loaded = True


def _subport_ids(payload: Any) -> set[str]:
    return {subport.port_id for subport in payload.metadata.get("subports", payload.latest_state.sub_ports)}


def _trunk_changed(_resource: str, event: str, _plugin: Any, payload: Any) -> None:
    if event == events.PRECOMMIT_CREATE:
        for port_id in _subport_ids(payload):
            hooks.check(payload.context, hooks.PORT, port_id, {port_id}, {port_id, payload.latest_state.port_id})
    hooks.mark(payload.context, hooks.PORT, payload.latest_state.port_id)


def _set_subport_owners(_resource: str, event: str, _plugin: Any, payload: Any) -> None:
    owner = trunk_constants.TRUNK_SUBPORT_OWNER if event == events.AFTER_CREATE else ""
    for port_id in _subport_ids(payload):
        with suppress(exceptions.PortNotFound):
            fields = {"device_owner": owner, portbindings.HOST_ID: ""}
            directory.get_plugin().update_port(payload.context.elevated(), port_id, {"port": fields})


def _forwarding_changed(_mapper: Any, connection: Any, forwarding: Any) -> None:
    query = "SELECT r.id, r.project_id FROM floatingips f JOIN routers r ON r.id = f.router_id WHERE f.id = :id"
    for router_id, project_id in database.rows(connection, query, id=forwarding.floatingip_id):
        hooks.check_project(connection, project_id, {router_id})
    tables.mark(connection, hooks.affected(connection, hooks.PORT, forwarding.internal_neutron_port_id))


def _forwarding_deleted(_mapper: Any, connection: Any, forwarding: Any) -> None:
    query = "SELECT 1 FROM portforwardings WHERE floatingip_id = :id LIMIT 1"
    if not database.rows(connection, query, id=forwarding.floatingip_id):
        database.reset_floating_ip_status(connection, forwarding.floatingip_id)
    tables.mark(connection, hooks.affected(connection, hooks.PORT, forwarding.internal_neutron_port_id))
