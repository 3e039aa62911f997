"""What Fabric does not support gets a Warning event, and the rest of the object still works."""

import re

from cluster import Case, cluster_ips, ip_blocks, office, poll, read, warnings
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

    def test_exhausted_pool(self):
        services = [self.service(f"pool{number}", type="LoadBalancer") for number in range(17)]
        poll(lambda: any(is_warned(service, "pool") for service in services), lab.DEADLINE)
        addresses = [
            each["ip"] for service in services for each in read(service)["status"]["loadBalancer"].get("ingress", [])
        ]
        self.assertCountEqual(addresses, set(addresses))
        self.assert_works(services[-1])

    def test_named_port_towards_an_ip_block_allows_nothing(self):
        self.servers.listen(office, "tcp/80", "udp/80")
        rules = [{"to": ip_blocks(office), "ports": [{"port": "http"}]}, {"to": [{"podSelector": {}}]}]
        self.await_warning(self.policy("client", egress=rules), "ipBlock")
        self.servers.expect(
            probes(self.clients, self.webs[0].addresses, 80), probes(self.clients, office.addresses, 80)
        )
