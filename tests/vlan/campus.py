"""A site with a router between its VLANs, a domain on them, and the base class of the VLAN tests.

Subnet N is 10.N.0.0/24 and fd00:N::/64. At the site it is VLAN N, and in the domain the Network netN.
"""

import json
import os
import socket
import unittest
from contextlib import closing, contextmanager
from dataclasses import dataclass

import lab
from bgp.traffic import PAYLOAD, PORT, TIMEOUT, Connection, Path, Servers, exchange, exchange_datagrams, readable
from lab import eventually

DOMAIN = "site"
HOSTS = ["fab1", "fab2"]
UNTAGGED, EDGE, WAN, LAN, OFFICE = 0, 30, 99, 120, 121
# Subnets of tunnelled networks.
FRONT, BACK = 1, 2
ENDPOINTS, MACHINES = dict(zone="fabric"), dict(zone="site")
BULK = os.urandom(1 << 20)
# With the UDP and IPv6 headers, it fills an MTU of 1500.
FULL_SIZE = 1452


def addresses(subnet, number):
    return f"10.{subnet}.0.{number}" if subnet else f"192.0.2.{number}", f"fd00:{subnet or 'f'}::{number}"


def prefixes(subnet, number=0):
    return list(map("{}/{}".format, addresses(subnet, number), (24, 64)))


def network(subnet, **fields):
    return "Network", f"net{subnet}", dict(subnets=prefixes(subnet)) | fields


def provider(vlan, name="physnet1", labels=MACHINES, **fields):
    tagged = dict(vlan=vlan, gateways=addresses(vlan, 1)) if vlan else {}
    return network(vlan, provider=dict(name=name, labels=labels, **tagged), **fields)


def selector(**labels):
    return dict(selector=dict(matchLabels=labels))


def policy(name, action, *peers, directions=("ingress", "egress"), **fields):
    sides = dict(ingress="from", egress="to")
    rules = {each: [{"action": action, sides[each]: peer} for peer in peers] for each in directions}
    return "SecurityPolicy", name, dict(appliesTo={}, **rules) | fields


def denial(station, direction, peer):
    selected = dict(matchLabels=dict(app=station.name))
    return policy("denial", "deny", peer, directions=[direction], appliesTo=selected, protected=True)


def apply(*objects, **options):
    return lab.apply(DOMAIN, *objects, **options)


def settle():
    for host in HOSTS:
        lab.fabricctl("status --wait", host)


def add(cleanup, *objects, domain=DOMAIN):
    lab.apply(domain, *objects)
    for kind, name, _ in objects:
        cleanup(lab.fabricctl, f"delete {kind.lower()} {domain}/{name}")


def add_namespace(cleanup, name):
    lab.add_namespace(name)
    cleanup(lab.delete_namespace, name)
    lab.sysctl(name, {"ipv6/conf/default/accept_dad": 0})


def links(namespace):
    return {link["ifname"]: link for link in json.loads(lab.run(namespace, "ip", "-d", "-j", "link"))}


def drops(host, reason):
    return sum(row["packets"] for row in lab.query("drops", host) if row["reason"] == reason)


