"""What external VTEPs and their machines cannot do."""

import socket
import struct
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from ipaddress import ip_address

import evpn
from evpn import BACK_VNI, VNI, VTEPS, Machine, Station, db, far, metal, network, octets, web
from traffic import PAYLOAD, PORT, Servers, exchange, readable

import lab
from lab import eventually

RESERVED_VNIS = 0, *range(0xFFFFFB, 0x1000000)
ROUTER = "10.1.0.1", "fd01::1"
SHADOW_PORT, SHADOW_MAC = 7985, "02:66:61:62:00:4e"


def checksum(data):
    return (0xFFFF - int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)


@dataclass(frozen=True)
class Packet:
    """A UDP datagram in VXLAN (RFC 7348)."""

    source_mac: str
    source: str
    destination_mac: str
    destination: str
    host: str
    switch: str = "switch1"
    vni: int = VNI
    port: int = 4789

    def frame(self):
        addresses = ip_address(self.source).packed + ip_address(self.destination).packed
        length = 8 + len(PAYLOAD)
        udp = struct.pack("!HHH", PORT + 1, PORT, length)
        udp += checksum(addresses + struct.pack("!HH", socket.IPPROTO_UDP, length) + udp + PAYLOAD) + PAYLOAD
        if ":" in self.source:
            header = struct.pack("!HIHBB", 0x86DD, 6 << 28, length, socket.IPPROTO_UDP, 64)
        else:
            ipv4 = struct.pack("!BxH4xBB", 0x45, 20 + length, 64, socket.IPPROTO_UDP)
            header = b"\x08\x00" + ipv4 + checksum(ipv4 + addresses)
        return octets(self.destination_mac + self.source_mac) + header + addresses + udp

    def send(self):
        with lab.inside(self.switch), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.sendto(struct.pack("!II", 0x08000000, self.vni << 8) + self.frame(), (VTEPS[self.host], self.port))


def packets(sender, receiver, **changes):
    """A packet of each family."""
    pairs = zip(sender.addresses, receiver.addresses, strict=True)
    return [replace(Packet(sender.mac, one, receiver.mac, other, receiver.vtep), **changes) for one, other in pairs]


def router_mac():
    eventually(lambda: web.pings(ROUTER[0]))
    return lab.ip(web.name, f"neighbour show {ROUTER[0]} dev eth0").split()[2]


