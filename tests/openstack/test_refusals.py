"""Each hook refuses with a reason that reaches the user. The package's own tests cover each limit."""

from contextlib import contextmanager

from case import Case
from cloud import Refused, admin, public_network

import lab
import neutron_lab


class Refusals(Case):
    @contextmanager
    def refused(self, reason, status=400):
        with self.assertRaisesRegex(Refused, f"Not supported by Fabric: .*{reason}") as caught:
            yield
        self.assertEqual(caught.exception.status, status)

    def test_networks_and_subnets(self):
        network = self.network("10.0.0.0/24")
        with self.refused("MTU"):
            self.network(mtu=1000)
        with self.refused("MTU"):
            self.tenant.update("network", network, mtu=1000)
        with self.refused("prefix length"):
            self.subnet(network, "fd00::/124")
        with self.refused("next hop"):
            route = {"destination": "10.7.0.0/16", "nexthop": "10.8.0.1"}
            self.tenant.update("subnet", network["subnets"][0], host_routes=[route])
        for number in range(1, 8):
            self.subnet(network, f"10.0.{number}.0/24")
        with self.refused("8 subnets"):
            self.subnet(network, "10.0.8.0/24")
        self.assertEqual(len(self.tenant.list("subnet", network_id=network["id"])), 8)

    def test_address_group_that_outgrows_the_sets_and_the_rules(self):
        addresses = self.tenant.create("address_group")
        group = self.group(*({"port": port, "remote_address_group_id": addresses["id"]} for port in (1, 3, 5)))
        # Neutron's API would take minutes for these.
        own = f"address_associations WHERE address_group_id = '{addresses['id']}'"
        self.addCleanup(neutron_lab.sql, f"DELETE FROM {own}")
        rows = ",".join(f"('{addresses['id']}', '10.{n // 256}.{n % 256}.1/32')" for n in range(50_000))
        neutron_lab.sql(f"INSERT INTO address_associations (address_group_id, address) VALUES {rows}")
        self.boot(self.network("10.0.0.0/24"), "fab1", security_groups=[group["id"]])
        self.assertEqual([kind for kind, _ in neutron_lab.stored(self.tenant.domain)].count("AddressSet"), 5)
        self.rule(group, 7, remote_address_group_id=addresses["id"])
        with self.refused("security group rules"):
            self.tenant.act("address_group", addresses, "add_addresses", addresses=["10.255.0.1/32"])
        self.assertEqual(int(neutron_lab.sql(f"SELECT COUNT(*) FROM {own}")), 50_000)

    def test_ports(self):
        network = self.network("10.0.0.0/24")
        with self.refused("VNIC type"):
            self.port(network, **{"binding:vnic_type": "direct"})
        with self.refused("option 'mtu' is invalid"):
            self.port(network, extra_dhcp_opts=[{"opt_name": "mtu", "opt_value": "large"}])

        virtual, bound = self.port(network), self.bind(self.port(network), "fab1")
        holder = self.port(network, allowed_address_pairs=[{"ip_address": virtual["fixed_ips"][0]["ip_address"]}])
        with self.refused("bound port"):
            self.bind(virtual, "fab1")
        with self.refused("bound port"):
            pairs = [{"ip_address": bound["fixed_ips"][0]["ip_address"] + "/32"}]
            self.tenant.update("port", holder, allowed_address_pairs=pairs)
        self.tenant.update("port", holder, allowed_address_pairs=[{"ip_address": "10.0.0.1"}])
        with self.refused("router's address"):
            self.router(network)

    def test_security_groups(self):
        with self.refused("stateful", 409):
            self.tenant.create("security_group", name="stateless", stateful=False)
        group = self.group()
        with self.refused("stateful", 409):
            self.tenant.update("security_group", group, stateful=False)
        with self.refused("TCP, UDP and SCTP"):
            self.rule(group, 80, protocol="dccp")

    def test_routers(self):
        network = self.network("10.0.0.0/24")
        router, second = self.router(network, gateway=True), self.router()
        port = self.port(network)
        with self.refused("only one router"):
            self.tenant.act("router", second, "add_router_interface", port_id=port["id"])
        self.assertEqual(self.tenant.get("port", port)["device_id"], "")
        (interface,) = self.tenant.list("port", device_id=router["id"], network_id=network["id"])
        with self.assertRaisesRegex(Refused, "^400"):
            self.tenant.update("port", interface, fixed_ips=[{"ip_address": "10.0.0.254"}])
        with self.refused("connected or reserved"):
            self.tenant.update("router", router, routes=[{"destination": "10.0.0.0/24", "nexthop": "203.0.113.1"}])
        with self.refused("external address"):
            self.network("203.0.113.0/24")

        overlay = self.network("10.5.0.0/24")
        admin().update("network", overlay, **{"router:external": True})
        with self.refused("type flat"):
            self.tenant.update("router", second, external_gateway_info={"network_id": overlay["id"]})

        foreign = self.new_tenant().create("router")
        with self.refused("same project"):
            admin().act("router", foreign, "add_router_interface", subnet_id=overlay["subnets"][0]["id"])

    def test_untranslated_subnets_must_be_unique(self):
        info = {"network_id": public_network()["id"], "enable_snat": False}
        admin().update("router", self.router(self.network("10.0.0.0/24")), external_gateway_info=info)
        self.tenant = self.new_tenant()
        router = self.router(self.network("10.0.0.0/25"), gateway=True)
        with self.refused("without SNAT"):
            admin().update("router", router, external_gateway_info=info)

    def test_the_client_prints_the_reason(self):
        with self.assertRaisesRegex(AssertionError, "Not supported by Fabric: the MTU must be from 1280"):
            lab.run(None, "openstack", "network", "create", "--mtu", 1000, "small")