@dataclass
class Station:
    """A machine or workload, in a namespace of the same name."""

    name: str
    subnet: int
    number: int
    mac: str = ""
    domain: str = DOMAIN

    def __post_init__(self):
        self.addresses = addresses(self.subnet, self.number)
        self.mac = self.mac or f"02:00:00:00:{self.subnet:02x}:{self.number:02x}"
        self.id = f"{self.domain}/{self.name}"

    def endpoint(self, **fields):
        spec = dict(network=f"net{self.subnet}", addresses=self.addresses, mac=self.mac)
        return "Endpoint", self.name, spec | dict(labels=ENDPOINTS | dict(app=self.name)) | fields

    def as_container(self, cleanup, host, **fields):
        add_namespace(cleanup, self.name)
        add(cleanup, self.endpoint(**fields), domain=self.domain)
        self.attach(host)
        return self

    def attach(self, host, **options):
        return lab.fabricctl(f"endpoint attach {self.id} --netns {lab.netns(self.name)}", host, **options)

    def as_machine(self, cleanup):
        add_namespace(cleanup, self.name)
        self.plug(cleanup, "underlay", self.subnet)
        self.configure()
        return self

    def plug(self, cleanup, switch, vlan, interface="eth0"):
        peer = f"peer name {interface} address {self.mac} netns {lab.netns(self.name)}"
        lab.ip(switch, f"link add up master br0 type veth {peer}")
        cleanup(lab.ip, self.name, f"link delete {interface}")
        if vlan:
            lab.lab_sh("vlan", "tag", self.name, interface, vlan)
        lab.ip(self.name, f"link set {interface} up")

    def configure(self, interface="eth0", routed=True):
        own = [f"address replace {each} dev {interface} nodad" for each in prefixes(self.subnet, self.number)]
        lab.ip(self.name, *own, *(f"route replace default via {each}" for each in addresses(self.subnet, 1) if routed))

    def status(self, host="fab1"):
        return lab.query(f"get endpoint {self.id}", host)["status"]

    def await_host(self, expected):
        eventually(lambda: {(self.status(host).get("attachment") or {}).get("name") for host in HOSTS}, {expected})
        settle()

    def lease(self, *options):
        script = lab.REPO / "tests/vlan/lease.sh"
        output = lab.run(self.name, *f"busybox udhcpc -fqn -T 1 -t {lab.DEADLINE} -O mtu -s".split(), script, *options)
        return dict(line.partition("=")[::2] for line in output.splitlines())

    def pings(self, address, *options):
        return " 1 received" in lab.run(self.name, "ping", "-nc1", "-W0.3", *options, address, status=None)

    def send(self, address, source="", data=PAYLOAD):
        with lab.inside(self.name):
            sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        with sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            # Permits a source address that the station does not have.
            sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
            sock.bind((source, 0))
            sock.sendto(data, (address, PORT))

    def announce(self, tag=""):
        """Sends the RARP request (RFC 903) that QEMU sends when a migrated guest resumes."""
        frame = f"ffffffffffff {self.mac} {tag} 8035 0001 0800 06 04 0003 {self.mac} 00000000 {self.mac}"
        with lab.inside(self.name), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            sock.sendto(bytes.fromhex(frame.replace(":", "")) + bytes(22), ("eth0", 0))

    def paths(self, destinations, sources=None):
        pairs = zip(destinations, sources or self.addresses, strict=False)
        return [Path("the path", self.name, destination, source) for destination, source in pairs]


class Guest(Station):
    """A VM with a binding without node. A hub joins it and its subports to the interface on its current host."""

    def start(self, cleanup, host, **fields):
        self.hub, self.host = f"{self.name}-hub", host
        add(cleanup, self.endpoint(binding=dict(interface=self.name), **fields))
        for name in self.hub, self.name:
            add_namespace(cleanup, name)
        lab.sysctl(self.hub, {"ipv6/conf/default/disable_ipv6": 1})
        lab.ip(self.hub, "link add br0 up type bridge mcast_snooping 0 ageing_time 0")
        cleanup(lambda: [self.delete_tap(host) for host in HOSTS if host in links(self.hub)])
        self.add_tap(host)
        self.run_on(host)
        self.await_host(host)
        self.plug(cleanup, self.hub, UNTAGGED)
        return self

    def add_subport(self, cleanup, station, vlan):
        add(cleanup, station.endpoint(trunk=dict(parent=self.name, vlan=vlan)))
        station.await_host(self.host)
        add_namespace(cleanup, station.name)
        station.plug(cleanup, self.hub, vlan)
        return station

    def add_tap(self, host):
        lab.ip(host, f"link add name {self.name} up type veth peer name {host} netns {lab.netns(self.hub)}")
        lab.ip(self.hub, f"link set {host} up")

    def delete_tap(self, host):
        lab.ip(self.hub, f"link delete {host}")

    def run_on(self, host):
        lab.ip(self.hub, f"link set {self.host} nomaster", f"link set {host} master br0")
        self.host = host

    def prepare(self, host):
        self.add_tap(host)
        eventually(lambda: self.name in lab.fabricctl("status", host).split())
        settle()

    @contextmanager
    def migration(self, host):
        """The block runs after the cutover, while the source still has its interface."""
        source = self.host
        self.prepare(host)
        self.run_on(host)
        self.announce()
        self.await_host(host)
        yield
        self.delete_tap(source)


