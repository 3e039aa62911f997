"""Pods and nodes that end, return or are replaced leave nothing behind, and their successors work."""

import json

import cluster
from cluster import (
    NODES,
    Case,
    Pod,
    cluster_ips,
    container,
    delete,
    fab1,
    fab2,
    fab3,
    manifest,
    office,
    poll,
    read,
    rendered,
)
from probes import Machine, probes

import lab
from lab import eventually


class Lifecycle(Case):
    PODS = {"web1": fab1, "client1": fab1}

    def await_endpoints(self, item, count):
        poll(lambda: len(rendered("endpoints", item)) == count, what=lambda: rendered("endpoints", item))

    def test_pod_is_replaced_under_its_name(self):
        self.policy("db", ingress=[{"from": [{"podSelector": cluster.selecting("client")}]}])
        addresses = cluster_ips(self.service(app="db"))
        for node in fab2, fab2, fab1:
            item = self.create(self.pod("db0", node))
            pod = Pod(item)
            # The previous pod's DEL may come after this one's ADD.
            self.await_endpoints(item, 1)
            self.servers.listen(pod, "tcp/80", "udp/80")
            self.servers.expect(probes(self.clients, addresses, 8000), probes([office], pod.addresses, 80))
            delete(item, grace=0)

    def test_completed_pods_release_their_endpoints(self):
        self.start(self.pod("page", fab1, cluster.web_server()))
        service = self.service(app="page", target=8080)
        address = cluster_ips(service)[4]
        for node in NODES:
            poll(lambda node=node: rendered("loadbalancers", service, node.name), lab.DEADLINE)
        self.policy("page", ingress=[{"from": [{"podSelector": cluster.selecting("job")}]}])
        # Each job connects as soon as it starts.
        self.policy("job", "job", egress=[{"to": [{"podSelector": cluster.selecting("page")}]}])
        job = container(command=["timeout", "30", "wget", "-O", "-", f"http://{address}:8000/"])
        items = [
            self.create(self.pod(f"job{number}", NODES[number % 2], job, restartPolicy="Never")) for number in range(12)
        ]
        for item in items:
            poll(lambda item=item: read(item)["status"]["phase"] in ("Succeeded", "Failed"))
            self.assertEqual(read(item)["status"]["phase"], "Succeeded")
            self.assertNotIn("FailedCreatePodSandBox", dict(cluster.warnings(item)))
            self.await_endpoints(item, 0)

    def test_static_pod(self):
        self.policy("static", ingress=[{"from": [{"podSelector": cluster.selecting("client")}]}])
        file, mirror = cluster.FOLDER / "fab2/manifests/static.json", manifest("Pod", self.namespace, "static-fab2")
        self.addCleanup(file.unlink, missing_ok=True)
        file.write_text(json.dumps(self.pod("static", fab2) | {"apiVersion": "v1"}))
        poll(lambda: read(mirror))
        pod = Pod(mirror)
        self.servers.listen(pod, "tcp/80", "udp/80")
        self.servers.expect(probes(self.clients, pod.addresses, 80), probes(self.webs, pod.addresses, 80))
        file.unlink()
        self.await_endpoints(mirror, 0)

    def test_pods_return_after_their_node_lost_them(self):
        self.policy("lost", ingress=[{"from": [{"podSelector": cluster.selecting("client")}]}])
        item, addresses = self.create(self.pod("lost", fab2)), cluster_ips(self.service(app="lost"))
        before = Pod(item).item["status"]["containerStatuses"][0]["containerID"]
        lab.lab_sh("kubernetes", "reset", "fab2")
        poll(lambda: read(item)["status"]["containerStatuses"][0].get("containerID", before) != before)
        pod = Pod(item)
        self.servers.listen(pod, "tcp/80", "udp/80")
        self.servers.expect(probes(self.clients, addresses, 8000), probes(self.webs, pod.addresses, 80))
        self.await_endpoints(item, 1)

    def register(self, name, *addresses):
        """A Node without a kubelet."""
        self.addCleanup(eventually, lambda: "fabhost" in lab.ip("fab3", "link show"), False)
        status = {"addresses": [{"type": "InternalIP", "address": each} for each in addresses]}
        return self.create(manifest("Node", None, name, status=status))

    def test_node_joins_changes_its_address_and_leaves(self):
        moved = Machine("fab3", fab3.netns, {4: "192.0.2.33"})
        lab.ip("fab3", "address add 192.0.2.33/24 dev eth0")
        self.addCleanup(lab.ip, "fab3", "address del 192.0.2.33/24 dev eth0")
        self.servers.listen(moved, "tcp/7005", "udp/7005")
        paths = probes([fab3], cluster_ips(self.service()), 8000)
        node = self.register("fab3", *fab3.addresses.values())
        self.servers.expect(paths)
        status = {"addresses": [{"type": "InternalIP", "address": each} for each in ("192.0.2.33", fab3.addresses[6])]}
        cluster.request("PATCH", f"{cluster.path_of(node)}/status", {"status": status})
        eventually(
            lambda: self.clients_seen(probes(self.clients, moved.addresses, 7005)), {self.clients[0].addresses[4]}
        )
        delete(node)
        self.servers.expect([], paths)
        self.register("fab3", *fab3.addresses.values())
        self.servers.expect(paths)
