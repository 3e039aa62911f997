"""The L3 service plugin: Neutron's own database logic for routers and floating IPs, without agents."""

from typing import Any

from neutron.db import dns_db, extraroute_db, l3_fip_pools_db, l3_fip_port_details, l3_gwmode_db
from neutron.db.models import l3 as l3_models
from neutron.quota import resource_registry
from neutron_lib import constants
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.plugins import constants as plugin_constants
from neutron_lib.services import base

from . import database, hooks


class FabricRouterPlugin(
    base.ServicePluginBase,
    extraroute_db.ExtraRoute_dbonly_mixin,
    l3_gwmode_db.L3_NAT_dbonly_mixin,
    dns_db.DNSDbMixin,
    l3_fip_port_details.Fip_port_details_db_mixin,
    l3_fip_pools_db.FloatingIPPoolsDbMixin,
):
    supported_extension_aliases = (
        "router",
        "ext-gw-mode",
        "extraroute",
        "extraroute-atomic",
        "fip-port-details",
        "floatingip-pools",
    )
    # Neutron reads this to refuse an update of an interface port's addresses.
    IP_UPDATE_NOT_ALLOWED_LIST = (database.INTERFACE,)
    __native_pagination_support = True
    __native_sorting_support = True
    __filter_validation_support = True

    def __init__(self) -> None:
        for name, model in (("router", l3_models.Router), ("floatingip", l3_models.FloatingIP)):
            resource_registry.ResourceRegistry.get_instance().set_tracked_resource(name, model)
        super().__init__()
        # The mechanism driver sees the other changes, because they create, update or delete a port.
        for callback, resource, event in (
            (_router_changed, resources.ROUTER, events.PRECOMMIT_UPDATE),
            (_gateway_changed, resources.ROUTER_GATEWAY, events.PRECOMMIT_UPDATE),
            (_floating_ip_created, resources.FLOATING_IP, events.PRECOMMIT_CREATE),
            (_floating_ip_updated, resources.FLOATING_IP, events.PRECOMMIT_UPDATE),
        ):
            registry.subscribe(callback, resource, event)

    @classmethod
    def get_plugin_type(cls) -> str:
        return str(plugin_constants.L3)

    def get_plugin_description(self) -> str:
        return "Routers and floating IPs on Fabric"

    def router_supports_scheduling(self, context: Any, router_id: str) -> bool:
        """Nothing is scheduled, but Neutron applies IP_UPDATE_NOT_ALLOWED_LIST only to routers that say so."""
        return True

    def create_floatingip(self, context: Any, floatingip: Any) -> Any:
        return super().create_floatingip(context, floatingip, initial_status=constants.FLOATINGIP_STATUS_DOWN)

    def update_floatingip(self, context: Any, id: str, floatingip: Any) -> Any:
        updated = super().update_floatingip(context, id, floatingip)
        # Neutron builds its answer before the hook resets the status.
        return updated | self.get_floatingip(context, id, fields=["status"])


def _router_changed(*_: Any, payload: Any) -> None:
    _check_and_mark(payload.context, payload.resource_id)


def _gateway_changed(*_: Any, payload: Any) -> None:
    """Called when enable_snat is set, before the port changes. Removing the gateway is always allowed."""
    if payload.request_body.get("external_gateway_info"):
        _check_and_mark(payload.context, payload.resource_id)


def _floating_ip_created(*_: Any, payload: Any) -> None:
    _check_and_mark(payload.context, payload.desired_state.router_id)


def _floating_ip_updated(*_: Any, payload: Any) -> None:
    context, old, new = payload.context, payload.states[0], payload.desired_state
    if (old["port_id"], old["fixed_ip_address"]) != (new.fixed_port_id, new.fixed_ip_address):
        database.reset_floating_ip_status(context.session, old["id"])
        hooks.mark(context, hooks.ROUTER, old["router_id"])
        _check_and_mark(context, new.router_id)


def _check_and_mark(context: Any, router_id: str | None) -> None:
    if router_id:
        hooks.check(context, hooks.ROUTER, router_id, {router_id})
        hooks.mark(context, hooks.ROUTER, router_id)
