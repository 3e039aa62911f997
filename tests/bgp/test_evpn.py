"""What a network with `evpn` forwards, how it follows changes, and what it reports."""

import json
import socket
from contextlib import ExitStack, closing, contextmanager
from ipaddress import ip_address
from itertools import pairwise
from random import Random
from subprocess import DEVNULL

import evpn
from evpn import DOMAIN, EVPN, MTU, VNI, VTEPS, Guest, Machine, Station, apply, db, far, metal, network, octets, web
from repair import assert_repaired, shell
from traffic import PAYLOAD, Servers, exchange, exchange_datagrams, repeating

import lab
from lab import eventually

VIRTUAL = Station("virtual", "", 100)


def policy(**rules):
    return "SecurityPolicy", "web", dict(appliesTo=dict(matchLabels=dict(app="web")), **rules)


def trace(source, destination, status=0):
    return lab.fabricctl(f"trace -d {DOMAIN} {source} {destination} tcp/80", status=status)


def forget_neighbours(*stations):
    for station in stations:
        lab.ip(station.name, "neighbour flush dev eth0")


def cached_macs(station, neighbour):
    entries = json.loads(lab.run(station.name, "ip", "-j", "neighbour"))
    macs = {each["dst"]: each.get("lladdr") for each in entries}
    return {macs.get(address) for address in neighbour.addresses}


def announce_addresses(station, addresses):
    """Sends a gratuitous ARP request and an unsolicited neighbour advertisement, as keepalived does."""
    mac, (ipv4, ipv6) = station.mac, (ip_address(each).packed.hex() for each in addresses)
    station.send_frame(octets(f"ffffffffffff {mac} 0806 0001 0800 06 04 0001 {mac} {ipv4} ffffffffffff {ipv4}"))
    with station.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sock:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        sock.bind((addresses[1], 0))
        sock.sendto(octets(f"88 00 0000 20000000 {ipv6} 02 01 {mac}"), ("ff02::1", 0))


def dhcp_server(station):
    options = "--no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --no-ping --dhcp-range=10.1.0.150,10.1.0.160"
    return lab.background(station.name, "dnsmasq", *options.split(), "--log-facility=-", stderr=DEVNULL)


def gets_lease(station, *options):
    command = "busybox udhcpc -fnq -t 1 -T 1 -s /bin/true -i eth0"
    return " obtained" in lab.run(station.name, *command.split(), *options, status=None)


@contextmanager
def no_loss(client, server):
    with closing(Servers([server.name])) as servers:
        ipv4, ipv6 = client.paths(server)
        with ipv4.connect(socket.SOCK_DGRAM) as one, ipv6.connect(socket.SOCK_DGRAM) as other:
            flows = (ipv4, one), (ipv6, other)
            with repeating(lambda: [exchange_datagrams(servers, *flow) for flow in flows]):
                yield


