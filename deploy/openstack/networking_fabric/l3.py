"""The L3 service plugin: Neutron's own database logic for routers and floating IPs, without agents."""

import json
from typing import Any

from neutron.db import dns_db, extraroute_db, l3_fip_pools_db, l3_fip_port_details, l3_gwmode_db
from neutron.db.availability_zone import router as router_zones
from neutron.db.models import l3 as l3_models
from neutron.quota import resource_registry
from neutron_lib import constants
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.exceptions import availability_zone as zone_exceptions
from neutron_lib.plugins import constants as plugin_constants
from neutron_lib.plugins import directory
from neutron_lib.services import base

from . import config, database, hooks, routers


class FabricRouterPlugin(
    base.ServicePluginBase,
    extraroute_db.ExtraRoute_dbonly_mixin,
    l3_gwmode_db.L3_NAT_dbonly_mixin,
    dns_db.DNSDbMixin,
    l3_fip_port_details.Fip_port_details_db_mixin,
    l3_fip_pools_db.FloatingIPPoolsDbMixin,
    router_zones.RouterAvailabilityZoneMixin,
):
    supported_extension_aliases = (
        "router",
        "ext-gw-mode",
        "extraroute",
        "extraroute-atomic",
        "fip-port-details",
        "floatingip-pools",
        "router_availability_zone",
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
            (_ports_linked, resources.ROUTER_INTERFACE, events.AFTER_CREATE),
            (_ports_linked, resources.ROUTER_GATEWAY, events.AFTER_CREATE),
        ):
            registry.subscribe(callback, resource, event)
        # ML2 knows only the zones of DHCP and L3 agents, and has no hook for others.
        core = directory.get_plugin()
        core.get_availability_zones, core.validate_availability_zones = _list_zones, self.validate_availability_zones

    @classmethod
    def get_plugin_type(cls) -> str:
        return str(plugin_constants.L3)

    def get_plugin_description(self) -> str:
        return "Routers and floating IPs on Fabric"

    def router_supports_scheduling(self, context: Any, router_id: str) -> bool:
        """Nothing is scheduled, but Neutron applies IP_UPDATE_NOT_ALLOWED_LIST only to routers that say so."""
        return True

    def validate_availability_zones(self, context: Any, resource_type: str, zones: list[str] | None) -> None:
        if unknown := set(zones or []) - set(config.settings().gateway_zones.values()):
            raise zone_exceptions.AvailabilityZoneNotFound(availability_zone=min(unknown))

    def get_router_availability_zones(self, router: Any) -> list[str]:
        settings, extra = config.settings(), router["extra_attributes"] or {}
        nodes = routers.gateway_nodes(router["id"], json.loads(extra.get("availability_zone_hints") or "[]"), settings)
        return sorted({zone for node, zone in settings.gateway_zones.items() if node in nodes and router["gw_port_id"]})

    def create_floatingip(self, context: Any, floatingip: Any) -> Any:
        return super().create_floatingip(context, floatingip, initial_status=constants.FLOATINGIP_STATUS_DOWN)

    def update_floatingip(self, context: Any, id: str, floatingip: Any) -> Any:
        updated = super().update_floatingip(context, id, floatingip)
        # Neutron builds its answer before the hook resets the status.
        return updated | self.get_floatingip(context, id, fields=["status"])


def _list_zones(context: Any, filters: dict[str, list[str]] | None = None, **_: Any) -> list[dict[str, str]]:
    """Every host serves DHCP, so a network is in every zone."""
    zones = [
        {"name": name, "resource": resource, "state": "available", "project_id": context.project_id}
        for name in sorted(set(config.settings().gateway_zones.values()))
        for resource in ("network", "router")
    ]
    return [zone for zone in zones if all(zone.get(key) in values for key, values in (filters or {}).items())]


def _ports_linked(*_: Any, payload: Any) -> None:
    """Neutron links a port to its router after it has committed the port. Only then is an IPv6 prefix routed."""
    hooks.mark(payload.context, hooks.ROUTER, payload.resource_id)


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
