"""Each case of policies.json, for all 81 pairs of pods, five ports and both families."""

import json
import re
import unittest
from itertools import product
from pathlib import Path

import cluster
from cluster import NODES, Pod, create, delete, manifest, patch, poll, rendered
from probes import FAMILIES, Probe, Servers, family_of

DATA = json.loads(Path(__file__).with_name("policies.json").read_text())


def key(pod):
    return "{namespace}/{name}".format(**pod)


def pod_manifest(pod):
    spec = cluster.pod_spec(cluster.container(ports=pod["ports"]), nodeName=pod["node"])
    return manifest("Pod", pod["namespace"], pod["name"], pod["labels"], spec=spec)


def table_for(expected, port, family):
    matching = (each for each in expected if port in each.get("ports", [port]) and each.get("family", family) == family)
    return next(matching)["table"]


class Tables(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.objects = {}
        for namespace in DATA["namespaces"]:
            cls.objects[namespace["name"]] = cluster.create_namespace(**namespace)
            cls.addClassCleanup(delete, cls.objects[namespace["name"]])
        cls.objects |= {key(pod): create(pod_manifest(pod)) for pod in DATA["pods"]}
        cls.pods = {key(pod): Pod(cls.objects[key(pod)]) for pod in DATA["pods"]}
        cls.servers = cls.enterClassContext(Servers())
        for name, pod in cls.pods.items():
            pod.name = name
            cls.servers.listen(pod, *DATA["ports"])

    def check(self, case):
        # The previous case's policies must not produce this one's result.
        self.expect(DATA["cases"][0]["expected"])
        policies = [create({"kind": "NetworkPolicy", **self.with_real_addresses(each)}) for each in case["policies"]]
        for policy in policies:
            self.addCleanup(self.remove, policy)
        for policy, node in product(policies, NODES):
            poll(lambda policy=policy, node=node: rendered("securitypolicies", policy, node.name), 30)
        self.expect(case["expected"])
        if relabel := case.get("relabel"):
            for name, labels in (relabel.get("pods", {}) | relabel.get("namespaces", {})).items():
                self.relabel(self.objects[name], labels)
            self.expect(relabel["expected"])
        self.assertEqual([warning for policy in policies for warning in cluster.warnings(policy)], [])

    def remove(self, policy):
        delete(policy)
        for node in NODES:
            poll(lambda node=node: not rendered("securitypolicies", policy, node.name), 30)

    def relabel(self, item, labels):
        patch(item, metadata={"labels": labels})
        self.addCleanup(
            patch, item, metadata={"labels": {name: item["metadata"]["labels"].get(name) for name in labels}}
        )

    def with_real_addresses(self, policy):
        real = {
            address: self.pods[key(pod)].addresses[family_of(address)]
            for pod in DATA["pods"]
            for address in pod["addresses"]
        }
        return json.loads(
            re.sub(r'(?<=")[0-9a-f.:]+(?=/)', lambda found: real.get(found[0], found[0]), json.dumps(policy))
        )

    def expect(self, expected):
        paths = {"+": [], ".": []}
        for text, family in product(DATA["ports"], FAMILIES):
            protocol, port = text.split("/")
            for source, row in table_for(expected, text, family).items():
                for pod, cell in zip(self.pods.values(), row.replace(" ", ""), strict=True):
                    paths[cell].append(Probe(self.pods[source], pod.addresses[family], int(port), protocol))
        self.assertEqual(len(paths["+"]) + len(paths["."]), 81 * len(DATA["ports"]) * len(FAMILIES))
        self.servers.expect(paths["+"], paths["."])


for each in DATA["cases"]:
    setattr(Tables, f"test_{each['name']}", lambda self, case=each: self.check(case))