class Trust(evpn.Case):
    def assert_accepted(self, receiver, sent):
        for packet in sent:
            self.assert_delivered(receiver, Packet.send, packet)

    def assert_refused(self, reason, receiver, sent):
        for packet in sent:
            self.assert_dropped(packet.host, reason, receiver, Packet.send, packet)

    def test_vtep_is_heard_only_while_it_is_in_vteps(self):
        only_first = network(vteps=[VTEPS["switch1"] + "/32"])
        self.change(only_first, network())
        stranger = Machine("stranger", "switch2", 230).start(self.addCleanup)
        stranger.announce()
        eventually(lambda: f"{VTEPS['switch2']} is not in spec.evpn.vteps" in evpn.conditions("ExternalIgnored"))
        own, borrowed = packets(stranger, web, switch="switch2"), packets(metal, web, switch="switch2")
        self.assert_refused("unknown_vtep", web, own + borrowed)
        self.assertIsNone(evpn.learned(stranger))
        with evpn.capture(stranger.name) as has_arrived:
            self.assert_delivered(metal, web.send, "10.1.0.255")
            self.assertFalse(has_arrived(0.1))

        evpn.apply(network())
        self.assert_connected(stranger, web)
        connections, kept = self.connect(stranger, web), self.connect(metal, web)
        exchange(connections)
        # A multihomed machine sends through either switch.
        self.assert_accepted(web, (own + borrowed) * 2)
        for address in stranger.addresses * 2:
            self.assert_delivered(stranger, web.send, address)

        evpn.apply(only_first)
        self.assert_refused("unknown_vtep", web, own + borrowed)
        self.assert_cut("unknown_vtep", connections)
        # Its MAC address is now unknown, so its frames are flooded, but only to trusted VTEPs.
        with evpn.capture("switch2") as has_arrived:
            for address in stranger.addresses:
                with evpn.capture("switch1", f"vx{VNI}") as is_flooded:
                    web.send(address)
                    self.assertTrue(is_flooded(5))
            self.assertFalse(has_arrived(0.1))
        exchange(kept)

    def test_vtep_sends_only_from_accepted_addresses_and_no_endpoints_mac(self):
        self.assert_accepted(web, packets(metal, web))
        unlearned, unaccepted = Station("unlearned", "switch1", 231), Station("unaccepted", "switch1", 99)
        self.assert_accepted(web, packets(unlearned, web))
        self.assert_refused("wrong_vtep", web, packets(db, web))
        for mac in db.mac, web.mac:
            self.assert_refused("wrong_vtep", web, packets(metal, web, source_mac=mac))
        for owner in db, far, unaccepted, Station("router", "", 1):
            for mac in metal.mac, unlearned.mac:
                self.assert_refused("wrong_vtep", web, packets(owner, web, source_mac=mac))

    def test_machine_loses_an_address_that_an_endpoint_gets(self):
        virtual, added = Station("virtual", "", 250), Station("added", "fab2", 251)
        as_virtual, as_added = (packets(owner, web, source_mac=metal.mac) for owner in (virtual, added))
        self.assert_accepted(web, (as_virtual + as_added) * 2)
        self.change(db.endpoint(allowedAddresses=virtual.prefixes), db.endpoint())
        self.assert_refused("wrong_vtep", web, as_virtual)
        self.assert_accepted(web, as_added * 2)
        evpn.add_endpoint(self.addCleanup, added)
        self.assert_refused("wrong_vtep", web, as_added)
        lab.add_namespace(added.name)
        self.addCleanup(lab.delete_namespace, added.name)
        added.attach()
        evpn.await_paths(web, added)
        self.assert_refused("wrong_vtep", web, as_added)

    def test_vtep_cannot_use_another_vni(self):
        self.assert_accepted(db, packets(metal, db))
        neighbour = Station("neighbour", "switch1", 210, subnet=2, mac=metal.mac)
        self.assert_refused("unknown_vtep", far, packets(neighbour, far, vni=BACK_VNI))
        for vni in RESERVED_VNIS:
            self.assert_refused("unknown_vtep", db, packets(metal, db, vni=vni))

    def test_vtep_cannot_send_as_the_router(self):
        mac = router_mac()
        self.assert_accepted(web, packets(metal, web))
        for owner in metal, far, Station("distant", "", 5, subnet=9):
            self.assert_refused("wrong_vtep", web, packets(owner, web, source_mac=mac))

    def test_nothing_is_routed_to_or_from_machines(self):
        self.assert_connected(web, far)
        for address in metal.addresses:
            self.assert_dropped("fab2", "unknown_neighbour", metal, far.send, address)
        self.assert_accepted(db, packets(metal, db))
        self.assert_refused("not_here", far, packets(metal, far, destination_mac=router_mac()))

    def test_shadow_device_does_not_lead_into_the_host(self):
        inner = dict(source_mac=metal.mac, source=VTEPS["switch1"], destination=VTEPS["fab1"])
        with closing(Servers(["fab1"])) as servers, evpn.capture("fab1", f"fabeb{VNI}") as has_arrived:
            for mac in SHADOW_MAC, "ff:ff:ff:ff:ff:ff":
                before = evpn.drops("fab1", "unknown_port")
                Packet(**inner, destination_mac=mac, host="fab1", port=SHADOW_PORT).send()
                eventually(lambda before=before: evpn.drops("fab1", "unknown_port") > before)
                self.assertFalse(has_arrived())
            with lab.inside("switch1"), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
                sock.sendto(b"direct", (VTEPS["fab1"], PORT))
            self.assertEqual(readable(servers.udp, "fab1").recv(100), b"direct")

    def test_announced_address_outside_accept_is_ignored(self):
        outsider = Machine("outsider", "switch1", 98).start(self.addCleanup)
        outsider.announce()
        eventually(lambda: "10.1.0.98, which is not in spec.evpn.accept" in evpn.conditions("ExternalIgnored"))
        self.assert_refused("wrong_vtep", web, packets(outsider, web))
        self.change(network(accept=["0.0.0.0/0", "::/0"]), network())
        self.assert_connected(outsider, web)
        self.assert_refused("wrong_vtep", web, packets(db, web, source_mac=outsider.mac))

    def claim(self, thief, *claimed):
        """A machine takes an address of `db`, and its switch announces that."""
        with ExitStack() as stack:
            thief.start(stack.callback, mac_only=db.mac in claimed).announce()
            reports = [f"fab2: the VTEP {VTEPS['switch1']} has announced {each}," for each in claimed]
            eventually(lambda: any(map(evpn.conditions("ExternalClaim").startswith, reports)))
            self.assert_refused("wrong_vtep", web, packets(thief, web))
            lab.ip(web.name, "neighbour flush dev eth0")
            with evpn.capture(thief.name) as has_arrived:
                self.assert_connected(web, db)
                self.assertFalse(has_arrived())
        eventually(lambda: evpn.switch_route(db), VTEPS["fab2"])
        eventually(lambda: evpn.switch_neighbours(db) >= set(db.addresses))
        lab.ip(metal.name, "neighbour flush dev eth0")
        self.assert_connected(metal, db)

    def test_claim_of_an_endpoints_mac_address_is_reported_and_undone(self):
        self.claim(Machine("thief", "switch1", 232, mac=db.mac), db.mac)

    def test_claim_of_an_endpoints_ip_address_is_reported_and_undone(self):
        self.claim(Machine("thief", "switch1", db.number, mac="02:00:00:00:11:01"), *db.addresses)
