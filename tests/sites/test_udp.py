"""UDP sessions across changes of load balancers and gateway nodes."""

import select
import socket
import time

import campus
from campus import BALANCER, REMOTE, balancer, gateway, paths
from traffic import PAYLOAD, PORT, exchange_datagrams, repeating

from lab import eventually

PORTS = [f"{PORT}/udp"]
REPORT_SECONDS = 6


class Sessions(campus.Case):
    def open(self, paths):
        return [(path, self.enterContext(path.connect(socket.SOCK_DGRAM))) for path in paths]

    def arrival(self, client):
        """Where a datagram arrives and from which address, if it is also answered."""
        try:
            client.send(PAYLOAD)
            for server in select.select(self.servers.udp, [], [], 0.5)[0]:
                data, peer = server.recvfrom(100)
                server.sendto(data, peer)
                client.recv(100)
                return self.servers.udp[server], peer[0].removeprefix("::ffff:")
        except OSError as error:
            return error

    def assert_adopted(self, inside, **fields):
        """Flows that left through the gateway reach a new load balancer's backend from their own address."""
        flows = self.open(inside)
        for _, client in flows * 2:
            self.arrival(client)
        self.add(balancer(PORTS, "lan2", **fields))
        for path, client in self.open(inside) + flows:
            eventually(lambda client=client: self.arrival(client), ("lan2", path.source))

    def test_flow_is_older_than_its_load_balancer(self):
        self.add_gateway(gateway(), *campus.floating_ips("lan3"))
        self.assert_adopted(paths("lan1", BALANCER) + paths("lan3", BALANCER), addresses=BALANCER)

    def test_flow_is_older_than_its_interception(self):
        self.add_gateway(gateway())
        self.assert_adopted(paths("lan3", REMOTE), network="lan", intercept=REMOTE)

    def test_flow_in_mode_host_is_older_than_its_interception(self):
        self.add_host_gateway()
        self.assert_adopted(paths("lan3", REMOTE), network="lan", intercept=REMOTE)

    def test_sessions_keep_their_backends_through_a_failover(self):
        self.add_gateway(gateway(), balancer(PORTS, "lan1", "lan3", addresses=BALANCER))
        flows = self.open(paths("remote", BALANCER) * 30)
        first = [exchange_datagrams(self.servers, *flow) for flow in flows]

        def check():
            self.assertEqual([exchange_datagrams(self.servers, *flow) for flow in flows], first)

        campus.apply(balancer(PORTS, *self.workloads, addresses=BALANCER))
        # Hosts report their sessions to the other nodes periodically, and no status shows it.
        with repeating(check):
            time.sleep(REPORT_SECONDS)
        self.ip("underlay", "link set fab1-ext down", "link set fab1-ext up")
        campus.await_active("fab2")
        for name in self.workloads:
            campus.await_ping(name, REMOTE)
        check()
