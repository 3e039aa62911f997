"""A domain with a network that uses EVPN, the machines and guests in it, and the base class of the EVPN tests."""

import json
import re
import select
import socket
import unittest
from contextlib import closing, contextmanager
from dataclasses import dataclass

from traffic import PAYLOAD, PORT, Connection, Path, Servers, exchange, exchange_datagrams

import lab
from lab import eventually

DOMAIN = "stretch"
VNI, BACK_VNI = 4711, 4712
MTU = 1430
VTEPS = dict(fab1="192.0.2.1", fab2="192.0.2.2", fab3="192.0.2.3", switch1="192.0.2.201", switch2="192.0.2.202")
EVPN = dict(vteps=["192.0.2.200/29"], accept=["10.1.0.128/25", "fd01::200/120"], labels=dict(zone="metal"))
ETH_P_ALL = 3


@dataclass
class Station:
    """An endpoint or an external machine, in a namespace of the same name."""

    name: str
    # Its host or switch.
    vtep: str
    number: int
    subnet: int = 1
    mac: str = ""

    def __post_init__(self):
        self.addresses = f"10.{self.subnet}.0.{self.number}", f"fd0{self.subnet}::{self.number}"
        self.prefixes = f"{self.addresses[0]}/32", f"{self.addresses[1]}/128"
        self.mac = self.mac or f"02:00:00:00:{0x10 + self.subnet:02x}:{self.number:02x}"

    def endpoint(self, **fields):
        network = "lan" if self.subnet == 1 else "back"
        spec = dict(network=network, addresses=self.addresses, mac=self.mac, labels=dict(app=self.name))
        return "Endpoint", self.name, spec | fields

    def attach(self):
        lab.fabricctl(f"endpoint attach {DOMAIN}/{self.name} --netns {lab.netns(self.name)}", self.vtep)

    def add_addresses(self):
        lab.ip(self.name, *map("address add {}/{} dev eth0 nodad".format, self.addresses, (24, 64)))

    def pings(self, address, *options):
        return " 1 received" in lab.run(self.name, "ping", "-nc1", "-W0.3", *options, address, status=None)

    def socket(self, *arguments):
        with lab.inside(self.name):
            return socket.socket(*arguments)

    def send(self, address):
        """Sends a datagram. All have the same ports, so they share a flow cache entry."""
        with self.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sock.bind(("", PORT + 1))
            sock.sendto(PAYLOAD, (address, PORT))

    def send_frame(self, frame):
        with self.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            sock.sendto(frame, ("eth0", 0))

    def announce(self):
        """Sends the RARP request (RFC 903) that QEMU sends when a migrated guest resumes."""
        frame = f"ffffffffffff {self.mac} 8035 0001 0800 06 04 0003 {self.mac} 00000000 {self.mac}"
        self.send_frame(octets(frame) + bytes(22))

    def paths(self, server):
        pairs = zip(server.addresses, self.addresses, strict=True)
        return [Path(server.name, self.name, address, source) for address, source in pairs]


class Machine(Station):
    def start(self, cleanup, mac_only=False):
        """It sends nothing until it is used."""
        if not (lab.STATE / "routing" / self.vtep).exists():
            start_switch(self.vtep)
        lab.add_namespace(self.name)
        cleanup(lab.delete_namespace, self.name)
        rule = "icmpv6 type { mld2-listener-report, nd-router-solicit } drop"
        lab.run(self.name, "nft", f"table ip6 quiet {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}")
        lab.run(self.name, "sysctl", "-qw", "net.ipv6.conf.default.accept_dad=0")
        peer = f"peer name {self.name} netns {lab.netns(self.vtep)}"
        lab.ip(self.name, f"link add eth0 address {self.mac} mtu {MTU} up type veth {peer}")
        self.add_addresses()
        self.snooped = [] if mac_only else self.addresses
        self.plug()
        cleanup(self.unplug)
        return self

    def plug(self):
        """The neighbours stand in for a hardware switch's ARP and ND snooping."""
        neighbours = [f"neighbour replace {each} lladdr {self.mac} dev br{VNI} nud permanent" for each in self.snooped]
        lab.ip(self.vtep, f"link set {self.name} up master br{VNI}", *neighbours)
        eventually(lambda: "state forwarding" in lab.run(self.vtep, "bridge", "link", "show", "dev", self.name))

    def unplug(self, destination=None):
        neighbours = [f"neighbour flush to {each} dev br{VNI} nud permanent" for each in self.snooped]
        port = f"set {self.name} netns {lab.netns(destination)}" if destination else f"delete {self.name}"
        lab.ip(self.vtep, *neighbours, f"link {port}")

    def move(self, switch):
        self.unplug(switch)
        self.vtep = switch
        self.plug()
        self.announce()


