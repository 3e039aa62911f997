"""The L3 service plugin."""

from neutron.services.l3_router import l3_router_plugin


class FabricRouterPlugin(l3_router_plugin.L3RouterPlugin):
    pass
