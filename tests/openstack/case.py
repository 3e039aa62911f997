"""The base of the tests. Each has its own project, and ends by checking the logs and that its domain is deleted."""

import unittest
import uuid
from collections import Counter

from cloud import Tenant, admin, public_network
from guest import Guest, Machine, outside

import lab
import neutron_lab
from neutron_lab import eventually

HOST = "binding:host_id"


class Case(unittest.TestCase):
    def setUp(self):
        self.expected_error = None
        self.addCleanup(self.check_logs, Counter(neutron_lab.log_lines()))
        self.tenant = self.new_tenant()

    def check_logs(self, before):
        lines = list(Counter(neutron_lab.log_lines()) - before)
        errors = [line for line in lines if " ERROR networking_fabric" in line]
        self.assertEqual([line for line in errors if not (self.expected_error and self.expected_error in line)], [])
        secret = (neutron_lab.CLOUD / "metadata-secret").read_text().strip()
        self.assertFalse(any(secret in line or "X-Instance-ID" in line for line in lines))

    def new_tenant(self):
        tenant = Tenant()
        self.addCleanup(eventually, lambda: list(neutron_lab.stored(tenant.domain)), [])
        self.addCleanup(tenant.remove)
        return tenant

    def network(self, *cidrs, **fields):
        network = self.tenant.create("network", **fields)
        network["subnets"] = [self.subnet(network, cidr) for cidr in cidrs]
        return network

    def subnet(self, network, cidr, **fields):
        version = 6 if ":" in cidr else 4
        return self.tenant.create("subnet", network_id=network["id"], cidr=cidr, ip_version=version, **fields)

    def router(self, *networks, gateway=False):
        info = {"external_gateway_info": {"network_id": public_network()["id"]}} if gateway else {}
        router = self.tenant.create("router", **info)
        for network in networks:
            for subnet in network["subnets"]:
                self.connect(router, subnet)
        return router

    def connect(self, router, subnet):
        return {"id": self.tenant.act("router", router, "add_router_interface", subnet_id=subnet["id"])["port_id"]}

    def floating_ip(self, port, **fields):
        network_id = public_network()["id"]
        return self.tenant.create("floatingip", floating_network_id=network_id, port_id=port["id"], **fields)

    def group(self, *rules):
        """A security group that allows all egress, and these ingress rules."""
        group = self.tenant.create("security_group", name="test")
        for rule in rules:
            self.rule(group, **rule)
        return group

    def rule(self, group, port=None, **fields):
        ports = {"protocol": "tcp", "port_range_min": port, "port_range_max": port} if port else {}
        fields = {"direction": "ingress", **ports, **fields}
        return self.tenant.create("security_group_rule", security_group_id=group["id"], **fields)

    def open_groups(self):
        return [self.group({}, {"ethertype": "IPv6"})["id"]]

    def port(self, network, tenant=None, **fields):
        return (tenant or self.tenant).create("port", network_id=network["id"], **fields)

    def bind(self, port, host):
        fields = {HOST: host, "device_owner": "compute:nova", "device_id": str(uuid.uuid4())}
        return admin().update("port", port, **fields)

    def guest(self, port):
        guest = Guest(port, [admin().get("subnet", {"id": fixed["subnet_id"]}) for fixed in port["fixed_ips"]])
        self.addCleanup(guest.remove)
        return guest

    def boot(self, network, host, tenant=None, **fields):
        """Does what Nova does to start an instance."""
        guest = self.guest(self.bind(self.port(network, tenant, **fields), host))
        guest.plug(host)
        guest.run_on(host)
        self.await_status(guest.port, "ACTIVE")
        return guest

    def machine(self, name, *addresses, vlan=None):
        """A machine on the physical network."""
        lab.add_namespace(name)
        self.addCleanup(lab.delete_namespace, name)
        outside.ip(f"link add {name} up master br0 type veth peer name eth0 netns {lab.netns(name)}")
        self.addCleanup(outside.ip, f"link delete {name}")
        if vlan:
            lab.lab_sh("vlan", "tag", name, "eth0", vlan)
        lab.ip(name, "link set eth0 up", *(f"address add {address} dev eth0" for address in addresses))
        return Machine(name)

    def await_status(self, resource, status, kind="port"):
        eventually(lambda: admin().get(kind, resource)["status"], status)

    def await_endpoint(self, port, exists=True):
        eventually(lambda: neutron_lab.has_endpoint(self.tenant.domain, port["id"]), exists)

    def assert_reaches(self, client, server, address, seen_as=None, **options):
        own = options.get("source") or seen_as or (client.v6 if ":" in address else client.v4)
        eventually(lambda: client.seen_by(server, address, **options), seen_as or own)

    def assert_blocked(self, client, server, address, **options):
        eventually(lambda: client.seen_by(server, address, **options), None)
