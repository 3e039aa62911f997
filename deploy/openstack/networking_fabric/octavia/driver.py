"""The provider driver in Octavia's API. It refuses what Fabric cannot do; the agent finds the rest in the database."""

from collections.abc import Container, Iterator
from typing import Any

from octavia.common import clients
from octavia_lib.api.drivers import data_models, exceptions, provider_base
from oslo_config import cfg

from ..model import OVERLAY_TYPES
from .render import MONITOR_TYPES

PROTOCOLS = ("TCP", "UDP")
SECONDS = range(1, 3601)
PERSISTENCE_SECONDS_MAX = 86_400
PATH_MAX = 1024
TIMEOUTS = ("timeout_client_data", "timeout_member_connect", "timeout_member_data", "timeout_tcp_inspect")
# The values that a field may have, if it is set.
ALLOWED: dict[str, Container[Any]] = {
    "protocol": PROTOCOLS,
    "connection_limit": (-1,),
    "lb_algorithm": ("SOURCE_IP_PORT", "SOURCE_IP"),
    "type": tuple(MONITOR_TYPES),
    "http_method": ("GET",),
    # Fabric accepts the whole range. 200 is Octavia's default, and what Kubernetes sends.
    "expected_codes": ("200", "200-399"),
    "delay": SECONDS,
    "timeout": SECONDS,
    "vnic_type": ("normal",),
}
UNSUPPORTED = (
    "vip_qos_policy_id",
    "vip_sg_ids",
    "l7policies",
    "insert_headers",
    "tls_enabled",
    "backup",
    "monitor_address",
    "domain_name",
)
LIMITS = {"additional_vips": 7, "allowed_cidrs": 256}


class FabricProviderDriver(provider_base.ProviderDriver):
    def loadbalancer_create(self, loadbalancer: Any) -> None:
        self._check(loadbalancer)
        network = clients.NeutronAuth.get_neutron_client().network.get_network(loadbalancer.vip_network_id)
        if network.provider_network_type not in OVERLAY_TYPES:
            _refuse("the VIP cannot be on a provider network; use a project's network and a floating IP")

    def member_batch_update(self, pool_id: str, members: list[Any]) -> None:
        for member in members:
            self._check(member)

    def get_supported_flavor_metadata(self) -> dict[str, str]:
        return {}

    def _check(self, *states: Any) -> None:
        """An update passes the old state first."""
        for reason in _problems(states[-1]):
            _refuse(reason)

    def _accept(self, *_: Any) -> None:
        """Octavia has marked the resource as pending, which is all that the agent needs."""

    listener_create = pool_create = member_create = health_monitor_create = _check
    loadbalancer_update = listener_update = pool_update = member_update = health_monitor_update = _check
    loadbalancer_delete = listener_delete = pool_delete = member_delete = health_monitor_delete = _accept
    loadbalancer_failover = _accept


def _refuse(reason: str) -> None:
    raise exceptions.UnsupportedOptionError(user_fault_string=reason, operator_fault_string=reason)


def _problems(resource: Any) -> Iterator[str]:
    """Includes those of the resource's parts."""
    allowed = ALLOWED | {name: (cfg.CONF.haproxy_amphora[name],) for name in TIMEOUTS}
    for name, value in vars(resource).items():
        if value is None or isinstance(value, data_models.UnsetType):
            continue
        if name in allowed and value not in allowed[name]:
            yield f"{name} must be {_describe(allowed[name])}"
        elif name in UNSUPPORTED and value:
            yield f"{name} cannot be set"
        elif name in LIMITS and len(value) > LIMITS[name]:
            yield f"the limit is {LIMITS[name]} {name}"
        elif name == "url_path" and not (value.isascii() and value.isprintable() and len(value) <= PATH_MAX):
            yield f"url_path must have at most {PATH_MAX} ASCII characters"
        elif name == "session_persistence" and value:
            yield from _persistence(value)
        for part in value if isinstance(value, list) else [value]:
            if isinstance(part, data_models.BaseDataModel):
                yield from _problems(part)


def _persistence(settings: dict[str, Any]) -> Iterator[str]:
    if settings.get("type") not in (None, "SOURCE_IP") or settings.get("persistence_granularity"):
        yield "session_persistence must have the type SOURCE_IP, without a granularity"
    if not 0 <= (settings.get("persistence_timeout") or 0) <= PERSISTENCE_SECONDS_MAX:
        yield f"persistence_timeout must be at most {PERSISTENCE_SECONDS_MAX}"


def _describe(values: Any) -> str:
    return f"from {values[0]} to {values[-1]}" if isinstance(values, range) else " or ".join(map(str, values))
