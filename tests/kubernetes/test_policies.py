"""NetworkPolicies at the start of a pod, towards machines outside Kubernetes, and beside Fabric's own policies."""

import fcntl
import socket
from contextlib import ExitStack, suppress
from pathlib import Path

import cluster
from cluster import DOMAIN, NODES, Case, Pod, guest, ip_blocks, office, outside, selecting
from probes import FAMILIES, Machine, family_of, probes, repeating

import lab
from lab import eventually

SIOCGIFADDR = 0x8915


class Starting(ExitStack):
    """Sends datagrams to and from the next pod of a node, from the moment that its interface has an address."""

    def __init__(self, node, servers, peers, name):
        super().__init__()
        # An earlier pod's datagrams may still wait in the peers' sockets.
        self.payload = f"early-{name}".encode()
        self.node, self.servers, self.peers = node, servers, peers
        self.known = cluster.pod_namespaces(node.name)
        self.machine, self.sockets, self.sent = None, {}, 0
        self.senders = {
            (peer, family): self.enter_context(peer.socket(family, "udp")) for peer in peers for family in FAMILIES
        }

    def step(self):
        # The namespace's file exists shortly before it is mounted, and sending fails until there is a route.
        with suppress(OSError):
            if not self.machine:
                self.listen()
            for family, address in self.addresses().items():
                for peer in self.peers:
                    self.senders[peer, family].sendto(self.payload, (address, 80))
                    self.sent += 1
                    self.sockets[family].sendto(self.payload, (peer.addresses[family], 80))

    def listen(self):
        for netns in cluster.pod_namespaces(self.node.name) - self.known:
            machine = Machine("new", netns, {})
            for family, address in (4, "0.0.0.0"), (6, "::"):
                self.sockets[family] = self.enter_context(machine.bind(address, 80, "udp"))
            self.machine = machine

    def addresses(self):
        if not self.machine:
            return {}
        found = {4: socket.inet_ntoa(fcntl.ioctl(self.sockets[4], SIOCGIFADDR, b"eth0".ljust(40, b"\0"))[20:24])}
        with self.machine.entered():
            for line in Path("/proc/thread-self/net/if_inet6").read_text().splitlines():
                if line.startswith("fd"):
                    found[6] = socket.inet_ntop(socket.AF_INET6, bytes.fromhex(line[:32]))
        return found

    def leaks(self):
        found = {"out"} if self.payload in self.servers.received else set()
        for sock in self.sockets.values():
            with suppress(BlockingIOError):
                sock.recv(100, socket.MSG_DONTWAIT)
                found.add("in")
        return found


