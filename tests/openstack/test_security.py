"""Security groups, port security and allowed address pairs."""

from case import Case

import lab
import neutron_lab
from neutron_lab import eventually


class Security(Case):
    def setUp(self):
        super().setUp()
        self.lan = self.network("10.0.0.0/24", "fd00::/64")

    def test_rules_match_family_protocol_port_and_prefix(self):
        group = self.group()
        client, server = self.boot(self.lan, "fab1"), self.boot(self.lan, "fab2", security_groups=[group["id"]])
        self.assertIsNone(client.seen_by(server, server.v4))

        self.rule(group, 8081, remote_ip_prefix="10.1.0.0/16")
        self.rule(group, ethertype="IPv6", protocol="icmp", port_range_min=128)
        rule = self.rule(group, 8080, remote_ip_prefix=f"{client.v4}/24")
        self.assert_reaches(client, server, server.v4)
        eventually(lambda: client.pings(server.v6))
        self.assertFalse(client.pings(server.v4))
        self.assertIsNone(client.seen_by(server, server.v6))
        self.assertIsNone(client.seen_by(server, server.v4, port=8081))

        self.tenant.delete("security_group_rule", rule)
        self.assert_blocked(client, server, server.v4)

    def test_egress_rules(self):
        group = self.group()
        client = self.boot(self.lan, "fab1", security_groups=[group["id"]])
        server = self.boot(self.lan, "fab2", security_groups=self.open_groups())
        self.assert_reaches(client, server, server.v4)
        for rule in group["security_group_rules"]:
            self.tenant.delete("security_group_rule", rule)
        self.rule(group, 8081, direction="egress")
        self.assert_reaches(client, server, server.v4, port=8081)
        self.assert_blocked(client, server, server.v4)
        self.rule(group, direction="egress", protocol="0")
        self.assert_reaches(client, server, server.v4)

    def test_remote_group_follows_its_members(self):
        clients = self.group()
        servers = self.group({"port": 8080, "remote_group_id": clients["id"]})
        server = self.boot(self.lan, "fab2", security_groups=[servers["id"]])
        client = self.boot(self.lan, "fab1")
        self.assertIsNone(client.seen_by(server, server.v4))

        self.tenant.update("port", client.port, security_groups=[clients["id"]])
        self.assert_reaches(client, server, server.v4)
        self.assertIsNone(client.seen_by(server, server.v6))
        self.rule(servers, 8080, ethertype="IPv6", remote_group_id=clients["id"])
        self.assert_reaches(client, server, server.v6)
        self.assert_reaches(client, server, server.v4)

        self.tenant.update("port", client.port, security_groups=[servers["id"]])
        self.assert_blocked(client, server, server.v4)

    def test_remote_address_group(self):
        client = self.boot(self.lan, "fab1")
        # Enough for several policies below cluster version 8.
        others = [f"10.50.{number // 100}.{number % 100 * 2}/32" for number in range(700)]
        addresses = self.tenant.create("address_group", addresses=[*others, f"{client.v6}/128"])
        group = self.group({"remote_address_group_id": addresses["id"]})
        server = self.boot(self.lan, "fab2", security_groups=[group["id"]])
        self.assertIsNone(client.seen_by(server, server.v4))
        self.tenant.act("address_group", addresses, "add_addresses", addresses=[f"{client.v4}/32"])
        self.assert_reaches(client, server, server.v4)
        self.assertIsNone(client.seen_by(server, server.v6))
        self.rule(group, ethertype="IPv6", remote_address_group_id=addresses["id"])
        self.assert_reaches(client, server, server.v6)
        self.tenant.act("address_group", addresses, "remove_addresses", addresses=[f"{client.v4}/32"])
        self.assert_blocked(client, server, server.v4)

    def test_shared_address_group_is_a_set_in_each_domain_that_uses_it(self):
        owner, user = self.tenant, self.new_tenant()
        addresses = owner.create("address_group", addresses=["10.1.0.0/16"])
        share = {"object_type": "address_group", "object_id": addresses["id"], "action": "access_as_shared"}
        owner.request("POST", "/rbac-policies", {"rbac_policy": share | {"target_tenant": user.project_id}})
        for tenant in owner, user:
            self.tenant = tenant
            group = self.group()
            rule = self.rule(group, remote_address_group_id=addresses["id"])
            self.bind(self.port(self.network("10.0.1.0/24"), security_groups=[group["id"]]), "fab1")

        def sets():
            objects = [it for tenant in (owner, user) for it in neutron_lab.stored(tenant.domain).values()]
            return [it["spec"]["cidrs"] for it in objects if it["kind"] == "AddressSet"]

        eventually(sets, [["10.1.0.0/16"]] * 2)
        owner.act("address_group", addresses, "add_addresses", addresses=["10.3.0.0/16"])
        both = ["10.1.0.0/16", "10.3.0.0/16"]
        eventually(sets, [both] * 2)
        lab.fabricctl(f"delete addresssets {user.domain}/{addresses['id']}-v4-0 --cascade")
        eventually(sets, [both] * 2)
        user.delete("security_group_rule", rule)
        eventually(sets, [both])
        owner.act("address_group", addresses, "remove_addresses", addresses=both)
        eventually(sets, [])

    def test_port_security(self):
        client = self.boot(self.lan, "fab1")
        server = self.boot(self.lan, "fab2", security_groups=self.open_groups())
        client.ip("address add 10.0.0.251/24 dev eth0")
        self.assert_reaches(client, server, server.v4)
        self.assertIsNone(client.seen_by(server, server.v4, source="10.0.0.251"))

        self.tenant.update("port", client.port, security_groups=[])
        self.assert_blocked(client, server, server.v4)
        self.tenant.update("port", client.port, port_security_enabled=False)
        self.assert_reaches(client, server, server.v4, source="10.0.0.251")
        self.assert_reaches(server, client, client.v4)

    def test_address_pairs_share_the_address_of_an_unbound_port(self):
        virtual = self.port(self.lan)["fixed_ips"][0]["ip_address"]
        pairs = [{"ip_address": virtual}]
        peer = self.boot(self.lan, "fab3")
        for host in ("fab1", "fab2"):
            holder = self.boot(self.lan, host, allowed_address_pairs=pairs)
            holder.ip(f"address add {virtual} dev eth0")
            peer.ip("neighbour flush all")
            self.assert_reaches(holder, peer, peer.v4, source=virtual)
            self.assert_reaches(peer, holder, virtual)
            holder.ip(f"address flush dev eth0 to {virtual}")

    def test_address_pair_of_the_whole_subnet(self):
        self.router(self.lan)
        guest, peer = self.boot(self.lan, "fab1"), self.boot(self.lan, "fab2", fixed_ips=[{"ip_address": "fd00::1"}])
        guest.ip("address add fd00::77:77/64 dev eth0")
        self.tenant.update("port", guest.port, allowed_address_pairs=[{"ip_address": "fd00::/64"}])
        self.assert_reaches(guest, peer, peer.v6, source="fd00::77:77")
        self.assert_reaches(peer, guest, "fd00::77:77")
        eventually(lambda: peer.pings("fd00::"))

    def test_address_pair_with_another_mac(self):
        guest, peer = self.boot(self.lan, "fab1"), self.boot(self.lan, "fab2")
        guest.ip("link set eth0 address 02:00:00:00:00:77", "address add 10.0.0.251/24 dev eth0")
        self.assertIsNone(guest.seen_by(peer, peer.v4, source="10.0.0.251"))
        pair = {"ip_address": "10.0.0.248/29", "mac_address": "02:00:00:00:00:77"}
        self.tenant.update("port", guest.port, allowed_address_pairs=[pair])
        self.assert_reaches(guest, peer, peer.v4, source="10.0.0.251")
