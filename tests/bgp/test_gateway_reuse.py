"""A new connection may have the ports of an old one, whose translation is still on some host."""

import select
import socket
import struct
import time
from contextlib import ExitStack, contextmanager
from itertools import count

from gateway import FLOATING, REMOTE, SNAT, Case, dual_stack, links
from traffic import PAYLOAD, PORT, TCP_REPAIR, Connection, Path, connect_without_handshake, exchange, readable

import lab
from lab import eventually

# Below the ephemeral ports.
SOURCE_PORT = 11000
# After this time the datapath lets a backend deny a connection that has been reset. No status shows it.
RESET_IDLE_SECONDS = 2
RST = 0x04


@lab.long
class Reuse(Case):
    site_options = dict(name="gw-reuse", mode="nat")

    def use_only(self, node, other):
        self.addCleanup(lab.fabricctl, f"node undrain {other}")
        lab.fabricctl(f"node undrain {node}")
        lab.fabricctl(f"node drain {other}")
        self.site.await_links(links(node))

    def connect(self, stack, paths, first_port=0):
        ports = count(first_port, 1 if first_port else 0)
        connections = [stack.enter_context(Connection(self.site.servers, path, next(ports))) for path in paths]
        exchange(connections)
        return connections

    def test_floating_ip_has_moved(self):
        self.use_only("fab2", "fab1")
        self.addCleanup(self.site.give_floating_ips, "floating")
        for holder in "local", "floating":
            self.site.give_floating_ips(holder)
            with ExitStack() as stack:
                self.connect(stack, dual_stack("out", self.site.namespace(holder), REMOTE, FLOATING), SOURCE_PORT)

    def test_backend_has_changed_before_a_failover(self):
        self.addCleanup(self.site.apply, backends=self.site.backends)
        self.site.apply(backends=["web1"])
        self.use_only("fab1", "fab2")
        with ExitStack() as stack:
            self.connect(stack, self.site.paths("balancer"), SOURCE_PORT)
        self.site.apply(backends=["web2"])
        with ExitStack() as stack:
            connections = self.connect(stack, self.site.paths("balancer"), SOURCE_PORT)
            time.sleep(RESET_IDLE_SECONDS)
            self.use_only("fab2", "fab1")
            exchange(connections)

    def test_connection_survives_a_reset_that_its_backend_ignores(self):
        with ExitStack() as stack:
            [connection] = self.connect(stack, self.site.paths("balancer")[1:])
            with lab.inside("remote"), socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
                raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_CHECKSUM, 16)
                header = struct.pack("!HHIIBB6x", connection.ends[0].getsockname()[1], PORT, 0, 0, 5 << 4, RST)
                raw.sendto(header, (connection.path.address, 0))
            time.sleep(RESET_IDLE_SECONDS)
            exchange([connection])

    def test_sender_on_the_tuple_of_a_reset_connection_is_reset(self):
        """The first RST of the old backend is dropped, so only a segment that is retransmitted gets an answer."""
        paths, first_port = self.site.paths("balancer"), SOURCE_PORT + 100
        with ExitStack() as stack:
            self.connect(stack, paths, first_port)
        time.sleep(RESET_IDLE_SECONDS)
        for port, path in enumerate(paths, first_port):
            client = self.enterContext(connect_without_handshake(path.client, path.address, port))
            with self.assertRaises(ConnectionResetError):
                client.sendall(PAYLOAD)
                client.recv(1)

    @contextmanager
    def endpoint(self, name, host, address):
        """Yields an IPv4 path through SNAT. The endpoint is deleted afterwards, but its namespace stays."""
        domain, namespace = self.site.name, self.site.namespace(f"{name}-{host}")
        lab.add_namespace(namespace)
        self.addCleanup(lab.delete_namespace, namespace)
        lab.apply(domain, ("Endpoint", name, dict(network="lan", addresses=[address])))
        try:
            lab.fabricctl(f"endpoint attach {domain}/{name} --netns {lab.netns(namespace)}", host)
            yield Path("snat", namespace, REMOTE[0], SNAT[0])
        finally:
            lab.fabricctl(f"delete endpoint {domain}/{name}")
        eventually(lambda: name in {each["endpoint"] for each in self.site.status()["ports"]}, False)

    def test_port_block_has_another_owner(self):
        self.use_only("fab2", "fab1")
        ports = []
        # An endpoint's name decides its first block.
        for host, address in ("fab2", "10.1.0.50"), ("fab3", "10.1.0.51"):
            with self.endpoint("rebuilt", host, address) as path:
                servers = [each.ends[1] for each in self.connect(self.enterContext(ExitStack()), [path] * 48)]
                ports.append({server.getpeername()[1] for server in servers})
            for server in servers:
                # It forgets the connection without a packet.
                server.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
                server.close()
        self.assertTrue(ports[0] & ports[1])

    def test_address_has_another_endpoint(self):
        server = next(sock for sock, name in self.site.servers.udp.items() if name == "remote")

        def is_answered(client):
            client.send(PAYLOAD)
            readable([server], "the request").sendto(*server.recvfrom(len(PAYLOAD)))
            return bool(select.select([client], [], [], 0.2)[0])

        for name in "first", "second":
            with self.endpoint(name, "fab3", "10.1.0.52") as path, path.connect(socket.SOCK_DGRAM, SOURCE_PORT) as sock:
                eventually(lambda sock=sock: is_answered(sock))
