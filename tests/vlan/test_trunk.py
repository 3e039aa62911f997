"""A guest with a binding without node, and subports on a tunnelled network and a provider network."""

import re
from contextlib import ExitStack

import campus
from campus import BACK, FRONT, LAN, Guest, Station, db, desk, web

import lab
from bgp.traffic import exchange
from lab import eventually

guest, front = Guest("guest", FRONT, 21), Station("front", FRONT, 11)
inner, back = Station("inner", BACK, 21, guest.mac), Station("back", BACK, 11)
outer = Station("outer", LAN, 21)
PAIRS = (guest, front), (inner, back), (outer, desk), (outer, web)


class Trunk(campus.Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cleanup = cls.addClassCleanup
        campus.apply(campus.network(FRONT), campus.network(BACK, dhcp=True))
        for station in front, back:
            station.as_container(cleanup, "fab2")
        guest.start(cleanup, "fab1").configure()
        for station, vlan in (inner, 20), (outer, 21):
            guest.add_subport(cleanup, station, vlan).configure()

    def test_each_tag_reaches_its_network(self):
        for pair in PAIRS:
            self.assert_connected(*pair)
        self.assert_full_mtu(outer, desk)
        self.assert_broadcasts_arrive_once(inner, back)
        self.assert_broadcasts_arrive_once(outer, web, db, desk)

    @lab.long
    def test_subport_gets_dhcp(self):
        self.assertEqual(inner.lease()["ip"], inner.addresses[0])

    def test_subport_has_its_own_policy_and_port_security(self):
        self.assert_connected(inner, back)
        self.assert_dropped(guest.host, "source_address", inner, back, guest.addresses)
        self.add(campus.denial(inner, "egress", campus.selector()))
        self.assert_dropped(guest.host, "policy", inner, back)
        self.assert_connected(guest, front)

    @lab.long
    def test_unknown_and_double_tags_are_dropped(self):
        for sender in guest, outer:
            with self.dropping(guest.host, "ether_type"):
                sender.announce(f"8100 {LAN:04x}")

    @lab.long
    def test_deleted_subport_leaves_nothing(self):
        before, extra = set(campus.links(guest.host)), Station("extra", BACK, 22)
        with ExitStack() as stack:
            guest.add_subport(stack.callback, extra, 22).configure()
            self.assert_connected(extra, inner)
        eventually(lambda: set(campus.links(guest.host)), before)

    @lab.long
    def test_subports_migrate_with_their_parent(self):
        connections = [each for pair in PAIRS for each in self.connect(*pair)]
        # Only the migrated connection state lets the peers send.
        self.add(campus.denial(inner, "ingress", campus.selector()))
        for host in "fab2", "fab1":
            with guest.migration(host):
                exchange(connections, first=1)
            for station in inner, outer:
                station.await_host(host)
            exchange(connections)

    @lab.long
    def test_aborted_migration_changes_nothing(self):
        connections = [each for pair in PAIRS for each in self.connect(*pair)]
        for step in guest.prepare, guest.delete_tap:
            step("fab2")
            guest.await_host("fab1")
            exchange(connections, first=1)
        eventually(lambda: [name for name in campus.links("fab2") if re.fullmatch("fabt[0-9a-f]{11}", name)], [])

    @lab.long
    def test_binding_follows_a_guest_that_restarts_elsewhere(self):
        for host in "fab2", "fab1":
            guest.delete_tap(guest.host)
            for station in guest, inner:
                station.await_host(None)
            guest.host = host
            guest.add_tap(host)
            guest.run_on(host)
            for pair in PAIRS:
                exchange(self.connect(*pair))

    @lab.long
    def test_binding_keeps_to_allowed_hosts(self):
        pinned = Guest("pinned", FRONT, 22).start(self.addCleanup, "fab1", allowedHosts=["fab1"])
        pinned.add_tap("fab2")
        pinned.run_on("fab2")
        pinned.delete_tap("fab1")
        pinned.announce()
        pinned.await_host(None)
        self.assertNotIn(pinned.name, lab.fabricctl("status", "fab2").split())

    def test_refusals(self):
        for message, parent, fields in [
            ("inner has VLAN 20", "guest", {}),
            ("nobody", "nobody", {}),
            ("cannot have subports", "inner", {}),
            ("takes no `binding`", "front", dict(binding=dict(interface="tap0"))),
        ]:
            self.assert_refused(
                message, Station("extra", BACK, 22).endpoint(trunk=dict(parent=parent, vlan=20), **fields)
            )
        self.assertIn("--cascade", lab.fabricctl(f"delete endpoint {guest.id}", status=1))
        self.assertIn("follows its parent", inner.attach("fab2", status=1))
