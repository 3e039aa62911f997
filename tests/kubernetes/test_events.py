"""What Fabric does not support gets a Warning event, and the rest of the object still works."""

import re

from cluster import Case, cluster_ips, container, fab1, fab2, ip_blocks, manifest, office, poll, read, warnings
from probes import probes

import lab


def is_warned(item, pattern):
    return any(reason == "Unsupported" and re.search(pattern, message, re.I) for reason, message in warnings(item))


class Events(Case):
    def await_warning(self, item, pattern):
        poll(lambda: is_warned(item, pattern), lab.DEADLINE, lambda: f"for {pattern!r} in {warnings(item)}")

    def assert_works(self, service):
        self.await_backends(probes(self.clients, cluster_ips(service), 8000, ["tcp"]), *self.webs)

    def test_supported_service_gets_none(self):
        service = self.service("plain", type="LoadBalancer")
        headless = self.service("headless", clusterIP="None")
        alias = self.service("alias", type="ExternalName", externalName="example.com", ipFamilyPolicy=None)
        self.assert_works(service)
        self.assertEqual([*warnings(service), *warnings(headless), *warnings(alias)], [])

    def test_sctp(self):
        ports = [{"name": each.lower(), "protocol": each, "port": 8000, "targetPort": 80} for each in ("SCTP", "TCP")]
        service = self.service("signalling", ports=ports)
        self.await_warning(service, "SCTP")
        self.assert_works(service)

    def test_local_traffic_policies(self):
        for field in "internalTrafficPolicy", "externalTrafficPolicy":
            service = self.service(field.lower(), type="NodePort", **{field: "Local"})
            self.await_warning(service, field)
            self.assert_works(service)

    def test_source_ranges_leave_the_service_internal(self):
        service = self.service("ranges", type="LoadBalancer", loadBalancerSourceRanges=["203.0.113.2/32"])
        self.await_warning(service, "loadBalancerSourceRanges")
        self.assert_works(service)
        self.assertEqual(read(service)["status"]["loadBalancer"], {})

    def test_exhausted_pool(self):
        services = [self.service(f"pool{number}", type="LoadBalancer") for number in range(17)]
        poll(lambda: any(is_warned(service, "pool") for service in services), lab.DEADLINE)
        addresses = [
            each["ip"] for service in services for each in read(service)["status"]["loadBalancer"].get("ingress", [])
        ]
        self.assertCountEqual(addresses, set(addresses))
        self.assert_works(services[-1])

    def test_backend_outside_the_domain(self):
        service = self.service("foreign")
        fields = dict(
            addressType="IPv4", ports=[{"name": "tcp", "port": 80}], endpoints=[{"addresses": ["198.51.100.7"]}]
        )
        self.create(
            manifest("EndpointSlice", self.namespace, "foreign", {"kubernetes.io/service-name": "foreign"}, **fields)
        )
        self.await_warning(service, "backends")
        self.assert_works(service)

    def test_too_many_backends(self):
        service = self.service("huge", app=None)
        endpoints = [{"addresses": [f"10.244.{100 + number // 100}.{100 + number % 100}"]} for number in range(1000)]
        fields = dict(addressType="IPv4", ports=[{"name": "tcp", "port": 80}], endpoints=endpoints)
        self.create(manifest("EndpointSlice", self.namespace, "huge", {"kubernetes.io/service-name": "huge"}, **fields))
        self.await_warning(service, "backends")

    def test_several_target_ports(self):
        containers = [container(ports=[{"name": "http", "containerPort": port}]) for port in (8080, 8081)]
        self.start(self.pod("mixed1", fab1, containers[0]), self.pod("mixed2", fab2, containers[1]))
        self.await_warning(self.service("mixed", "mixed", ports=[{"port": 8000, "targetPort": "http"}]), "target")

    def test_named_port_towards_an_ip_block_allows_nothing(self):
        self.servers.listen(office, "tcp/80", "udp/80")
        rules = [{"to": ip_blocks(office), "ports": [{"port": "http"}]}, {"to": [{"podSelector": {}}]}]
        self.await_warning(self.policy("client", egress=rules), "ipBlock")
        self.servers.expect(
            probes(self.clients, self.webs[0].addresses, 80), probes(self.clients, office.addresses, 80)
        )
