"""bench.py ROUNDS prints the samples of `tests/bench.sh bgp`."""

import selectors
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import pairwise
from threading import Event

import evpn
import gateway
from gateway import NODES, links
from traffic import PAYLOAD, Servers

import lab
from lab import eventually

FLOWS_PER_PATH = 4
CONNECTIONS = 1000
# How long the flows go on after a change, so that a late interruption shows.
SETTLE_SECONDS = 1


class Flows:
    """Sends a datagram on each flow at a fixed interval, without retries, and notes when the echoes arrive."""

    def __init__(self, servers, clients, interval):
        self.servers, self.interval = servers, interval
        self.arrivals = {client: [] for client in clients}
        self.sent, self.done = 0, Event()

    def run(self):
        with selectors.DefaultSelector() as selector:
            for sock in *self.servers.udp, *self.arrivals:
                selector.register(sock, selectors.EVENT_READ)
            while not self.done.is_set():
                for client in self.arrivals:
                    # It reports an ICMP error for an earlier datagram.
                    with suppress(OSError):
                        client.send(PAYLOAD)
                self.sent += len(self.arrivals)
                self.receive(selector, time.monotonic() + self.interval)
            self.receive(selector, time.monotonic() + 0.2)

    def receive(self, selector, deadline):
        while (ready := selector.select(deadline - time.monotonic())) or time.monotonic() < deadline:
            for key, _ in ready:
                with suppress(OSError):
                    data, peer = key.fileobj.recvfrom(100, socket.MSG_DONTWAIT)
                    if key.fileobj in self.arrivals:
                        self.arrivals[key.fileobj].append(time.monotonic())
                    else:
                        key.fileobj.sendto(data, peer)

    def await_echoes(self):
        since = time.monotonic()
        eventually(lambda: all(times and times[-1] > since for times in self.arrivals.values()))

    def lost(self):
        return self.sent - sum(map(len, self.arrivals.values()))

    def longest_gap_ms(self):
        return 1000 * max(after - before for times in self.arrivals.values() for before, after in pairwise(times))


@contextmanager
def flowing(servers, paths, interval):
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        flows = Flows(servers, [stack.enter_context(path.connect(socket.SOCK_DGRAM)) for path in paths], interval)
        running = pool.submit(flows.run)
        try:
            flows.await_echoes()
            yield flows
            time.sleep(SETTLE_SECONDS)
            flows.await_echoes()
        finally:
            flows.done.set()
            running.result()


class Gateways(gateway.Case):
    def flowing(self):
        return flowing(self.site.servers, self.site.paths() * FLOWS_PER_PATH, interval=0.01)

    def busier_share(self, name):
        counts = [self.site.spread(path, CONNECTIONS) for path in self.site.paths(name)]
        return max(100 * sum(each[link] for link in links(node)) / each.total() for each in counts for node in NODES)

    def lost_in_drain(self):
        with self.flowing() as flows:
            lab.fabricctl("node drain fab1")
            self.site.await_links(links("fab2"))
            lab.fabricctl("node undrain fab1")
            self.site.await_ready()
        return flows.lost()

    def gap_after_death(self):
        """The node's links keep their carrier, so only BFD and the hosts' probes can notice."""
        silent = "element inet fabric_lab silent { fab1-up0, fab1-up1 }"
        with self.flowing() as flows:
            lab.run("router", "nft", f"add {silent}")
            lab.ip("underlay", "link set fab1 nomaster")
        lab.ip("underlay", "link set fab1 master br0")
        lab.run("router", "nft", f"delete {silent}")
        self.site.await_ready()
        return flows.longest_gap_ms()


def measure_gateways(rounds):
    Gateways.setUpClass()
    gateways = Gateways()
    for _ in range(rounds):
        print("inbound_share", gateways.busier_share("balancer"))
        print("outbound_share", gateways.busier_share("snat"))
        print("drain_lost", gateways.lost_in_drain())
        print("dead_ms", gateways.gap_after_death())


def measure_migrations(rounds, stack):
    evpn.start(stack.callback)
    guest = evpn.Guest("guest", "fab1", 13).start(stack.callback)
    evpn.await_paths(evpn.metal, guest)
    servers = stack.enter_context(closing(Servers([guest.name])))
    for host in ["fab3", "fab1"] * rounds:
        with flowing(servers, evpn.metal.paths(guest), interval=0.002) as flows, guest.migration(host):
            flows.await_echoes()
        print("migration_ms", flows.longest_gap_ms())


if __name__ == "__main__":
    with ExitStack() as cleanups:
        measure_migrations(int(sys.argv[1]), cleanups)
        cleanups.callback(Gateways.doClassCleanups)
        measure_gateways(int(sys.argv[1]))
