"""With the chart's own daemons, Fabric's members follow the Nodes."""

from cluster import FOLDER, NODES, SPARES, Case, cluster_ips, delete, helm_upgrade, kubectl, poll
from probes import probes, repeating

import lab

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
# Kubernetes takes up to a minute to delete the pods of a deleted Node.
DEADLINE = 180
fab4 = SPARES[0]


def members():
    return {peer["name"]: peer["id"] for peer in lab.query("peers", "fab1")}


def await_anchors(*names):
    def anchors():
        return {anchor["name"] for anchor in lab.query("anchor list", "fab1")["anchors"]}

    poll(lambda: anchors() == set(names), DEADLINE, anchors)


def destroy(node):
    lab.lab_sh("kubernetes", "remove", node.name)
    kubectl("delete", "node", node.name)
    poll(lambda: node.name not in members(), DEADLINE)


class Members(Case):
    def setUp(self):
        self.addresses = cluster_ips(self.service())
        paths = probes(self.clients, self.addresses, 8000)
        self.servers.expect(paths)
        self.enterContext(repeating(lambda: self.assertEqual(self.servers.mismatches(paths), []), pause=0.5))

    def assert_joins(self, node, former=None):
        identity = poll(lambda: (current := members().get(node.name)) != former and current, DEADLINE)
        (pod,) = self.start(self.pod(f"on-{identity}", node))
        self.servers.expect(probes([pod, node], self.addresses, 8000))
        delete(pod.item, grace=0)
        return identity

    def test_node_joins_is_reinstalled_and_leaves(self):
        kubectl("-n", "kube-system", "delete", "secret", "fabric-join")
        kubectl("-n", "kube-system", "wait", "--for=create", "secret/fabric-join")
        kubectl("-n", "kube-system", "delete", "configmap", "fabric-members")
        lab.lab_sh("kubernetes", "add", "fab4")
        self.addCleanup(destroy, fab4)
        first = self.assert_joins(fab4)
        lab.lab_sh("kubernetes", "remove", "fab4")
        lab.lab_sh("kubernetes", "add", "fab4")
        second = self.assert_joins(fab4, first)

        # It registers again after its member has been removed.
        kubectl("delete", "node", "fab4")
        poll(lambda: "fab4" not in members(), DEADLINE)
        lab.lab_sh("kubernetes", "reset", "fab4")
        self.assert_joins(fab4, second)

    def test_anchors_leave_nodes_that_are_drained(self):
        await_anchors("fab1")
        self.addCleanup(await_anchors, "fab1")
        self.addCleanup(kubectl, "label", "node/fab1", f"{CONTROL_PLANE}=")
        kubectl("label", "node/fab1", f"{CONTROL_PLANE}-")
        for node in SPARES[1:]:
            lab.lab_sh("kubernetes", "add", node.name)
            self.addCleanup(destroy, node)
            self.assert_joins(node)
            await_anchors("fab1", "fab2", "fab5")
        kubectl("cordon", "fab5")
        await_anchors("fab1", "fab2", "fab6")


class Removal(Case):
    """It replaces the Fabric cluster, so it must run last."""

    PODS = {}

    def test_cleanup_leaves_nothing_and_the_chart_installs_again(self):
        self.assertIn("fabric_", lab.run("fab1", "curl", "--noproxy", "*", "-fsS", "http://127.0.0.1:7795/metrics"))
        poll(lambda: not kubectl("get", "pods", "-A", "--field-selector=spec.hostNetwork=false", "-o", "name"))
        helm_upgrade("--set=cleanup=true")
        lab.lab_sh("kubernetes", "helm", "uninstall", "fabric", "-n", "kube-system", "--wait")
        kubectl("-n", "kube-system", "delete", "configmap/fabric-members", "secret/fabric-join")
        for node in NODES:
            self.assertNotRegex(lab.ip(node.name, "link show"), r"\d: fab")
            self.assertNotIn("fabric", lab.run(node.name, "nft", "list", "tables"))
            self.assertEqual(list((FOLDER / node.name).glob("[bc]??/*fabric*")), [])
        helm_upgrade("--set=serviceSubnets={10.97.0.0/16}", "--timeout=20s", status=1)
        self.assertIn("does not contain 10.96.0.1", kubectl("-n", "kube-system", "logs", "deploy/fabric-controller"))
        helm_upgrade("--set=serviceSubnets={10.96.0.0/16}")
        # Only the host ports have addresses yet.
        helm_upgrade("--set=serviceSubnets={10.96.0.0/16},podSubnets={10.246.0.0/16}")
        lab.eventually(lambda: all("10.246." in lab.ip(node.name, "address show") for node in NODES), True)
        client, web = self.start(*(self.pod(f"on-{node.name}", node) for node in NODES))
        self.servers.listen(web, "tcp/80", "udp/80")
        dual_stack = self.service(app="on-fab")
        self.servers.listen(client, "tcp/80", "udp/80")
        self.await_backends(probes([client, *NODES], {4: cluster_ips(dual_stack)[4]}, 8000), client, web)
