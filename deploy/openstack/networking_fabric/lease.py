"""A lease in a service's database, which elects one process to write to Fabric."""

import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import sqlalchemy as sa
from oslo_db import exception as db_exception

LEASE_SECONDS = 10

LEASE = sa.Table(
    "fabric_lease",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
    # Each renewal writes a new one.
    sa.Column("token", sa.String(32), nullable=False),
)


def create_table(engine: Any, table: Any) -> None:
    # Another process may create it between the check and the statement.
    with suppress(sa.exc.OperationalError, db_exception.DBError):
        table.create(engine, checkfirst=True)
    table.create(engine, checkfirst=True)


@contextmanager
def autocommit(engine: Any) -> Iterator[Any]:
    """Commits each statement at once, so that a process that freezes or is cut off holds no lock."""
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        yield connection
        connection.commit()


class Lease:
    """Taken over when its token has not changed for LEASE_SECONDS, so the servers' clocks need not agree."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine
        self._own: str | None = None
        self._seen: str | None = None
        self._seen_at = 0.0
        self._held_until = 0.0

    def is_held(self) -> bool:
        return time.monotonic() < self._held_until

    def renew(self) -> None:
        """Renews or takes the lease, if that is possible."""
        with autocommit(self._engine) as session:
            token = session.scalar(sa.select(LEASE.c.token))
        now = time.monotonic()
        if token != self._own:
            self._held_until = 0
        if token != self._seen:
            self._seen, self._seen_at = token, now
        if token is None:
            with suppress(db_exception.DBDuplicateEntry), autocommit(self._engine) as session:
                session.execute(LEASE.insert().values(id=1, token=""))
        if not token or token == self._own or now >= self._seen_at + LEASE_SECONDS:
            new = uuid.uuid4().hex
            self._own, self._held_until = (new, now + LEASE_SECONDS) if self._swap(token or "", new) else (None, 0)

    def release(self) -> None:
        self._held_until = 0
        if self._own:
            self._swap(self._own, "")

    def _swap(self, old: str, new: str) -> bool:
        with autocommit(self._engine) as session:
            return bool(session.execute(LEASE.update().where(LEASE.c.token == old).values(token=new)).rowcount)
