"""The ML2 mechanism driver."""

from neutron_lib.plugins.ml2 import api


class FabricMechanismDriver(api.MechanismDriver):
    def initialize(self) -> None:
        pass
