"""`networking-fabric check` and `migrate`, on resources that ML2/OVN has created and bound."""

from case import Case
from cloud import admin

import lab
import neutron_lab
from neutron_lab import CLOUD


def command(name, status=0):
    files = [f"--config-file={CLOUD / file}" for file in ("neutron.conf", "ml2_conf.ini", "extra.conf")]
    program = ["env", f"PYTHONPATH={CLOUD}/driver", CLOUD / "driver/bin/networking-fabric"]
    return lab.run(None, *program, name, *files, status=status)


def switch_to_fabric():
    if (CLOUD / "extra.conf").read_text():
        (CLOUD / "extra.conf").write_text("")
        neutron_lab.restart_neutron()


class Takeover(Case):
    def test_instances_keep_their_addresses(self):
        self.addCleanup(switch_to_fabric)
        lab.lab_sh("openstack", "ovn")
        site = self.machine("site", "172.16.30.1/24", vlan=30)
        provider = {
            "provider:network_type": "vlan",
            "provider:physical_network": "public",
            "provider:segmentation_id": 30,
        }
        external = admin().create("network", project_id=self.tenant.project_id, **provider, **{"router:external": True})
        self.subnet(external, "172.16.30.0/24")
        front, back, groups = self.network("10.0.0.0/24"), self.network("10.0.1.0/24"), self.open_groups()
        self.tenant.update("router", self.router(front), external_gateway_info={"network_id": external["id"]})
        places = {"fab1": front, "fab2": front, "fab3": external}
        ports = [self.bind(self.port(network, security_groups=groups), host) for host, network in places.items()]
        self.assertEqual({port["binding:vif_type"] for port in ports}, {"ovs"})
        floating = self.tenant.create("floatingip", floating_network_id=external["id"], port_id=ports[0]["id"])
        tags = [{"port_id": self.port(back)["id"], "segmentation_type": "vlan", "segmentation_id": 20}]
        trunk = self.tenant.create("trunk", port_id=ports[1]["id"], sub_ports=tags)

        self.check_lists_problems(front)
        self.assertIn("run the playbook", command("migrate", status=1))
        switch_to_fabric()
        self.interrupt_migration(ports[1])
        self.assertIn("Took over 3 ports", command("migrate"))
        self.assertIn("Took over 0 ports", command("migrate"))

        one, other, direct = guests = [self.guest(port) for port in ports]
        for guest, host in zip(guests, places, strict=True):
            self.assertEqual(admin().get("port", guest.port)["binding:vif_type"], "tap")
            guest.plug(host)
            guest.run_on(host)
            self.await_status(guest.port, "ACTIVE")
            self.assertEqual(guest.dhcp_offer()["address"], guest.v4)
        self.await_status(trunk, "ACTIVE", "trunk")
        self.assert_reaches(one, other, other.v4)
        self.assert_reaches(direct, site, "172.16.30.1")
        self.assert_reaches(site, one, floating["floating_ip_address"], seen_as="172.16.30.1")

    def check_lists_problems(self, network):
        group = self.tenant.create("security_group", name="stateless", stateful=False)
        port = self.port(network, extra_dhcp_opts=[{"opt_name": "colour", "opt_value": "red"}])
        output = command("check", status=1)
        self.assertRegex(output, f"{group['id']}: .*stateful\n{port['id']}: .*colour")
        self.tenant.delete("security_group", group)
        self.tenant.delete("port", port)
        self.assertIn("Fabric supports", command("check"))

    def interrupt_migration(self, port):
        table = "ALTER TABLE ml2_port_bindings"
        neutron_lab.sql(f"{table} ADD CONSTRAINT halfway CHECK (vif_type != 'tap' OR port_id != '{port['id']}')")
        try:
            self.assertIn("halfway", command("migrate", status=1))
        finally:
            neutron_lab.sql(f"{table} DROP CONSTRAINT halfway")
