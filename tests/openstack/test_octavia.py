"""The Octavia provider, through Octavia's API."""

import select
import socket
from collections import Counter
from contextlib import suppress

from case import Case
from cloud import Refused
from guest import TIMEOUT, open_socket, outside

import lab
from neutron_lab import eventually

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
CHECKS = {"delay": 3, "timeout": 1, "max_retries": 2, "max_retries_down": 2}


class OctaviaCase(Case):
    """Requests about the load balancer at `self.path`."""

    def request(self, method, path, body=None):
        response = self.tenant.connection.load_balancer.request(f"/lbaas/{path}", method, json=body, raise_exc=False)
        if not response.ok:
            raise Refused(response)
        return response.json() if response.content else None

    def change(self, method, path, body=None):
        answer = self.request(method, path, body)
        self.await_state(self.path, "ACTIVE", "provisioning_status")
        return answer

    def create(self, kind, parent="", **fields):
        """Returns its path."""
        path = f"{parent}/{kind}s".lstrip("/")
        return f"{path}/{self.change('POST', path, {kind: fields})[kind]['id']}"

    def await_state(self, path, expected, field="operating_status"):
        eventually(lambda: next(iter(self.request("GET", path).values()))[field], expected, interval=0.5)


class Octavia(OctaviaCase):
    def setUp(self):
        super().setUp()
        self.lan, groups = self.network("10.0.0.0/24"), self.open_groups()
        self.client, *self.guests = (
            self.boot(self.lan, host, security_groups=groups) for host in ("fab1", "fab2", "fab3")
        )
        body = {"loadbalancer": {"vip_subnet_id": self.lan["subnets"][0]["id"]}}
        self.balancer = self.request("POST", "loadbalancers", body)["loadbalancer"]
        self.path, self.servers = f"loadbalancers/{self.balancer['id']}", {}
        self.addCleanup(eventually, lambda: self.request("GET", "loadbalancers")["loadbalancers"], [])
        self.addCleanup(self.request, "DELETE", f"{self.path}?cascade=true")
        self.await_state(self.path, "ACTIVE", "provisioning_status")

    def service(self, protocol, weights=(1, 1)):
        """The members listen on the ports 8000 and 8001."""
        listener = self.create("listener", loadbalancer_id=self.balancer["id"], protocol=protocol, protocol_port=80)
        pool = self.create("pool", listener_id=id_of(listener), protocol=protocol, lb_algorithm="SOURCE_IP_PORT")
        self.kind = TCP if protocol == "TCP" else UDP
        members = []
        for number, guest in enumerate(self.guests):
            self.serve(number)
            members.append(
                self.create("member", pool, address=guest.v4, protocol_port=8000 + number, weight=weights[number])
            )
        return listener, pool, members

    def serve(self, number):
        server = self.servers[number] = self.enterContext(
            open_socket(self.guests[number].namespace, socket.AF_INET, self.kind)
        )
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind(("", 8000 + number))
        if self.kind == TCP:
            server.listen(1000)

    def member_reached(self, machine, address):
        with open_socket(machine.namespace, socket.AF_INET, self.kind) as client, suppress(OSError):
            client.connect((address, 80))
            client.send(b"x")
            # Health checks arrive too.
            for _ in range(1000):
                ready = select.select(list(self.servers.values()), [], [], TIMEOUT / 2)[0]
                if not ready:
                    break
                if _next_peer(ready[0]) == client.getsockname():
                    return ready[0].getsockname()[1] - 8000
        return None

    def shares(self, machine=None, address=None, count=30):
        machine, address = machine or self.client, address or self.balancer["vip_address"]
        eventually(lambda: self.member_reached(machine, address) is not None)
        return Counter(self.member_reached(machine, address) for _ in range(count))

    def check_monitor(self, pool, members, kind):
        self.create("healthmonitor", pool_id=id_of(pool), type=kind, **CHECKS)
        self.await_state(members[1], "ONLINE")
        self.servers.pop(1).close()
        self.await_state(members[1], "ERROR")
        self.await_state(self.path, "DEGRADED")
        self.assertEqual(set(self.shares()), {0})
        self.serve(1)
        self.await_state(self.path, "ONLINE")
        eventually(lambda: set(self.shares()), {0, 1})

    def test_tcp_with_weights_a_monitor_and_a_floating_ip(self):
        self.router(self.lan, gateway=True)
        listener, pool, members = self.service("TCP", weights=(1, 4))
        eventually(lambda: 10 < self.shares(count=200)[0] < 70)
        floating = self.floating_ip({"id": self.balancer["vip_port_id"]})
        address = floating["floating_ip_address"]
        self.await_status(floating, "ACTIVE", "floatingip")
        eventually(lambda: set(self.shares(outside, address)), {0, 1})
        self.check_monitor(pool, members, "TCP")

        lab.fabricctl(f"delete loadbalancer {self.tenant.domain}/{id_of(listener)} --cascade --replicas 2")
        eventually(lambda: set(self.shares(outside, address)), {0, 1})
        self.change("PUT", listener, {"listener": {"allowed_cidrs": ["10.0.0.0/24"]}})
        eventually(lambda: self.member_reached(outside, address), None)
        self.change("PUT", pool, {"pool": {"session_persistence": {"type": "SOURCE_IP"}}})
        eventually(lambda: set(self.shares()) in ({0}, {1}))
        self.change("PUT", f"{pool}/members", {"members": [{"address": self.guests[0].v4, "protocol_port": 8000}]})
        eventually(lambda: set(self.shares()), {0})
        self.change("DELETE", pool)
        eventually(lambda: self.member_reached(self.client, self.balancer["vip_address"]), None)

    def test_udp_on_a_network_without_a_router(self):
        listener, pool, members = self.service("UDP")
        self.check_monitor(pool, members, "UDP-CONNECT")
        self.await_state(self.create("member", pool, address="198.51.100.7", protocol_port=80), "ERROR")
        for path, kind, fields in (
            (listener, "listener", {"connection_limit": 5}),
            (pool, "pool", {"lb_algorithm": "LEAST_CONNECTIONS"}),
            (members[0], "member", {"backup": True}),
        ):
            with self.assertRaisesRegex(Refused, f"^501.*{next(iter(fields))}"):
                self.change("PUT", path, {kind: fields})
        self.change("PUT", self.path, {"loadbalancer": {"admin_state_up": False}})
        eventually(lambda: self.member_reached(self.client, self.balancer["vip_address"]), None)


def id_of(path):
    return path.rpartition("/")[2]


def _next_peer(server):
    if server.type == UDP:
        return server.recvfrom(1)[1]
    accepted, peer = server.accept()
    accepted.close()
    return peer
