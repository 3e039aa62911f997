"""What happens within the transaction of a Neutron request: refuse what Fabric cannot do, and mark the project."""

from collections.abc import Collection
from typing import Any

from neutron_lib import exceptions
from neutron_lib.db import api as db_api

from . import config, database, limits, routed, tables
from .database import Session

# Each query finds the projects whose domains a change of the resource `id` affects.
NETWORK = "SELECT project_id FROM networks WHERE id = :id"
PORT = "SELECT n.project_id FROM ports p JOIN networks n ON n.id = p.network_id WHERE p.id = :id"
QOS_POLICY = """SELECT n.project_id FROM qos_port_policy_bindings b JOIN ports p ON p.id = b.port_id
    JOIN networks n ON n.id = p.network_id WHERE b.policy_id = :id UNION SELECT n.project_id
    FROM qos_network_policy_bindings b JOIN networks n ON n.id = b.network_id WHERE b.policy_id = :id"""
ROUTER = "SELECT project_id FROM routers WHERE id = :id"
FLOATING_PORT = """SELECT r.project_id FROM floatingips f JOIN routers r ON r.id = f.router_id
    WHERE f.floating_port_id = :id"""
EXTERNAL_NETWORK = "SELECT r.project_id FROM routers r JOIN ports p ON p.id = r.gw_port_id WHERE p.network_id = :id"
_USERS = """SELECT DISTINCT n.project_id FROM securitygroupportbindings b
    JOIN ports p ON p.id = b.port_id JOIN networks n ON n.id = p.network_id"""
SECURITY_GROUP = f"{_USERS} WHERE b.security_group_id = :id"
ADDRESS_GROUP = f"""{_USERS} JOIN securitygrouprules r ON r.security_group_id = b.security_group_id
    WHERE r.remote_address_group_id = :id"""


class UnsupportedByFabric(exceptions.BadRequest):
    message = "Not supported by Fabric: %(reason)s."


def affected(session: Session, query: str, resource_id: str | None) -> list[str]:
    return [project_id for (project_id,) in database.rows(session, query, id=resource_id)]


def mark(context: Any, query: str, resource_id: str | None, port_id: str | None = None) -> None:
    """Joins the request's transaction if it is still open. With `port_id`, only that workload port has changed."""
    with db_api.CONTEXT_WRITER.using(context) as session:
        tables.mark(session, affected(session, query, resource_id), port_id)


def check(context: Any, query: str, resource_id: str, changed: set[str], port_ids: Collection[str] | None = ()) -> None:
    """Refuses the request if a changed resource has a problem. Of the workload ports, it reads only `port_ids`."""
    with db_api.CONTEXT_WRITER.using(context) as session:
        session.flush()
        for project_id in affected(session, query, resource_id):
            check_project(session, project_id, changed, port_ids)


def check_project(session: Session, project_id: str, changed: set[str], port_ids: Collection[str] | None = ()) -> None:
    project = database.read_project(session, project_id, port_ids)
    elsewhere = routed.ipv4_elsewhere(session, project_id) if changed & project.routers.keys() else []
    has_sets = config.has_address_sets if changed & project.rules.keys() else lambda: True
    for problem in limits.problems(project, config.settings(), elsewhere, has_sets):
        if problem.ids & changed:
            raise UnsupportedByFabric(reason=problem.reason)
