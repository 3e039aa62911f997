"""Gateways with `vlan`, on the interface that also carries the underlay and a provider network."""

from contextlib import closing

import campus
from campus import BULK, EDGE, FRONT, HOSTS, LAN, Station, addresses, db, desk, remote, web

import lab
from bgp.traffic import PORT, Connection, Servers, exchange
from lab import eventually

job = Station("job", FRONT, 11, domain="tenant")


def active_node():
    return lab.query(f"get gateway {job.domain}/out", "fab2")["status"].get("active")


class Gateway(campus.Case):
    domain = job.domain

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        domain = "Domain", cls.domain, dict(defaultPolicy="allow")
        lab.apply(cls.domain, domain, campus.network(FRONT), ("Router", "core", dict(networks=["net1"])))
        cls.addClassCleanup(lab.fabricctl, f"delete domain {cls.domain} --cascade")
        job.as_container(cls.addClassCleanup, "fab2")

    def add_gateway(self, vlan, **fields):
        self.addCleanup(eventually, lambda: [host for host in HOSTS if f"fab{vlan}.eth0" in campus.links(host)], [])
        uplink = dict(nodes=HOSTS, interface="eth0", vlan=vlan, nextHops=addresses(vlan, 1))
        self.add(("Gateway", "out", dict(router="core", **uplink, **fields)))
        eventually(active_node, "fab1")

    @lab.long
    def test_nat_fails_over_and_back(self):
        snat = addresses(EDGE, 10)
        self.add_gateway(EDGE, mode="nat", snatAddresses=snat)
        connections = self.connect(job, remote, sources=snat)
        self.addCleanup(lab.ip, "underlay", "link set fab1 up")
        for state, node in ("down", "fab2"), ("up", "fab1"):
            lab.ip("underlay", f"link set fab1 {state}")
            eventually(lambda: "LOWER_UP" in campus.links("fab1")["fab30.eth0"]["flags"], state == "up")
            eventually(active_node, node)
            exchange(connections, first=1)
            for connection in connections:
                connection.transfer(BULK)
        self.assert_connected(web, desk)

    def test_routed(self):
        virtual = addresses(EDGE, 20)
        self.add_gateway(EDGE, mode="routed", virtualAddresses=virtual, routedPrefixes=campus.prefixes(FRONT))
        lab.ip("router", *map("route add {} via {}".format, campus.prefixes(FRONT), virtual))
        self.assert_connected(job, remote)

    @lab.long
    def test_gateway_shares_the_vlan_of_a_provider_network(self):
        snat, floating = addresses(LAN, 40), addresses(LAN, 48)
        self.add_gateway(LAN, mode="nat", snatAddresses=snat, addressPool=[f"{floating[0]}/32", f"{floating[1]}/128"])
        for peer in desk, web, db:
            with self.subTest(to=peer.name):
                exchange(self.connect(job, peer, sources=snat))
        for name, address in zip(("ipv4", "ipv6"), floating, strict=True):
            self.add(("FloatingIP", name, dict(gateway="out", address=address, endpoint=job.name)))
        for peer in desk, web, db:
            with self.subTest(source=peer.name):
                for connection in self.connect(peer, job, floating):
                    connection.transfer(BULK)
        self.assert_broadcasts_arrive_once(web, db, desk)

    def test_route_to_a_second_router(self):
        snat, hidden = addresses(EDGE, 10), addresses(77, 1)
        second = Station("second", EDGE, 2).as_machine(self.addCleanup)
        lab.ip(second.name, *(f"address add {address} dev eth0" for address in hidden))
        routes = [
            dict(prefix=prefix, via=via) for prefix, via in zip(campus.prefixes(77), second.addresses, strict=True)
        ]
        self.add_gateway(EDGE, mode="nat", snatAddresses=snat, routes=routes)
        exchange(self.connect(job, remote, sources=snat))
        for address in hidden:
            eventually(lambda address=address: job.pings(address))

    def test_floating_ip_of_a_load_balancer_with_udp_checks(self):
        def states():
            backends = lab.query(f"get loadbalancer {job.domain}/service", "fab2")["status"]["backends"]
            return {backend["state"] for backend in backends}

        internal, floating = addresses(FRONT, 100), addresses(EDGE, 48)
        self.add_gateway(EDGE, mode="nat", poolAddresses=floating)
        spec = dict(addresses=internal, ports=[f"{PORT}/udp"], backends=dict(addresses=job.addresses))
        self.add(("LoadBalancer", "service", spec | dict(healthCheck=dict(type="udp", rise=2, fall=1))))
        for name, address, inner in zip(("ipv4", "ipv6"), floating, internal, strict=True):
            self.add(("FloatingIP", name, dict(gateway="out", address=address, innerAddress=inner)))
        eventually(states, {"unhealthy"})
        with closing(Servers([job.name])):
            eventually(states, {"healthy"})
        lab.apply(self.domain, ("LoadBalancer", "service", spec | dict(ports=[PORT])))
        with closing(Servers([job.name])) as servers:
            for path in remote.paths(floating):
                with Connection(servers, path) as connection:
                    exchange([connection])

    def test_refusals(self):
        for spec in dict(mode="host"), dict(mode="routed", nodes=HOSTS, bgp={}):
            self.assert_refused("spec.vlan", ("Gateway", "out", dict(router="core", vlan=EDGE, **spec)))
