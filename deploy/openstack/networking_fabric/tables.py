"""The driver's own tables: the projects that have changed, and the lease that elects one worker.

Both can be lost without harm, so they are created on demand and need no migrations.
"""

import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

import sqlalchemy as sa
from neutron_lib import context as neutron_context
from neutron_lib.db import api as db_api
from oslo_db import exception as db_exception

from .database import Session

LEASE_SECONDS = 10
CHANGES_PER_READ = 5000

METADATA = sa.MetaData()
# A row per change, because transactions that updated one row per project would wait for each other.
CHANGES = sa.Table(
    "fabric_changes",
    METADATA,
    sa.Column("id", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True),
    sa.Column("project_id", sa.String(255), nullable=False),
)
LEASE = sa.Table(
    "fabric_lease",
    METADATA,
    sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
    # Each renewal writes a new one.
    sa.Column("token", sa.String(32), nullable=False),
)


@contextmanager
def reading() -> Iterator[Session]:
    with db_api.CONTEXT_READER.using(neutron_context.get_admin_context()) as session:
        yield session


@contextmanager
def writing() -> Iterator[Session]:
    """Commits each statement at once, so that a worker that freezes or is cut off holds no lock."""
    with db_api.CONTEXT_WRITER.get_engine().connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        yield connection
        connection.commit()


def create() -> None:
    engine = db_api.CONTEXT_WRITER.get_engine()
    for table in (CHANGES, LEASE):
        # Another process may create it between the check and the statement.
        with suppress(sa.exc.OperationalError, db_exception.DBError):
            table.create(engine, checkfirst=True)
        table.create(engine, checkfirst=True)


def mark(session: Session, project_ids: Iterable[str]) -> None:
    if changes := [{"project_id": project_id} for project_id in set(project_ids)]:
        session.execute(CHANGES.insert(), changes)


def take_changes() -> set[str]:
    with reading() as session:
        changes = session.execute(CHANGES.select().limit(CHANGES_PER_READ)).all()
    if changes:
        with writing() as session:
            # Transactions do not commit in the order of their IDs, so a range would delete changes that were not read.
            session.execute(CHANGES.delete().where(CHANGES.c.id.in_([change.id for change in changes])))
    return {change.project_id for change in changes}


class Lease:
    """Taken over when its token has not changed for LEASE_SECONDS, so the servers' clocks need not agree."""

    def __init__(self) -> None:
        self._own: str | None = None
        self._seen: str | None = None
        self._seen_at = 0.0
        self._held_until = 0.0

    def is_held(self) -> bool:
        return time.monotonic() < self._held_until

    def renew(self) -> None:
        """Renews or takes the lease, if that is possible."""
        with reading() as session:
            token = session.scalar(sa.select(LEASE.c.token))
        now = time.monotonic()
        if token != self._own:
            self._held_until = 0
        if token != self._seen:
            self._seen, self._seen_at = token, now
        if token is None:
            with suppress(db_exception.DBDuplicateEntry), writing() as session:
                session.execute(LEASE.insert().values(id=1, token=""))
        if not token or token == self._own or now >= self._seen_at + LEASE_SECONDS:
            new = uuid.uuid4().hex
            self._own, self._held_until = (new, now + LEASE_SECONDS) if self._swap(token or "", new) else (None, 0)

    def release(self) -> None:
        self._held_until = 0
        if self._own:
            self._swap(self._own, "")

    @staticmethod
    def _swap(old: str, new: str) -> bool:
        with writing() as session:
            return bool(session.execute(LEASE.update().where(LEASE.c.token == old).values(token=new)).rowcount)
