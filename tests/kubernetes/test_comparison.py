"""Tests that run on both Fabric and kube-proxy, and require the same servers and the same visible clients.

comparison.txt has kube-proxy's results. BLESS=1 writes it on the reference lab.
"""

import http.client
import json
import os
import re
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from itertools import permutations, product
from pathlib import Path
from typing import NamedTuple

import cluster
from cluster import IS_REFERENCE, NODES, Case, cluster_ips, container, create, fab1, fab2, kubectl, manifest
from probes import FAMILIES, PROTOCOLS, Machine, assert_transfers, by_family, exchange, family_of, probes

import lab
from lab import ip

RESULTS = Path(__file__).with_name("comparison.txt")
# With two backends, one is missed with a probability of 2 ** -19.
ROUNDS = 20
ENDING = dict(conditions=dict(ready=False, serving=True, terminating=True))
UNREADY = dict(conditions=dict(ready=False, serving=False))
EXTERNAL_LOCAL, INTERNAL_LOCAL = dict(externalTrafficPolicy="Local"), dict(internalTrafficPolicy="Local")
LAN = ["192.0.2.50/32", "2001:db8::50/128"]


class Row(NamedTuple):
    """A Service of type LoadBalancer, whose address another controller announces on fab1."""

    backends: dict
    spec: dict = {}
    labels: dict = {}
    ip_mode: str = "VIP"


def hinted(kind):
    return {f"web{number}": dict(hints={kind: [dict(name=f"fab{number}")]}) for number in (1, 2)}


BOTH, FIRST, SECOND = dict(web1={}, web2={}), dict(web1={}), dict(web2={})
ROWS = {
    "plain": Row(BOTH),
    "empty": Row({}),
    "host-network": Row(dict(fab2={})),
    "outside": Row(dict(server={})),
    "unready": Row(dict(web1=UNREADY, web2={})),
    "terminating": Row(dict(web1=ENDING, web2={})),
    "all-terminating": Row(dict(web1=ENDING, web2=UNREADY)),
    "external-local": Row(BOTH, EXTERNAL_LOCAL),
    "external-local-elsewhere": Row(SECOND, EXTERNAL_LOCAL),
    "external-local-host-network": Row(dict(fab1={}), EXTERNAL_LOCAL),
    "external-local-terminating": Row(dict(web1=ENDING, web2={}), EXTERNAL_LOCAL),
    "external-local-two": Row(dict(web1={}, web3={}), EXTERNAL_LOCAL),
    "internal-local": Row(BOTH, INTERNAL_LOCAL),
    "internal-local-host-network": Row(dict(fab2={}), INTERNAL_LOCAL),
    "both-local": Row(FIRST, INTERNAL_LOCAL | EXTERNAL_LOCAL),
    "source-ranges": Row(BOTH, dict(loadBalancerSourceRanges=LAN)),
    "source-ranges-of-others": Row(FIRST, dict(loadBalancerSourceRanges=["198.51.100.0/24", "2001:db8:f::/64"])),
    "source-ranges-of-one-family": Row(FIRST, dict(loadBalancerSourceRanges=LAN[:1])),
    "external-ips": Row(BOTH, dict(externalIPs=["198.51.100.250", "2001:db8:f::250"])),
    "no-node-ports": Row(FIRST, EXTERNAL_LOCAL | dict(allocateLoadBalancerNodePorts=False)),
    "other-class": Row(FIRST, dict(loadBalancerClass="example.com/other")),
    "proxied-address": Row(FIRST, ip_mode="Proxy"),
    "other-proxy": Row(FIRST, labels={"service.kubernetes.io/service-proxy-name": "other"}),
    "node-hints": Row(hinted("forNodes")),
    "zone-hints": Row(hinted("forZones")),
}


