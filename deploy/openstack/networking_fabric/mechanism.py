"""The ML2 mechanism driver: binds ports, and hooks into the changes of networks, ports and security groups."""

import logging
from typing import Any

import sqlalchemy
from neutron.db import provisioning_blocks
from neutron.plugins.ml2 import models
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.plugins.ml2 import api

from . import agents, config, database, hooks, policies, services, tables
from .hooks import UnsupportedByFabric
from .model import OVERLAY_TYPES, PROVIDER_TYPES
from .names import domain_name, node_name
from .worker import FabricWorker

LOG = logging.getLogger(__name__)

# ML2 offers these whatever the driver.
UNSUPPORTED_EXTENSIONS = {"dhcp_agent_scheduler", "security-groups-default-statefulness"}
CHECKED_PORT_FIELDS = (
    "allowed_address_pairs",
    "device_id",
    "device_owner",
    "extra_dhcp_opts",
    "fixed_ips",
    "mac_address",
    "qos_policy_id",
    "security_groups",
    portbindings.HOST_ID,
    portbindings.VNIC_TYPE,
)


class FabricMechanismDriver(api.MechanismDriver):
    def initialize(self) -> None:
        self._settings = config.settings()
        self._hosts = agents.Hosts()
        # An invalid option or an unreadable certificate should stop the start.
        config.nodes()
        tables.create()
        services.register()
        for callback, resource, event in (
            (_check_group, resources.SECURITY_GROUP, events.BEFORE_CREATE),
            (_check_group, resources.SECURITY_GROUP, events.BEFORE_UPDATE),
            (_check_rule, resources.SECURITY_GROUP_RULE, events.BEFORE_CREATE),
            (_rule_created, resources.SECURITY_GROUP_RULE, events.PRECOMMIT_CREATE),
            (_rule_deleted, resources.SECURITY_GROUP_RULE, events.PRECOMMIT_DELETE),
            (_address_group_changed, resources.ADDRESS_GROUP, events.AFTER_UPDATE),
            (_segment_created, resources.SEGMENT, events.PRECOMMIT_CREATE),
        ):
            registry.subscribe(callback, resource, event)
        # Callbacks of one priority share `cancellable`, so this one needs its own.
        registry.subscribe(_check_addresses, resources.ADDRESS_GROUP, events.AFTER_UPDATE, priority=1, cancellable=True)
        # ML2 calls no driver when Nova adds or deletes the inactive binding of a migration.
        for event in ("after_insert", "after_delete"):
            sqlalchemy.event.listen(models.PortBinding, event, _binding_changed)

    def get_workers(self) -> list[FabricWorker]:
        return [FabricWorker()]

    @property
    def connectivity(self) -> Any:
        return portbindings.CONNECTIVITY_L2

    def supported_extensions(self, extensions: set[str]) -> set[str]:
        return extensions - UNSUPPORTED_EXTENSIONS

    def bind_port(self, context: Any) -> None:
        node = node_name(context.host, self._settings)
        domain, types = (
            domain_name(context.network.current["project_id"], self._settings),
            OVERLAY_TYPES + PROVIDER_TYPES,
        )
        segments = [segment for segment in context.segments_to_bind if segment[api.NETWORK_TYPE] in types]
        if reason := self._hosts.refusal(node, domain, context.current["id"]):
            LOG.warning("Port %s cannot be bound: %s", context.current["id"], reason)
        elif segments and context.current[portbindings.VNIC_TYPE] == portbindings.VNIC_NORMAL:
            context.set_binding(segments[0][api.ID], database.VIF_TYPE, database.VIF_DETAILS)

    def create_network_precommit(self, context: Any) -> None:
        _network_changed(context.plugin_context, context.current["id"], context.current["id"])

    update_network_precommit = create_network_precommit

    def delete_network_precommit(self, context: Any) -> None:
        tables.mark(context.plugin_context.session, [context.current["project_id"]])

    def create_subnet_precommit(self, context: Any) -> None:
        _network_changed(context.plugin_context, context.current["network_id"], context.current["id"])

    update_subnet_precommit = create_subnet_precommit

    def delete_subnet_precommit(self, context: Any) -> None:
        hooks.mark(context.plugin_context, hooks.NETWORK, context.current["network_id"])

    def create_port_precommit(self, context: Any) -> None:
        _check_port(context.plugin_context, context.current)
        _block_port(context.plugin_context, context.current)
        _mark_port(context.plugin_context, context.current)

    def update_port_precommit(self, context: Any) -> None:
        port = context.current
        changed = {name for name, value in context.original.items() if port.get(name) != value}
        if changed.intersection(CHECKED_PORT_FIELDS):
            _check_port(context.plugin_context, port)
        _block_port(context.plugin_context, port)
        # A change of the status alone is the driver's own. After adding a SLAAC address, Neutron reports no change.
        if changed - {"revision_number", "updated_at"} != {"status"}:
            _mark_port(context.plugin_context, context.original, port)

    def delete_port_precommit(self, context: Any) -> None:
        _mark_port(context.plugin_context, context.current)


