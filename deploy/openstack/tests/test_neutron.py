"""The modules that import Neutron, with stand-ins for it and with the few tables that they read here."""

import importlib
import re
import sqlite3
import sys
import unittest
from types import SimpleNamespace
from typing import Any
from unittest import mock

STUBS: dict[str, Any] = {
    name: mock.MagicMock()
    for name in (
        "neutron",
        "neutron.db",
        "neutron.objects",
        "networking_fabric.services",
        "neutron.plugins.ml2",
        "neutron_lib",
        "neutron_lib.api.definitions",
        "neutron_lib.callbacks",
        "neutron_lib.db",
        "neutron_lib.plugins",
        "neutron_lib.plugins.ml2",
        "oslo_config",
        "oslo_db",
        "sqlalchemy",
    )
}
STUBS["neutron_lib.plugins.ml2"].api.MechanismDriver = object
STUBS["neutron_lib"].constants.configure_mock(
    DEVICE_OWNER_ROUTER_GW="network:router_gateway", DEVICE_OWNER_FLOATINGIP="network:floatingip"
)
sys.modules.update(STUBS)
database = importlib.import_module("networking_fabric.database")
mechanism = importlib.import_module("networking_fabric.mechanism")

TABLES = """
CREATE TABLE routers (id, project_id, gw_port_id, admin_state_up, enable_snat);
CREATE TABLE router_extra_attributes (router_id, availability_zone_hints);
CREATE TABLE routerroutes (router_id, destination, nexthop);
CREATE TABLE ports (id, project_id, standard_attr_id, network_id, device_id, device_owner, status, admin_state_up);
CREATE TABLE networks (id, admin_state_up);
CREATE TABLE networksegments (network_id, network_type, physical_network, segmentation_id);
CREATE TABLE ipallocations (port_id, subnet_id, ip_address);
CREATE TABLE subnets (id, gateway_ip, cidr);
CREATE TABLE securitygroups (id, stateful);
CREATE TABLE securitygrouprules (security_group_id, standard_attr_id, remote_address_group_id);
CREATE TABLE address_associations (address_group_id, address);
"""


def rows(session: sqlite3.Connection, query: str, **values: Any) -> list[Any]:
    query = re.sub(r"IN :(\w+)", lambda match: f"IN ({', '.join(map(repr, values[match[1]]))})", query)
    cursor = session.execute(query, values)
    found = [dict(zip([column[0] for column in cursor.description], row, strict=True)) for row in cursor]
    return [SimpleNamespace(**row, _mapping=row) for row in found]


@mock.patch.object(database, "rows", rows)
class Database(unittest.TestCase):
    def setUp(self) -> None:
        self.session = sqlite3.connect(":memory:")
        self.addCleanup(self.session.close)
        self.session.executescript(TABLES)

    def test_a_users_port_is_not_the_gateway_of_the_router_that_it_names(self) -> None:
        self.session.executescript("""
            INSERT INTO routers VALUES ('core', 'red', NULL, 1, 1);
            INSERT INTO networks VALUES ('lan', 1), ('public', 1);
            INSERT INTO ports VALUES ('other', 'blue', 1, 'lan', 'core', 'network:router_gateway', 'DOWN', 1);
        """)
        self.assertIsNone(database._routers(self.session, "red")["core"].gateway)
        self.session.execute(
            "INSERT INTO ports VALUES ('own', '', 2, 'public', 'core', 'network:router_gateway', 'DOWN', 1)"
        )
        self.assertEqual(database._routers(self.session, "red")["core"].gateway.id, "own")

    def test_stateless_group_has_no_rules(self) -> None:
        self.session.executescript("""
            INSERT INTO securitygroups VALUES ('stateful', 1), ('stateless', 0);
            INSERT INTO securitygrouprules VALUES ('stateful', 1, NULL), ('stateless', 2, NULL);
        """)
        with mock.patch.object(database, "rule_of"):
            self.assertEqual(list(database._rules(self.session, ["stateful", "stateless"])), ["stateful"])


class Mechanism(unittest.TestCase):
    def test_new_device_owner_marks_the_project_that_had_the_port(self) -> None:
        port = {"id": "web", "network_id": "lan", "device_id": "", "device_owner": "compute:nova"}
        context = mock.Mock(original=port, current=port | {"device_owner": "network:floatingip"})
        with (
            mock.patch.multiple(mechanism, _check_port=mock.DEFAULT, _block_port=mock.DEFAULT),
            mock.patch.object(mechanism.hooks, "mark") as mark,
        ):
            mechanism.FabricMechanismDriver().update_port_precommit(context)
        mark.assert_any_call(context.plugin_context, mechanism.hooks.NETWORK, "lan", None)
