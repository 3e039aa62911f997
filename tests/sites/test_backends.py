"""Load balancers whose backends are outside the domain."""

import socket
from itertools import product

import campus
from campus import REMOTE
from traffic import PORT, TIMEOUT

import lab

SERVICE = "10.1.0.100", "fd01::100"


class ExternalBackends(campus.Case):
    def connect(self, name, address, port):
        with lab.inside(name):
            client = self.enterContext(socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET))
        client.settimeout(TIMEOUT)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.bind(("", port))
        client.connect((address, PORT))
        listener = next(sock for sock, server in self.servers.tcp.items() if server == "remote")
        accepted = self.enterContext(listener.accept()[0])
        accepted.settimeout(TIMEOUT)
        return client, accepted

    def test_direct_connection_from_the_same_port_has_its_own_state(self):
        balancer = "LoadBalancer", "service", dict(addresses=SERVICE, ports=[PORT], backends=dict(external=REMOTE))
        self.add_gateway(campus.gateway(), *campus.floating_ips("lan2"), balancer)
        pairs = [*zip(SERVICE, REMOTE, strict=True), *zip(REMOTE, SERVICE, strict=True)]
        for port, (name, addresses) in enumerate(product(["lan3", "lan2"], pairs), 40_000):
            with self.subTest(name, addresses=addresses):
                connections = [self.connect(name, address, port) for address in addresses]
                for client, server in connections:
                    server.send(b"x")
                    self.assertEqual(client.recv(1), b"x")
        flows = lab.query(f"flows {campus.DOMAIN}/lan3", "fab3")["flows"]
        self.assertEqual(sum(flow["protocol"] == "tcp" for flow in flows), 2 * len(pairs))
