"""A load balancer of Octavia, as plain data. The fields have the names of its database columns."""

from collections.abc import Iterator
from dataclasses import dataclass, field

PROVIDER = "fabric"


@dataclass(kw_only=True)
class Resource:
    id: str
    enabled: bool = True
    provisioning_status: str = "ACTIVE"
    operating_status: str = "OFFLINE"

    @property
    def is_deleted(self) -> bool:
        return self.provisioning_status == "PENDING_DELETE"

    @property
    def is_wanted(self) -> bool:
        return bool(self.enabled) and not self.is_deleted


@dataclass(kw_only=True)
class Member(Resource):
    ip_address: str
    protocol_port: int
    weight: int = 1
    monitor_port: int | None = None


@dataclass(kw_only=True)
class Monitor(Resource):
    type: str
    delay: int
    timeout: int
    rise_threshold: int
    fall_threshold: int
    url_path: str | None = None


@dataclass(kw_only=True)
class Pool(Resource):
    lb_algorithm: str = "SOURCE_IP_PORT"
    persistence_type: str | None = None
    persistence_timeout: int | None = None
    members: list[Member] = field(default_factory=list)
    monitor: Monitor | None = None


@dataclass(kw_only=True)
class Listener(Resource):
    protocol: str
    protocol_port: int
    default_pool_id: str | None = None
    allowed_cidrs: list[str] = field(default_factory=list)


@dataclass(kw_only=True)
class LoadBalancer(Resource):
    network_id: str
    addresses: list[str] = field(default_factory=list)
    listeners: list[Listener] = field(default_factory=list)
    pools: dict[str, Pool] = field(default_factory=dict)

    @property
    def is_pending(self) -> bool:
        """Octavia then refuses further changes to it and to its parts."""
        return self.provisioning_status.startswith("PENDING")

    def served(self) -> Iterator[tuple[Listener, Pool | None]]:
        """The listeners that accept connections, each with its pool if that is in use."""
        for listener in self.listeners:
            if self.is_wanted and listener.is_wanted:
                pool = self.pools.get(listener.default_pool_id or "")
                yield listener, pool if pool and pool.is_wanted else None
