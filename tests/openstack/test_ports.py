"""Networks, subnets, the life of a port, live migration and metadata."""

import json
import socket
import uuid

from case import HOST, Case
from cloud import Refused, admin

import lab
import neutron_lab
from neutron_lab import eventually

METADATA_URL = "http://198.51.100.254/openstack/latest/meta_data.json"
PLUGGED, UNPLUGGED = "network-vif-plugged", "network-vif-unplugged"


class Ports(Case):
    def test_port_is_active_only_while_it_forwards(self):
        network = self.network("10.0.0.0/24", "fd00::/64")
        peer = self.boot(network, "fab1")
        guest = self.guest(self.bind(self.port(network), "FAB2.example.org"))
        self.assertEqual(guest.port["binding:vif_type"], "tap")
        self.await_endpoint(guest.port)
        self.assertEqual(admin().get("port", guest.port)["status"], "DOWN")

        for events in ([PLUGGED], [PLUGGED, UNPLUGGED, PLUGGED]):
            guest.plug("fab2")
            guest.run_on("fab2")
            self.await_status(guest.port, "ACTIVE")
            self.assertEqual(guest.seen_by(peer, peer.v4), guest.v4)
            self.assert_reaches(peer, guest, guest.v6)
            eventually(lambda: neutron_lab.nova_events(guest.port), events)
            guest.unplug("fab2")
            self.await_status(guest.port, "DOWN")

        admin().update("port", guest.port, **{HOST: ""})
        self.await_endpoint(guest.port, exists=False)

    def test_tap_with_the_ports_mac_turns_active_before_the_guest_runs(self):
        port = self.bind(self.port(self.network("10.0.0.0/24")), "fab1")
        host, tap = "fab1", f"tap{port['id'][:11]}"
        lab.ip(host, f"tuntap add {tap} mode tap", f"link set {tap} address {port['mac_address']} mtu 1430 up")
        self.addCleanup(lab.ip, host, f"link delete {tap}")
        self.await_status(port, "ACTIVE")

    def test_unknown_host_fails_the_binding(self):
        network = self.network("10.0.0.0/24")
        for host in ("elsewhere", "not_a_label"):
            self.assertEqual(self.bind(self.port(network), host)["binding:vif_type"], "binding_failed")

    def test_admin_state_of_ports_and_networks(self):
        network = self.network("10.0.0.0/24")
        one, other = self.boot(network, "fab1"), self.boot(network, "fab2")
        for kind, resource in (("port", other.port), ("network", network)):
            self.tenant.update(kind, resource, admin_state_up=False)
            self.await_status(other.port, "DOWN")
            self.assert_blocked(one, other, other.v4)
            self.tenant.update(kind, resource, admin_state_up=True)
            self.await_status(other.port, "ACTIVE")
            self.assert_reaches(one, other, other.v4)

    def test_network_without_subnets(self):
        network = self.network(port_security_enabled=False)
        one, other = self.boot(network, "fab1"), self.boot(network, "fab2")
        one.ip("address add 10.9.0.1/24 dev eth0")
        other.ip("address add 10.9.0.2/24 dev eth0")
        self.assert_reaches(one, other, "10.9.0.2", source="10.9.0.1")

    def test_dhcp_offers_the_subnets_settings(self):
        network = self.network(mtu=1400)
        route = {"destination": "10.7.0.0/16", "nexthop": "10.0.0.7"}
        subnet = self.subnet(
            network, "10.0.0.0/24", gateway_ip="10.0.0.254", dns_nameservers=["10.0.0.53"], host_routes=[route]
        )
        guest = self.boot(network, "fab1", fixed_ips=[{"ip_address": "10.0.0.1"}])

        def settings():
            offer = guest.dhcp_offer() or {}
            routes = [bytes([16, 10, 7, 10, 0, 0, 7]), bytes([0, 10, 0, 0, 254])]
            return offer.get("address"), offer.get(6), offer.get(26), [it in offer.get(121, b"") for it in routes]

        expected = ("10.0.0.1", socket.inet_aton("10.0.0.53"), (1400).to_bytes(2, "big"), [True, True])
        eventually(settings, expected)
        self.await_status(self.connect(self.router(), subnet), "ACTIVE")
        eventually(lambda: guest.pings("10.0.0.254"))
        eventually(settings, expected)
        self.tenant.update("subnet", subnet, enable_dhcp=False)
        eventually(guest.dhcp_offer, None)

    def test_lease_has_a_resolver_that_does_not_depend_on_the_router(self):
        network = self.network("10.0.0.0/24")
        guest, router = self.boot(network, "fab1"), self.router()
        name = f"{guest.port['id']}.{self.tenant.domain}.internal"
        guest.ip("route add 169.254.255.1 dev eth0")

        def assert_resolves():
            eventually(lambda: (guest.dhcp_offer() or {}).get(6), socket.inet_aton("169.254.255.1"))
            self.assertIn(bytes([32, 169, 254, 255, 1, 0, 0, 0, 0]), guest.dhcp_offer()[121])
            eventually(lambda: guest.resolves("169.254.255.1", name), guest.v4)

        assert_resolves()
        interface = self.connect(router, network["subnets"][0])
        eventually(lambda: guest.pings("10.0.0.1"))
        assert_resolves()
        self.tenant.act("router", router, "remove_router_interface", port_id=interface["id"])
        eventually(lambda: guest.pings("10.0.0.1"), False)
        assert_resolves()

    def test_slaac_gives_the_ports_address(self):
        network = self.network()
        guest = self.boot(network, "fab1")
        subnet = self.subnet(network, "fd00:1::/64", ipv6_ra_mode="slaac", ipv6_address_mode="slaac")
        address = self.tenant.get("port", guest.port)["fixed_ips"][0]["ip_address"]
        key = ("Endpoint", guest.port["id"])
        eventually(lambda: neutron_lab.stored(self.tenant.domain)[key]["spec"].get("addresses"), [address])
        self.await_status(self.connect(self.router(), subnet), "ACTIVE")
        guest.ip("link set eth0 down", "link set eth0 up")
        eventually(lambda: address in guest.run("ip", "-6", "address", "show", "dynamic"))
        eventually(lambda: guest.pings(subnet["gateway_ip"]))

    def test_shared_network(self):
        network = self.network("10.0.0.0/24")
        admin().update("network", network, shared=True)
        visitor = self.new_tenant()
        own, visiting = self.boot(network, "fab1"), self.boot(network, "fab2", visitor)
        self.assert_blocked(own, visiting, visiting.v4)
        group_id = visiting.port["security_groups"][0]
        visitor.create("security_group_rule", security_group_id=group_id, direction="ingress")
        self.assert_reaches(own, visiting, visiting.v4)
        self.assert_blocked(visiting, own, own.v4)
        self.assertEqual(metadata(visiting)["project_id"], visitor.project_id)

    def test_projects_with_the_same_addresses_are_isolated(self):
        one = self.boot(self.network("10.0.0.0/24", port_security_enabled=False), "fab1")
        self.tenant = self.new_tenant()
        network = self.network("10.0.0.0/24", port_security_enabled=False)
        twin = self.boot(network, "fab1", fixed_ips=[{"ip_address": one.v4}])
        other = self.boot(network, "fab2")
        self.assert_reaches(other, twin, one.v4)
        self.assertIsNone(other.seen_by(one, one.v4))

    def test_metadata_identifies_the_instance(self):
        network = self.network("10.0.0.0/24")
        guest = self.boot(network, "fab2", security_groups=[])
        identity = {"uuid": guest.port["device_id"], "project_id": self.tenant.project_id, "address": guest.v4}
        self.assertEqual(metadata(guest, "--header", f"X-Instance-ID: {uuid.uuid4()}"), identity)