class Guest(Station):
    """Its eth0 is a bridge, so that a migration can move it from one host's veth to another's."""

    def start(self, cleanup):
        lab.add_namespace(self.name)
        cleanup(lab.delete_namespace, self.name)
        lab.run(self.name, "sysctl", "-qw", "net.ipv6.conf.default.accept_dad=0")
        lab.ip(self.name, f"link add eth0 address {self.mac} mtu {MTU} up type bridge mcast_snooping 0")
        self.add_addresses()
        add_endpoint(cleanup, self)
        self.plug(self.vtep)
        cleanup(lambda: self.unplug(self.vtep))
        lab.ip(self.name, f"link set {self.vtep} master eth0")
        return self

    def plug(self, host, options=""):
        veth = f"link add {host} mtu {MTU} type veth peer name {self.name} netns {lab.netns(host)}"
        lab.ip(self.name, veth, f"link set {host} addrgenmode none", f"link set {host} up")
        lab.ip(host, f"link set {self.name} up")
        lab.fabricctl(f"endpoint attach {DOMAIN}/{self.name} --interface {self.name} {options}", host)

    def unplug(self, host):
        lab.ip(self.name, f"link delete {host}")
        lab.fabricctl(f"endpoint detach {DOMAIN}/{self.name} --interface {self.name}", host)

    @contextmanager
    def migration(self, host):
        """The block runs after the cutover, while the source still has its port."""
        self.plug(host, "--standby")
        eventually(lambda: host in ready_hosts())
        source, self.vtep = self.vtep, host
        lab.ip(self.name, f"link set {host} master eth0", f"link set {source} nomaster")
        self.announce()
        try:
            yield
        finally:
            self.unplug(source)


# `db` has addresses within `accept`, and `far` is in a routed network without EVPN. fab3 has no port.
web, db, far = Station("web", "fab1", 11), Station("db", "fab2", 240), Station("far", "fab2", 11, subnet=2)
metal = Machine("metal", "switch1", 210)


def octets(text):
    return bytes.fromhex(text.replace(":", ""))


def start_switch(name):
    lab.lab_sh("bgp", "machine", "first", name, VNI)
    lab.ip(name, "link delete first")
    lab.delete_namespace("first")


def network(**changes):
    return "Network", "lan", dict(subnets=["10.1.0.0/24", "fd01::/64"], vni=VNI, evpn=EVPN | changes)


def apply(*objects, **options):
    return lab.apply(DOMAIN, *objects, **options)


def add_endpoint(cleanup, station, **fields):
    apply(station.endpoint(**fields))
    cleanup(lab.fabricctl, f"delete endpoint {DOMAIN}/{station.name}")


def start(cleanup):
    back = "Network", "back", dict(subnets=["10.2.0.0/24", "fd02::/64"], vni=BACK_VNI)
    router = "Router", "core", dict(networks=["lan", "back"])
    endpoints = [station.endpoint() for station in (web, db, far)]
    apply(("Domain", DOMAIN, dict(defaultPolicy="allow")), network(), back, router, *endpoints)
    cleanup(eventually, lambda: [name for host in lab.HOSTS for name in shadow_devices(host)], [])
    cleanup(lab.fabricctl, f"delete domain {DOMAIN} --cascade")
    for station in web, db, far:
        lab.add_namespace(station.name)
        cleanup(lab.delete_namespace, station.name)
        station.attach()
    metal.start(cleanup).announce()
    await_paths(metal, web, db)


