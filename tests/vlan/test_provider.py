"""Provider networks on the interface that also carries the underlay."""

import socket
from contextlib import ExitStack, closing
from dataclasses import replace
from subprocess import DEVNULL

import campus
from campus import BULK, FRONT, LAN, OFFICE, UNTAGGED, WAN, Guest, Station, app, db, desk, provider, remote, web

import lab
from bgp.traffic import PAYLOAD, PORT, TIMEOUT, Servers, exchange, exchange_datagrams, repeating
from lab import eventually

ETH_P_IP = 0x0800


def chain(*steps):
    return "Chain", "web", dict(appliesTo=dict(matchLabels=dict(app="web")), steps=steps)


class Provider(campus.Case):
    def test_endpoints_and_machines_connect_at_the_full_mtu(self):
        for peer in desk, remote, app, db:
            with self.subTest(peer.name):
                self.assert_connected(web, peer)
                self.assert_full_mtu(web, peer)
                self.assert_datagrams_pass(peer, 4000)

    def assert_datagrams_pass(self, server, size):
        with closing(Servers([server.name])) as servers:
            for path in web.paths(server.addresses):
                with path.connect(socket.SOCK_DGRAM) as sock:
                    exchange_datagrams(servers, path, sock, BULK[:size])

    @lab.long
    def test_broadcasts_arrive_once(self):
        self.assert_broadcasts_arrive_once(web, app, db, desk)

    @lab.long
    def test_untagged_network_shares_the_hosts_subnet(self):
        self.add(provider(UNTAGGED), campus.network(FRONT))
        flat = Station("flat", UNTAGGED, 11).as_container(self.addCleanup, "fab1")
        printer = Station("printer", UNTAGGED, 201).as_machine(self.addCleanup)
        hosts = [Station(host, UNTAGGED, number) for number, host in enumerate(campus.HOSTS, 1)]
        for host in hosts:
            host.configure(routed=False)
            self.addCleanup(lab.ip, host.name, f"address delete {host.addresses[1]}/64 dev eth0")
        self.assert_connected(flat, printer, *hosts)
        self.assert_connected(printer, hosts[0])
        self.assert_broadcasts_arrive_once(flat, printer, *hosts)
        tunnelled = [
            Station(f"on-{host}", FRONT, n).as_container(self.addCleanup, host)
            for n, host in enumerate(campus.HOSTS, 11)
        ]
        self.assert_connected(*tunnelled)
        self.add(campus.denial(flat, "ingress", campus.selector(**campus.MACHINES)))
        self.assert_dropped("fab1", "policy", hosts[0], flat)

    @lab.long
    def test_other_vlans_reach_the_host_and_no_endpoint(self):
        stray = Station("stray", LAN, 202)
        campus.add_namespace(self.addCleanup, stray.name)
        stray.plug(self.addCleanup, "underlay", OFFICE)
        stray.configure()
        lab.ip(stray.name, f"neighbour add {web.addresses[0]} lladdr {web.mac} dev eth0")
        with closing(Servers([web.name])) as servers, desk.paths(web.addresses)[0].connect(socket.SOCK_DGRAM) as sock:
            for address in web.addresses[0], "255.255.255.255":
                stray.send(address)
            # It fails if one of those datagrams arrives first.
            exchange_datagrams(servers, desk.paths(web.addresses)[0], sock)
        self.assert_connected(self.add_vlan_device("eth0", WAN, "bridge"), remote)

    def add_vlan_device(self, parent, vlan, mode):
        """A macvlan of fab1 stands in for it. In the mode `passthru` it has the parent's MAC address."""
        lab.ip("fab1", f"link add own link {parent} type macvlan mode {mode}")
        self.addCleanup(lab.ip, "fab1", "link delete own")
        lab.lab_sh("vlan", "tag", "fab1", "own", vlan)
        # A VLAN device hands the tag to its parent as metadata, whereas a macvlan would write it into the frame.
        redirect = f"filter add dev own egress pref 65000 u32 match u32 0 0 action mirred egress redirect dev {parent}"
        lab.run("fab1", "tc", *redirect.split())
        lab.ip("fab1", "link set own up")
        host = Station("fab1", vlan, 250)
        host.configure("own", routed=False)
        return host

    def test_policy_tells_machines_from_endpoints(self):
        for peer, denied, allowed in [
            (campus.selector(**campus.MACHINES), [desk, remote], db),
            (campus.selector(**campus.ENDPOINTS), [app, db], desk),
            (dict(cidrs=campus.prefixes(WAN)), [remote], desk),
        ]:
            for direction, order in ("ingress", 1), ("egress", -1):
                with self.subTest(peer=peer, direction=direction), ExitStack() as stack:
                    campus.add(stack.callback, campus.denial(web, direction, peer))
                    exchange(self.connect(*(allowed, web)[::order]))
                    for station in denied:
                        self.assert_dropped("fab1", "policy", *(station, web)[::order])

    @lab.long
    def test_changed_labels_cut_open_connections(self):
        connections = self.connect(desk, web)
        exchange(connections)
        self.change(provider(LAN, labels=dict(zone="guests")), provider(LAN))
        for client, server in (connection.ends for connection in connections):
            with self.dropping("fab1", "policy"):
                client.send(PAYLOAD)
            server.setblocking(False)
            self.assertRaises(BlockingIOError, server.recv, 1)
            client.close()

    def test_port_security(self):
        self.assert_connected(web, desk)
        self.assert_dropped("fab1", "source_address", web, desk, campus.addresses(LAN, 77))
        with self.dropping("fab1", "source_mac"):
            replace(web, mac=desk.mac).announce()
        with self.dropping("fab1", "ether_type"):
            web.announce(f"8100 {OFFICE:04x}")

    @lab.long
    def test_machine_with_an_endpoints_address_has_no_labels(self):
        self.assert_connected(web, desk)
        self.assert_dropped("fab1", "policy", desk, web, db.addresses)

    @lab.long
    def test_icmp_errors_of_the_sites_router_need_no_rule(self):
        narrow = Station("narrow", WAN, 3).as_machine(self.addCleanup)
        lab.ip("router", *(f"route add {each} dev vlan{WAN} mtu lock 1300" for each in narrow.addresses))
        self.add(campus.denial(web, "ingress", dict(cidrs=["0.0.0.0/0", "::/0"])))
        for connection in self.connect(web, narrow):
            connection.transfer(BULK)
            address = connection.path.address
            self.assertIn("mtu 1300", lab.ip(web.name, f"route get {address}"))
            self.assertIn("exceeded", lab.run(web.name, "ping", "-nc1", f"-W{TIMEOUT}", "-t1", address, status=1))

    def start_site_dhcp(self):
        options = "--no-daemon --conf-file=/dev/null --port=0 --no-ping --leasefile-ro --dhcp-authoritative"
        ranges = "--dhcp-range=10.121.0.50,10.121.0.50", "--dhcp-range=fd00:121::,ra-only"
        self.enterContext(lab.background("router", "dnsmasq", *options.split(), *ranges, stderr=DEVNULL))
        eventually(lambda: ":67 " in lab.run("router", "ss", "-lun"))

    @lab.long
    def test_fabric_serves_dhcp_and_dns_only_to_endpoints(self):
        self.start_site_dhcp()
        self.add(provider(OFFICE, dhcp=True, dns=True, allocationRanges=["10.121.0.21-10.121.0.21"]))
        guest = Guest("guest", OFFICE, 21)
        lease = guest.start(self.addCleanup, "fab1", addresses=guest.addresses[1:]).lease()
        self.assertEqual([lease[key] for key in ("ip", "router", "mtu")], ["10.121.0.21", "10.121.0.1", "1500"])
        eventually(lambda: "via fe80::ff:fe00:7901" in lab.run(guest.name, "ip", "-6", "route", "show", "default"))
        lab.ip(guest.name, f"route add default via {lease['router']}", f"address add {guest.addresses[1]}/64 dev eth0")
        answer = lab.run(guest.name, "dig", "+short", f"@{lease['dns']}", f"guest.{lease['domain']}")
        self.assertEqual(answer.strip(), lease["ip"])
        laptop = Station("laptop", OFFICE, 50).as_machine(self.addCleanup)
        with self.dropping("fab1", "rogue_server"):
            self.assertEqual(laptop.lease("-B")["serverid"], "10.121.0.1")
        exchange(self.connect(web, guest, guest.addresses[:1]))

    def test_addresses_from_the_sites_dhcp_and_slaac_migrate(self):
        self.start_site_dhcp()
        self.add(provider(OFFICE, allocateAddresses=False))
        guest = Guest("guest", OFFICE, 50).start(
            self.addCleanup, "fab1", addresses=[], allowedAddresses=["fd00:121::/64"]
        )
        lease = guest.lease()
        guest.addresses = "10.121.0.50", "fd00:121::ff:fe00:7932"
        eventually(lambda: guest.addresses[0] in str(guest.status("fab2").get("addresses")))
        lab.ip(guest.name, f"route add default via {lease['router']}")
        connections = self.connect(guest, desk) + self.connect(desk, guest)
        self.assert_dropped("fab1", "source_address", guest, desk, ["10.121.0.51"])
        with guest.migration("fab2"):
            exchange(connections)
        self.assert_connected(guest, desk)

    def test_migration_keeps_connections(self):
        guest = Guest("guest", LAN, 21).start(self.addCleanup, "fab1")
        guest.configure()
        # Only the migrated connection state lets the peers send.
        self.add(campus.denial(guest, "ingress", dict(cidrs=["0.0.0.0/0", "::/0"])))
        connections = [each for peer in (desk, remote, web, db) for each in self.connect(guest, peer)]
        with guest.migration("fab2"):
            exchange(connections, first=1)
        with repeating(lambda: exchange(connections)), guest.migration("fab1"):
            pass
        exchange(connections, first=1)

    @lab.long
    def test_chain_mirrors_to_another_host(self):
        self.add(chain(dict(function="builtin/mirror", mirrorTo=db.name)))
        with lab.inside(db.name), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as mirror:
            mirror.bind(("eth0", ETH_P_IP))
            mirror.settimeout(TIMEOUT)
            self.assert_datagrams_pass(desk, campus.FULL_SIZE)
            for _ in "request", "reply":
                eventually(lambda: mirror.recv(2000).endswith(BULK[: campus.FULL_SIZE]), interval=0)

    @lab.long
    def test_chain_passes_an_appliance_on_another_host(self):
        ports = Station("fw-in", LAN, 31), Station("fw-out", LAN, 32)
        appliance = dict(instances=[{"in": "fw-in", "out": "fw-out"}])
        self.add(*(port.endpoint() for port in ports), chain(dict(appliance=appliance)))
        campus.add_namespace(self.addCleanup, "firewall")
        lab.ip("firewall", "link add br0 up type bridge")
        for port in ports:
            lab.ip("firewall", f"link add up master br0 type veth peer name {port.name} netns {lab.netns('fab2')}")
            self.addCleanup(lab.ip, "fab2", f"link delete {port.name}")
            lab.ip("fab2", f"link set {port.name} up")
            lab.fabricctl(f"endpoint attach {port.id} --interface {port.name}", "fab2")
        for peer in desk, db:
            self.assert_connected(web, peer)
            self.assert_full_mtu(web, peer)
        lab.ip("firewall", "link set br0 down")
        self.assertFalse(desk.pings(web.addresses[0]))

    @lab.long
    def test_trace_and_flows(self):
        exchange(self.connect(desk, web))
        self.assertIn(desk.addresses[0], lab.fabricctl(f"flows {web.id} --port {PORT} --protocol tcp"))
        for ends in (desk.addresses[0], web.id), (web.id, remote.addresses[1]), (web.id, db.id):
            self.assertIn("VLAN 120 of physnet1", lab.fabricctl("trace {} {} tcp/80".format(*ends)))
        for client, server in (desk, web), (web, desk), (web, db):
            with repeating(lambda client=client, server=server: client.pings(server.addresses[0])):
                lab.fabricctl(f"trace -d {campus.DOMAIN} {client.addresses[0]} {server.addresses[0]} icmp --live")
        self.add(campus.denial(web, "ingress", campus.selector(**campus.MACHINES)))
        self.assertIn("denial", lab.fabricctl(f"trace {desk.addresses[0]} {web.id} udp/{PORT}", status=1))
        self.assert_dropped("fab1", "policy", desk, web)
        eventually(lambda: "denial" in lab.fabricctl(f"flows {web.id} --dropped --from {desk.addresses[0]}"))

    @lab.long
    def test_traffic_outlives_the_daemon(self):
        connections = self.connect(desk, db)
        with repeating(lambda: exchange(connections)):
            lab.lab_sh("kill", "fab2")
            try:
                for station in desk, db:
                    lab.ip(station.name, "neighbour flush all")
                self.assert_connected(db, desk, web)
                self.assert_broadcasts_arrive_once(web, app, db, desk)
                lab.run("fab1", "ping", "-nc1", f"-w{TIMEOUT}", "192.0.2.2")
            finally:
                lab.lab_sh("start", "fab2")
            campus.settle()

    @lab.long
    def test_provider_that_is_missing_late_or_recreated(self):
        config = lab.STATE / "fab1/config.toml"
        original = config.read_text()
        lab.lab_sh("stop", "fab1")
        config.write_text(original.replace("[providers]", '[providers]\nphysnet2 = "eth1"'))
        self.addCleanup(config.write_text, original)
        lab.lab_sh("start", "fab1")
        late = Station("late", OFFICE, 11)
        campus.add_namespace(self.addCleanup, late.name)
        self.add(provider(OFFICE, "physnet2"), late.endpoint())
        self.assertIn('add `physnet2 = "INTERFACE"` under [providers]', late.attach("fab2", status=1))
        self.assertIn("cannot use eth1: it does not exist", late.attach("fab1", status=1))
        # Linux would otherwise answer ARP for the tunnel address on eth1 too.
        lab.sysctl("fab1", {"ipv4/conf/default/arp_ignore": 1})
        uplink = Station("fab1", UNTAGGED, 1)
        with ExitStack() as stack:
            uplink.plug(stack.callback, "underlay", UNTAGGED, "eth1")
            late.attach("fab1")
            self.assertIn("stays where it is", late.attach("fab2", status=1))
            self.assert_connected(late, web)
        uplink.plug(self.addCleanup, "underlay", UNTAGGED, "eth1")
        self.assert_connected(late, web)
        self.assert_connected(late, self.add_vlan_device("eth1", OFFICE, "passthru nopromisc"))

    def test_refusals(self):
        balancer = dict(addresses=["10.120.0.100"], ports=[dict(port=80)], backends=campus.selector(app="web"))
        for message, refused in [
            ("no Router can join it", ("Router", "core", dict(networks=["net120"]))),
            ("is not encrypted", ("Domain", campus.DOMAIN, dict(encryption="required"))),
            ("lies in a provider network", ("LoadBalancer", "web", balancer)),
            ("belongs to network site/net120", campus.network(FRONT, provider=dict(name="physnet1", vlan=LAN))),
            ("4094", campus.network(FRONT, provider=dict(name="physnet1", vlan=4095))),
            (
                "excludes `provider`",
                provider(OFFICE, vni=4711, evpn=dict(vteps=["192.0.2.201/32"], accept=["10.121.0.128/25"])),
            ),
            ("provider.gateways instead", provider(OFFICE, routerAddresses=["10.121.0.254"])),
            ("no host address", provider(OFFICE, subnets=["10.5.0.0/24"])),
            ("10.120.0.1", Station("usurper", LAN, 1).endpoint()),
        ]:
            with self.subTest(message):
                self.assert_refused(message, refused)
        self.assertIn("belongs to network", lab.apply("rival", ("Domain", "rival", {}), provider(LAN), status=65))
