"""Every writable attribute of every advertised extension changes Fabric's objects, is refused, or needs no backend."""

from case import Case
from cloud import Refused, admin
from neutron_lib.api import definitions

import neutron_lab
from neutron_lab import eventually

ROUTE = {"destination": "10.7.0.0/16", "nexthop": "10.0.0.7"}
# Updates that must change the domain, in this order.
EFFECTIVE = {
    "routers": {"routes": [ROUTE], "external_gateway_info": {}, "admin_state_up": False},
    "subnets": {"dns_nameservers": ["10.0.0.53"], "host_routes": [ROUTE], "enable_dhcp": False},
    "networks": {"mtu": 1400, "dns_domain": "shop.test."},
    "ports": {
        "dns_name": "db",
        "dns_domain": "own.test.",
        "extra_dhcp_opts": [{"opt_name": "mtu", "opt_value": "1300"}],
        "fixed_ips": [{"ip_address": "10.0.0.12"}],
        "device_id": "other",
        "allowed_address_pairs": [],
        "port_security_enabled": False,
        "binding:host_id": "fab2",
        "binding:profile": {"migrating_to": "fab3"},
        "admin_state_up": False,
    },
}
# The other tests check these with packets, or as refusals.
TESTED_ELSEWHERE = {
    "address_groups": "addresses",
    "agents": "admin_state_up",
    "bandwidth_limit_rules": "direction max_burst_kbps max_kbps",
    "bindings": "host",
    "dscp_marking_rules": "dscp_mark",
    "floatingips": "fixed_ip_address floating_network_id port_id",
    "networks": """admin_state_up port_security_enabled provider:network_type provider:physical_network
        provider:segmentation_id qos_policy_id router:external shared""",
    "packet_rate_limit_rules": "direction max_burst_kpps max_kpps",
    "port_forwardings": """external_port external_port_range internal_ip_address internal_port internal_port_id
        internal_port_range protocol""",
    "ports": "binding:vnic_type device_owner mac_address network_id qos_policy_id",
    "routers": "availability_zone_hints",
    "security_group_rules": "remote_address_group_id",
    "security_groups": "stateful",
    "subnets": "cidr gateway_ip ip_version ipv6_address_mode ipv6_ra_mode network_id",
    "trunks": "port_id sub_ports",
}
REFUSED = {
    "minimum_bandwidth_rules": "direction min_kbps",
    "minimum_packet_rate_rules": "direction min_kpps",
    "networks": "qinq segments vlan_transparent",
}
# Neutron, Nova or Designate implements these alone.
NO_BACKEND = {
    "address_scopes": "ip_version shared",
    "bindings": "profile vnic_type",
    "flavors": "enabled service_profiles service_type",
    "floatingips": "dns_domain dns_name floating_ip_address subnet_id",
    "networks": "availability_zone_hints is_default",
    "policies": "is_default shared",
    "ports": "device_profile numa_affinity_policy",
    "rule_types": "all_rules all_supported",
    "service_profiles": "id",
    "subnetpools": "address_scope_id",
    "subnets": "allocation_pools prefixlen service_types subnetpool_id use_default_subnetpool",
    "trunks": "admin_state_up",
}
LABELS = {"name", "description", "project_id", "tenant_id"}


def writable_attributes():
    """Of the extensions that neutron-lib defines. test_security.py covers the security groups' own."""
    aliases = {"network", "port", "subnet", *(extension["alias"] for extension in admin().list("extension"))}
    for extension in definitions._ALL_API_DEFINITIONS:
        if extension.ALIAS in aliases:
            collections = (extension.RESOURCE_ATTRIBUTE_MAP or {}) | (extension.SUB_RESOURCE_ATTRIBUTE_MAP or {})
            for collection, attributes in collections.items():
                for name, rules in attributes.get("parameters", attributes).items():
                    if name not in LABELS and (rules.get("allow_post") or rules.get("allow_put")):
                        yield collection.removeprefix("alias_"), name


class Attributes(Case):
    def test_each_attribute_is_accounted_for(self):
        known = {(collection, name) for collection, names in EFFECTIVE.items() for name in names}
        for table in (TESTED_ELSEWHERE, REFUSED, NO_BACKEND):
            known |= {(collection, name) for collection, names in table.items() for name in names.split()}
        self.assertEqual(set(writable_attributes()), known)

    def test_updates_reach_fabric(self):
        def specs():
            return {key: stored["spec"] for key, stored in neutron_lab.stored(self.tenant.domain).items()}

        network = self.network("10.0.0.0/24")
        router = self.router(network, gateway=True)
        addresses = dict(fixed_ips=[{"ip_address": "10.0.0.11"}], allowed_address_pairs=[{"ip_address": "10.0.0.99"}])
        port = self.boot(network, "fab1", dns_name="web", security_groups=[], **addresses).port
        for kind, resource in dict(router=router, subnet=network["subnets"][0], network=network, port=port).items():
            for name, value in EFFECTIVE[f"{kind}s"].items():
                with self.subTest(kind, attribute=name):
                    before = specs()
                    admin().update(kind, resource, **{name: value})
                    eventually(lambda before=before: specs() != before)

    def test_refusals(self):
        offered = admin().request("GET", "/qos/rule-types")["rule_types"]
        self.assertEqual({rule["type"] for rule in offered}, {"bandwidth_limit", "dscp_marking"})
        with self.assertRaisesRegex(Refused, "only one segment"):
            admin().create("network", segments=[{"provider:network_type": "vxlan"}] * 2)

    def test_tags_may_be_declined_but_not_requested(self):
        for attribute in "vlan_transparent", "qinq":
            with self.subTest(attribute):
                admin().delete("network", admin().create("network", **{attribute: False}))
                with self.assertRaisesRegex(Refused, "Backend does not support"):
                    admin().create("network", **{attribute: True})
