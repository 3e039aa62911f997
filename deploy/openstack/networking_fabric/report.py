"""Writes statuses to Neutron, which passes those of ports on to Nova."""

from datetime import UTC, datetime, timedelta

import sqlalchemy
from neutron.db import models_v2, provisioning_blocks
from neutron.objects import trunk as trunk_objects
from neutron_lib import context as neutron_context
from neutron_lib import exceptions
from neutron_lib.callbacks import resources
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from . import database, status, tables
from .mirror import Contents
from .model import FloatingIP, ForwardingIP, Port, Trunk
from .names import Key

# Nova's default vif_plugging_timeout.
NOVA_TIMEOUT = timedelta(seconds=300)
# Neutron truncates its timestamps.
RESOLUTION = timedelta(seconds=1)


class Reporter:
    def __init__(self) -> None:
        # The recent attachments that were reported without a change of status, by port.
        self._notified: dict[str, datetime] = {}

    def write(self, update: status.Update) -> None:
        context = neutron_context.get_admin_context()
        match update.resource:
            case FloatingIP() | ForwardingIP() as floating:
                _write_floating_ip(floating, update.status)
            case Trunk(id=trunk_id):
                db_api.retry_db_errors(_write_trunk)(trunk_id, update.status)
            case Port(tag=None) as port if update.status == status.ACTIVE:
                with tables.reading() as session:
                    is_current = database.bound_host(session, port.id) == port.host
                # If the port has moved since it was read, Nova would take the event for the new host's.
                if is_current:
                    entity = provisioning_blocks.L2_AGENT_ENTITY
                    provisioning_blocks.provisioning_complete(context, port.id, resources.PORT, entity)
            case other:
                directory.get_plugin().update_port_status(context, other.id, update.status)

    def notify_replugged(self, ports: list[Port], stored: Contents) -> None:
        """Tells Nova of taps that were created again while no worker saw them go, so that their ports stayed ACTIVE."""
        oldest = datetime.now(UTC).replace(tzinfo=None) - NOVA_TIMEOUT
        for port in ports:
            endpoint = stored.get(Key("Endpoint", port.id))
            if not (endpoint and endpoint.is_forwarding and endpoint.attached_at and port.updated_at):
                continue
            is_new = endpoint.attached_at > max(
                port.updated_at + RESOLUTION, self._notified.get(port.id, oldest), oldest
            )
            if is_new and port.status == status.ACTIVE and not port.migration_host:
                recent = {port_id: at for port_id, at in self._notified.items() if at > oldest}
                self._notified = recent | {port.id: endpoint.attached_at}
                _notify_plugged(port.id)


def _notify_plugged(port_id: str) -> None:
    plugin = directory.get_plugin()
    try:
        port = plugin.get_port(neutron_context.get_admin_context(), port_id, ["id", "device_id", "device_owner"])
    except exceptions.PortNotFound:
        return
    if notifier := getattr(plugin, "nova_notifier", None):
        notifier.notify_port_active_direct(models_v2.Port(**port))


def _write_trunk(trunk_id: str, new: str) -> None:
    """Conflicts with a concurrent update of the trunk. Unlike the plugin's methods, objects do not retry."""
    trunk_objects.Trunk.update_objects(neutron_context.get_admin_context(), {"status": new}, id=trunk_id)


def _write_floating_ip(floating: FloatingIP | ForwardingIP, new: str) -> None:
    """Does nothing if the floating IP has moved since it was read."""
    query = """UPDATE floatingips SET status = :status
        WHERE id = :id AND router_id = :router AND COALESCE(fixed_ip_address, '') = :fixed"""
    fixed = str(floating.fixed_address) if isinstance(floating, FloatingIP) else ""
    with tables.writing() as session:
        values = {"status": new, "id": floating.id, "router": floating.router_id, "fixed": fixed}
        session.execute(sqlalchemy.text(query), values)
