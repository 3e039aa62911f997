"""Traffic does not depend on the controllers or the daemons, and a controller that returns catches up."""

from contextlib import contextmanager

import cluster
from cluster import DOMAIN, NODES, Case, Pod, cluster_ips, delete, fab1, fab2, fab3, manifest, office, poll, rendered
from probes import exchange, probes, repeating

import lab

LEASE = manifest("Lease", "kube-system", "fabric-kube")
LEASE_SECONDS = 15
DRIFT_SECONDS = 60


def leader():
    return cluster.read(LEASE)["spec"].get("holderIdentity")


def controllers(command, *nodes):
    for node in nodes:
        lab.lab_sh("kubernetes", command, node.name)


def restart_controllers(first=fab1, second=fab2):
    """Makes the first node's controller the leader, and returns its identity."""
    controllers("stop", *NODES)
    previous = leader()
    controllers("start", first)
    identity = poll(lambda: (holder := leader()) != previous and holder, 2 * LEASE_SECONDS)
    controllers("start", second)
    return identity


@contextmanager
def controllers_stopped():
    controllers("stop", *NODES)
    try:
        yield
    finally:
        restart_controllers()


class Recovery(Case):
    def fail_over(self, command, seconds):
        previous = restart_controllers()
        self.addCleanup(restart_controllers)
        service = self.service(type="LoadBalancer")
        addresses = cluster.external_ips(service)
        paths = probes(self.clients, cluster_ips(service), 8000) + probes([cluster.outside], addresses, 8000)
        self.servers.expect(paths)
        with repeating(lambda: self.assertEqual(self.servers.mismatches(paths), []), pause=0.2):
            controllers(command, fab1)
            poll(lambda: leader() not in (previous, None, ""), seconds)
            self.await_backends(probes(self.clients, cluster_ips(self.service("later")), 8000), *self.webs)
        self.assertEqual(cluster.external_ips(service), addresses)

    def test_standby_replaces_a_killed_leader(self):
        self.fail_over("kill", 2 * LEASE_SECONDS)

    def test_stopped_leader_releases_its_lease(self):
        self.fail_over("stop", LEASE_SECONDS / 2)

    def test_restart_rewrites_nothing(self):
        items = {"loadbalancers": self.service(type="LoadBalancer"), "securitypolicies": self.policy(ingress=[])}
        cluster.external_ips(items["loadbalancers"])
        self.servers.expect([], self.to_webs(office))

        def specs():
            return [(each["name"], each["version"]) for kind, item in items.items() for each in rendered(kind, item)]

        before = specs()
        restart_controllers(fab2, fab1)
        later = self.service("later")
        poll(lambda: rendered("loadbalancers", later), lab.DEADLINE)
        self.assertEqual(specs(), before)

    def test_controller_catches_up(self):
        old_service, old_policy = self.service("old"), self.policy("client", "old", ingress=[])
        to_old = probes([office], cluster_ips(old_service), 8000)
        to_clients = [probe for client in self.clients for probe in probes([office], client.addresses, 80)]
        self.servers.expect(to_old, to_clients)
        first, second = self.clients
        self.addCleanup(cluster.patch, first.item, metadata={"labels": {"trusted": None}})
        with controllers_stopped():
            delete(old_service)
            delete(old_policy)
            addresses = cluster_ips(self.service("new"))
            peers = [{"podSelector": {"matchLabels": {"trusted": "yes"}}}, *cluster.ip_blocks(office)]
            self.policy(ingress=[{"from": peers}])
            cluster.patch(first.item, metadata={"labels": {"trusted": "yes"}})
            self.servers.expect(to_old, to_clients)
        self.servers.expect(to_clients + probes([first], addresses, 8000), to_old + self.to_webs(second))

    def test_pod_starts_protected_without_a_controller(self):
        policy = self.policy("late", ingress=[{"from": [{"podSelector": cluster.selecting("client")}]}])
        poll(lambda: rendered("securitypolicies", policy, "fab2"), lab.DEADLINE)
        with controllers_stopped():
            (pod,) = self.start(self.pod("late", fab2))
            self.servers.listen(pod, "tcp/80", "udp/80")
            self.servers.expect(probes(self.clients, pod.addresses, 80), probes(self.webs, pod.addresses, 80))

    def test_pod_waits_for_a_policy_that_is_not_rendered(self):
        with controllers_stopped():
            self.policy("held", "unrendered", ingress=[])
            item = self.create(self.pod("held", fab1))
            poll(
                lambda: any("unrendered" in message for _, message in cluster.warnings(item)),
                what=lambda: cluster.warnings(item),
            )
            self.assertNotIn("podIP", cluster.read(item)["status"])
        pod = Pod(item)
        self.servers.listen(pod, "tcp/80", "udp/80")
        self.servers.expect(probes([fab1], pod.addresses, 80), probes(self.clients, pod.addresses, 80))

    def test_traffic_continues_without_controllers_and_a_daemon(self):
        service = self.service(type="LoadBalancer")
        self.policy(ingress=[{"from": [{"podSelector": {}}, *cluster.ip_blocks(cluster.outside, *NODES)]}])
        allowed = probes([*self.clients, *NODES], cluster_ips(service), 8000)
        allowed += probes([cluster.outside], cluster.external_ips(service), 8000)
        allowed += probes([fab3], fab2.addresses, cluster.node_port(service), ["tcp"])
        denied = probes([office], cluster_ips(service), 8000)
        self.servers.expect(allowed, denied)
        connections = [
            self.enterContext(each.source.connect(each.address, each.port))
            for each in allowed
            if each.protocol == "tcp"
        ]

        def check():
            self.assertEqual(self.servers.mismatches(allowed * 2, denied), [])
            for connection in connections:
                exchange(connection)

        with controllers_stopped(), repeating(check, pause=0.1):
            lab.lab_sh("kill", "fab2")
            try:
                poll(lambda: any(peer["name"] == "fab2" and peer["state"] == "dead" for peer in lab.query("peers")))
            finally:
                lab.lab_sh("start", "fab2")
        check()

    def test_drift_is_repaired(self):
        service, policy = self.service(), self.policy(ingress=[{"from": [{"podSelector": {}}]}])
        allowed, denied = probes(self.clients, cluster_ips(service), 8000), self.to_webs(office)
        self.servers.expect(allowed, denied)
        for each in rendered("loadbalancers", service):
            lab.fabricctl(f"delete loadbalancer {each['name']} -d {DOMAIN}")
        for each in rendered("securitypolicies", policy):
            lab.apply(DOMAIN, ("SecurityPolicy", each["name"], each["spec"] | {"ingress": [{"action": "allow"}]}))
        stray = {"owner": "kubernetes", "appliesTo": {}, "ingress": [{"action": "allow"}]}
        lab.apply(DOMAIN, ("SecurityPolicy", "stray", stray))

        def names():
            return {each["name"] for each in lab.query(f"get securitypolicies -d {DOMAIN}")}

        poll(lambda: "stray" not in names(), DRIFT_SECONDS + 10)
        self.servers.expect(allowed, denied, DRIFT_SECONDS + 10)
        self.assertIn("machines", names())

    def test_flushed_firewall_is_restored(self):
        paths = probes([fab3], fab2.addresses, cluster.node_port(self.service(type="NodePort")), ["tcp"])
        self.servers.expect(paths)
        lab.run("fab2", "nft", "delete", "table", "inet", "fabric")
        self.servers.expect(paths)
