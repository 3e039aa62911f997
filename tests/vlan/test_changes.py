"""Addresses that change hands, and other events on a VLAN that a Linux bridge handles."""

import socket
from contextlib import ExitStack
from dataclasses import replace
from subprocess import DEVNULL

import campus
from campus import FRONT, LAN, OFFICE, UNTAGGED, Guest, Station, app, db, desk, provider, remote, web

import lab
from lab import eventually

VIRTUAL_MAC = "00:00:5e:00:01:33"
OFFICE_ROUTER = "10.121.0.1"


def add_macvlan(cleanup, namespace, address):
    """Takes and announces a virtual address, as a VRRP router does."""
    lab.ip(namespace, f"link add vrrp link eth0 address {VIRTUAL_MAC} type macvlan mode bridge")
    cleanup(lab.ip, namespace, "link delete vrrp")
    lab.sysctl(namespace, {"ipv4/conf/eth0/arp_ignore": 1, "ipv4/conf/vrrp/arp_ignore": 1})
    cleanup(lab.sysctl, namespace, {"ipv4/conf/eth0/arp_ignore": 0})
    lab.sysctl(namespace, {"ipv4/conf/vrrp/arp_notify": 1})
    lab.ip(namespace, f"address add {address} dev vrrp", "link set vrrp up")


def lease_from_site(station, *options):
    """Each call starts a server without leases, whose only address is the station's."""
    server = "dnsmasq --no-daemon --conf-file=/dev/null --port=0 --no-ping --leasefile-ro --dhcp-authoritative"
    address = station.addresses[0]
    with lab.background("router", *server.split(), f"--dhcp-range={address},{address}", stderr=DEVNULL):
        station.lease(*options)


def await_answer(client, address):
    eventually(lambda: client.pings(address) or f"no answer from {address} to {client.name}")


@lab.long
class Changes(campus.Case):
    def test_reused_address_is_announced_to_the_sites_router(self):
        old = Station("old", LAN, 30)
        with ExitStack() as stack:
            old.as_container(stack.callback, "fab1")
            for address in old.addresses:
                await_answer(remote, address)
        new = replace(old, name="new", mac="02:00:00:00:99:30").as_container(self.addCleanup, "fab2")
        # Traffic would make the router probe the old entries.
        eventually(
            lambda: [new.mac in lab.ip("router", f"neighbour show {each}") for each in new.addresses], [True] * 2
        )

    def start_guest_with_lease(self):
        self.add(provider(OFFICE, allocateAddresses=False))
        guest = Guest("guest", OFFICE, 50).start(self.addCleanup, "fab2", addresses=[])
        lease_from_site(guest)
        await_answer(guest, OFFICE_ROUTER)
        return guest

    def test_lease_that_passes_to_a_machine_has_its_labels(self):
        guest = self.start_guest_with_lease()
        server = Station("server", OFFICE, 11).as_container(self.addCleanup, "fab1")
        lab.ip(guest.name, "address flush dev eth0")
        laptop = Station("laptop", OFFICE, guest.number, "02:00:00:00:99:50").as_machine(self.addCleanup)
        lease_from_site(laptop, "-B")
        await_answer(laptop, server.addresses[0])

    def test_lease_returns_to_an_earlier_address(self):
        guest = self.start_guest_with_lease()
        for number in 51, 50, 51:
            lab.ip(guest.name, "address flush dev eth0")
            lease_from_site(Station(guest.name, OFFICE, number))
            await_answer(guest, OFFICE_ROUTER)

    def test_lease_outlives_the_interface_of_a_saved_guest(self):
        guest = self.start_guest_with_lease()
        guest.delete_tap("fab2")
        guest.await_host(None)
        guest.add_tap("fab2")
        guest.run_on("fab2")
        guest.await_host("fab2")
        await_answer(guest, OFFICE_ROUTER)

    def test_virtual_mac_fails_over_to_a_machine_and_back(self):
        address = "10.120.0.100"
        self.change(web.endpoint(allowedAddresses=[address], allowedMacs=[VIRTUAL_MAC]), web.endpoint())
        for holder in web, desk, web:
            with ExitStack() as stack:
                add_macvlan(stack.callback, holder.name, address)
                for client in remote, app:
                    await_answer(client, address)

    def test_macvlan_fails_over_between_hosts(self):
        self.add(provider(UNTAGGED))
        flat = Station("flat", UNTAGGED, 11).as_container(self.addCleanup, "fab1")
        for host in "fab1", "fab2", "fab1":
            with ExitStack() as stack:
                add_macvlan(stack.callback, host, "192.0.2.55")
                await_answer(flat, "192.0.2.55")

    def test_igmp_reports_need_no_rule(self):
        lab.ip(web.name, "address add 239.1.1.1/32 dev eth0 autojoin")
        self.addCleanup(lab.ip, web.name, "address delete 239.1.1.1/32 dev eth0")
        eventually(lambda: "port fab1 grp 239.1.1.1 " in lab.run("underlay", "bridge", "mdb"))

    def test_priority_tag_counts_as_untagged(self):
        lab.ip(desk.name, "neighbour flush all")
        sender, target = (socket.inet_aton(each.addresses[0]).hex() for each in (app, desk))
        request = f"ffffffffffff {app.mac} 8100 a000 0806 0001 0800 06 04 0001 {app.mac} {sender} 000000000000 {target}"
        with lab.inside(app.name), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            sock.sendto(bytes.fromhex(request.replace(":", "")), ("eth0", 0))
        eventually(lambda: app.mac in lab.ip(desk.name, f"neighbour show {app.addresses[0]}"))

    def test_lease_outlives_a_duplicate_address(self):
        guest = self.start_guest_with_lease()
        with ExitStack() as stack:
            lab.ip(guest.name, "address flush dev eth0")
            duplicate = Station("duplicate", OFFICE, guest.number, "02:00:00:00:99:50").as_machine(stack.callback)
            await_answer(duplicate, OFFICE_ROUTER)
            eventually(lambda: guest.addresses[0] not in str(guest.status().get("addresses")))
        guest.configure()
        await_answer(guest, OFFICE_ROUTER)

    def test_endpoint_reaches_a_floating_ip_of_its_own_domain(self):
        floating = "10.120.0.48"
        uplink = dict(nodes=["fab1"], interface="eth0", vlan=LAN, nextHops=["10.120.0.1"])
        gateway = dict(router="core", mode="nat", snatAddresses=["10.120.0.40"], addressPool=[f"{floating}/32"])
        self.add(campus.network(FRONT), ("Router", "core", dict(networks=["net1"])))
        job = Station("job", FRONT, 11).as_container(self.addCleanup, "fab1")
        self.add(
            ("Gateway", "out", gateway | uplink),
            ("FloatingIP", "job", dict(gateway="out", address=floating, endpoint=job.name)),
            campus.policy("vlan", "allow", dict(cidrs=campus.prefixes(LAN))),
        )
        for peer in web, db, desk:
            for connection in self.connect(peer, job, [floating]) + self.connect(job, peer, sources=[floating]):
                connection.transfer(campus.BULK)
