"""Octavia's members as Kubernetes and Terraform create them: with HTTP monitors and floating IPs, and in any order."""

import threading
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

from guest import outside
from test_octavia import CHECKS, OctaviaCase

import lab
from neutron_lab import eventually

OUTSIDE = "203.0.113.1"
TIMEOUTS = dict(
    timeout_client_data=50000, timeout_member_data=50000, timeout_member_connect=5000, timeout_tcp_inspect=0
)


class Health(BaseHTTPRequestHandler):
    timeout = 2

    def do_GET(self):
        self.send_response_only(self.server.code if self.path == "/healthz" else 404)
        self.end_headers()


def member(guest, port=30080, **fields):
    return dict(address=guest.v4, protocol_port=port, subnet_id=guest.port["fixed_ips"][0]["subnet_id"], **fields)


class Members(OctaviaCase):
    def setUp(self):
        super().setUp()
        self.lan, self.groups = self.network("10.0.0.0/24"), self.open_groups()
        self.edge = self.router(self.lan, gateway=True)
        self.one, self.two = (self.boot(self.lan, host, security_groups=self.groups) for host in ("fab2", "fab3"))

    def service(self, *members, **monitor):
        """One request, as Kubernetes' cloud controller makes it."""
        pool = dict(name="pool", protocol="TCP", lb_algorithm="SOURCE_IP_PORT", members=members)
        pool["healthmonitor"] = {"type": "TCP", **CHECKS, **monitor}
        listener = dict(protocol="TCP", protocol_port=80, connection_limit=-1, allowed_cidrs=["0.0.0.0/0"], **TIMEOUTS)
        body = dict(provider="fabric", vip_subnet_id=self.lan["subnets"][0]["id"])
        body["listeners"] = [listener | {"default_pool": pool}]
        made = self.request("POST", "loadbalancers", {"loadbalancer": body})["loadbalancer"]
        self.path, self.vip = f"loadbalancers/{made['id']}", made["vip_address"]
        self.addCleanup(eventually, lambda: self.request("GET", "loadbalancers")["loadbalancers"], [])
        self.addCleanup(self.request, "DELETE", f"{self.path}?cascade=true")
        self.await_state(self.path, "ACTIVE", "provisioning_status")
        self.pool = f"pools/{self.request('GET', 'pools')['pools'][0]['id']}"
        self.public = self.floating_ip({"id": made["vip_port_id"]})["floating_ip_address"]

    def health(self, guest, code=200):
        with lab.inside(guest.namespace):
            server = self.enterContext(TCPServer(("", 32000), Health))
        server.code, server.handle_error = code, lambda *_: None
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return server

    def healthy(self, guest, port=30080):
        self.health(guest)
        return member(guest, port, monitor_port=32000)

    def assert_served(self, client, server, address, port=30080):
        eventually(lambda: all(client.seen_by(server, address, 80, target_port=port) for _ in range(8)))

    def test_kubernetes_service_and_a_new_node_port(self):
        node = self.healthy(self.one)
        self.service(node)
        self.assert_served(outside, self.one, self.public)
        self.change("PUT", f"{self.pool}/members", {"members": [node | {"protocol_port": 30081}]})
        self.assert_served(outside, self.one, self.public, 30081)

    def test_external_traffic_policy_local(self):
        one, two = self.health(self.one), self.health(self.two, 503)
        members = [member(guest, monitor_port=32000) for guest in (self.one, self.two)]
        self.service(*members, type="HTTP", url_path="/healthz", http_method="GET", expected_codes="200")
        self.await_state(self.path, "DEGRADED")
        self.assert_served(outside, self.one, self.public)
        one.code, two.code = 503, 200
        self.assert_served(outside, self.two, self.public)

    def test_member_with_its_own_floating_ip(self):
        own = self.floating_ip(self.one.port)["floating_ip_address"]
        self.service(self.healthy(self.one))
        self.assert_served(outside, self.one, self.public)
        self.assert_reaches(outside, self.one, own, OUTSIDE, port=30080)

    def test_member_reaches_itself_at_both_addresses(self):
        self.service(self.healthy(self.one))
        for client in (self.two, self.one):
            for address in (self.vip, self.public):
                self.assert_served(client, self.one, address)

    def test_member_created_before_its_router_interface(self):
        back = self.network("10.0.1.0/24")
        far = self.boot(back, "fab1", security_groups=self.groups)
        self.service()
        path = self.create("member", self.pool, **self.healthy(far))
        self.await_state(path, "ACTIVE", "provisioning_status")
        self.connect(self.edge, back["subnets"][0])
        self.await_state(path, "ONLINE")
        self.assert_served(outside, far, self.public)

    def test_members_subnet_leaves_the_router(self):
        back = self.network("10.0.1.0/24")
        self.connect(self.edge, back["subnets"][0])
        far = self.boot(back, "fab1", security_groups=self.groups)
        self.service(self.healthy(self.one), self.healthy(far))
        eventually(lambda: self.two.seen_by(far, self.vip, 80, target_port=30080), self.two.v4)
        self.tenant.act("router", self.edge, "remove_router_interface", subnet_id=back["subnets"][0]["id"])
        self.assert_blocked(self.two, far, far.v4)
        self.await_state(self.path, "DEGRADED")
        self.assert_served(outside, self.one, self.public)