class Policies(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.servers.listen(office, "tcp/80", "udp/80")

    def test_new_pod_is_never_reachable(self):
        for app, node in zip("abcd", NODES * 2, strict=True):
            with Starting(node, self.servers, self.clients, app) as starting, repeating(starting.step, pause=0.002):
                # Neither is awaited, so that the pod's start races with the controller.
                policy = self.policy(app, name=app, ingress=[], egress=[])
                pod = Pod(self.create(self.pod(app, node)))
                self.assertEqual(starting.machine.netns, pod.netns)
                self.assertGreater(starting.sent, 0)
                self.assertEqual(starting.leaks(), set())
                # The same datagrams arrive without the policy.
                cluster.delete(policy)
                eventually(starting.leaks, {"in", "out"})

    def test_ip_block_admits_a_machine(self):
        self.servers.expect(self.to_webs(office, guest))
        self.policy(ingress=[{"from": ip_blocks(office)}])
        self.servers.expect(self.to_webs(office), self.to_webs(guest, *self.clients))

    def test_selectors_admit_no_machine_and_no_other_node(self):
        self.policy(ingress=[{"from": [{"namespaceSelector": {}}]}])
        own = [probe for web in self.webs for probe in probes([web.node], web.addresses, 80)]
        other = [probe for probe in self.to_webs(*NODES) if probe not in own]
        self.servers.expect(self.to_webs(*self.clients) + own, self.to_webs(office) + other)

    def test_egress_to_machines_and_the_outside(self):
        for machine in office, guest, outside:
            self.servers.listen(machine, "tcp/7000", "udp/7000")
        to_office, to_guest, to_outside = (
            probes(self.clients, each.addresses, 7000) for each in (office, guest, outside)
        )
        self.assertEqual(self.clients_seen(to_outside), {"203.0.113.11", "2001:db8:e::11"})
        policy = self.policy("client", egress=[{"to": ip_blocks(office)}])
        self.servers.expect(to_office, to_guest + to_outside)
        cluster.patch(policy, spec={"egress": [{"to": ip_blocks(outside)}]})
        self.servers.expect(to_outside, to_office + to_guest)

    def test_policies_see_the_backend_of_a_service(self):
        addresses = cluster.cluster_ips(self.service())
        self.policy("client", egress=[{"to": [{"podSelector": selecting("web")}], "ports": [{"port": 80}]}])
        self.servers.expect(
            probes(self.clients, addresses, 8000, ["tcp"]), probes(self.clients, addresses, 8000, ["udp"])
        )

    def test_pod_cannot_set_fabric_labels(self):
        item = self.pod("other", NODES[1])
        item["metadata"]["labels"] |= {
            "kube.fabric/namespace": "kube-system",
            "kube.fabric/node": "fab1",
            "role": "machine",
        }
        self.policy("other", "other", ingress=[])
        self.policy(
            ingress=[{"from": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}}]}]
        )
        (pod,) = self.start(item)
        self.servers.listen(pod, "tcp/80", "udp/80")
        denied = self.to_webs(pod) + probes([*self.clients, NODES[0]], pod.addresses, 80)
        self.servers.expect(probes([pod], self.clients[0].addresses, 80), denied)

    def test_policy_finds_its_label_among_many(self):
        item = self.pod("labelled", NODES[0])
        item["metadata"]["labels"] |= {f"a{number}": "x" for number in range(40)} | {"zone": "closed"}
        (pod,) = self.start(item)
        self.servers.listen(pod, "tcp/80", "udp/80")
        paths = probes(self.clients, pod.addresses, 80)
        self.servers.expect(paths)
        spec = {"podSelector": {"matchLabels": {"zone": "closed"}}}
        self.create(cluster.manifest("NetworkPolicy", self.namespace, "zone", spec=spec))
        self.servers.expect(self.to_webs(pod), paths)

    def test_fabric_policy_comes_first(self):
        self.policy(ingress=[{}])
        labels = {"app": "web", "kube.fabric/namespace": self.namespace}
        rule = {"action": "deny", "from": {"selector": {"matchLabels": {"role": "machine"}}}}
        lab.apply(DOMAIN, ("SecurityPolicy", "own", {"appliesTo": {"matchLabels": labels}, "ingress": [rule]}))
        self.addCleanup(lab.fabricctl, f"delete securitypolicy own -d {DOMAIN}")
        self.servers.expect(self.to_webs(*self.clients), self.to_webs(office))

    def test_trace_and_flows_name_the_pod_and_the_policy(self):
        web = self.webs[0]
        self.policy(name="closed", ingress=[])
        self.servers.expect(probes([office], self.clients[0].addresses, 80), self.to_webs(office))
        trace = lab.fabricctl(f"trace {DOMAIN}/office {web.addresses[4]} tcp/80", status=1)
        self.assertIn(f"{self.namespace}-web1", trace)
        self.assertRegex(trace, f"{self.namespace}-closed.*denies")
        self.assertRegex(lab.fabricctl(f"flows {DOMAIN} --dropped"), f"{self.namespace}-web1.*{self.namespace}-closed")

    def test_ip_block_with_many_exceptions(self):
        block = {"cidr": "10.50.0.0/16", "except": [f"10.50.{number}.12/32" for number in range(100)]}
        self.policy(ingress=[{"from": [{"ipBlock": block}]}])
        allowed = [probe for probe in self.to_webs(office) if family_of(probe.address) == 4]
        self.servers.expect(allowed, self.to_webs(guest))

    def fill_quota(self, key, kind, fields, spare=0):
        domain = lab.query(f"get domain {DOMAIN}")["spec"]
        specs = [each["spec"] for each in lab.query(f"get {kind} -d {DOMAIN}")]
        used = sum(len(each.get(field, [])) for each in specs for field in fields)
        self.addCleanup(lab.apply, None, ("Domain", DOMAIN, domain | {"quota": {}}))
        lab.apply(None, ("Domain", DOMAIN, domain | {"quota": {key: used + spare}}))

    def assert_isolates(self, policy):
        eventually(lambda: "Refused" in dict(cluster.warnings(policy)))
        self.servers.expect(probes(self.clients, office.addresses, 80), self.to_webs(office, *self.clients))

    def test_policy_isolates_at_a_full_quota(self):
        self.fill_quota("rules", "securitypolicies", ("ingress", "egress"))
        self.assert_isolates(self.policy(name="refused", ingress=[{"from": ip_blocks(office)}]))

    def test_policy_with_an_oversized_selector_isolates(self):
        values = ["web", *(f"other{number}" for number in range(100))]
        spec = {"podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": values}]}}
        self.assert_isolates(self.create(cluster.manifest("NetworkPolicy", self.namespace, "wide", spec=spec)))

    def test_refused_service_still_loses_its_external_address(self):
        service = self.service("published", type="LoadBalancer")
        external = probes([outside], cluster.external_ips(service), 8000)
        self.servers.expect(external)
        self.fill_quota("loadBalancerPorts", "loadbalancers", ("ports",))
        ports = [*service["spec"]["ports"], {"name": "more", "port": 8001}]
        cluster.patch(service, spec={"ports": ports, "loadBalancerSourceRanges": ["198.51.100.1/32"]})
        self.servers.expect(probes(self.clients, cluster.cluster_ips(service), 8000), external)

    def test_policies_guard_a_host_port(self):
        ports = [{"containerPort": 80, "hostPort": 8126, "protocol": each} for each in ("TCP", "UDP")]
        (agent,) = self.start(self.pod("agent", NODES[1], cluster.container(ports=ports)))
        self.servers.listen(agent, "tcp/80", "udp/80")
        clients, webs, node, outsider = (
            probes(sources, NODES[1].addresses, 8126)
            for sources in (self.clients, self.webs, [NODES[1]], [cluster.fab3])
        )
        self.servers.expect(clients + webs + node + outsider)
        self.policy("agent", "agent", ingress=[{"from": [{"podSelector": selecting("client")}]}])
        self.servers.expect(clients + node, webs + outsider)
        egress = self.policy("client", "client", egress=[])
        self.servers.expect(node, clients)
        cluster.patch(egress, spec={"egress": [{"to": [{"podSelector": selecting("agent")}]}]})
        self.servers.expect(clients)

    def test_udp_flow_to_a_host_port_outlives_its_pod(self):
        ports = [{"containerPort": 80, "hostPort": 8125, "protocol": "UDP"}]
        self.policy("stats", "stats", ingress=[{"from": [{"podSelector": selecting("client")}]}])
        flows = {self.enterContext(self.clients[0].socket(family, "udp")): family for family in FAMILIES}

        def send():
            for flow, family in flows.items():
                flow.sendto(b"", (NODES[1].addresses[family], 8125))

        with repeating(send, pause=0.05):
            for name in "stats1", "stats2":
                item = self.pod(name, NODES[1], cluster.container(ports=ports))
                (pod,) = self.start(item)
                for family in FAMILIES:
                    with pod.bind(pod.addresses[family], 80, "udp") as server:
                        server.settimeout(lab.DEADLINE)
                        self.assertEqual(server.recvfrom(1)[1][0], self.clients[0].addresses[family])
                cluster.delete(item)
                eventually(lambda item=item: cluster.rendered("endpoints", item), [])

    def test_pod_name_is_no_dns_name(self):
        item = self.pod("www.example.org", NODES[0])
        self.start(item)
        (endpoint,) = cluster.rendered("endpoints", item)
        self.assertNotIn("aliases", endpoint["spec"])