def _network_changed(context: Any, network_id: str, resource_id: str) -> None:
    hooks.check(context, hooks.NETWORK, network_id, {resource_id})
    hooks.mark(context, hooks.NETWORK, network_id)
    hooks.mark(context, hooks.EXTERNAL_NETWORK, network_id)


def _owner_of(port: dict[str, Any]) -> tuple[str, str]:
    """The query and the ID that find the project in whose domain the port is."""
    if port["device_owner"] == database.GATEWAY:
        return hooks.ROUTER, port["device_id"]
    if port["device_owner"] == database.FLOATING_IP:
        return hooks.FLOATING_PORT, port["id"]
    return hooks.NETWORK, port["network_id"]


def _mark_port(context: Any, *states: dict[str, Any]) -> None:
    is_workload = not any(port["device_owner"].startswith(("network:", database.LOAD_BALANCER)) for port in states)
    for owner in set(map(_owner_of, states)):
        hooks.mark(context, *owner, states[0]["id"] if is_workload else None)


def _check_port(context: Any, port: dict[str, Any]) -> None:
    if port[portbindings.VNIC_TYPE] != portbindings.VNIC_NORMAL:
        raise UnsupportedByFabric(reason="a port must have the VNIC type normal")
    if port["device_owner"] != database.FLOATING_IP:
        context.session.flush()
        port_ids = {port["id"], *database.ports_with_pairs(context.session, port["network_id"])}
        is_router = port["device_owner"] in (database.INTERFACE, database.GATEWAY)
        changed = {port["id"], port["device_id"]} if is_router else {port["id"]}
        hooks.check(context, *_owner_of(port), changed, port_ids)


def _block_port(context: Any, port: dict[str, Any]) -> None:
    """Keeps other components from making the port ACTIVE before it forwards."""
    if port[portbindings.HOST_ID] and port["status"] != constants.PORT_STATUS_ACTIVE:
        entity = provisioning_blocks.L2_AGENT_ENTITY
        provisioning_blocks.add_provisioning_component(context, port["id"], resources.PORT, entity)


def _binding_changed(_mapper: Any, connection: Any, binding: Any) -> None:
    if binding.status == constants.INACTIVE:
        tables.mark(connection, hooks.affected(connection, hooks.PORT, binding.port_id), binding.port_id)


def _segment_created(*_: Any, payload: Any) -> None:
    if payload.latest_state["segment_index"]:
        raise UnsupportedByFabric(reason="a network can have only one segment")


def _check_group(*_: Any, payload: Any) -> None:
    if payload.latest_state.get("stateful") is False:
        raise UnsupportedByFabric(reason="a security group must be stateful")


def _check_rule(*_: Any, payload: Any) -> None:
    if reason := policies.unsupported(database.rule_of(payload.latest_state)):
        raise UnsupportedByFabric(reason=reason)


def _rule_created(*_: Any, payload: Any) -> None:
    group_id = payload.latest_state["security_group_id"]
    hooks.check(payload.context, hooks.SECURITY_GROUP, group_id, {group_id}, port_ids=None)
    hooks.mark(payload.context, hooks.SECURITY_GROUP, group_id)


def _rule_deleted(*_: Any, payload: Any) -> None:
    hooks.mark(payload.context, hooks.SECURITY_GROUP, payload.metadata["security_group_id"])


def _check_addresses(_resource: str, _event: str, plugin: Any, payload: Any) -> None:
    """Neutron has no hook before it commits added addresses, so a refusal must remove them again."""
    before, after = (set(state["addresses"]) for state in payload.states)
    if added := after - before:
        query = "SELECT security_group_id FROM securitygrouprules WHERE remote_address_group_id = :id"
        with tables.reading() as session:
            group_ids = {group_id for (group_id,) in database.rows(session, query, id=payload.resource_id)}
        try:
            hooks.check(payload.context, hooks.ADDRESS_GROUP, payload.resource_id, group_ids, port_ids=None)
        except UnsupportedByFabric:
            plugin.remove_addresses(payload.context, payload.resource_id, {"addresses": list(added)})
            raise


def _address_group_changed(*_: Any, payload: Any) -> None:
    hooks.mark(payload.context, hooks.ADDRESS_GROUP, payload.resource_id)
