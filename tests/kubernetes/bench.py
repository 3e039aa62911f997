"""bench.py ROUNDS SERVICES prints the samples of `tests/bench.sh kubernetes`."""

import sys
import time
from contextlib import ExitStack, closing, suppress

import cluster
from cluster import DOMAIN, NODES, Case, create, manifest, patch, poll
from probes import Answer, Probe

import lab

CHANGES = 100
PROBE_INTERVAL = 0.002
# Lets one change end before the next begins.
PAUSE = 0.1
DEADLINE = 300


def wait_for(paths, servers, interval=PROBE_INTERVAL):
    """Sends datagrams, each as a new flow, until every path is answered by one of these servers."""
    deadline, names, waiting = time.monotonic() + DEADLINE, {each.name for each in servers}, set(paths)
    recent = []
    while waiting:
        assert time.monotonic() < deadline, f"no answer on {waiting}"
        for probe in waiting:
            recent.append((probe, sock := probe.source.socket(4, "udp")))
            sock.setblocking(False)
            sock.sendto(b"probe", (probe.address, probe.port))
        time.sleep(interval)
        for probe, sock in recent:
            with suppress(BlockingIOError):
                if Answer.parse(sock.recv(100)).server in names:
                    waiting.discard(probe)
        while len(recent) > (8 * len(waiting)):
            recent.pop(0)[1].close()


def report(name, milliseconds):
    milliseconds.sort()
    print(f"{name}_ms", milliseconds[len(milliseconds) // 2])
    print(f"{name}_p99_ms", milliseconds[len(milliseconds) * 99 // 100 - 1])


class Bench(Case):
    def timed_change(self, item, paths, servers, **fields):
        time.sleep(PAUSE)
        began = time.monotonic()
        patch(item, self.api, **fields)
        wait_for(paths, servers)
        return (time.monotonic() - began) * 1000

    def policy_changes(self):
        """Each change closes one port and opens the other, on a pod of each node."""
        policy = self.policy(ingress=[])
        for port in [80, 81] * (CHANGES // 2):
            paths = [
                Probe(client, web.addresses[4], port, "udp")
                for client, web in zip(self.clients, self.webs, strict=True)
            ]
            yield self.timed_change(
                policy, paths, self.webs, spec={"ingress": [{"ports": [{"protocol": "UDP", "port": port}]}]}
            )
        self.remove(policy)

    def readiness_changes(self):
        """Each change makes the other of two backends the only ready one, for a client on each node."""
        service, endpoint_slice = self.add_service("changing")
        paths = self.paths_to(service)
        for web in self.webs:
            wait_for(paths, [web])
        for web in self.webs * (CHANGES // 2):
            yield self.timed_change(endpoint_slice, paths, [web], endpoints=self.endpoints(web))
        self.remove(service)
        cluster.delete(endpoint_slice)

    def endpoints(self, *ready):
        return [{"addresses": [web.addresses[4]], "conditions": {"ready": web in ready}} for web in self.webs]

    def add_service(self, name):
        """It has no selector, so that Kubernetes' own controller is not part of the measurement."""
        service = manifest("Service", self.namespace, name, spec={"ports": [{"protocol": "UDP", "port": 8000}]})
        fields = dict(addressType="IPv4", ports=[{"protocol": "UDP", "port": 80}], endpoints=self.endpoints(*self.webs))
        endpoint_slice = manifest("EndpointSlice", self.namespace, name, {"kubernetes.io/service-name": name}, **fields)
        return create(service, self.api), create(endpoint_slice, self.api)

    def add_policy(self, number):
        rule = {"from": [{"podSelector": cluster.selecting(f"client-{number}")}], "ports": [{"port": 80}]}
        spec = {"podSelector": cluster.selecting(f"server-{number}"), "ingress": [rule]}
        create(manifest("NetworkPolicy", self.namespace, f"policy-{number}", spec=spec), self.api)

    def paths_to(self, service):
        return [Probe(client, service["spec"]["clusterIP"], 8000, "udp") for client in self.clients]

    def count(self, kind, node):
        objects = lab.query(f"get {kind} -d {DOMAIN}", node.name)
        descriptions = (each["spec"].get("description", "").split()[1:2] for each in objects)
        return len({words[0] for words in descriptions if words and words[0].startswith(f"{self.namespace}/")})

    def synchronisation(self, services, policies):
        """From a controller's start until a sample of the Services answers, and both nodes list all objects."""
        for node in NODES:
            lab.lab_sh("kubernetes", "stop", node.name)
        created = [self.add_service(f"service-{number}")[0] for number in range(services)]
        for number in range(policies):
            self.add_policy(number)
        sample = [*created[:: max(services // 10, 1)], created[-1]]
        began = time.monotonic()
        lab.lab_sh("kubernetes", "start", "fab1")
        wait_for([path for service in sample for path in self.paths_to(service)], self.webs, interval=0.1)
        for node in NODES:
            for kind, wanted in ("loadbalancers", services), ("securitypolicies", policies):
                poll(lambda node=node, kind=kind, wanted=wanted: self.count(kind, node) == wanted, DEADLINE)
        return time.monotonic() - began

    def measure(self, rounds, services):
        for web in self.webs:
            self.servers.listen(web, "udp/81")
        with closing(cluster.api_connection()) as self.api:
            for _ in range(rounds):
                report("policy", list(self.policy_changes()))
                report("readiness", list(self.readiness_changes()))
            print("services", services)
            print("sync_s", self.synchronisation(services, services * 2 // 5))
        with closing(cluster.api_connection()) as self.api:
            report("large_policy", list(self.policy_changes()))
            report("large_readiness", list(self.readiness_changes()))


if __name__ == "__main__":
    with ExitStack() as cleanups:
        cleanups.callback(Bench.doClassCleanups)
        Bench.setUpClass()
        Bench().measure(int(sys.argv[1]), int(sys.argv[2]))
