"""Services without kube-proxy. Unless a test says otherwise, it covers TCP and UDP in both families."""

import http.client
from collections import Counter
from contextlib import closing
from ipaddress import ip_address, ip_network

import cluster
from cluster import (
    NODES,
    Case,
    cluster_ips,
    container,
    delete,
    external_ips,
    fab1,
    fab2,
    fab3,
    ip_blocks,
    kubectl,
    manifest,
    node_port,
    office,
    outside,
    patch,
    poll,
    web_server,
)
from probes import assert_transfers, exchange, probes, repeating

from lab import eventually

POOL = {4: ip_network("203.0.113.32/28"), 6: ip_network("2001:db8:e::20/124")}


def fetch(probe):
    with closing(http.client.HTTPConnection("web")) as connection:
        connection.sock = probe.source.connect(probe.address, probe.port)
        connection.request("GET", "/")
        response = connection.getresponse()
        assert response.status == 200, response.status
        return response.read().decode().strip()


class Services(Case):
    def assert_balanced(self, paths):
        for probe in paths:
            self.await_backends([probe], *self.webs)

    def test_cluster_ip(self):
        addresses = cluster_ips(self.service())
        self.assert_balanced(probes([*self.clients, office], addresses, 8000))
        for client in self.clients:
            self.assertEqual(self.clients_seen(probes([client], addresses, 8000)), set(client.addresses.values()))

    def test_backend_reaches_itself(self):
        self.assert_balanced(probes(self.webs, cluster_ips(self.service()), 8000))

    def test_internal_traffic_policy_local(self):
        addresses = cluster_ips(self.service(internalTrafficPolicy="Local"))
        for node, client, web in zip(NODES, self.clients, self.webs, strict=True):
            self.await_backends(probes([node, client], addresses, 8000), web)

    def test_single_family(self):
        for family in 4, 6:
            service = self.service(f"web{family}", ipFamilyPolicy="SingleStack", ipFamilies=[f"IPv{family}"])
            self.assert_balanced(probes(self.clients, cluster_ips(service), 8000))

    def test_service_is_edited_and_deleted(self):
        service = self.service()
        old, new = (probes(self.clients, cluster_ips(service), port, ["tcp"]) for port in (8000, 9000))
        self.servers.expect(old, new)
        patch(service, spec={"ports": [{"port": 9000, "targetPort": 80}], "selector": {"app": "client"}})
        self.servers.expect(new, old)
        self.await_backends(new, *self.clients)
        delete(service)
        self.servers.expect([], new)

    def test_named_target_port(self):
        ports = [{"name": "http", "containerPort": 8080}]
        (pod,) = self.start(self.pod("named", fab2, container(ports=ports)))
        self.servers.listen(pod, "tcp/8080")
        service = self.service(app="named", ports=[{"port": 8000, "targetPort": "http"}])
        self.await_backends(probes(self.clients, cluster_ips(service), 8000, ["tcp"]), pod)

    def test_backend_outside_kubernetes(self):
        service = self.service(app=None)
        self.servers.listen(office, "tcp/80", "udp/80")
        ports = [{"name": each, "protocol": each.upper(), "port": 80} for each in ("tcp", "udp")]
        for family, address in office.addresses.items():
            fields = dict(addressType=f"IPv{family}", ports=ports, endpoints=[{"addresses": [address]}])
            self.create(
                manifest(
                    "EndpointSlice", self.namespace, f"web{family}", {"kubernetes.io/service-name": "web"}, **fields
                )
            )
        self.await_backends(probes(self.clients, cluster_ips(service), 8000), office)

    def test_node_port(self):
        service = self.service(type="NodePort")
        self.assert_balanced(self.node_port_probes(service, [fab3]))
        for node in NODES:
            self.assertEqual(
                self.clients_seen(self.node_port_probes(service, [fab3], [node])), set(node.addresses.values())
            )
        delete(service)
        self.servers.expect([], self.node_port_probes(service, [fab3]))

    def test_node_port_from_nodes(self):
        self.assert_balanced(self.node_port_probes(self.service(type="NodePort"), NODES))

    def test_node_port_from_pods(self):
        self.assert_balanced(self.node_port_probes(self.service(type="NodePort"), self.clients))

    def test_policy_applies_to_node_port(self):
        service = self.service(type="NodePort")
        # Repeated, so that each node chooses both its own pod and the other's.
        through1, through2 = (self.node_port_probes(service, [fab3], [node]) * 8 for node in NODES)
        self.servers.expect(through1 + through2)
        policy = self.policy(ingress=[])
        self.servers.expect(probes([fab1], self.webs[0].addresses, 80), through1 + through2)
        patch(policy, spec={"ingress": [{"from": ip_blocks(fab1)}]})
        self.servers.expect(through1, through2)

    def test_load_balancer(self):
        addresses = external_ips(self.service(type="LoadBalancer"))
        for family, address in addresses.items():
            self.assertIn(ip_address(address), POOL[family])
        self.assert_balanced(probes([outside], addresses, 8000))
        self.assertEqual(self.clients_seen(probes([outside], addresses, 8000)), set(outside.addresses.values()))
        self.assert_balanced(probes([*self.clients, *NODES], addresses, 8000))

    def test_policy_sees_the_client_of_a_load_balancer(self):
        addresses = external_ips(self.service(type="LoadBalancer"))
        external, internal = (probes([source], addresses, 8000) * 4 for source in (outside, office))
        self.servers.expect(external + internal)
        policy = self.policy(ingress=[{"from": ip_blocks(outside)}])
        self.servers.expect(external, internal)
        patch(policy, spec={"ingress": [{"from": ip_blocks(office)}]})
        self.servers.expect(internal, external)

    def test_requested_external_addresses(self):
        service = self.service(type="LoadBalancer", loadBalancerIP="203.0.113.40", externalIPs=["203.0.113.41"])
        self.assertEqual(external_ips(service)[4], "203.0.113.40")
        paths = probes([outside], {4: "203.0.113.40"}, 8000)
        self.assert_balanced(paths + probes([outside], {4: "203.0.113.41"}, 8000))
        patch(service, spec={"type": "ClusterIP", "loadBalancerIP": None})
        self.servers.expect(probes([office], cluster_ips(service), 8000), paths)

    def test_services_share_a_requested_address(self):
        address = "203.0.113.42"
        for each in "tcp", "udp":
            ports = [{"protocol": each.upper(), "port": 53, "targetPort": 80}]
            service = self.service(each, type="LoadBalancer", loadBalancerIP=address, ports=ports)
            self.assertEqual(external_ips(service)[4], address)
        self.servers.expect(probes([outside], {4: address}, 53))

    def test_service_keeps_an_address_that_becomes_an_external_ip(self):
        service = self.service(type="LoadBalancer")
        addresses = external_ips(service)
        self.service("extra", externalIPs=[addresses[4]], ports=[{"port": 9000, "targetPort": 80}])
        self.servers.expect(probes([outside], {4: addresses[4]}, 9000, ["tcp"]))
        self.assertEqual(external_ips(service), addresses)
        self.servers.expect(probes([outside], addresses, 8000))

    def test_requested_address_may_also_be_an_external_ip(self):
        service = self.service(type="LoadBalancer", loadBalancerIP="203.0.113.43", externalIPs=["203.0.113.43"])
        self.assertEqual(external_ips(service)[4], "203.0.113.43")

    def test_host_port(self):
        ports = [{"containerPort": 80, "hostPort": 8081, "protocol": each} for each in ("TCP", "UDP")]
        (pod,) = self.start(self.pod("mapped", fab2, container(ports=ports)))
        self.servers.listen(pod, "tcp/80", "udp/80")
        self.servers.expect(probes([fab3, *NODES], fab2.addresses, 8081), probes([fab3], fab1.addresses, 8081))

    def test_large_transfers(self):
        # The underlay and the outside have a larger MTU than the pods.
        (pod,) = self.start(self.pod("bulk", fab2, container(ports=[{"containerPort": 80, "hostPort": 8082}])))
        service = self.service(app="bulk", type="LoadBalancer")
        paths = probes([*self.clients, *NODES], cluster_ips(service), 8000, ["tcp"])
        paths += probes([outside], external_ips(service), 8000, ["tcp"]) + probes([fab3], fab2.addresses, 8082, ["tcp"])
        paths += [each for each in self.node_port_probes(service, [fab3]) if each.protocol == "tcp"]
        assert_transfers(paths, pod, 80)
        for node in NODES:
            assert_transfers(probes([pod], node.addresses, 7002, ["tcp"]), node, 7002)

    def test_readiness(self):
        probe = {"httpGet": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1, "timeoutSeconds": 5}
        first, second = self.start(
            *(self.pod(f"ready{node.name[-1]}", node, web_server(readinessProbe=probe)) for node in NODES)
        )
        for pod in first, second:
            self.servers.listen(pod, "tcp/80", "udp/80")
        paths = probes(self.clients, cluster_ips(self.service(app="ready")), 8000)
        self.await_backends(paths, first, second)
        first.execute("rm", "/www/index.html")
        self.await_backends(paths, second)
        second.execute("rm", "/www/index.html")
        self.servers.expect([], paths)
        first.execute("touch", "/www/index.html")
        self.await_backends(paths, first)

    def test_terminating_backends(self):
        (first,) = self.start(self.pod("ending1", fab1))
        self.servers.listen(first, "tcp/80", "udp/80")
        service = self.service(app="ending", type="LoadBalancer")
        paths = probes(self.clients, cluster_ips(service), 8000) + probes([outside], external_ips(service), 8000)
        paths += self.node_port_probes(service, [fab3])
        self.await_backends(paths, first)
        connections = [
            self.enterContext(each.source.connect(each.address, each.port)) for each in paths if each.protocol == "tcp"
        ]
        (second,) = self.start(self.pod("ending2", fab2))
        self.servers.listen(second, "tcp/80", "udp/80")
        self.await_backends(paths, first, second)
        # The containers ignore SIGTERM, so they serve until the grace period ends.
        delete(first.item, grace=300)
        self.await_backends(paths, second)
        self.assertEqual({exchange(each).server for each in connections}, {first.name})
        delete(second.item, grace=300)
        self.await_backends(paths, first, second)

    def test_session_affinity(self):
        service = self.service(type="LoadBalancer", sessionAffinity="ClientIP")
        paths = probes([*self.clients, office], cluster_ips(service), 8000) + probes(
            [outside], external_ips(service), 8000
        )
        paths += self.node_port_probes(service, [fab3])
        self.servers.expect(paths)
        # Both backends are in the slices from the start, so a client's choice must not change.
        for probe in paths:
            self.assertEqual(len(self.servers.backends([probe])), 1, probe)
        patch(service, spec={"sessionAffinity": "None", "sessionAffinityConfig": None})
        self.assert_balanced(paths)

    def test_rolling_update_fails_no_request(self):
        server = web_server(readinessProbe={"httpGet": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5})
        template = {
            "metadata": {"labels": {"app": "rolled"}},
            "spec": cluster.pod_spec(server, terminationGracePeriodSeconds=5),
        }
        spec = {"replicas": 3, "selector": cluster.selecting("rolled"), "template": template}
        self.create(manifest("Deployment", self.namespace, "rolled", spec=spec))
        self.policy("rolled", ingress=[{"ports": [{"port": 8080}]}])
        service = self.service(app="rolled", target=8080, type="LoadBalancer")
        paths = probes([*self.clients, office], cluster_ips(service), 8000, ["tcp"])
        paths += probes([outside], external_ips(service), 8000, ["tcp"])
        paths += probes([fab3], fab2.addresses, node_port(service), ["tcp"])
        old, answers = self.await_rollout(), Counter()
        eventually(lambda: self.pages(paths), old)
        with repeating(lambda: answers.update(map(fetch, paths)), pause=0.1):
            kubectl("-n", self.namespace, "rollout", "restart", "deployment/rolled")
            new = self.await_rollout()
            eventually(lambda: set(answers), old | new)
        self.assertEqual(len(old | new), 6)
        self.assertGreater(answers.total(), 200)

    def await_rollout(self):
        """Returns the pods' names once the old ones are gone."""
        kubectl("-n", self.namespace, "rollout", "status", "deployment/rolled", "--timeout", "100s")
        path = f"{cluster.collection('Pod', self.namespace)}?labelSelector=app=rolled"
        pods = poll(lambda: len(items := cluster.request("GET", path)["items"]) == 3 and items)
        return {pod["metadata"]["name"] for pod in pods}

    def pages(self, paths):
        try:
            return set(map(fetch, paths * 4))
        except OSError as error:
            return error
