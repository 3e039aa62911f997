"""Provider networks, trunks, names, DHCP options, QoS and port forwarding."""

import socket
from contextlib import suppress

from case import Case
from cloud import Refused, admin
from guest import open_socket, outside

import lab
from neutron_lab import eventually

RESOLVER = "169.254.255.1"


def dig(guest, *query):
    guest.ip(f"route replace {RESOLVER} dev eth0")
    return guest.run("dig", "+short", f"@{RESOLVER}", *query).strip()


def burst(sender, receiver, count=40):
    """The DSCP of each datagram that arrives."""
    with (
        open_socket(sender.namespace, socket.AF_INET, socket.SOCK_DGRAM) as client,
        open_socket(receiver.namespace, socket.AF_INET, socket.SOCK_DGRAM) as server,
    ):
        server.setsockopt(socket.IPPROTO_IP, socket.IP_RECVTOS, 1)
        server.bind(("", 0))
        for _ in range(count):
            client.sendto(bytes(1000), (receiver.v4, server.getsockname()[1]))
        marks = []
        with suppress(TimeoutError):
            while len(marks) < count:
                marks.append(server.recvmsg(1000, 64)[1][0][2][0] >> 2)
    return marks


class Services(Case):
    def vlan_network(self, vlan, **fields):
        fields |= {"provider:network_type": "vlan", "provider:physical_network": "public"}
        network = admin().create(
            "network", project_id=self.tenant.project_id, **fields, **{"provider:segmentation_id": vlan}
        )
        self.subnet(network, f"172.16.{vlan}.0/24")
        return network, self.machine(f"site{vlan}", f"172.16.{vlan}.1/24", vlan=vlan)

    def test_instances_and_routers_share_an_external_vlan(self):
        provider, site = self.vlan_network(120, shared=True, **{"router:external": True})
        self.tenant = self.new_tenant()
        groups = [self.group({"port": 8080})["id"]]
        direct = [self.boot(provider, host, security_groups=groups) for host in ("fab1", "fab2", "fab3")]
        eventually(lambda: (direct[0].dhcp_offer() or {}).get(3), socket.inet_aton("172.16.120.1"))
        self.assert_reaches(site, direct[0], direct[0].v4, seen_as="172.16.120.1")
        self.assertIsNone(site.seen_by(direct[0], direct[0].v4, port=8081))

        network = self.network("10.0.0.0/24")
        router = self.tenant.create("router", external_gateway_info={"network_id": provider["id"]})
        self.connect(router, network["subnets"][0])
        private = self.boot(network, "fab3", security_groups=groups)
        floating = self.tenant.create("floatingip", floating_network_id=provider["id"], port_id=private.port["id"])
        address = floating["floating_ip_address"]
        self.assert_reaches(private, site, "172.16.120.1", seen_as=address)
        for guest in direct:
            self.assert_reaches(guest, private, address)
            self.assert_reaches(private, guest, guest.v4, seen_as=address)

    def test_trunk_carries_a_further_network(self):
        front, back = self.network("10.0.0.0/24"), self.network("10.0.1.0/24")
        guest, peer = self.boot(front, "fab1"), self.boot(back, "fab2")
        subport = self.port(back, mac_address=guest.port["mac_address"], fixed_ips=[{"ip_address": "10.0.1.1"}])
        tags = [{"port_id": subport["id"], "segmentation_type": "vlan", "segmentation_id": 20}]
        trunk = self.tenant.create("trunk", port_id=guest.port["id"], sub_ports=tags)
        self.await_status(trunk, "ACTIVE", "trunk")
        self.await_status(subport, "ACTIVE")
        self.assertEqual(self.tenant.get("port", subport)["device_owner"], "trunk:subport")
        lab.lab_sh("vlan", "tag", guest.namespace, "fab1", 20)
        guest.ip("address add 10.0.1.1/24 dev eth0")
        self.assert_reaches(guest, peer, peer.v4, source="10.0.1.1")
        self.tenant.act("trunk", trunk, "remove_subports", sub_ports=tags)
        self.await_status(subport, "DOWN")
        self.assert_blocked(guest, peer, peer.v4, source="10.0.1.1")
        self.tenant.act("trunk", trunk, "add_subports", sub_ports=tags)
        self.assert_reaches(guest, peer, peer.v4, source="10.0.1.1")
        guest.unplug("fab1")
        self.await_status(trunk, "DOWN", "trunk")

    def test_instances_have_their_names(self):
        network = self.network("10.0.0.0/24", dns_domain="shop.test.")
        web, db = self.boot(network, "fab1", dns_name="web"), self.boot(network, "fab2", dns_name="db")
        eventually(lambda: dig(web, "db.cloud.test"), db.v4)
        self.assertEqual([dig(web, "-x", db.v4), dig(web, "db.shop.test")], ["db.cloud.test.", db.v4])
        self.assertEqual([web.dhcp_offer()[code] for code in (12, 15)], [b"web", b"cloud.test"])
        renamed = self.tenant.update("port", db.port, dns_name="")
        eventually(lambda: dig(web, "-x", db.v4), renamed["dns_assignment"][0]["fqdn"])

    def test_names_resolve_on_a_subnet_with_its_own_name_server(self):
        network = self.network()
        network["subnets"] = [self.subnet(network, "10.0.0.0/24", dns_nameservers=["198.51.100.53"])]
        self.router(network)
        web, db = self.boot(network, "fab1"), self.boot(network, "fab2", dns_name="db")
        eventually(lambda: web.resolves("198.51.100.53", "db.cloud.test"), db.v4)

    def test_subnets_and_ports_have_their_own_dhcp_settings(self):
        network = self.network("10.0.0.0/24")
        self.subnet(network, "10.0.1.0/24", dns_nameservers=["10.0.1.53"])
        self.subnet(network, "fd00::/64", dns_nameservers=["fd00::53"])
        one, other = (self.boot(network, "fab1", fixed_ips=[{"ip_address": own}]) for own in ("10.0.0.5", "10.0.1.5"))
        for guest, server in ((one, RESOLVER), (other, "10.0.1.53")):
            eventually(lambda guest=guest: (guest.dhcp_offer() or {}).get(6), socket.inet_aton(server))
        self.assertEqual(dig(one, "-x", one.v4), "host-10-0-0-5.cloud.test.")
        for value, expected in (("boot.efi", b"boot.efi"), (None, None)):
            self.tenant.update("port", one.port, extra_dhcp_opts=[{"opt_name": "bootfile-name", "opt_value": value}])
            eventually(lambda: (one.dhcp_offer() or {67: "no offer"}).get(67), expected)
            self.assertNotIn(67, other.dhcp_offer())

    def test_qos_limits_and_marks_one_direction(self):
        network = self.network("10.0.0.0/24")
        guest, peer = self.boot(network, "fab1"), self.boot(network, "fab2")
        policy = admin().request("POST", "/qos/policies", {"policy": {"project_id": self.tenant.project_id}})["policy"]
        path = f"/qos/policies/{policy['id']}"
        self.addCleanup(admin().request, "DELETE", path)
        self.addCleanup(self.tenant.purge)

        def add_rule(kind, **fields):
            admin().request("POST", f"{path}/{kind}_rules", {f"{kind}_rule": fields})

        self.tenant.update("port", guest.port, qos_policy_id=policy["id"])
        add_rule("dscp_marking", dscp_mark=26)
        add_rule("bandwidth_limit", max_kbps=80, max_burst_kbps=80, direction="ingress")
        eventually(lambda: 0 < len(burst(peer, guest)) < 20)
        self.assertEqual([burst(guest, peer), set(burst(peer, guest))], [[26] * 40, {0}])
        with self.assertRaisesRegex(Refused, "not supported"):
            add_rule("packet_rate_limit", max_kpps=1)
        self.tenant.update("port", guest.port, qos_policy_id=None)
        eventually(lambda: burst(peer, guest), [0] * 40)
        self.tenant.update("network", network, qos_policy_id=policy["id"])
        eventually(lambda: set(burst(peer, guest)), {26})

    def test_port_forwardings_share_a_floating_ip(self):
        network = self.network("10.0.0.0/24")
        self.router(network, gateway=True)
        groups, floating = self.open_groups(), self.floating_ip({"id": None})
        one, other = (self.boot(network, host, security_groups=groups) for host in ("fab1", "fab3"))
        address, path = floating["floating_ip_address"], f"/floatingips/{floating['id']}/port_forwardings"

        def forward(guest, protocol="tcp", **fields):
            fields |= {"internal_port_id": guest.port["id"], "internal_ip_address": guest.v4, "protocol": protocol}
            return self.tenant.request("POST", path, {"port_forwarding": fields})["port_forwarding"]["id"]

        with self.assertRaisesRegex(Refused, "400.*tcp or udp"):
            forward(one, "sctp", external_port=2222, internal_port=22)
        single = forward(one, external_port=2222, internal_port=22)
        forward(other, external_port_range="3000:3099", internal_port_range="4000:4099")
        self.await_status(floating, "ACTIVE", "floatingip")
        self.assert_reaches(outside, one, address, "203.0.113.1", port=2222, target_port=22)
        self.assert_reaches(outside, other, address, "203.0.113.1", port=3099, target_port=4099)
        self.tenant.request("PUT", f"{path}/{single}", {"port_forwarding": {"internal_port": 23}})
        self.assert_reaches(outside, one, address, "203.0.113.1", port=2222, target_port=23)
        self.tenant.request("DELETE", f"{path}/{single}")
        self.assert_blocked(outside, one, address, port=2222, target_port=23)
        admin().delete("port", other.port)
        self.await_status(floating, "DOWN", "floatingip")