class Evpn(evpn.Case):
    def test_machines_and_endpoints_resolve_and_reach_each_other(self):
        for client, server in (metal, web), (web, metal), (metal, db), (db, metal):
            forget_neighbours(client, server)
            exchange(self.connect(client, server))
            self.assertEqual(cached_macs(client, server), {server.mac})
        self.assert_connected(metal, web)

    def test_bulk_transfers_and_full_size_packets(self):
        data = Random(0).randbytes(4 << 20)
        # Without offloads the switch completes checksums and the machine verifies them, as on a wire.
        for offloads in "off", "on":
            for namespace, link in ("switch1", "eth0"), ("switch1", metal.name), (metal.name, "eth0"):
                lab.run(namespace, "ethtool", "-K", link, "tx", offloads, "rx", offloads)
            for connection in self.connect(metal, web):
                connection.transfer(data)
        for client, server in (metal, web), (web, metal):
            for address, headers in zip(server.addresses, (28, 48), strict=True):
                self.assertTrue(client.pings(address, "-W5", "-Mdo", f"-s{MTU - headers}"), address)
                self.assertTrue(client.pings(address, "-W5", "-s4000"), address)

    def test_broadcast_and_multicast_arrive_once(self):
        for address in "10.1.0.255", "255.255.255.255", "239.1.1.1", "ff02::1", "ff05::1:3":
            for sender, *receivers in (metal, web, db), (web, metal, db):
                with evpn.capture(receivers[0].name) as first, evpn.capture(receivers[1].name) as second:
                    sender.send(address)
                    self.assertEqual([first(5), second(5)], [True, True], (sender.name, address))
                    self.assertEqual([first(0.02), second()], [False, False], (sender.name, address))

    def find_silent_machine(self, family):
        silent = Machine("silent", "switch1", 220 + family).start(self.addCleanup, mac_only=True)
        self.assertIsNone(evpn.learned(silent))
        eventually(lambda: web.pings(silent.addresses[family]))
        eventually(lambda: evpn.learned(silent), (VTEPS["switch1"],))

    def test_arp_finds_a_silent_machine(self):
        self.find_silent_machine(0)

    def test_neighbour_discovery_finds_a_silent_machine(self):
        self.find_silent_machine(1)

    def unannounced_machine(self):
        """The switch never learns it, as if its entry had always just aged out."""
        machine = Machine("aged", "switch1", 227).start(self.addCleanup, mac_only=True)
        lab.ip("switch1", f"link set {machine.name} type bridge_slave learning off")
        return machine

    def test_unannounced_machine_is_reached_under_policy(self):
        aged = self.unannounced_machine()
        with evpn.capture(db.name) as has_arrived:
            self.assert_connected(web, aged)
            self.assertFalse(has_arrived())
        for connection in self.connect(web, aged):
            connection.transfer(Random(0).randbytes(1 << 20))
        self.assertIsNone(evpn.learned(aged))

        self.assert_has_labels(aged)

    @lab.long
    def test_unannounced_machine_has_its_labels_where_unknown_unicast_is_flooded(self):
        kind, name, spec = network()
        self.change((kind, name, spec | dict(unknownUnicast="flood")), network())
        aged = self.unannounced_machine()
        self.assert_connected(web, aged)
        self.assert_has_labels(aged)

    def assert_has_labels(self, aged):
        self.addCleanup(lab.fabricctl, f"delete policy {DOMAIN}/web")
        peer = dict(selector=dict(matchLabels=EVPN["labels"]))
        apply(policy(ingress=[{"action": "deny", "from": peer}], egress=[dict(action="deny", to=peer)]))
        for own, external in zip(web.addresses, aged.addresses, strict=True):
            self.assert_dropped("fab1", "policy", web, aged.send, own)
            self.assert_dropped("fab1", "policy", aged, web.send, external)
        apply(policy(ingress=[dict(action="deny")], egress=[dict(action="allow", to=peer), dict(action="deny")]))
        exchange(self.connect(web, aged))

    @lab.long
    def test_connections_continue_while_a_machine_is_learned_and_aged_out(self):
        aged = self.unannounced_machine()
        connections = self.connect(web, aged) + self.connect(aged, db)
        with no_loss(web, aged):
            for learning, expected in ("on", (VTEPS["switch1"],)), ("off", None):
                port = f"link set {aged.name} type bridge_slave"
                lab.ip("switch1", f"{port} learning {learning}", f"{port} fdb_flush")
                eventually(lambda: evpn.learned(aged), expected)
                exchange(connections)

    def test_endpoint_is_the_dhcp_server_of_a_machine(self):
        self.change(web.endpoint(portSecurity=False), web.endpoint())
        blank = Machine("blank", "switch1", 228).start(self.addCleanup, mac_only=True)
        lab.ip(blank.name, "address flush dev eth0")
        with dhcp_server(web):
            for options in [], ["-B"]:
                eventually(lambda options=options: gets_lease(blank, *options))

    def test_only_a_listed_machine_is_a_dhcp_server(self):
        self.change(web.endpoint(portSecurity=False), web.endpoint())
        self.change(network(dhcpServers=metal.addresses[:1]), network())
        with dhcp_server(metal):
            for options in [], ["-B"]:
                eventually(lambda options=options: gets_lease(web, *options))
            apply(network(dhcpServers=["10.1.0.211"]))
            before = evpn.drops("fab1", "rogue_server")
            self.assertFalse(gets_lease(web))
            eventually(lambda: evpn.drops("fab1", "rogue_server") > before)

    def test_only_a_listed_machine_advertises_a_router(self):
        def advertise(source):
            with metal.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sock:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
                sock.bind((source, 0))
                # A lifetime of 0, and an experimental option (RFC 4727) with the payload.
                sock.sendto(b"\x86" + bytes(15) + b"\xfd\x03" + PAYLOAD.rjust(22), ("ff02::1", 0))

        for source in "fe80::a", "fe80::b":
            lab.ip(metal.name, f"address add {source}/64 dev eth0 nodad")
            self.addCleanup(lab.ip, metal.name, f"address delete {source}/64 dev eth0")
        self.change(network(dhcpServers=["fe80::a"]), network())
        self.assert_delivered(web, advertise, "fe80::a")
        self.assert_dropped("fab1", "rogue_server", web, advertise, "fe80::b")

    @lab.long
    def test_deleted_devices_and_entries_are_restored(self):
        def state():
            tables = f"bridge fdb show br fabeb{VNI}; ip neighbour show dev fabeb{VNI} nud all"
            entries = {each for each in shell("fab1", tables) if web.mac in each}
            return entries | shell("fab1", "ip -o link show up | grep -oE 'fabe[bvp][0-9]+:(.*master)?'")

        for command in [
            f"bridge fdb delete {web.mac} dev fabep{VNI} master",
            *(f"ip neighbour delete {address} dev fabeb{VNI}" for address in web.addresses),
            f"ip link set fabev{VNI} nomaster",
            f"ip link set fabeb{VNI} down",
            *(f"ip link delete {name}" for name in evpn.shadow_devices("fab1")),
        ]:
            with self.subTest(command):
                assert_repaired("fab1", command, state)
                eventually(lambda: evpn.switch_route(web), VTEPS["fab1"])
                evpn.await_paths(metal, web)

    def test_switch_announces_only_mac_routes_and_answers_for_nobody(self):
        suppression = f"link set vx{VNI} type bridge_slave neigh_suppress"
        self.addCleanup(lab.ip, "switch1", f"{suppression} on")
        lab.ip("switch1", f"{suppression} off")
        plain = Machine("plain", "switch1", 222).start(self.addCleanup, mac_only=True)
        plain.announce()
        eventually(lambda: evpn.learned(plain), (VTEPS["switch1"],))
        for endpoint in web, db:
            self.assert_connected(plain, endpoint)
        forget_neighbours(web, plain)
        exchange(self.connect(web, plain))

    def test_policy_selects_machines_by_label_and_by_address(self):
        self.addCleanup(lab.fabricctl, f"delete policy {DOMAIN}/web")
        by_label, by_address = dict(selector=dict(matchLabels=EVPN["labels"])), dict(cidrs=metal.prefixes)
        for peer in by_label, by_address:
            apply(policy(ingress=[{"action": "deny", "from": peer}], egress=[dict(action="deny", to=peer)]))
            for own, external in zip(web.addresses, metal.addresses, strict=True):
                self.assert_dropped("fab1", "policy", web, metal.send, own)
                self.assert_dropped("fab1", "policy", metal, web.send, external)
                self.assert_delivered(web, db.send, own)
            self.assert_dropped("fab1", "policy", web, metal.send, "10.1.0.255")
            self.assertIn("SecurityPolicy/web", trace(metal.addresses[0], f"{DOMAIN}/web", status=1))

            apply(
                policy(ingress=[{"action": "allow", "from": peer}, dict(action="deny")], egress=[dict(action="deny")])
            )
            exchange(self.connect(metal, web))
            self.assert_dropped("fab1", "policy", web, db.send, web.addresses[0])

    def test_policy_change_applies_to_open_connections(self):
        connections = self.connect(metal, web)
        exchange(connections)
        self.addCleanup(lab.fabricctl, f"delete policy {DOMAIN}/web")
        apply(policy(ingress=[{"action": "deny", "from": dict(selector=dict(matchLabels=EVPN["labels"]))}]))
        self.assert_cut("policy", connections)

    @lab.long
    def test_label_change_applies_to_open_connections(self):
        self.addCleanup(lab.fabricctl, f"delete policy {DOMAIN}/web")
        apply(policy(ingress=[{"action": "deny", "from": dict(selector=dict(matchLabels=dict(zone="closed")))}]))
        connections = self.connect(metal, web)
        exchange(connections)
        self.change(network(labels=dict(zone="closed")), network())
        self.assert_cut("policy", connections)

    def test_endpoint_is_announced_and_withdrawn(self):
        added = Station("added", "fab3", 12)
        self.assertEqual(evpn.shadow_devices("fab3"), [])
        lab.add_namespace(added.name)
        self.addCleanup(lab.delete_namespace, added.name)
        apply(added.endpoint())
        try:
            added.attach()
            eventually(lambda: evpn.switch_route(added), VTEPS["fab3"])
            eventually(lambda: evpn.switch_neighbours(added) >= set(added.addresses))
            self.assert_connected(metal, added)
        finally:
            lab.fabricctl(f"delete endpoint {DOMAIN}/added")
        eventually(lambda: (evpn.switch_route(added), evpn.switch_neighbours(added)), (None, set()))
        eventually(lambda: evpn.shadow_devices("fab3"), [])

    def migrate(self, *hosts):
        guest = Guest("guest", "fab1", 13).start(self.addCleanup)
        evpn.await_paths(metal, guest)
        connections = self.connect(metal, guest) + self.connect(guest, metal)
        for host in hosts:
            with guest.migration(host):
                eventually(lambda: evpn.switch_route(guest), VTEPS[host])
                exchange(connections)
            exchange(connections, first=1)
            self.assertEqual(evpn.switch_route(guest), VTEPS[host])
            self.assertLessEqual(set(guest.addresses), evpn.switch_neighbours(guest))
        self.assertEqual(evpn.conditions("ExternalClaim"), "")

    def test_migration_is_followed_there_and_back(self):
        self.migrate("fab3", "fab1")

    @lab.long
    def test_many_quick_migrations_are_followed(self):
        self.migrate(*["fab2", "fab3", "fab1"] * 3)

    def test_virtual_address_moves(self):
        for holder in web, db:
            self.change(holder.endpoint(allowedAddresses=VIRTUAL.prefixes), holder.endpoint())
        for previous, holder in pairwise([None, web, db, web]):
            lab.ip(holder.name, *(f"address add {each} dev eth0 nodad preferred_lft 0" for each in VIRTUAL.addresses))
            try:
                announce_addresses(holder, VIRTUAL.addresses)
                if previous:
                    eventually(lambda: cached_macs(metal, VIRTUAL), {holder.mac})
                    evpn.await_paths(metal, VIRTUAL)
                # The switch answers ARP and ND itself, with the previous holder until the route has moved.
                eventually(lambda holder=holder: evpn.switch_neighbours(holder) >= set(VIRTUAL.addresses))
                forget_neighbours(metal)
                evpn.await_paths(metal, VIRTUAL)
                self.assertEqual(cached_macs(metal, VIRTUAL), {holder.mac})
            finally:
                lab.ip(holder.name, *(f"address delete {each} dev eth0" for each in VIRTUAL.prefixes))

    def test_last_announcement_of_a_virtual_address_wins(self):
        for holder in web, db:
            self.change(holder.endpoint(allowedAddresses=VIRTUAL.prefixes), holder.endpoint())
            lab.ip(holder.name, *(f"address add {each} dev eth0 nodad preferred_lft 0" for each in VIRTUAL.addresses))
            self.addCleanup(lab.ip, holder.name, *(f"address delete {each} dev eth0" for each in VIRTUAL.prefixes))

        def await_holder(holder):
            for address in VIRTUAL.addresses:
                with evpn.capture(holder.name) as has_arrived:
                    eventually(lambda address=address: far.send(address) or has_arrived(0.1))

        announce_addresses(web, VIRTUAL.addresses)
        await_holder(web)
        # The holder announces again before its host learns of the rival.
        with lab.paused(web.vtep):
            announce_addresses(db, VIRTUAL.addresses)
            await_holder(db)
            announce_addresses(web, VIRTUAL.addresses)
        await_holder(web)

    @lab.long
    def test_machine_moves_between_switches(self):
        mover = Machine("mover", "switch2", 223).start(self.addCleanup)
        self.assert_connected(mover, web)
        connections = self.connect(mover, web) + self.connect(db, mover)
        for switch in "switch1", "switch2":
            mover.move(switch)
            eventually(lambda: evpn.learned(mover), (VTEPS[switch], *mover.addresses))
            exchange(connections)

    def test_multihomed_machine_follows_its_nexthop_group(self):
        # FRR needs a bond to announce an Ethernet segment, so this writes what FRR installs when it hears one.
        dual, numbers = Station("dual", "", 226), dict(switch1=1001, switch2=1002)
        for switch, number in numbers.items():
            lab.ip("fab1", f"nexthop add id {number} via {VTEPS[switch]} fdb")
            self.addCleanup(lab.ip, "fab1", f"nexthop delete id {number}")
        lab.ip("fab1", "nexthop add id 1003 group 1001/1002 fdb")
        self.addCleanup(eventually, lambda: evpn.learned(dual), None)
        for entry in "master", "self nhid 1003":
            arguments = dual.mac, "dev", f"fabev{VNI}", *entry.split()
            lab.run("fab1", "bridge", "fdb", "add", *arguments, "dynamic", "extern_learn")
            self.addCleanup(lab.run, "fab1", "bridge", "fdb", "delete", *arguments)
        eventually(lambda: evpn.learned(dual) in [(VTEPS[switch],) for switch in numbers])
        for switch, number in numbers.items():
            lab.ip("fab1", f"nexthop replace id 1003 group {number} fdb")
            eventually(lambda: evpn.learned(dual), (VTEPS[switch],), seconds=5)

    @lab.long
    def test_vtep_is_behind_the_default_route(self):
        vtep, own = "198.18.0.1", VTEPS["switch1"]
        self.change(network(vteps=[vtep]), network())
        for namespace, change, undo in [
            ("fab1", f"route add default via {own}", "route delete default"),
            ("switch1", f"address add {vtep} dev lo", f"address delete {vtep}/32 dev lo"),
            ("switch1", f"link set vx{VNI} type vxlan local {vtep}", f"link set vx{VNI} type vxlan local {own}"),
        ]:
            lab.ip(namespace, change)
            self.addCleanup(lab.ip, namespace, undo)
        eventually(lambda: evpn.learned(metal), (vtep, *metal.addresses))
        self.assert_connected(metal, web)

    @lab.long
    def test_host_disables_ipv6_on_new_interfaces(self):
        self.addCleanup(lab.run, "fab3", "sysctl", "net.ipv6.conf.default.disable_ipv6=0")
        lab.run("fab3", "sysctl", "net.ipv6.conf.default.disable_ipv6=1")
        for number in 14, 15:
            added = Station(f"added{number}", "fab3", number)
            lab.add_namespace(added.name)
            self.addCleanup(lab.delete_namespace, added.name)
            evpn.add_endpoint(self.addCleanup, added)
            added.attach()
            self.assert_connected(metal, added)
            eventually(lambda added=added: added.addresses[0] in evpn.switch_neighbours(added))
        eventually(lambda: evpn.conditions("EvpnNotReady"), "")

    def test_machine_is_forgotten(self):
        with ExitStack() as stack:
            gone = Machine("gone", "switch1", 224).start(stack.callback)
            gone.announce()
            eventually(lambda: evpn.learned(gone), (VTEPS["switch1"], *gone.addresses))
        eventually(lambda: evpn.learned(gone), None)

    def restart(self, *command):
        """Nothing is lost while a daemon of fab1 is down, and fab1 learns again afterwards."""
        with no_loss(metal, web):
            lab.lab_sh(*command, "fab1")
            lab.lab_sh("start", "fab1")
            lab.fabricctl("status --wait", "fab1")
            evpn.await_paths(Machine("later", "switch1", 225).start(self.addCleanup), web)

    def test_daemon_restart_loses_no_packet(self):
        self.restart("stop")

    @lab.long
    def test_killed_daemon_loses_no_packet(self):
        self.restart("kill")

    def restart_frr(self, how):
        connections = self.connect(metal, web)
        lab.lab_sh("bgp", how, "fab1")
        try:
            eventually(lambda: evpn.switch_route(web), None)
            if how == "stop":
                eventually(lambda: "fab1: it has no route from a trusted VTEP" in evpn.conditions("EvpnNotReady"))
            for address in metal.addresses:
                self.assert_delivered(metal, web.send, address)
        finally:
            lab.lab_sh("bgp", "start", "fab1")
        eventually(lambda: evpn.switch_route(web), VTEPS["fab1"])
        eventually(lambda: evpn.conditions("EvpnNotReady"), "")
        exchange(connections)

    def test_host_keeps_its_machines_while_frr_restarts(self):
        self.restart_frr("stop")

    @lab.long
    def test_host_keeps_its_machines_when_frr_is_killed(self):
        self.restart_frr("kill")

    @lab.long
    def test_restart_of_frr_is_no_worse_than_on_a_linux_vtep(self):
        reference = Machine("reference", "switch2", 229).start(self.addCleanup)
        self.assert_connected(metal, reference)
        linux, fabric = self.connect(metal, reference), self.connect(metal, web)
        with ExitStack() as stack:
            for name in reference.vtep, web.vtep:
                stack.callback(lab.lab_sh, "bgp", "start", name)
                lab.lab_sh("bgp", "kill", name)
                eventually(lambda name=name: f"dst {VTEPS[name]} " in lab.run("switch1", "bridge", "fdb"), False)
            self.assertFalse(metal.pings(reference.addresses[0]))
            # FRR 8.4 keeps no EVPN route during a peer's graceful restart, so this stands in for one.
            flood = "00:00:00:00:00:00", "dev", f"vx{VNI}", "dst", VTEPS[web.vtep]
            lab.run("switch1", "bridge", "fdb", "append", *flood)
            stack.callback(lab.run, "switch1", "bridge", "fdb", "delete", *flood)
            exchange(fabric)
            self.assert_connected(Machine("later", "switch1", 219).start(stack.callback), web)
        evpn.await_paths(metal, reference, web)
        exchange(linux + fabric)

    @lab.long
    def test_switch_restarts_frr(self):
        connections = self.connect(metal, web)
        lab.lab_sh("bgp", "stop", "switch1")
        try:
            eventually(lambda: evpn.switch_route(web), None)
        finally:
            lab.lab_sh("bgp", "start", "switch1")
        self.assert_connected(metal, web)
        exchange(connections)

    def test_status_describe_and_trace(self):
        eventually(lambda: evpn.status()["conditions"], [])
        eventually(evpn.ready_hosts, ["fab1", "fab2"])
        status = evpn.status()["evpn"]
        self.assertEqual([host["announced"] for host in status["hosts"]], [1, 1])
        self.assertNotIn(0, [host["learned"] for host in status["hosts"]])
        self.assertEqual(evpn.learned(metal), (VTEPS["switch1"], *metal.addresses))
        self.assertIsNone(evpn.learned(db))

        description = lab.fabricctl(f"describe network {DOMAIN}/lan")
        self.assertRegex(description, rf"EVPN hosts.*\n.*\n *fab1 +1 +\d+ +{VTEPS['switch1']}")
        self.assertRegex(description, rf"(?s)External machines.*{metal.mac} +{VTEPS['switch1']} +{metal.addresses[0]}")

        for own, external in zip(web.addresses, metal.addresses, strict=True):
            route = f"{external} is at {metal.mac} behind the VTEP {VTEPS['switch1']}"
            self.assertRegex(trace(own, external), f"(?s){route}.*sent to the external VTEP")
            self.assertRegex(trace(external, own), f"(?s){route}.*delivered to web")
        self.assertIn("ARP or ND must find it", trace(f"{DOMAIN}/web", "10.1.0.250"))
        self.assertIn("does not route", trace(f"{DOMAIN}/far", metal.addresses[0], status=1))
        self.assertIn("reach only the attached endpoints", trace(metal.addresses[0], far.addresses[0], status=1))

    def test_refusals(self):
        kind, name, spec = network()
        unnumbered = kind, "other", dict(subnets=["10.3.0.0/24"], evpn=EVPN)
        for manifest, message in [
            (unnumbered, "needs the VNI"),
            (network(vteps=[]), "spec.evpn.vteps"),
            (network(vteps=["2001:db8::1/128"]), "must have IPv4 addresses"),
            (network(accept=[]), "spec.evpn.accept"),
            (network(dhcpServers=["10.1.0.5"]), "spec.evpn.dhcpServers"),
            (("Domain", DOMAIN, dict(encapsulation="geneve")), "neither with Geneve"),
            (("Domain", DOMAIN, dict(encryption="required")), "neither with Geneve"),
        ]:
            self.assertIn(message, apply(manifest, status=65))
        for domain in dict(encapsulation="geneve"), dict(encryption="required"):
            manifests = ("Domain", "refused", domain), (kind, name, spec | dict(vni=4713))
            self.assertIn("neither with Geneve", lab.apply("refused", *manifests, status=65))

    def test_only_an_admin_changes_evpn(self):
        identity = lab.STATE / "evpn-editor.pem"
        lab.fabricctl(f"user create evpn-editor --role editor -d {DOMAIN} --out {identity}")
        self.addCleanup(identity.unlink)
        command = [lab.fabricctl_command("")[0], "--api", f"https://{VTEPS['fab3']}", "--identity", identity]

        def apply_as_editor(manifest, status):
            document = dict(zip(("kind", "name", "spec"), manifest, strict=True), domain=DOMAIN)
            return lab.run("fab3", *command, "apply", "-f", "-", stdin=json.dumps(document), status=status)

        apply_as_editor(network(), status=0)
        self.assertIn("spec.evpn", apply_as_editor(network(accept=["0.0.0.0/0"]), status=77))

    def test_removing_evpn_removes_the_devices_and_the_routes(self):
        self.assertEqual(evpn.shadow_devices("fab1"), [f"fabeb{VNI}", f"fabep{VNI}", f"fabev{VNI}"])
        kind, name, spec = network()
        del spec["evpn"]
        self.change((kind, name, spec), network())
        eventually(lambda: evpn.shadow_devices("fab1") + evpn.shadow_devices("fab2"), [])
        eventually(lambda: evpn.switch_route(web), None)
        self.assertNotIn("evpn", evpn.status())
        self.assert_connected(web, db)

    def test_automatic_addresses_avoid_accept(self):
        # Of this subnet's five addresses for endpoints, `accept` leaves two.
        small = dict(subnets=["10.3.0.0/29"], vni=4713, evpn=EVPN | dict(accept=["10.3.0.2/31", "10.3.0.5/32"]))
        names = "auto1", "auto2", "auto3"
        apply(("Network", "small", small), *(("Endpoint", name, dict(network="small")) for name in names))
        self.addCleanup(lab.fabricctl, f"delete network {DOMAIN}/small --cascade")
        addresses = set()
        for name, status in zip(names, (0, 0, 1), strict=True):
            lab.add_namespace(name)
            self.addCleanup(lab.delete_namespace, name)
            lab.fabricctl(f"endpoint attach {DOMAIN}/{name} --netns {lab.netns(name)}", "fab1", status=status)
            links = json.loads(lab.run(name, "ip", "-j", "-4", "address", "show", "scope", "global"))
            addresses |= {each["local"] for link in links for each in link["addr_info"] if each}
        self.assertEqual(addresses, {"10.3.0.4", "10.3.0.6"})
