"""Renders a project as the objects of a Fabric domain. Start here."""

from . import chains, endpoints, networks, policies, routers
from .model import Project, Settings
from .names import Objects


def render(project: Project, settings: Settings, has_sets: bool = True) -> Objects:
    """Every object but the Domain."""
    ports = endpoints.ports_of(project, settings)
    return (
        endpoints.render(ports, project, settings)
        | policies.render(project.rules, ports, project.provider_ids(), has_sets)
        | chains.render(project.qos_policies, ports)
        | routers.render(project, settings)
        # Fabric blames the last changed object if a subnet clashes with a gateway, so the networks come last.
        | networks.render(project, settings)
    )