def expectation(line):
    """Applies Fabric's one difference: a pod keeps its address at a Service's external addresses."""
    _, entrance, *_ = words = line.split()
    for index, word in enumerate(words):
        if IS_REFERENCE or not word.startswith("client"):
            continue
        if entrance == "address":
            words[index] = re.sub(r"((web|fab)\d)\*?", r"\1*", word)
    return " ".join(words)


def health(source, address, port):
    with suppress(OSError), closing(http.client.HTTPConnection(address, port)) as connection:
        connection.sock = source.connect(address, port)
        connection.request("GET", "/healthz")
        response = connection.getresponse()
        return f"{response.status}/{json.load(response)['localEndpoints']}"


class Comparison(Case):
    PODS = Case.PODS | {"web3": fab1}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        if not IS_REFERENCE:
            cls.use_gateway_without_pool()
        cls.lan, server = cls.add_machine("lan", 50), cls.add_machine("server", 51)
        for machine in server, *NODES:
            cls.servers.listen(machine, "tcp/80", "udp/80")
        cls.backends = {machine.name: machine for machine in (*cls.webs, server, *NODES)}
        for node in NODES:
            kubectl("label", "--overwrite", "node", node.name, f"topology.kubernetes.io/zone={node.name}")
            cls.addClassCleanup(kubectl, "label", "node", node.name, "topology.kubernetes.io/zone-")
        for family, prefix in (4, "198.51.100.0/24"), (6, "2001:db8:f::/64"):
            ip("lan", f"route add {prefix} via {fab1.addresses[family]}")
            for node in NODES:
                ip(node.name, f"route add {prefix} via {server.addresses[family]}")
                cls.addClassCleanup(ip, node.name, f"route delete {prefix}")

    @classmethod
    def use_gateway_without_pool(cls):
        example = lab.REPO / "deploy/examples/kubernetes.yaml"
        cls.addClassCleanup(lab.fabricctl, f"apply --wait -f {example}")
        gateway = "{kind: Gateway, domain: k8s, name: out, spec: {router: core, mode: host}}"
        lab.fabricctl("apply --wait -f -", stdin=gateway)

    @classmethod
    def add_machine(cls, name, number):
        """It is in the nodes' network."""
        lab.add_namespace(name)
        cls.addClassCleanup(lab.delete_namespace, name)
        peer = f"name eth0 address 02:00:00:00:00:{number} netns {lab.netns(name)}"
        ip("underlay", f"link add {name} up master br0 type veth peer {peer}")
        cls.addClassCleanup(ip, "underlay", f"link delete {name}")
        ip(name, f"address add 192.0.2.{number}/24 dev eth0")
        ip(name, f"address add 2001:db8::{number}/64 dev eth0 nodad")
        # A node redirects packets for an address that it does not serve yet.
        lab.sysctl(name, {f"ipv{v}/conf/{link}/accept_redirects": 0 for v in FAMILIES for link in ("all", "eth0")})
        ip(name, "link set eth0 up")
        return cluster.machine(name, f"192.0.2.{number}", f"2001:db8::{number}")

    def add_row(self, name, row, number):
        service = self.service(name, app=None, type="LoadBalancer", **row.spec)
        cluster.patch(service, metadata=dict(labels=row.labels))
        for family in FAMILIES:
            endpoints = []
            for backend, fields in row.backends.items():
                machine = self.backends[backend]
                node = getattr(machine, "node", machine)
                place = dict(nodeName=node.name) if node in NODES else {}
                endpoints.append(dict(addresses=[machine.addresses[family]], **place, **fields))
            ports = [dict(name=each, protocol=each.upper(), port=80) for each in PROTOCOLS]
            fields = dict(addressType=f"IPv{family}", ports=ports, endpoints=endpoints)
            labels = {"kubernetes.io/service-name": name}
            create(manifest("EndpointSlice", self.namespace, f"{name}{family}", labels, **fields))
        ingress = [dict(ip=each, ipMode=row.ip_mode) for each in (f"198.51.100.{number}", f"2001:db8:f::{number}")]
        status = dict(status=dict(loadBalancer=dict(ingress=ingress)))
        return cluster.request("PATCH", f"{cluster.path_of(service)}/status", status)

    def entrances(self, service):
        sources, spec = [*self.clients, *NODES, self.lan], service["spec"]
        external = by_family(spec.get("externalIPs", [])) or cluster.external_ips(service)
        yield "clusterIP", probes(sources[:-1], cluster_ips(service), 8000)
        yield "address", probes(sources, external, 8000)
        if spec["externalTrafficPolicy"] == "Local":
            # With kube-proxy, another node's pod gets no answer if the backend is on that node too.
            sources.remove(self.clients[1])
        if "nodePort" in spec["ports"][0]:
            yield "nodePort", self.node_port_probes(service, sources, [fab1])

    def observe(self, service):
        """One line for each entrance. A star marks a server that sees the address of a pod or of the outside client."""
        entrances, seen = dict(self.entrances(service)), defaultdict(set)
        paths = [probe for each in entrances.values() for probe in each]
        for _ in range(ROUNDS):
            for probe, answer in zip(paths, self.servers.ask(paths), strict=True):
                is_visible = answer and probe.source not in NODES and answer.client in probe.source.addresses.values()
                seen[probe].add(answer.server + "*" * is_visible if answer else "none")
            paths = [probe for probe in paths if "none" not in seen[probe]]
        lines, name = [], service["metadata"]["name"]
        for entrance, paths in entrances.items():
            # Both families and protocols, where they differ.
            results = defaultdict(dict)
            for probe in paths:
                results[probe.source]["+".join(sorted(seen[probe]))] = None
            lines.append(" ".join([name, entrance, *(f"{who}={'/'.join(what)}" for who, what in results.items())]))
        if port := service["spec"].get("healthCheckNodePort"):
            checks = [f"{each}={health(self.lan, each, port)}" for node in NODES for each in node.addresses.values()]
            lines.append(" ".join([name, "health", *checks]))
        return lines

    def test_services(self):
        services = [self.add_row(name, row, number) for number, (name, row) in enumerate(ROWS.items(), 1)]
        self.servers.expect(probes([*self.clients, self.lan], cluster.external_ips(services[-1]), 8000))
        if IS_REFERENCE and os.environ.get("BLESS"):
            RESULTS.write_text("".join(f"{line}\n" for service in services for line in self.observe(service)))
        for name, service in zip(ROWS, services, strict=True):
            expected = [expectation(line) for line in RESULTS.read_text().splitlines() if line.split()[0] == name]
            with self.subTest(name):
                lab.eventually(lambda service=service: self.observe(service), expected, 5)

    def test_node_reaches_one_backend_by_two_ways_from_one_port(self):
        service = self.add_row("two-ways", Row(FIRST, EXTERNAL_LOCAL), 100)
        direct = self.node_port_probes(service, [fab2], [fab1])
        addresses = cluster.external_ips(service)
        tunnelled = [probe._replace(address=addresses[family_of(probe.address)], port=8000) for probe in direct]
        self.servers.expect(direct + tunnelled)
        for number, order in enumerate(permutations([direct, tunnelled])):
            for port, paths in product([5000 + number, 61000 + number], zip(*order, strict=True)):
                with self.subTest(port=port, paths=paths), ExitStack() as stack:
                    clients = []
                    for probe in paths:
                        clients.append(stack.enter_context(probe.connect_from(port)))
                        self.assertEqual({exchange(client).server for client in clients}, {"web1"})

    def test_large_transfers_with_the_policy_local(self):
        service = self.service(type="NodePort", target=81, **EXTERNAL_LOCAL)
        paths = [each for each in self.node_port_probes(service, [self.lan], [fab2]) if each.protocol == "tcp"]
        assert_transfers(paths, self.backends["web2"], 81)

    def test_affinity_with_the_policy_local(self):
        service = self.service(type="NodePort", sessionAffinity="ClientIP", **EXTERNAL_LOCAL)
        paths = self.node_port_probes(service, [self.lan], [fab1])
        self.servers.expect(paths)
        for probe in paths:
            self.assertIn(self.servers.backends([probe]), [{"web1"}, {"web3"}])

    def test_outside_clients_keep_their_backends_when_others_join(self):
        for number in range(100, 120):
            ip("lan", f"address add 192.0.2.{number}/24 dev eth0")
            self.addCleanup(ip, "lan", f"address delete 192.0.2.{number}/24 dev eth0")
        first, second = self.backends["web1"], self.backends["web3"]
        for name, spec in dict(affinity=dict(sessionAffinity="ClientIP"), flows=EXTERNAL_LOCAL).items():
            with self.subTest(name):
                cluster.patch(first.item, metadata=dict(labels={name: "yes"}))
                service = self.service(name, type="NodePort", selector={name: "yes"}, **spec)
                self.servers.expect(self.node_port_probes(service, [self.lan], [fab1]))

                def servers(numbers, port, service=service):
                    for number in numbers:
                        with self.lan.bind(f"192.0.2.{number}", port, "udp") as client:
                            client.settimeout(3)
                            client.connect((fab1.addresses[4], service["spec"]["ports"][1]["nodePort"]))
                            yield exchange(client).server

                port = 0 if name == "affinity" else 5000
                self.assertEqual(set(servers(range(100, 108), port)), {"web1"})
                cluster.patch(second.item, metadata=dict(labels={name: "yes"}))
                later = self.service(f"after-{name}", type="NodePort", selector={name: "yes"})
                self.await_backends(self.node_port_probes(later, [self.lan], [fab1]), first, second)
                self.assertIn("web3", set(servers(range(108, 120), port)))
                self.assertEqual(set(servers(range(100, 108), port)), {"web1"})

    def test_many_external_addresses(self):
        addresses = [f"198.51.100.{number}" for number in range(200, 220)]
        self.service(type="NodePort", externalIPs=addresses)
        for address in addresses:
            self.servers.expect(probes([self.lan, *self.clients], {4: address}, 8000))

    def test_host_port_shows_its_client(self):
        ports = [dict(containerPort=80, hostPort=8125, protocol=each.upper()) for each in PROTOCOLS]
        (pod,) = self.start(self.pod("mapped", fab2, container(ports=ports)))
        self.servers.listen(pod, "tcp/80", "udp/80")
        # portmap hides the pods of the same node.
        for client in self.lan, fab1, self.clients[0]:
            paths = probes([client], fab2.addresses, 8125)
            lab.eventually(lambda paths=paths: self.clients_seen(paths), set(client.addresses.values()))

    def test_pods_reach_an_address_that_every_node_has(self):
        addresses = by_family(["198.51.100.253", "2001:db8:f::253"])
        for node, client in zip(NODES, self.clients, strict=True):
            for address in addresses.values():
                ip(node.name, f"address add {address} dev lo" + " nodad" * (":" in address))
                self.addCleanup(ip, node.name, f"address flush dev lo to {address}")
            self.servers.listen(Machine(node.name, node.netns, addresses), "tcp/53", "udp/53")
            self.await_backends(probes([client], addresses, 53), node)
            self.assertEqual(self.clients_seen(probes([client], addresses, 53)), set(client.addresses.values()))

    def test_node_probes_its_pod_from_a_translated_address(self):
        pod, source = self.backends["web2"], "198.51.100.254"
        rule = f"type nat hook postrouting priority 99; ip daddr {pod.addresses[4]} snat to {source};"
        lab.run("fab2", "nft", f"table ip mesh {{ chain probes {{ {rule} }}; }}")
        self.addCleanup(lab.run, "fab2", "nft", "delete table ip mesh")
        self.assertEqual(self.clients_seen(probes([fab2], {4: pod.addresses[4]}, 80)), {source})
