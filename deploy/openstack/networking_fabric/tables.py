"""The driver's own tables: the projects and ports that have changed, and the lease.

They can be lost without harm, so they are created on demand and need no migrations.
"""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

import sqlalchemy as sa
from neutron_lib import context as neutron_context
from neutron_lib.db import api as db_api

from . import lease
from .database import Session

CHANGES_PER_READ = 5000


def _log(name: str, *columns: str) -> Any:
    """A row per change, because transactions that updated one row per project would wait for each other."""
    key = sa.Column("id", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True)
    return sa.Table(
        name, sa.MetaData(), key, *(sa.Column(column, sa.String(255), nullable=False) for column in columns)
    )


CHANGES = _log("fabric_changes", "project_id")
PORT_CHANGES = _log("fabric_port_changes", "project_id", "port_id")


class Change(NamedTuple):
    project_id: str
    # None if anything may have changed.
    port_id: str | None = None


def engine() -> Any:
    return db_api.CONTEXT_WRITER.get_engine()


@contextmanager
def reading() -> Iterator[Session]:
    with db_api.CONTEXT_READER.using(neutron_context.get_admin_context()) as session:
        yield session


def writing() -> AbstractContextManager[Session]:
    return lease.autocommit(engine())


def create() -> None:
    for table in (CHANGES, PORT_CHANGES, lease.LEASE):
        lease.create_table(engine(), table)


def mark(session: Session, project_ids: Iterable[str], port_id: str | None = None) -> None:
    table, port = (PORT_CHANGES, {"port_id": port_id}) if port_id else (CHANGES, {})
    if changes := [{"project_id": project_id, **port} for project_id in set(project_ids)]:
        session.execute(table.insert(), changes)


def take_changes() -> list[Change]:
    """Those of whole projects come first, because a port's may depend on them."""
    with reading() as session:
        found = {
            table: session.execute(table.select().limit(CHANGES_PER_READ)).all() for table in (CHANGES, PORT_CHANGES)
        }
    for table, rows in found.items():
        if rows:
            with writing() as session:
                # Transactions do not commit in the order of their IDs, so a range would delete rows that were not read.
                session.execute(table.delete().where(table.c.id.in_([row.id for row in rows])))
    return [Change(*row[1:]) for rows in found.values() for row in rows]
