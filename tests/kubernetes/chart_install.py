"""The Helm chart, with its own daemons or with those of the hosts."""

import json
import os
import re
from pathlib import Path

import cluster
from cluster import FOLDER, NODES, Case, cluster_ips, container, fab1, fab2, fab3, helm_upgrade, kubectl, manifest, poll
from probes import assert_transfers, exchange, probes, repeating

import lab

TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "fabric/kubernetes"
CONFLIST = FOLDER / "fab2/cni/04-fabric.conflist"
# Changes the pods of both components.
ROLLOUT = "--set=image.pullPolicy=Never"


def fetch(source, url):
    return lab.run(source.name, "curl", "--noproxy", "*", "-fsS", "-m", 5, url, status=None)


def chart_pods():
    return set(kubectl("get", "pods", "-n", "kube-system", "-l", "app.kubernetes.io/name=fabric", "-o", "name").split())


class Install(Case):
    def test_rolling_upgrade_loses_no_packet(self):
        service = self.service(type="NodePort")
        paths = probes([*self.clients, *NODES], cluster_ips(service), 8000) + self.node_port_probes(service, [fab3])
        self.servers.expect(paths)
        streams = [each.source.connect(each.address, each.port) for each in paths if each.protocol == "tcp"]
        streams = list(map(self.enterContext, streams))
        before = chart_pods()

        def check():
            # UDP probes are sent only once.
            self.assertEqual(self.servers.mismatches(paths), [])
            for stream in streams:
                exchange(stream)

        with repeating(check, pause=0.05):
            helm_upgrade(ROLLOUT)
            poll(lambda: not before & chart_pods())
            helm_upgrade()
        (late,) = self.start(self.pod("late", fab2))
        self.servers.expect(probes([late], cluster_ips(self.service("later")), 8000))
        self.assertIn("machines", lab.query("get router k8s/core")["spec"]["networks"])

    def test_plugin_that_a_mesh_has_chained_survives_a_restart(self):
        config = json.loads(CONFLIST.read_text())
        extended = json.dumps(config | {"plugins": [*config["plugins"], {"type": "portmap"}]})
        CONFLIST.write_text(extended)
        kubectl("-n", "kube-system", "rollout", "restart", "daemonset/fabric-agent")
        kubectl("-n", "kube-system", "rollout", "status", "daemonset/fabric-agent")
        self.assertEqual(CONFLIST.read_text(), extended)
        CONFLIST.unlink()
        poll(CONFLIST.exists)
        self.assertEqual(json.loads(CONFLIST.read_text()), config)

    def test_bandwidth_annotations_shape_both_directions(self):
        item = self.pod("limited", fab1)
        rates = {"kubernetes.io/ingress-bandwidth": "20M", "kubernetes.io/egress-bandwidth": "30M"}
        item["metadata"]["annotations"] = rates
        (pod,) = self.start(item)
        assert_transfers(probes(self.clients, {4: pod.addresses[4]}, 81, ["tcp"]), pod, 81)
        for machine, megabits in (fab1, 20), (pod, 30):
            qdiscs = json.loads(lab.run(None, "nsenter", f"--net={machine.netns}", "tc", "-s", "-j", "qdisc"))
            (shaper,) = [qdisc for qdisc in qdiscs if qdisc["kind"] == "tbf"]
            self.assertEqual(shaper["options"]["rate"] * 8, megabits * 10**6)
            self.assertGreater(shaper["bytes"], 2 << 20)

    def test_health_and_metrics(self):
        def total(name):
            text = "".join(fetch(node, "http://127.0.0.1:7796/metrics") for node in NODES)
            return sum(map(int, re.findall(rf"^fabric_kube_{name} (\d+)$", text, re.MULTILINE)))

        lab.eventually(lambda: (total("leader"), total("problems")), (1, 0))
        self.service(ports=[{"port": 1, "protocol": "SCTP"}])
        lab.eventually(lambda: total("problems"), 1)
        self.assertEqual(fetch(fab3, "http://192.0.2.2:10256/healthz"), "ok\n")
        self.assertIn("Failed to connect", fetch(fab3, "http://192.0.2.2:7796/metrics"))

    def test_invalid_values_change_nothing(self):
        before = chart_pods()
        for value in "apiServer=", "podSubnets={10.244.0.0}", "podSubnet=10.244.0.0/16":
            self.assertIn(value.partition("=")[0], helm_upgrade("--set", value, status=1))
        self.assertEqual(chart_pods(), before)

    def test_pods_find_services_through_coredns(self):
        kubectl(
            "create",
            "clusterrolebinding",
            self.namespace,
            "--clusterrole=view",
            f"--serviceaccount={self.namespace}:default",
        )
        self.addCleanup(kubectl, "delete", "clusterrolebinding", self.namespace)
        folders = {"tools": str(TOOLS), "lib": "/usr/lib", "lib64": "/usr/lib64"}
        command = ["sh", "-c", r"printf '. {\nkubernetes cluster.local\n}' >Corefile && exec /tools/bin/coredns"]
        mounts = [{"name": name, "mountPath": f"/{name}", "readOnly": True} for name in folders]
        volumes = [{"name": name, "hostPath": {"path": path}} for name, path in folders.items()]
        server = container(command=command, volumeMounts=mounts)
        self.start(self.pod("dns", fab1, server, volumes=volumes, automountServiceAccountToken=True))
        spec = {"selector": {"app": "dns"}, "clusterIP": "10.96.0.10", "ports": [{"port": 53, "protocol": "UDP"}]}
        self.create(manifest("Service", self.namespace, "dns", spec=spec))
        self.start(self.pod("site", fab2, cluster.web_server()))
        self.service("site", "site", 8080)
        for client in self.clients:
            lab.eventually(lambda pod=client: pod.execute("wget", "-qO-", "http://site:8000", status=None), "site\n")

    def test_privileged_pod_cannot_change_the_machine(self):
        (pod,) = self.start(self.pod("root", fab1, container(securityContext={"privileged": True}), hostNetwork=True))
        mounts = pod.execute("cat", "/proc/mounts")
        if os.environ.get("FABRIC_CGROUP2"):
            self.assertIn(" /sys/fs/cgroup cgroup2 ", mounts)
        for tree in "/proc/sys/kernel", "/proc/sys/vm", "/proc/sys/fs", "/sys/module", "/sys/kernel":
            self.assertRegex(mounts, rf" {tree} \w+ ro,")
        before = (FOLDER / "sysctls").read_text()
        self.assertEqual(lab.run(None, "sysctl", *(line.split()[0] for line in before.splitlines())), before)
