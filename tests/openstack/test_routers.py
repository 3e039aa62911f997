"""Routers, external gateways and floating IPs."""

from case import Case
from cloud import admin, public_network
from guest import outside

import lab
import neutron_lab

OUTSIDE_V4, OUTSIDE_V6 = "203.0.113.1", "2001:db8:e::1"


def external_addresses(router):
    """IPv4 first."""
    addresses = [fixed["ip_address"] for fixed in router["external_gateway_info"]["external_fixed_ips"]]
    return sorted(addresses, key=lambda address: ":" in address)


class Routers(Case):
    def route_from_outside(self, prefix, via):
        outside.ip(f"route add {prefix} via {via}")
        self.addCleanup(outside.ip, f"route delete {prefix}")

    def test_routes_between_networks_while_enabled(self):
        front, back = self.network("10.0.0.0/24", "fd00::/64"), self.network("10.0.1.0/24", "fd01::/64")
        one, other = self.boot(front, "fab1"), self.boot(back, "fab2")
        router = self.router(front)
        self.assertIsNone(one.seen_by(other, other.v4))
        interface, _ = [self.connect(router, subnet) for subnet in back["subnets"]]
        self.assert_reaches(one, other, other.v6)

        for kind, resource, status in (("router", router, "ACTIVE"), ("port", interface, "DOWN")):
            self.tenant.update(kind, resource, admin_state_up=False)
            self.assert_blocked(one, other, other.v4)
            self.await_status(interface, status)
            self.tenant.update(kind, resource, admin_state_up=True)
            self.assert_reaches(one, other, other.v4)
            self.await_status(interface, "ACTIVE")

        self.tenant.act("router", router, "remove_router_interface", port_id=interface["id"])
        self.assert_blocked(one, other, other.v4)

    def test_extra_route(self):
        front, back = self.network("10.0.0.0/24"), self.network("10.0.1.0/24")
        router = self.router(front, back)
        client = self.boot(front, "fab1")
        hop = self.boot(back, "fab2", allowed_address_pairs=[{"ip_address": "10.7.0.0/16"}])
        hop.ip("address add 10.7.0.1/32 dev lo")
        self.assertIsNone(client.seen_by(hop, "10.7.0.1"))
        routes = {"routes": [{"destination": "10.7.0.0/16", "nexthop": hop.v4}]}
        self.tenant.act("router", router, "add_extraroutes", router=routes)
        self.assert_reaches(client, hop, "10.7.0.1")
        self.tenant.update("router", router, routes=[])
        self.assert_blocked(client, hop, "10.7.0.1")

    def test_gateway_translates_ipv4_and_routes_ipv6(self):
        network = self.network("10.0.0.0/24", "2001:db8:1::/64")
        router = self.router(network, gateway=True)
        v4, v6 = external_addresses(router)
        self.route_from_outside("2001:db8:1::/64", v6)
        guest = self.boot(network, "fab3", security_groups=self.open_groups())
        (port,) = admin().list("port", device_id=router["id"], device_owner="network:router_gateway")
        self.await_status(port, "ACTIVE")
        self.assert_reaches(guest, outside, OUTSIDE_V4, seen_as=v4)
        self.assert_reaches(guest, outside, OUTSIDE_V6)
        self.assert_reaches(outside, guest, guest.v6, seen_as=OUTSIDE_V6)

        self.route_from_outside("10.0.0.0/24", v4)
        self.assertIsNone(outside.seen_by(guest, guest.v4))
        info = {"network_id": public_network()["id"], "enable_snat": False}
        admin().update("router", router, external_gateway_info=info)
        self.assert_reaches(guest, outside, OUTSIDE_V4)
        self.assert_reaches(outside, guest, guest.v4, seen_as=OUTSIDE_V4)

        self.tenant.update("router", router, external_gateway_info={})
        self.assert_blocked(guest, outside, OUTSIDE_V4)

    def test_floating_ip_moves_and_reports_its_status(self):
        network = self.network("10.0.0.0/24")
        snat, _ = external_addresses(self.router(network, gateway=True))
        groups = self.open_groups()
        one, other = (self.boot(network, host, security_groups=groups) for host in ("fab1", "fab3"))
        floating = self.floating_ip(one.port)
        address = floating["floating_ip_address"]
        self.assertEqual(floating["status"], "DOWN")
        self.await_status(floating, "ACTIVE", "floatingip")
        self.assert_reaches(outside, one, address, seen_as=OUTSIDE_V4)
        self.assert_reaches(one, outside, OUTSIDE_V4, seen_as=address)
        self.assert_reaches(other, one, address, seen_as=snat)

        self.assertEqual(self.tenant.update("floatingip", floating, port_id=None)["status"], "DOWN")
        self.assert_blocked(outside, one, address)
        self.tenant.update("floatingip", floating, port_id=other.port["id"])
        self.await_status(floating, "ACTIVE", "floatingip")
        self.assert_reaches(outside, other, address, seen_as=OUTSIDE_V4)

        other.unplug("fab3")
        self.await_status(floating, "DOWN", "floatingip")
        self.tenant.update("floatingip", floating, port_id=one.port["id"])
        self.assert_reaches(one, outside, OUTSIDE_V4, seen_as=address)
        self.tenant.delete("floatingip", floating)
        self.assert_reaches(one, outside, OUTSIDE_V4, seen_as=snat)

    def test_disabled_interface_cuts_off_its_floating_ips(self):
        front, back = self.network("10.0.0.0/24"), self.network("10.0.1.0/24")
        interface = self.connect(self.router(front, gateway=True), back["subnets"][0])
        guest = self.boot(back, "fab3", security_groups=self.open_groups())
        floating = self.floating_ip(guest.port)
        self.assert_reaches(outside, guest, floating["floating_ip_address"], seen_as=OUTSIDE_V4)
        self.tenant.update("port", interface, admin_state_up=False)
        self.assert_blocked(outside, guest, floating["floating_ip_address"])
        self.await_status(floating, "DOWN", "floatingip")

    def test_port_of_another_project_does_not_become_the_gateway(self):
        router, owner = self.router(self.network("10.0.0.0/24")), self.tenant
        self.tenant = self.new_tenant()
        self.port(self.network("10.0.1.0/24"), device_id=router["id"], device_owner="network:router_gateway")
        # Neutron deletes such a port only once the router is gone.
        self.addCleanup(owner.purge)
        owner.update("router", router, external_gateway_info={"network_id": public_network()["id"]})
        (port,) = admin().list("port", device_id=router["id"], network_id=public_network()["id"])
        self.await_status(port, "ACTIVE")

    def test_floating_ips_of_a_second_and_a_virtual_address(self):
        network = self.network("10.0.0.0/24")
        self.router(network, gateway=True)
        virtual = self.port(network, fixed_ips=[{"ip_address": "10.0.0.100"}])
        guest = self.boot(
            network,
            "fab3",
            security_groups=self.open_groups(),
            fixed_ips=[{"ip_address": "10.0.0.11"}, {"ip_address": "10.0.0.12"}],
            allowed_address_pairs=[{"ip_address": "10.0.0.100"}],
        )
        guest.ip("address add 10.0.0.100/24 dev eth0")
        for port, inner in ((guest.port, "10.0.0.12"), (virtual, "10.0.0.100")):
            floating = self.floating_ip(port, fixed_ip_address=inner)
            address = floating["floating_ip_address"]
            self.assert_reaches(outside, guest, address, seen_as=OUTSIDE_V4)
            self.assert_reaches(guest, outside, OUTSIDE_V4, seen_as=address, source=inner)
            self.await_status(floating, "ACTIVE", "floatingip")
        self.tenant.delete("port", virtual)
        self.assertEqual(self.tenant.get("floatingip", floating)["status"], "DOWN")
        self.assert_blocked(outside, guest, address)

    def test_overlapping_subnets_behind_two_routers(self):
        groups, sides = self.open_groups(), []
        for _ in range(2):
            network = self.network("10.0.0.0/24")
            snat, _ = external_addresses(self.router(network, gateway=True))
            guest = self.boot(network, "fab3", security_groups=groups, fixed_ips=[{"ip_address": "10.0.0.11"}])
            sides.append((guest, snat))
        for guest, snat in sides:
            self.assert_reaches(guest, outside, OUTSIDE_V4, seen_as=snat)
        addresses = [self.floating_ip(guest.port)["floating_ip_address"] for guest, _ in sides]
        for (guest, _), address in zip(sides, addresses, strict=True):
            self.assert_reaches(outside, guest, address, seen_as=OUTSIDE_V4)
            self.assert_reaches(guest, outside, OUTSIDE_V4, seen_as=address)

    def test_floating_ip_of_another_project_on_a_shared_network(self):
        network = self.network("10.0.0.0/24")
        self.router(network, gateway=True)
        admin().update("network", network, shared=True)
        self.tenant = self.new_tenant()
        guest = self.boot(network, "fab3", security_groups=self.open_groups())
        self.assert_reaches(outside, guest, self.floating_ip(guest.port)["floating_ip_address"], seen_as=OUTSIDE_V4)

    def test_gateway_port_is_down_without_a_gateway_node(self):
        router = self.router(self.network("10.0.0.0/24"), gateway=True)
        (port,) = admin().list("port", device_id=router["id"], device_owner="network:router_gateway")
        self.await_status(port, "ACTIVE")
        for host in ("fab1", "fab2"):
            lab.ip(host, "link set ext0 down")
            self.addCleanup(lab.ip, host, "link set ext0 up")
        self.await_status(port, "DOWN")

    def test_route_to_an_external_next_hop(self):
        network, hop = self.network("10.0.0.0/24"), self.machine("hop", "172.16.0.1/32")
        fixed = admin().create("port", network_id=public_network()["id"], project_id=self.tenant.project_id)[
            "fixed_ips"
        ]
        via = next(each["ip_address"] for each in fixed if "." in each["ip_address"])
        hop.ip(f"address add {via}/24 dev eth0")
        router = self.router(network, gateway=True)
        snat, guests = external_addresses(router)[0], [self.boot(network, host) for host in ("fab1", "fab2")]
        self.tenant.update("router", router, routes=[{"destination": "172.16.0.0/24", "nexthop": via}])
        for guest in guests:
            self.assert_reaches(guest, hop, "172.16.0.1", seen_as=snat)
            self.assert_reaches(guest, outside, OUTSIDE_V4, seen_as=snat)
        self.tenant.update("router", router, routes=[])
        self.assert_blocked(guests[0], hop, "172.16.0.1")

    def test_projects_may_have_the_same_ipv6_subnet(self):
        sides = []
        for tenant in (self.tenant, self.new_tenant()):
            self.tenant = tenant
            network = self.network("10.0.0.0/24", "fd00::/64")
            v4, v6 = external_addresses(self.router(network, gateway=True))
            sides.append((self.boot(network, "fab3"), v6))
            self.assert_reaches(sides[-1][0], outside, OUTSIDE_V4, seen_as=v4)
        first, via = sides[0]
        self.route_from_outside("fd00::/64", via)
        self.assert_reaches(first, outside, OUTSIDE_V6)

    def test_zone_hints_choose_the_gateway_nodes(self):
        info = {"network_id": public_network()["id"]}
        router = self.tenant.create("router", availability_zone_hints=["west"], external_gateway_info=info)
        self.await_status(self.connect(router, self.network("10.0.0.0/24")["subnets"][0]), "ACTIVE")
        self.assertEqual(self.tenant.get("router", router)["availability_zones"], ["west"])
        gateway = neutron_lab.stored(self.tenant.domain)["Gateway", router["id"]]
        self.assertEqual(gateway["spec"]["nodes"], ["fab2"])
        zones = self.tenant.request("GET", "/availability_zones?resource=router")["availability_zones"]
        self.assertEqual([zone["name"] for zone in zones], ["east", "west"])
