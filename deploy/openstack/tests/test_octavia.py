import unittest
from ipaddress import ip_network

from networking_fabric.model import Prefix
from networking_fabric.octavia import status
from networking_fabric.octavia.model import Listener, LoadBalancer, Member, Monitor, Pool
from networking_fabric.octavia.render import render

SUBNETS: list[Prefix] = [ip_network("10.0.0.0/24")]


class Provider(unittest.TestCase):
    def setUp(self) -> None:
        self.member = Member(id="node", ip_address="10.0.0.11", protocol_port=30080, monitor_port=32000)
        self.pool = Pool(id="nodes", members=[self.member])
        listener = Listener(id="web", protocol="TCP", protocol_port=80, default_pool_id="nodes")
        self.balancer = LoadBalancer(id="shop", network_id="lan", listeners=[listener], pools={"nodes": self.pool})

    def test_http_monitor_requests_its_path_at_the_monitor_port(self) -> None:
        self.pool.monitor = Monitor(id="check", type="HTTP", delay=5, timeout=3, rise_threshold=1, fall_threshold=3)
        self.pool.monitor.url_path = "/healthz"
        _, extension = render(self.balancer, SUBNETS).values()
        check = extension["healthCheck"]
        self.assertEqual((check["type"], check["port"], check["path"]), ("http", 32000, "/healthz"))

    def test_member_may_be_created_before_its_subnet_is_connected(self) -> None:
        self.balancer.provisioning_status, self.member.provisioning_status = "PENDING_UPDATE", "PENDING_CREATE"
        expected = {"id": "node", "provisioning_status": "ACTIVE", "operating_status": "ERROR"}
        self.assertEqual(status.report(self.balancer, [], {})["members"], [expected])
