"""Drift, objects of others, several workers and the loss of a Fabric node."""

import os
import random
import re
import signal
from concurrent.futures import ThreadPoolExecutor

from case import Case
from cloud import admin

import lab
import neutron_lab
from neutron_lab import eventually

LEADS = "This worker holds the lease"


class Recovery(Case):
    def setUp(self):
        super().setUp()
        self.lan = self.network("10.0.0.0/24")
        self.domain = self.tenant.domain
        self.one, self.other = self.boot(self.lan, "fab2"), self.boot(self.lan, "fab3")
        self.assert_reaches(self.one, self.other, self.other.v4)

    def specs(self, host="fab3"):
        return {key: {**it["spec"], "vni": None} for key, it in neutron_lab.stored(self.domain, host).items()}

    def manifest(self, kind, name, **spec):
        return {"kind": kind, "domain": self.domain, "name": name, "spec": spec}

    def tamper(self, host="fab3", **changes):
        key = ("Endpoint", self.other.port["id"])
        neutron_lab.apply(
            self.manifest(*key, **neutron_lab.stored(self.domain, host)[key]["spec"] | changes), host=host
        )

    def restart(self, *arguments):
        self.addCleanup(neutron_lab.restart_neutron, "--workers", 1)
        neutron_lab.restart_neutron(*arguments)

    def configure(self, options):
        self.addCleanup(neutron_lab.restart_neutron, "--workers", 1)
        self.addCleanup((neutron_lab.CLOUD / "extra.conf").write_text, "")
        (neutron_lab.CLOUD / "extra.conf").write_text(f"[fabric]\n{options}\n")
        neutron_lab.restart_neutron("--workers", 1)

    def await_node(self, host):
        """Waits until the worker uses that node."""
        eventually(
            lambda: re.findall(r"Using the Fabric node at https://192.0.2.(\d)", neutron_lab.worker_log(1))[-1],
            host[-1],
        )

    def assert_changes_arrive(self):
        for groups, seen_as in (([], None), (self.other.port["security_groups"], self.one.v4)):
            self.tenant.update("port", self.other.port, security_groups=groups)
            eventually(lambda: self.one.seen_by(self.other, self.other.v4), seen_as)

    def test_changes_in_fabric_are_undone(self):
        specs = self.specs()
        self.tamper(labels={})
        neutron_lab.apply(self.manifest("Domain", self.domain, defaultPolicy="allow"))
        neutron_lab.apply(self.manifest("Endpoint", "stale", network=self.lan["id"]), options="--owner neutron")
        eventually(self.specs, specs)
        lab.fabricctl(f"delete domain {self.domain} --cascade")
        eventually(self.specs, specs)
        self.assert_reaches(self.one, self.other, self.other.v4)
        self.await_status(self.one.port, "ACTIVE")

    def test_changes_while_the_worker_is_down(self):
        first, self.tenant = self.tenant, self.new_tenant()
        gone = self.tenant
        self.await_endpoint(self.bind(self.port(self.network("10.0.0.0/24")), "fab1"))
        self.tenant = first
        specs = self.specs()

        self.restart("--workers", 0)
        gone.purge()
        self.tamper(portSecurity=False)
        self.one.unplug("fab2")
        # As after a restore of Neutron's database, no mark tells of the changes.
        neutron_lab.sql("DELETE FROM fabric_changes; DELETE FROM fabric_port_changes")
        neutron_lab.restart_neutron("--workers", 1)
        eventually(lambda: neutron_lab.stored(gone.domain), {})
        eventually(self.specs, specs)
        self.await_status(self.one.port, "DOWN")

    def test_edits_of_the_database_are_found_by_the_periodic_repair(self):
        self.configure("repair_interval = 2")
        self.assert_changes_arrive()
        neutron_lab.sql(f"UPDATE ports SET status = 'DOWN' WHERE id = '{self.one.port['id']}'")
        neutron_lab.sql(f"DELETE FROM ports WHERE id = '{self.other.port['id']}'")
        self.await_endpoint(self.other.port, exists=False)
        self.await_status(self.one.port, "ACTIVE")

    def test_objects_and_settings_of_others_are_kept(self):
        lookalike = {"kind": "Domain", "name": "neutron-other", "spec": {"owner": "other"}}
        neutron_lab.apply(
            lookalike,
            self.manifest("Domain", self.domain, quota={"networks": 50}, trafficHistory="14d"),
            self.manifest("Endpoint", "appliance", network=self.lan["id"]),
            self.manifest("SecurityPolicy", "audit", appliesTo={}, ingress=[{"action": "audit"}], owner="other"),
        )
        self.addCleanup(lab.fabricctl, "delete domain neutron-other")
        self.assert_changes_arrive()
        self.assertEqual(self.specs()["Domain", self.domain]["quota"], {"networks": 50})

        # The appliance keeps its network from being pruned, which must not hold up the rest.
        self.expected_error = f"Fabric refused Network {self.domain}/{self.lan['id']}"
        self.tenant.purge()
        self.boot(self.network("10.0.1.0/24"), "fab1")
        self.tenant.purge()
        kept = {("Domain", self.domain), ("SecurityPolicy", "audit")}
        eventually(lambda: set(self.specs()), kept | {("Endpoint", "appliance"), ("Network", self.lan["id"])})
        lab.fabricctl(f"delete endpoint {self.domain}/appliance")
        eventually(lambda: set(self.specs()), kept)
        self.assertEqual(self.specs()["Domain", self.domain]["trafficHistory"], "14d")
        lab.fabricctl(f"delete policy {self.domain}/audit")
        self.assertEqual(list(neutron_lab.stored("neutron-other")), [("Domain", "neutron-other")])

    def test_a_refused_port_does_not_block_its_project(self):
        port = self.port(self.lan)
        self.expected_error = f"Fabric refused Endpoint {self.domain}/{port['id']}"
        address = port["fixed_ips"][0]["ip_address"]
        neutron_lab.apply(self.manifest("Endpoint", "squatter", network=self.lan["id"], addresses=[address]))
        eventually(lambda: ("Endpoint", "squatter") in self.specs("fab1"))
        guest = self.guest(self.bind(port, "fab1"))
        guest.plug("fab1")
        self.await_status(port, "ERROR")
        self.assert_changes_arrive()
        lab.fabricctl(f"delete endpoint {self.domain}/squatter")
        self.await_status(port, "ACTIVE")

    def test_removed_rule_takes_effect_although_the_quota_is_full(self):
        group = self.group()
        rule = self.rule(group, 8080)
        self.tenant.update("port", self.other.port, security_groups=[group["id"]])
        eventually(lambda: ("SecurityPolicy", f"{group['id']}-0") in self.specs())
        self.assert_reaches(self.one, self.other, self.other.v4)
        neutron_lab.apply(self.manifest("Domain", self.domain, quota={"rules": 1}))
        eventually(lambda: self.specs("fab1")["Domain", self.domain].get("quota"), {"rules": 1})
        self.expected_error = f"Fabric refused SecurityPolicy {self.domain}/"
        for port in (8081, 8082):
            self.rule(group, port)
        self.tenant.delete("security_group_rule", rule)
        self.assert_blocked(self.one, self.other, self.other.v4)

    def test_concurrent_changes_with_several_workers(self):
        logged = {number: neutron_lab.worker_log(number).count(LEADS) for number in (1, 2)}
        self.restart("--workers", 2)

        def leaders():
            return [number for number in logged if neutron_lab.worker_log(number).count(LEADS) > logged[number]]

        eventually(lambda: len(leaders()), 1)
        paused = neutron_lab.worker_group(leaders()[0])

        def churn(seed):
            choices, port = random.Random(seed), self.bind(self.port(self.lan), "fab1")
            for _ in range(8):
                port = self.bind(port, choices.choice(["fab1", "fab2", "fab3"]))
            return port["id"], port["binding:host_id"]

        with ThreadPoolExecutor(4) as threads:
            churning = [threads.submit(churn, seed) for seed in range(8)]
            churning[0].result()
            os.killpg(paused, signal.SIGSTOP)
            eventually(lambda: len(leaders()), 2)
        hosts = dict(future.result() for future in churning)

        def bindings():
            return {name: spec["binding"]["node"] for (_, name), spec in self.specs().items() if name in hosts}

        eventually(bindings, hosts)
        lost = neutron_lab.worker_log().count("lost the lease")
        os.killpg(paused, signal.SIGCONT)
        eventually(lambda: neutron_lab.worker_log().count("lost the lease") > lost)
        self.assert_changes_arrive()
        eventually(bindings, hosts)

    def test_status_is_written_again_after_a_conflicting_update(self):
        trunk = self.tenant.create("trunk", port_id=self.other.port["id"])
        self.await_status(trunk, "ACTIVE", "trunk")
        self.unplug_during_update("port", self.one.port, self.one, "fab2")
        self.unplug_during_update("trunk", trunk, self.other, "fab3")

    def unplug_during_update(self, kind, resource, guest, host):
        """Commits a new revision of the resource after the driver has read the old one."""
        waiting = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'UPDATE standardattributes%'"
        revise = "UPDATE standardattributes SET revision_number = revision_number + 1 WHERE id = %s"
        with neutron_lab.connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"SELECT standard_attr_id FROM {kind}s WHERE id = %s", resource["id"])
            connection.begin()
            cursor.execute(revise, cursor.fetchone())
            guest.unplug(host)
            eventually(lambda: cursor.execute(waiting), 1)
            connection.commit()
        self.await_status(resource, "DOWN", kind)

    def test_fails_over_when_its_node_dies(self):
        self.restart("--workers", 1)
        local = self.boot(self.lan, "fab1")
        self.await_node("fab1")
        lab.lab_sh("kill", "fab1")
        try:
            self.await_node("fab2")
            self.assert_changes_arrive()
            self.await_status(local.port, "DOWN")
        finally:
            lab.lab_sh("start", "fab1")
        self.await_status(local.port, "ACTIVE")

    def test_changes_while_all_nodes_are_down(self):
        hosts = ("fab1", "fab2", "fab3")
        for host in hosts:
            lab.lab_sh("stop", host)
        try:
            port = self.bind(self.port(self.lan), "fab1")
            self.assertEqual(port["binding:vif_type"], "tap")
            admin().delete("port", self.other.port)
        finally:
            for host in hosts:
                lab.lab_sh("start", host)
        self.await_endpoint(port)
        self.await_endpoint(self.other.port, exists=False)
        self.await_status(self.one.port, "ACTIVE")

    def test_leaves_a_partitioned_node_and_resolves_the_conflicts(self):
        self.restart("--workers", 1)
        self.assert_changes_arrive()
        self.await_node("fab1")
        # The worker still reaches fab1, which reaches no other node.
        others = "{ 192.0.2.2, 192.0.2.3 }"
        chains = [
            f"chain {hook} {{ type filter hook {hook} priority 0; ip {field} {others} drop; }};"
            for hook, field in (("input", "saddr"), ("output", "daddr"))
        ]
        lab.lab_sh("exec", "fab1", "--", "nft", f"table inet partition {{ {' '.join(chains)} }}")
        try:
            self.tenant.update("port", self.other.port, security_groups=self.open_groups())
            self.await_node("fab2")
            self.assert_changes_arrive()
            self.tamper("fab1", labels={})
            specs = self.specs()
        finally:
            lab.lab_sh("exec", "fab1", "--", "nft", "delete table inet partition")
        eventually(lambda: self.specs("fab1"), specs)
        eventually(lambda: {it["status"]["versions"] for it in neutron_lab.stored(self.domain).values()}, {1})
        self.assertEqual(self.specs(), specs)
        self.assertEqual(admin().get("port", self.one.port)["status"], "ACTIVE")
        self.assertNotIn("network-vif-unplugged", neutron_lab.nova_events(self.one.port))
