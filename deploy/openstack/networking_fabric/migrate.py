"""Rewrites the port bindings of another driver. All other resources are the same for every driver."""

import json
from typing import Any

import sqlalchemy

from . import database
from .database import Session

FOREIGN = f"vnic_type = 'normal' AND vif_type NOT IN ('{database.VIF_TYPE}', 'unbound', 'binding_failed')"
BINDING = "port_id = :port_id AND host = :host"
LEVELS = f"DELETE FROM ml2_port_binding_levels WHERE {BINDING}"
REBIND = [
    f"UPDATE ml2_port_bindings SET vif_type = '{database.VIF_TYPE}', vif_details = :details WHERE {BINDING}",
    f"UPDATE ml2_port_binding_levels SET driver = 'fabric' WHERE {BINDING}",
]
UNBIND = [
    LEVELS,
    f"UPDATE ml2_port_bindings SET vif_type = 'unbound', vif_details = '', profile = '', host = '' WHERE {BINDING}",
]
DELETE = [LEVELS, f"DELETE FROM ml2_port_bindings WHERE {BINDING}"]
MARK = "INSERT INTO fabric_changes (project_id) VALUES (:project)"


def take_over(engine: Any) -> int:
    """Returns the number of instances' ports. Each project is one transaction, so it is safe to interrupt."""
    with engine.connect() as session:
        project_ids = database.project_ids(session)
    count = 0
    for project_id in project_ids:
        with engine.begin() as session:
            count += _take_over_project(session, project_id)
    return count


def _take_over_project(session: Session, project_id: str) -> int:
    query = f"""SELECT b.port_id, b.host, b.status, p.device_owner FROM ml2_port_bindings b
        JOIN ports p ON p.id = b.port_id {database.OWN_PORTS}
        AND {FOREIGN} FOR UPDATE"""
    bindings, count = database.rows(session, query, project=project_id), 0
    for row in bindings:
        is_instance = row.host and not row.device_owner.startswith(("network:", "trunk:"))
        # An inactive binding is the remainder of a live migration.
        statements = DELETE if row.status != "ACTIVE" else REBIND if is_instance else UNBIND
        count += statements is REBIND
        values = {"port_id": row.port_id, "host": row.host, "details": json.dumps(database.VIF_DETAILS)}
        for statement in statements:
            session.execute(sqlalchemy.text(statement), values)
    if bindings:
        session.execute(sqlalchemy.text(MARK), {"project": project_id})
    return count