web, app, db = Station("web", LAN, 11), Station("app", LAN, 12), Station("db", LAN, 13)
desk, remote = Station("desk", LAN, 201), Station("remote", WAN, 2)


class Case(unittest.TestCase):
    """The tests of a class share the site and the domain, and each restores what it has changed."""

    # Where `add` and `assert_refused` put their objects.
    domain = DOMAIN

    @classmethod
    def setUpClass(cls):
        cleanup = cls.addClassCleanup
        add_namespace(cleanup, "router")
        lab.sysctl("router", {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1, "ipv4/icmp_ratelimit": 0})
        for vlan in EDGE, WAN, LAN, OFFICE:
            router = Station("router", vlan, 1)
            router.plug(cleanup, "underlay", vlan, f"vlan{vlan}")
            router.configure(f"vlan{vlan}", routed=False)
        for machine in desk, remote:
            machine.as_machine(cleanup)
        broadcasts = dict(cidrs=["255.255.255.255/32", "ff02::1/128"])
        allowed = policy("zones", "allow", selector(**ENDPOINTS), selector(**MACHINES), broadcasts)
        apply(("Domain", DOMAIN, {}), provider(LAN), allowed)
        cleanup(eventually, lambda: [links(host)["eth0"]["promiscuity"] for host in HOSTS], [0, 0])
        cleanup(lab.fabricctl, f"delete domain {DOMAIN} --cascade")
        for station, host in (web, "fab1"), (app, "fab1"), (db, "fab2"):
            station.as_container(cleanup, host)
        db.await_host("fab2")

    def setUp(self):
        self.addCleanup(settle)

    def add(self, *objects):
        add(self.addCleanup, *objects, domain=self.domain)

    def change(self, changed, original):
        apply(changed)
        self.addCleanup(apply, original)

    def connect(self, client, server, destinations=None, sources=None):
        """Checks UDP, and returns a TCP connection in each family, which stays open until the test ends."""
        paths = client.paths(destinations or server.addresses, sources)
        with closing(Servers([server.name])) as servers:
            for path in paths:
                eventually(lambda path=path: client.pings(path.address) or f"no answer on {path}")
                with path.connect(socket.SOCK_DGRAM) as sock:
                    exchange_datagrams(servers, path, sock)
            return [self.enterContext(Connection(servers, path)) for path in paths]

    def assert_connected(self, one, *others):
        for other in others:
            exchange(self.connect(other, one))
            for connection in self.connect(one, other):
                connection.transfer(BULK)

    def assert_full_mtu(self, client, server):
        for address, size in zip(server.addresses, (FULL_SIZE + 20, FULL_SIZE), strict=True):
            lab.run(client.name, "ping", "-nc1", f"-w{TIMEOUT}", "-Mdo", f"-s{size}", address)

    def assert_dropped(self, host, reason, sender, receiver, sources=("", "")):
        with closing(Servers([receiver.name])) as servers:
            for address, source in zip(receiver.addresses, sources, strict=False):
                with self.dropping(host, reason):
                    sender.send(address, source)
            self.assertRaises(BlockingIOError, next(iter(servers.udp)).recv, 1, socket.MSG_DONTWAIT)

    @contextmanager
    def dropping(self, host, reason):
        before = drops(host, reason)
        yield
        eventually(lambda: drops(host, reason) > before or lab.fabricctl("drops", host), seconds=TIMEOUT)

    def assert_broadcasts_arrive_once(self, *stations):
        with closing(Servers([station.name for station in stations])) as servers:
            for sender in stations:
                for address in "255.255.255.255", "ff02::1":
                    # A duplicate would be read in place of the next message.
                    message = f"{sender.name} to {address}".encode()
                    sender.send(address, data=message)
                    for sock, name in servers.udp.items():
                        self.assertEqual(readable([sock], f"{message} at {name}").recv(100), message, name)
            for sock in servers.udp:
                sock.setblocking(False)
                self.assertRaises(BlockingIOError, sock.recv, 1)

    def assert_refused(self, message, *objects):
        self.assertIn(message, lab.apply(self.domain, *objects, status=65))