def metadata(guest, *options):
    guest.ip("route replace 198.51.100.254 dev eth0")
    retries = ["--max-time", 5, "--retry", 10, "--retry-all-errors", "--retry-delay", 1]
    return json.loads(guest.run("curl", "-q", "-fsS", "--noproxy", "*", *retries, *options, METADATA_URL))


class Migration(Case):
    def setUp(self):
        super().setUp()
        network = self.network("10.0.0.0/24")
        self.peer, self.moving = self.boot(network, "fab3"), self.boot(network, "fab1")
        # Nova waits for this event before the guest runs, and so before it can migrate.
        eventually(lambda: neutron_lab.nova_events(self.moving.port), [PLUGGED])
        self.port_id = self.moving.port["id"]
        self.bindings = f"/ports/{self.port_id}/bindings"
        self.assert_reaches(self.moving, self.peer, self.peer.v4)
        self.client, self.server = self.enterContext(self.moving.connection(self.peer, self.peer.v4, 9000))
        self.server.settimeout(neutron_lab.DEADLINE)

    def endpoint(self):
        return neutron_lab.stored(self.tenant.domain)["Endpoint", self.port_id]

    def await_binding(self, node, standby):
        eventually(
            lambda: [self.endpoint()["spec"]["binding"].get(it) for it in ("node", "standbyNode")], [node, standby]
        )

    def assert_runs_on(self, host):
        eventually(lambda: self.moving.pings(self.peer.v4))
        self.client.sendall(b"x")
        self.assertEqual(self.server.recv(1), b"x")
        eventually(lambda: self.endpoint()["status"]["attachment"]["name"], host)
        self.await_status(self.moving.port, "ACTIVE")

    def prepare(self):
        admin().request("POST", self.bindings, {"binding": {"host": "fab2.example.org"}})
        self.await_binding("fab1", "fab2")
        admin().update("port", self.moving.port, **{"binding:profile": {"migrating_to": "fab2.example.org"}})
        # The source forwards, but that says nothing of the destination.
        eventually(lambda: neutron_lab.nova_events(self.moving.port), [PLUGGED, UNPLUGGED])
        self.await_endpoint(self.bind(self.port({"id": self.moving.port["network_id"]}), "fab3"))
        self.assertEqual(admin().get("port", self.moving.port)["status"], "DOWN")
        self.moving.plug("fab2")
        # Nova may wait for PLUGGED before it starts to copy the guest.
        eventually(lambda: neutron_lab.nova_events(self.moving.port), [PLUGGED, UNPLUGGED, PLUGGED])
        self.assert_runs_on("fab1")
        self.assertEqual(self.endpoint()["status"]["attachment"]["counter"], 1)

    def test_connection_survives(self):
        self.prepare()
        self.moving.run_on("fab2", instead_of="fab1")
        self.assert_runs_on("fab2")
        admin().request("PUT", f"{self.bindings}/fab2.example.org/activate")
        self.await_binding("fab2", None)
        self.moving.unplug("fab1")
        admin().request("DELETE", f"{self.bindings}/fab1")
        admin().update("port", self.moving.port, **{"binding:profile": {}})
        self.assert_runs_on("fab2")

    def test_rollback_keeps_the_source(self):
        self.prepare()
        admin().update("port", self.moving.port, **{"binding:profile": {}})
        self.await_status(self.moving.port, "ACTIVE")
        admin().request("DELETE", f"{self.bindings}/fab2.example.org")
        self.await_binding("fab1", None)
        self.moving.unplug("fab2")
        self.assert_runs_on("fab1")

    def test_destination_outside_the_cluster_is_refused(self):
        with self.assertRaisesRegex(Refused, "PortBindingError"):
            admin().request("POST", self.bindings, {"binding": {"host": "elsewhere"}})
        self.assert_runs_on("fab1")

    def test_dead_or_disabled_destination_is_refused(self):
        def is_refused():
            try:
                admin().request("POST", self.bindings, {"binding": {"host": "fab2"}})
            except Refused as error:
                return "PortBindingError" in str(error)
            admin().request("DELETE", f"{self.bindings}/fab2")

        eventually(lambda: [agent["alive"] for agent in admin().list("agent", host="fab2")], [True])
        agents = admin().list("agent", host="fab2")
        admin().update("agent", agents[0], admin_state_up=False)
        refused = is_refused()
        admin().update("agent", agents[0], admin_state_up=True)
        self.assertEqual([refused, is_refused()], [True, None])
        lab.lab_sh("stop", "fab2")
        self.addCleanup(lab.lab_sh, "start", "fab2")
        eventually(is_refused, interval=1)

    def test_tap_that_returns_while_no_worker_runs_is_reported(self):
        neutron_lab.restart_neutron("--workers", 0)
        self.moving.unplug("fab1")
        eventually(lambda: "attachment" in self.endpoint()["status"], False)
        self.moving.plug("fab1")
        neutron_lab.restart_neutron("--workers", 1)
        eventually(lambda: neutron_lab.nova_events(self.moving.port), [PLUGGED, PLUGGED])

    def test_tap_that_returns_while_the_daemon_restarts_is_reported(self):
        lab.lab_sh("stop", "fab1")
        self.moving.unplug("fab1")
        self.moving.plug("fab1")
        lab.lab_sh("start", "fab1")
        eventually(lambda: neutron_lab.nova_events(self.moving.port).count(PLUGGED), 2)