def status():
    return lab.query(f"get network {DOMAIN}/lan")["status"]


def conditions(reason):
    return "\n".join(each["message"] for each in status()["conditions"] if each["reason"] == reason)


def ready_hosts():
    return [host["name"] for host in status()["evpn"]["hosts"] if VTEPS["switch1"] in host["vteps"]]


def learned(machine):
    """A machine's VTEP and addresses in the status, or None."""
    found = ((each["vtep"], *each["addresses"]) for each in status()["evpn"]["machines"] if each["mac"] == machine.mac)
    return next(found, None)


def switch_route(station):
    """The VTEP to which switch1 sends a station's frames, or None."""
    entries = json.loads(lab.run("switch1", "bridge", "-j", "fdb", "show", "dev", f"vx{VNI}"))
    return next((each["dst"] for each in entries if each["mac"] == station.mac and "dst" in each), None)


def switch_neighbours(station):
    entries = json.loads(lab.run("switch1", "ip", "-j", "neighbour", "show", "dev", f"br{VNI}"))
    return {each["dst"] for each in entries if each.get("lladdr") == station.mac and "extern_learn" in each}


def shadow_devices(host):
    names = [link["ifname"] for link in json.loads(lab.run(host, "ip", "-j", "link"))]
    return sorted(name for name in names if re.fullmatch(r"fabe[bvp]\d+", name))


def drops(host, reason):
    return sum(row["packets"] for row in lab.query("drops", host) if row["reason"] == reason)


def await_paths(client, *servers):
    for server in servers:
        for address in server.addresses:
            eventually(lambda address=address: client.pings(address))


@contextmanager
def capture(namespace, interface="eth0"):
    """Yields a function that tells whether a frame with the tests' payload has arrived, or does within some seconds."""

    def has_arrived(seconds=0):
        while select.select([sock], [], [], seconds)[0]:
            frame, (_, _, kind, *_) = sock.recvfrom(65535)
            if frame.endswith(PAYLOAD) and kind != socket.PACKET_OUTGOING:
                return True
        return False

    with lab.inside(namespace):
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    with sock:
        sock.bind((interface, ETH_P_ALL))
        yield has_arrived


class Case(unittest.TestCase):
    """The tests of a class share the domain, and each restores what it has changed."""

    @classmethod
    def setUpClass(cls):
        start(cls.addClassCleanup)

    def change(self, changed, original):
        self.addCleanup(await_paths, metal, web, db)
        self.addCleanup(apply, original)
        apply(changed)

    def connect(self, client, server):
        """A TCP connection in each family, which stays open until the test ends."""
        with closing(Servers([server.name])) as servers:
            return [self.enterContext(Connection(servers, path)) for path in client.paths(server)]

    def assert_connected(self, one, other):
        """TCP and UDP work in both directions and families."""
        await_paths(one, other)
        for client, server in (one, other), (other, one):
            exchange(self.connect(client, server))
            with closing(Servers([server.name])) as servers:
                for path in client.paths(server):
                    with path.connect(socket.SOCK_DGRAM) as sock:
                        exchange_datagrams(servers, path, sock)

    def assert_delivered(self, receiver, send, *arguments):
        with capture(receiver.name) as has_arrived:
            send(*arguments)
            self.assertTrue(has_arrived(5), f"{receiver.name} got nothing: {arguments}")

    def assert_dropped(self, host, reason, receiver, send, *arguments):
        before = drops(host, reason)
        with capture(receiver.name) as has_arrived:
            send(*arguments)
            try:
                eventually(lambda: drops(host, reason) > before, seconds=5)
            finally:
                self.assertFalse(has_arrived(), f"{receiver.name} got it: {arguments}")

    def assert_cut(self, reason, connections):
        """fab1 drops what the clients of these connections send to `web`."""
        for connection in connections:
            self.assert_dropped("fab1", reason, web, connection.ends[0].send, PAYLOAD)
            # Its retransmissions would raise the counter for the next one.
            connection.ends[0].close()
