"""Indirect paths: back to the client itself, to the host's network, through the host's firewall, and to no backend."""

from contextlib import closing

import cluster
from cluster import (
    NODES,
    Case,
    cluster_ips,
    container,
    external_ips,
    fab1,
    fab2,
    fab3,
    ip_blocks,
    office,
    outside,
)
from probes import family_of, probes

import lab
from lab import eventually

RP_FILTER = "net.ipv4.conf.all.rp_filter"


def is_refused(probe):
    with probe.source.socket(family_of(probe.address), probe.protocol) as client:
        client.settimeout(0.5)
        try:
            client.connect((probe.address, probe.port))
            client.send(b"refused")
            client.recv(100)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    return False


class Paths(Case):
    def test_service_without_backends_refuses(self):
        service = self.service(app="absent", type="LoadBalancer")
        paths = probes([self.clients[0], fab1], cluster_ips(service), 8000)
        paths += probes([outside], external_ips(service), 8000) + self.node_port_probes(service, [fab3], [fab1])
        eventually(lambda: [probe for probe in paths if not is_refused(probe)], [])

    def test_pod_reaches_itself_by_every_address(self):
        ports = [{"containerPort": 80, "hostPort": 8083, "protocol": each} for each in ("TCP", "UDP")]
        (pod,) = self.start(self.pod("own", fab2, container(ports=ports)))
        self.servers.listen(pod, "tcp/80", "udp/80")
        service = self.service(app="own", type="LoadBalancer")
        paths = probes([pod], external_ips(service), 8000) + self.node_port_probes(service, [pod])
        self.servers.expect(paths + probes([pod, *self.clients], fab2.addresses, 8083))

    def test_isolated_backend_reaches_itself(self):
        peers = [{"podSelector": cluster.selecting("web")}]
        self.policy(ingress=[{"from": peers}], egress=[{"to": peers}])
        addresses = cluster_ips(self.service())
        self.servers.expect(probes(self.webs, addresses, 8000) * 8, self.to_webs(office))

    def test_host_network_backend_is_reached_from_outside(self):
        # A host needs some route to the client before its reply can be rerouted, and the lab's hosts have no default.
        for family, address in fab3.addresses.items():
            lab.run("fab2", "ip", f"-{family}", "route", "add", "default", "via", address)
            self.addCleanup(lab.run, "fab2", "ip", f"-{family}", "route", "del", "default", "via", address)
        # Some distributions filter strictly by default.
        self.addCleanup(lab.run, "fab2", "sysctl", lab.run("fab2", "sysctl", RP_FILTER).replace(" ", "").strip())
        lab.run("fab2", "sysctl", f"{RP_FILTER}=1")
        (pod,) = self.start(self.pod("ingress", fab2, hostNetwork=True))
        self.servers.listen(pod, "tcp/7003", "udp/7003")
        service = self.service(app="ingress", target=7003, type="LoadBalancer")
        paths = probes([outside, *self.clients, *NODES], external_ips(service), 8000)
        self.servers.expect(paths + self.node_port_probes(service, [fab3, *self.clients, *NODES]))

    def test_egress_ip_block_admits_the_api_server(self):
        self.policy("client", egress=[{"to": ip_blocks(fab1), "ports": [{"port": 6443}]}])
        self.servers.expect([], self.to_webs(*self.clients))
        for client in self.clients:
            with closing(cluster.api_connection(client, "10.96.0.1", 443)) as connection:
                self.assertIn("gitVersion", cluster.request("GET", "/version", connection=connection))

    def test_node_port_passes_a_forward_policy_of_drop(self):
        paths = self.node_port_probes(self.service(type="NodePort"), [fab3, *self.clients], [fab2])
        self.servers.expect(paths)
        # Docker and ufw set this policy.
        for program in "iptables", "ip6tables":
            self.addCleanup(lab.run, "fab2", program, "--policy", "FORWARD", "ACCEPT")
            lab.run("fab2", program, "--policy", "FORWARD", "DROP")
        self.servers.expect(self.to_webs(*self.clients, *NODES))
        self.servers.expect(paths)
