"""Routers on an external network that the gateway nodes announce by BGP."""

from case import Case
from cloud import admin
from guest import Machine

import lab
import neutron_lab

REMOTE = "198.51.100.2"


class Bgp(Case):
    def test_snat_and_floating_ip(self):
        if not (lab.STATE / "routing").exists():
            lab.lab_sh("bgp", "up")
        self.addCleanup(configure, "")
        configure("[ml2_type_flat]\nflat_networks = public,routed\n[fabric]\nbgp_networks = routed\n")
        self.addCleanup(self.tenant.purge)
        provider = {"provider:network_type": "flat", "provider:physical_network": "routed", "router:external": True}
        external = admin().create("network", project_id=self.tenant.project_id, **provider)
        self.subnet(external, "198.18.0.0/24", enable_dhcp=False)
        lan = self.network("10.0.0.0/24")
        gateway = dict(external_gateway_info=dict(network_id=external["id"]))
        router = self.tenant.update("router", self.router(lan), **gateway)
        guest, remote = self.boot(lan, "fab3", security_groups=self.open_groups()), Machine("remote")
        snat = router["external_gateway_info"]["external_fixed_ips"][0]["ip_address"]
        self.assert_reaches(guest, remote, REMOTE, seen_as=snat)

        floating = self.tenant.create("floatingip", floating_network_id=external["id"], port_id=guest.port["id"])
        self.await_status(floating, "ACTIVE", "floatingip")
        self.assert_reaches(remote, guest, floating["floating_ip_address"], seen_as=REMOTE)


def configure(options):
    (neutron_lab.CLOUD / "extra.conf").write_text(options)
    neutron_lab.restart_neutron()
