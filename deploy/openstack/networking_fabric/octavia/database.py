"""Reads the provider's load balancers from Octavia's database, whose driver interface cannot list them."""

from dataclasses import fields
from typing import Any, TypeVar

import sqlalchemy

from .model import PROVIDER, Listener, LoadBalancer, Member, Monitor, Pool, Resource

AnyResource = TypeVar("AnyResource", bound=Resource)


def read(connection: Any, only_pending: bool) -> list[LoadBalancer]:
    """`connection` must be in a transaction, so that all queries see one state."""
    status = "LIKE 'PENDING%'" if only_pending else "NOT IN ('DELETED', 'ERROR')"

    def rows(columns: str, table: str, joins: str = "", order: str = "b.id") -> list[Any]:
        query = f"""SELECT {columns} FROM load_balancer b JOIN {table} x ON x.load_balancer_id = b.id {joins}
            WHERE b.provider = '{PROVIDER}' AND b.provisioning_status {status} ORDER BY {order}"""
        return list(connection.execute(sqlalchemy.text(query)))

    if not (found := rows("b.*, x.network_id, x.ip_address", "vip")):
        return []
    balancers = {row.id: _convert(LoadBalancer, row) for row in found}
    for row in found + rows("b.id, x.ip_address", "additional_vip", order="x.ip_address"):
        balancers[row.id].addresses.append(row.ip_address)
    listeners: dict[str, Listener] = {}
    for row in rows("x.*", "listener"):
        listeners[row.id] = _convert(Listener, row)
        balancers[row.load_balancer_id].listeners.append(listeners[row.id])
    for row in rows("c.*", "listener", "JOIN listener_cidr c ON c.listener_id = x.id", "c.cidr"):
        listeners[row.listener_id].allowed_cidrs.append(row.cidr)
    pools: dict[str, Pool] = {}
    columns = "x.*, s.type AS persistence_type, s.persistence_timeout"
    for row in rows(columns, "pool", "LEFT JOIN session_persistence s ON s.pool_id = x.id"):
        pools[row.id] = balancers[row.load_balancer_id].pools[row.id] = _convert(Pool, row)
    for row in rows("m.*", "pool", "JOIN member m ON m.pool_id = x.id", "m.created_at, m.id"):
        pools[row.pool_id].members.append(_convert(Member, row))
    for row in rows("m.*", "pool", "JOIN health_monitor m ON m.pool_id = x.id"):
        pools[row.pool_id].monitor = _convert(Monitor, row)
    return list(balancers.values())


def _convert(kind: type[AnyResource], row: Any) -> AnyResource:
    return kind(**{field.name: getattr(row, field.name) for field in fields(kind) if hasattr(row, field.name)})
