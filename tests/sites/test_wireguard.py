"""Encryption works wherever clear tunnels do, or warns."""

import campus
from campus import ADDRESSES, TUNNELS, await_ping, paths
from repair import assert_repaired, shell

import lab

# The underlay's address on a second link of each host. It carries only tunnel addresses further.
LINKS = {host: f"100.64.{host[-1]}.0" for host in lab.HOSTS}


class RoutedHosts(campus.Case):
    def setUp(self):
        super().setUp()
        self.nft("underlay", "forward", "ip saddr 100.64.0.0/16 drop; ip daddr 100.64.0.0/16 drop")
        for host, router in LINKS.items():
            veth = f"link add {host}-up up type veth peer name up0 netns {lab.netns(host)}"
            self.ip("underlay", veth, f"link delete {host}-up")
            lab.ip("underlay", f"address add {router}/31 dev {host}-up")
            lab.ip(host, f"address add {router[:-1]}1/31 dev up0", "link set up0 up")

    def assert_connected(self):
        for client, server in ("lan1", "lan2"), ("lan2", "lan3"), ("lan3", "lan1"):
            await_ping(client, ADDRESSES[server])
            self.assert_works(paths(client, ADDRESSES[server]))

    def assert_encrypts(self):
        self.assert_connected()
        self.change_domain(encryption="required")
        # WireGuard remembers the source address of an earlier test's handshake, and new keys get new devices.
        for command in "status", "rotate", "status":
            lab.fabricctl(f"encryption {command} --wait")
        self.assert_connected()

    def test_route_prefers_a_link_address(self):
        for host, router in LINKS.items():
            lab.ip(host, f"route add 198.18.0.0/16 via {router}")
        self.assert_encrypts()
        assert_repaired("fab1", "nft flush ruleset inet", lambda: shell("fab1", "nft list ruleset inet"))
        lab.ip("fab1", "link set up0 down")
        self.assert_connected()
        lab.ip("fab1", "link set up0 up", f"route add 198.18.0.0/16 via {LINKS['fab1']}")
        self.assert_connected()

    def test_rule_selects_the_route_and_the_main_table_leads_elsewhere(self):
        for host, address in TUNNELS.items():
            self.ip(host, f"route add default via {address[:-1]}254 table 100", "route flush table 100")
            self.ip(host, f"rule add priority 100 from {address} table 100", "rule delete priority 100")
        for host, router in LINKS.items():
            lab.sysctl("underlay", {f"ipv4/conf/{host}-up/forwarding": 0})
            lab.ip(host, f"route add 198.18.0.0/16 via {router}")
        self.assert_encrypts()


class SmallUnderlay(campus.Case):
    def test_apply_warns_that_ipv6_does_not_fit(self):
        def warnings():
            manifest = f"{{ kind: Domain, name: {campus.DOMAIN}, spec: {{ encryption: preferred }} }}"
            return lab.fabricctl("apply --dry-run -f -", stdin=manifest, status=None)

        self.assertNotIn("IPv6", warnings())
        self.addCleanup(campus.set_underlay_mtu, campus.UNDERLAY_MTU)
        campus.set_underlay_mtu(1429)
        lab.eventually(lambda: "IPv6 may stop working in network lan" in warnings())
