"""Clients and servers as sockets of this process, inside the network namespaces of pods and machines."""

import itertools
import random
import selectors
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event, Thread
from typing import NamedTuple

import lab

FAMILIES = 4, 6
PROTOCOLS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
ANSWER_SECONDS = 3
# How long a denied probe has to get through after all allowed ones have.
SILENCE_SECONDS = 0.3

tokens = (b"%d" % number for number in itertools.count())


def family_of(address):
    return 6 if ":" in address else 4


def by_family(addresses):
    return {family_of(address): address for address in addresses}


@dataclass(eq=False, repr=False)
class Machine:
    """A pod, a node or any other network namespace."""

    name: str
    netns: Path
    addresses: dict[int, str]

    def __repr__(self):
        return self.name

    def entered(self):
        return lab.inside(self.netns)

    def socket(self, family, protocol="tcp"):
        with self.entered():
            return socket.socket(socket.AF_INET6 if family == 6 else socket.AF_INET, PROTOCOLS[protocol])

    def connect(self, address, port):
        client = self.socket(family_of(address))
        client.settimeout(ANSWER_SECONDS)
        try:
            client.connect((address, port))
        except OSError:
            client.close()
            raise
        return client

    def bind(self, address, port, protocol="tcp"):
        server = self.socket(family_of(address), protocol)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family_of(address) == 6:
            server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        server.bind((address, port))
        if protocol == "tcp":
            server.listen(1024)
        return server


class Probe(NamedTuple):
    source: Machine
    address: str
    port: int
    protocol: str = "tcp"

    @contextmanager
    def connect_from(self, port):
        """Other sockets may have the same source port."""
        with self.source.socket(family_of(self.address), self.protocol) as client:
            client.settimeout(ANSWER_SECONDS)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            client.bind(("", port))
            client.connect((self.address, self.port))
            yield client


class Answer(NamedTuple):
    server: str
    client: str

    @classmethod
    def parse(cls, data):
        return cls(*data.decode().split())


# The result of a probe that reached a server, but got no answer.
ONE_WAY = Answer("one-way", "")


def exchange(connection):
    connection.sendall(next(tokens))
    return Answer.parse(connection.recv(100))


def assert_transfers(paths, server, port):
    """Sends 1 MiB each way on each path, all of which lead to this TCP port."""
    with Servers() as servers:
        servers.listen(server, f"tcp/{port}")
        servers.expect(paths)
    for probe in paths:
        with server.bind(server.addresses[family_of(probe.address)], port) as listener:
            listener.settimeout(ANSWER_SECONDS)
            try:
                with probe.source.connect(probe.address, probe.port) as client, listener.accept()[0] as accepted:
                    transfer(client, accepted)
                    transfer(accepted, client)
            except OSError as error:
                raise AssertionError(f"the transfer failed on {probe}") from error


def transfer(sender, receiver):
    data = random.randbytes(1 << 20)
    sender.settimeout(lab.DEADLINE)
    receiver.settimeout(lab.DEADLINE)
    with ThreadPoolExecutor() as pool, receiver.makefile("rb") as stream:
        pool.submit(sender.sendall, data)
        assert stream.read(len(data)) == data


@contextmanager
def repeating(action, pause):
    """Calls `action` in a thread until the block ends, and then raises what it raised."""
    done, errors = Event(), []

    def run():
        try:
            while not done.wait(pause):
                action()
        except Exception as error:
            errors.append(error)

    thread = Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    if errors:
        raise errors[0]


class Servers(ExitStack):
    """Answers each segment or datagram with the machine's name and the client's address."""

    def __init__(self):
        super().__init__()
        self.received = set()
        self.selector = self.enter_context(selectors.DefaultSelector())
        self.callback(lambda: [key.fileobj.close() for key in self.selector.get_map().values()])
        self.enter_context(repeating(self.serve, pause=0))

    def listen(self, machine, *ports):
        """Ports have the form tcp/80."""
        for address, text in itertools.product(machine.addresses.values(), ports):
            protocol, port = text.split("/")
            handler = self.accept if protocol == "tcp" else self.answer_datagram
            self.watch(machine.bind(address, int(port), protocol), handler, machine.name)

    def watch(self, sock, handler, name):
        sock.setblocking(False)
        self.selector.register(sock, selectors.EVENT_READ, (handler, name))

    def serve(self):
        for key, _ in self.selector.select(0.1):
            handler, name = key.data
            with suppress(OSError):
                handler(key.fileobj, name)

    def accept(self, listener, name):
        self.watch(listener.accept()[0], self.answer_segment, name)

    def answer_datagram(self, sock, name):
        token, client = sock.recvfrom(100)
        self.received.add(token)
        sock.sendto(f"{name} {client[0]}".encode(), client)

    def answer_segment(self, sock, name):
        with suppress(OSError):
            if token := sock.recv(100):
                self.received.add(token)
                sock.send(f"{name} {sock.getpeername()[0]}".encode())
                return
        self.selector.unregister(sock)
        sock.close()

    def ask(self, allowed, denied=()):
        """Sends all probes at once, and returns an Answer or None for each, in order."""
        probes = [*allowed, *denied]
        sent, answers = [next(tokens) for _ in probes], [None] * len(probes)
        with selectors.DefaultSelector() as selector, ExitStack() as sockets:
            for index, probe in enumerate(probes):
                client = sockets.enter_context(probe.source.socket(family_of(probe.address), probe.protocol))
                client.setblocking(False)
                client.connect_ex((probe.address, probe.port))
                selector.register(client, selectors.EVENT_WRITE, index)
            collect(selector, sent, answers, ANSWER_SECONDS, lambda: all(answers[: len(allowed)]))
            if denied:
                collect(selector, sent, answers, SILENCE_SECONDS, lambda: False)
        results = zip(answers, sent, strict=True)
        return [answer or (ONE_WAY if token in self.received else None) for answer, token in results]

    def mismatches(self, allowed, denied=()):
        """Describes each probe that should have been answered and was not, or the reverse."""
        answers = self.ask(allowed, denied)
        return [
            f"{probe.source} to {probe.address} {probe.protocol}/{probe.port}: {answer or 'no answer'}"
            for index, (probe, answer) in enumerate(zip([*allowed, *denied], answers, strict=True))
            if (answer in (None, ONE_WAY) if index < len(allowed) else answer)
        ]

    def expect(self, allowed, denied=(), seconds=lab.DEADLINE):
        """Waits until two rounds in a row match, so that a passing state is not mistaken for the result."""
        lab.eventually(lambda: (self.mismatches(allowed, denied) or self.mismatches(allowed, denied))[:24], [], seconds)

    def backends(self, probes, repeats=16):
        """Returns the servers that answer, with None among them if a probe fails."""
        return {answer and answer.server for answer in self.ask(probes * repeats)}


def collect(selector, sent, answers, seconds, is_done):
    deadline = time.monotonic() + seconds
    while selector.get_map() and not is_done() and (left := deadline - time.monotonic()) > 0:
        for key, _ in selector.select(left):
            selector.unregister(key.fileobj)
            with suppress(OSError):
                if key.events == selectors.EVENT_WRITE:
                    key.fileobj.send(sent[key.data])
                    selector.register(key.fileobj, selectors.EVENT_READ, key.data)
                elif data := key.fileobj.recv(100):
                    answers[key.data] = Answer.parse(data)


def probes(sources, addresses, port, protocols=PROTOCOLS):
    """Every source to every address, given by family."""
    paths = itertools.product(sources, addresses.values(), protocols)
    return [Probe(source, address, port, protocol) for source, address, protocol in paths]
