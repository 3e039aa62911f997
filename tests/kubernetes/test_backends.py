"""Which backends serve which clients."""

import ipaddress
import itertools
import time
from contextlib import suppress

import cluster
from cluster import Case, cluster_ips, container, external_ips, fab1, fab2, ip_blocks, manifest, outside, patch
from probes import probes

import lab


class Backends(Case):
    def add_slices(self, service, *machines):
        for family in 4, 6:
            ports = [dict(name=each, protocol=each.upper(), port=80) for each in ("tcp", "udp")]
            endpoints = [dict(addresses=[machine.addresses[family]]) for machine in machines]
            fields = dict(addressType=f"IPv{family}", ports=ports, endpoints=endpoints)
            labels = {"kubernetes.io/service-name": service["metadata"]["name"]}
            self.create(manifest("EndpointSlice", self.namespace, f"manual{family}", labels, **fields))

    def test_backend_outside_the_cluster(self):
        self.servers.listen(outside, "tcp/80", "udp/80")
        service = self.service(app=None)
        self.add_slices(service, outside, self.webs[0])
        for probe in probes([*self.clients, fab1], cluster_ips(service), 8000):
            self.await_backends([probe], outside, self.webs[0])

    def test_all_of_5000_backends_get_connections(self):
        lab.ip("outside", "route add local 198.18.0.0/19 dev lo")
        self.addCleanup(lab.ip, "outside", "route delete local 198.18.0.0/19 dev lo")
        listener = self.enterContext(outside.bind("0.0.0.0", 81))
        listener.settimeout(lab.DEADLINE)
        service = self.service(app=None, ports=[dict(port=8000)])
        backends = [str(ipaddress.ip_address("198.18.0.1") + number) for number in range(5000)]
        for part in range(5):
            endpoints = [dict(addresses=[address]) for address in backends[part::5]]
            fields = dict(addressType="IPv4", ports=[dict(port=81)], endpoints=endpoints)
            labels = {"kubernetes.io/service-name": "web"}
            self.create(manifest("EndpointSlice", self.namespace, f"part{part}", labels, **fields))
        unused, deadline = set(backends), time.monotonic() + 180
        # One client has too few ports to hit every backend.
        for client in itertools.cycle([*self.clients, *self.webs, cluster.office, cluster.guest]):
            if not unused or time.monotonic() > deadline:
                break
            with suppress(OSError), client.connect(cluster_ips(service)[4], 8000), listener.accept()[0] as accepted:
                unused.discard(accepted.getsockname()[0])
        self.assertEqual(len(unused), 0)

    def test_affinity_expires(self):
        config = dict(clientIP=dict(timeoutSeconds=1))
        service = self.service(sessionAffinity="ClientIP", sessionAffinityConfig=config)
        paths, seen = probes(self.clients[:1], cluster_ips(service), 8000)[:1], set()
        self.servers.expect(paths)

        def ask_after_timeout():
            time.sleep(2.5)
            seen.update(self.servers.backends(paths, repeats=1))
            return seen

        lab.eventually(ask_after_timeout, {"web1", "web2"}, 60)

    def test_source_ranges(self):
        ranges = [each["ipBlock"]["cidr"] for each in ip_blocks(outside)]
        service = self.service(type="LoadBalancer", loadBalancerSourceRanges=ranges)
        internal = probes(self.clients, cluster_ips(service), 8000)
        external = probes([outside], external_ips(service), 8000)
        self.servers.expect(internal + external)
        patch(service, spec=dict(loadBalancerSourceRanges=["198.51.100.0/24", "2001:db8:f::/64"]))
        self.servers.expect(internal, external)

    def test_several_target_ports(self):
        containers = [container(ports=[dict(name="http", containerPort=port)]) for port in (8080, 8081)]
        pods = self.start(self.pod("mixed1", fab1, containers[0]), self.pod("mixed2", fab2, containers[1]))
        for pod, port in zip(pods, ("tcp/8080", "tcp/8081"), strict=True):
            self.servers.listen(pod, port)
        service = self.service(app="mixed", type="LoadBalancer", ports=[dict(port=8000, targetPort="http")])
        self.await_backends(probes(self.clients, cluster_ips(service), 8000, ["tcp"]), *pods)
        self.await_backends(probes([outside], external_ips(service), 8000, ["tcp"]), *pods)

    def test_clients_prefer_their_zone(self):
        for node in cluster.NODES:
            cluster.kubectl("label", "node", node.name, f"topology.kubernetes.io/zone={node.name}")
            self.addCleanup(cluster.kubectl, "label", "node", node.name, "topology.kubernetes.io/zone-")
        addresses = cluster_ips(self.service(trafficDistribution="PreferClose"))
        for client, web in zip(self.clients, self.webs, strict=True):
            self.await_backends(probes([client], addresses, 8000), web)

    def test_other_proxy_keeps_its_service(self):
        service = self.service()
        lab.eventually(lambda: len(cluster.rendered("loadbalancers", service)), 1)
        patch(service, metadata=dict(labels={"service.kubernetes.io/service-proxy-name": "other"}))
        lab.eventually(lambda: cluster.rendered("loadbalancers", service), [])
