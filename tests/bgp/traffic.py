"""TCP and UDP between namespaces. This process holds both ends, so either end can send first."""

import select
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import lab

PORT = 7000
PAYLOAD = b"fabric test payload"
# Longer than a loaded machine delays a packet.
TIMEOUT = 5
TCP_REPAIR = 19


@dataclass(frozen=True)
class Path:
    name: str
    client: str
    address: str
    # The client's address as the server sees it.
    source: str

    def __str__(self):
        return f"{self.name} from {self.client} to {self.address}"

    def connect(self, kind, source_port=0):
        with lab.inside(self.client):
            sock = socket.socket(socket.AF_INET6 if ":" in self.address else socket.AF_INET, kind)
        sock.settimeout(TIMEOUT)
        try:
            if source_port:
                sock.bind(("", source_port))
            sock.connect((self.address, PORT))
        except OSError as error:
            sock.close()
            raise AssertionError(f"{self}: {error!r}") from None
        return sock


def connect_without_handshake(namespace, address, source_port):
    """Returns an established TCP socket that has sent only the ACK with which it leaves repair mode."""
    with lab.inside(namespace):
        sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    sock.bind(("", source_port))
    sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    sock.connect((address, PORT))
    sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 0)
    sock.settimeout(lab.DEADLINE)
    return sock


class Servers:
    """A TCP and a UDP socket in each of some namespaces."""

    def __init__(self, namespaces):
        self.tcp, self.udp = {}, {}
        for name in namespaces:
            with lab.inside(name):
                self.tcp[socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)] = name
                udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
            udp.bind(("::", PORT))
            self.udp[udp] = name

    def close(self):
        for sock in *self.tcp, *self.udp:
            sock.close()


def readable(sockets, path):
    poll = select.poll()
    for sock in sockets:
        poll.register(sock, select.POLLIN)
    events = dict(poll.poll(TIMEOUT * 1000))
    assert events, f"{path}: nothing arrived"
    return next(sock for sock in sockets if sock.fileno() in events)


def check_source(path, peer):
    source = peer[0].removeprefix("::ffff:")
    assert source == path.source, f"{path}: the source is {source}, not {path.source}"


class Connection:
    def __init__(self, servers, path, source_port=0):
        self.path, client = path, path.connect(socket.SOCK_STREAM, source_port)
        listener = readable(servers.tcp, path)
        accepted, peer = listener.accept()
        self.server, self.ends = servers.tcp[listener], [client, accepted]
        for sock in self.ends:
            sock.settimeout(lab.DEADLINE)
            # A reset leaves no socket behind that a later test could meet.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        check_source(path, peer)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for sock in self.ends:
            sock.close()

    def transfer(self, data):
        """Sends more than the socket buffers hold, in each direction."""
        for sender, receiver in self.ends, self.ends[::-1]:
            with ThreadPoolExecutor() as pool, receiver.makefile("rb") as stream:
                pool.submit(sender.sendall, data)
                assert stream.read(len(data)) == data, f"{self.path}: the data differs"


def exchange(connections, first=0):
    """Sends a message each way on all connections at once. `first=1` lets the servers begin."""
    for sender in first, 1 - first:
        try:
            for connection in connections:
                connection.ends[sender].sendall(PAYLOAD)
            for connection in connections:
                assert connection.ends[1 - sender].recv(len(PAYLOAD)) == PAYLOAD, f"{connection.path}: closed"
        except OSError as error:
            raise AssertionError(f"{connection.path}, served by {connection.server}: {error!r}") from None


def exchange_datagrams(servers, path, client, data=PAYLOAD):
    """One datagram each way, without retries. Returns the server's name."""
    client.send(data)
    server = readable(servers.udp, path)
    received, peer = server.recvfrom(65535)
    check_source(path, peer)
    server.sendto(received, peer)
    assert readable([client], f"the reply of {path}").recv(65535) == data, f"{path}: the data differs"
    return servers.udp[server]


@contextmanager
def repeating(action):
    """Repeats an action in another thread while the block runs, and raises its error afterwards."""
    done = threading.Event()

    def repeat():
        action()
        while not done.wait(0.01):
            action()

    with ThreadPoolExecutor() as pool:
        future = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        future.result()
