"""Connections and UDP flows that outlast changes of their Service, backends and policies."""

import itertools
import selectors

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
    office,
    outside,
    patch,
    poll,
    read,
    selecting,
)
from probes import collect, exchange, family_of, probes, repeating, tokens

from lab import eventually


class Flows(Case):
    def udp_clients(self, paths):
        """Each keeps its source port, as statsd clients and DNS proxies do."""
        udp = [each for each in paths if each.protocol == "udp"]
        clients = {each: self.enterContext(each.source.socket(family_of(each.address), "udp")) for each in udp}
        for probe, client in clients.items():
            client.setblocking(False)
            client.connect((probe.address, probe.port))
        return clients

    def await_flows(self, clients, server):
        """Waits until this server answers every client, or with None until none does. No conntrack entry goes idle."""

        def others():
            sent, answers = [next(tokens) for _ in clients], [None] * len(clients)
            with selectors.DefaultSelector() as selector:
                for index, client in enumerate(clients.values()):
                    selector.register(client, selectors.EVENT_WRITE, index)
                collect(selector, sent, answers, 1, lambda: False)
            names = [answer and answer.server for answer in answers]
            return {probe: name for probe, name in zip(clients, names, strict=True) if name != (server and server.name)}

        eventually(others, {})

    def connect(self, paths):
        tcp = [each for each in paths if each.protocol == "tcp"]
        return [self.enterContext(each.source.connect(each.address, each.port)) for each in tcp]

    def backend(self, name, node, port=80, **fields):
        ports = [{"name": each, "protocol": each.upper(), "containerPort": port, **fields} for each in ("tcp", "udp")]
        (pod,) = self.start(self.pod(name, node, container(ports=ports)))
        self.servers.listen(pod, f"tcp/{port}", f"udp/{port}")
        return pod

    def all_paths(self, service):
        paths = probes([*self.clients, *NODES], cluster_ips(service), 8000)
        return paths + probes([outside], external_ips(service), 8000) + self.node_port_probes(service, [fab3])

    def fixed_node_port(self, number, name, app):
        ports = [{"name": "udp", "protocol": "UDP", "port": 8000, "targetPort": 80, "nodePort": number}]
        return self.service(name, app, type="NodePort", ports=ports)

    def test_udp_socket_reaches_a_backend_directly_and_by_its_service(self):
        pod, service = self.backend("both", fab2), self.service(app="both")
        destinations = (cluster_ips(service)[4], 8000), (pod.addresses[4], 80)
        for client, order in itertools.product(self.clients, (1, -1)):
            self.servers.expect(probes([client], cluster_ips(service), 8000) + probes([client], pod.addresses, 80))
            with client.socket(4, "udp") as sock:
                sock.settimeout(5)
                for destination in destinations[::order] * 3:
                    sock.sendto(b"?", destination)
                    self.assertEqual(sock.recvfrom(100)[1], destination)

    def test_udp_flow_follows_the_backends(self):
        pod, paths = self.backend("stats1", fab1), self.all_paths(self.service(app="stats", type="LoadBalancer"))
        self.servers.expect(paths)
        older, newer = self.udp_clients(paths), self.udp_clients(paths)
        self.await_flows(older, pod)
        delete(pod.item)
        self.await_flows(older, None)
        # These flows begin while the Service has no backend.
        self.await_flows(newer, None)
        pod = self.backend("stats2", fab2)
        self.await_flows(older, pod)
        self.await_flows(newer, pod)

    def test_udp_flow_follows_the_target_port(self):
        pod, service = self.backend("typo", fab2), self.service(app="typo", type="LoadBalancer")
        paths = self.all_paths(service)
        self.servers.expect(paths)
        clients = self.udp_clients(paths)
        self.await_flows(clients, pod)
        for target, server in (81, None), (80, pod):
            patch(service, spec={"ports": [port | {"targetPort": target} for port in service["spec"]["ports"]]})
            self.await_flows(clients, server)

    def test_udp_flow_reaches_a_node_port_that_opens_later(self):
        pod = self.backend("later", fab2)
        clients = self.udp_clients(probes([fab3, *self.clients], fab1.addresses, 30053))
        self.await_flows(clients, None)
        self.servers.expect(self.node_port_probes(self.fixed_node_port(30053, "later", "later"), [fab3]))
        self.await_flows(clients, pod)

    def test_udp_flow_follows_a_node_port_to_a_recreated_service(self):
        pod, service = self.backend("again", fab2), self.fixed_node_port(30054, "again", "again")
        paths = self.node_port_probes(service, [fab3])
        self.servers.expect(paths)
        clients = self.udp_clients(paths)
        self.await_flows(clients, pod)
        self.remove(service)
        self.fixed_node_port(30054, "again", "again")
        self.servers.expect(paths)
        self.await_flows(clients, pod)

    def test_udp_flow_follows_a_cluster_ip_to_another_service(self):
        first, second = self.backend("before", fab1), self.backend("after", fab2)
        service = self.service("before", "before")
        clients = self.udp_clients(probes([*self.clients, *NODES], cluster_ips(service), 8000))
        self.await_flows(clients, first)
        delete(service)
        self.service("after", "after", clusterIPs=service["spec"]["clusterIPs"], clusterIP=cluster_ips(service)[4])
        self.await_flows(clients, second)

    def test_udp_flow_follows_a_host_port_to_the_next_pod(self):
        first = self.backend("agent1", fab2, hostPort=8125)
        clients = self.udp_clients(probes([fab3, *self.clients], fab2.addresses, 8125))
        self.await_flows(clients, first)
        delete(first.item)
        poll(lambda: not read(first.item))
        self.await_flows(clients, None)
        self.await_flows(clients, self.backend("agent2", fab2, hostPort=8125))

    def test_connections_survive_a_change_of_the_named_target_port(self):
        old = self.backend("moved1", fab1, 8080)
        ports = [{"name": each, "protocol": each.upper(), "port": 8000, "targetPort": each} for each in ("tcp", "udp")]
        paths = self.all_paths(self.service(app="moved", type="LoadBalancer", ports=ports))
        self.await_backends(paths, old)
        connections, clients = self.connect(paths), self.udp_clients(paths)
        self.await_flows(clients, old)
        new = self.backend("moved2", fab2, 8081)
        delete(old.item, grace=300)
        self.await_backends(paths, new)
        self.await_flows(clients, new)
        self.assertEqual({exchange(each).server for each in connections}, {old.name})

    def test_connections_survive_a_selector_that_matches_no_pod(self):
        pod, service = self.backend("blue", fab2), self.service(app="blue", type="LoadBalancer")
        paths = self.all_paths(service)
        self.await_backends(paths, pod)
        connections, clients = self.connect(paths), self.udp_clients(paths)
        self.await_flows(clients, pod)
        patch(service, spec={"selector": {"app": "green"}})
        self.await_flows(clients, None)
        self.assertEqual({exchange(each).server for each in connections}, {pod.name})

    def test_allowed_connections_survive_a_new_policy(self):
        paths = probes(self.clients, cluster_ips(self.service()), 8000) + self.to_webs(*self.clients)
        self.servers.expect(paths)
        connections = self.connect(paths)
        with repeating(lambda: [exchange(each) for each in connections], pause=0.02):
            self.policy(ingress=[{"from": [{"podSelector": selecting("client")}]}], egress=[])
            self.servers.expect(paths, self.to_webs(office))
