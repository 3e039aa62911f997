"""A network namespace in place of an instance, and the packets that the tests send from it."""

import socket
import subprocess
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address

import lab

TIMEOUT = 1


def open_socket(namespace, family, kind=socket.SOCK_STREAM):
    with lab.inside(namespace):
        created = socket.socket(family, kind)
    created.settimeout(TIMEOUT)
    return created


class Machine:
    def __init__(self, namespace):
        self.namespace = namespace

    def ip(self, *commands):
        lab.ip(self.namespace, *commands)

    def run(self, *command):
        return lab.run(self.namespace, *command)

    def pings(self, address):
        command = lab.command_in(self.namespace, "ping", "-c1", f"-W{TIMEOUT}", address)
        return subprocess.run(command, capture_output=True).returncode == 0

    @contextmanager
    def connection(self, server, address, port=8080, source=None, target_port=None):
        """Both ends of a TCP connection."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with ExitStack() as sockets:
            listener = sockets.enter_context(open_socket(server.namespace, family))
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(("", target_port or port))
            listener.listen()
            client = sockets.enter_context(open_socket(self.namespace, family))
            client.bind((source or "", 0))
            client.connect((address, port))
            yield client, sockets.enter_context(listener.accept()[0])

    def seen_by(self, server, address, port=8080, source=None, target_port=None):
        """The source address at which a TCP connection arrives, or None if it does not."""
        try:
            with self.connection(server, address, port, source, target_port) as (_, accepted):
                return accepted.getpeername()[0]
        except OSError:
            return None


class Guest(Machine):
    """Its eth0 is a bridge, so that a migration can move it from one host's veth to another's."""

    def __init__(self, port, subnets):
        super().__init__(port["id"][:8])
        self.port, self.tap = port, f"tap{port['id'][:11]}"
        addresses = [fixed["ip_address"] for fixed in port["fixed_ips"]]
        self.v4 = next((address for address in addresses if "." in address), None)
        self.v6 = next((address for address in addresses if ":" in address), None)
        lab.add_namespace(self.namespace)
        self.run("sysctl", "-qw", "net.ipv6.conf.default.accept_dad=0")
        self.ip(f"link add eth0 address {port['mac_address']} up type bridge mcast_snooping 0")
        for fixed, subnet in zip(port["fixed_ips"], subnets, strict=True):
            self.ip(f"address add {fixed['ip_address']}/{subnet['cidr'].split('/')[1]} dev eth0")
            if subnet["gateway_ip"]:
                self.ip(f"route replace default via {subnet['gateway_ip']}")

    def remove(self):
        lab.delete_namespace(self.namespace)

    def plug(self, host):
        """Creates the port's interface on the host, as Nova does."""
        self.ip(
            f"link add {host} mtu 1430 type veth peer name {self.tap} mtu 1430 netns {lab.netns(host)}",
            f"link set {host} addrgenmode none",
            f"link set {host} up",
        )
        lab.ip(host, f"link set {self.tap} up")

    def unplug(self, host):
        self.ip(f"link delete {host}")

    def run_on(self, host, instead_of=None):
        self.ip(*([f"link set {instead_of} nomaster"] if instead_of else []), f"link set {host} master eth0")

    def resolves(self, server, name):
        """The address in an answer with one A record (RFC 1035), or None."""
        labels = b"".join(bytes([len(label)]) + label.encode() for label in [*name.split("."), ""])
        with open_socket(self.namespace, socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.sendto(bytes([0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]) + labels + bytes([0, 1, 0, 1]), (server, 53))
            try:
                return str(IPv4Address(client.recv(512)[-4:]))
            except TimeoutError:
                return None

    def dhcp_offer(self):
        """The offered address and the options by number (RFC 2131), or None."""
        mac = bytes.fromhex(self.port["mac_address"].replace(":", ""))
        header = bytes([1, 1, 6, 0]) + b"test" + bytes([0, 0, 0x80, 0]) + bytes(16) + mac.ljust(208, b"\0")
        discover = header + bytes([99, 130, 83, 99, 53, 1, 1, 55, 5, 1, 3, 6, 26, 121, 255])
        with open_socket(self.namespace, socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
            client.bind(("", 68))
            client.sendto(discover.ljust(300, b"\0"), ("255.255.255.255", 67))
            try:
                offer = client.recv(1500)
            except TimeoutError:
                return None
        options, rest = {"address": str(IPv4Address(offer[16:20]))}, offer[240:]
        while rest[0] != 255:
            options[rest[0]], rest = rest[2 : 2 + rest[1]], rest[2 + rest[1] :]
        return options


outside = Machine("outside")
