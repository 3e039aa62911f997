"""An instance of real Nova keeps its network through every action."""

import logging
import socket
from functools import partial

import paramiko
from case import HOST, Case
from cloud import admin
from guest import open_socket, outside

import lab

PAUSES = [
    ("os-stop", "SHUTOFF", "os-start"),
    ("suspend", "SUSPENDED", "resume"),
    ("shelve", "SHELVED_OFFLOADED", "unshelve"),
]
# Nova waits 300 s for a missing event from Neutron, so this deadline notices one.
eventually = partial(lab.eventually, seconds=240, interval=1)
logging.getLogger("paramiko").setLevel(logging.CRITICAL)


def nova(method, path, body=None, client=None):
    compute = (client or admin()).connection.compute
    response = compute.request(path, method, json=body, microversion="2.90", raise_exc=True)
    return response.json() if response.content else None


class Instance(Case):
    def setUp(self):
        super().setUp()
        self.lan, self.groups = self.network("10.0.0.0/24"), self.open_groups()
        self.router(self.lan, gateway=True)
        self.image, self.key = admin().connection.image.find_image("busybox").id, paramiko.ECDSAKey.generate()
        keypair = dict(name="test", public_key=f"{self.key.get_name()} {self.key.get_base64()}")
        nova("POST", "/os-keypairs", dict(keypair=keypair), self.tenant)
        server = dict(name="web", imageRef=self.image, flavorRef="tiny", key_name="test")
        server |= dict(networks=[dict(uuid=self.lan["id"])], security_groups=[dict(name=self.groups[0])])
        self.server_id = nova("POST", "/servers", dict(server=server), self.tenant)["server"]["id"]
        self.path = f"/servers/{self.server_id}"
        self.addCleanup(eventually, self.ports, [])
        self.addCleanup(nova, "DELETE", self.path)
        eventually(self.state, "ACTIVE")
        self.address = self.floating_ip(self.ports()[0])["floating_ip_address"]
        self.assert_connected()

    def ports(self):
        return admin().list("port", device_id=self.server_id)

    def state(self):
        server = nova("GET", self.path)["server"]
        self.assertIsNone(server.get("fault"))
        return server["OS-EXT-STS:task_state"] or server["status"]

    def host(self):
        return nova("GET", self.path)["server"]["OS-EXT-SRV-ATTR:host"]

    def log_in(self):
        """Succeeds only if the guest got its key from the metadata service."""
        connection = self.enterContext(open_socket(outside.namespace, socket.AF_INET))
        try:
            connection.connect((self.address, 22))
            self.session = self.enterContext(paramiko.Transport(connection))
            self.session.connect(username="root", pkey=self.key)
        except (OSError, paramiko.SSHException) as error:
            # It could connect later, and Dropbear admits only five unauthenticated connections.
            connection.close()
            return error
        return True

    def shell(self, command):
        with self.session.open_session(timeout=60) as channel:
            channel.settimeout(60)
            channel.exec_command(command)
            return channel.makefile().read().decode().strip()

    def assert_connected(self):
        eventually(self.log_in)
        self.assertEqual(self.shell("hostname"), "web")
        eventually(lambda: {(port["status"], port[HOST]) for port in self.ports()}, {("ACTIVE", self.host())})

    def act(self, action, state="ACTIVE", **arguments):
        nova("POST", f"{self.path}/action", {action: arguments or None})
        eventually(self.state, state)

    def test_a_connection_survives_live_migrations(self):
        for _ in range(2):
            source = self.host()
            self.act("os-migrateLive", host=None, block_migration="auto")
            self.assertNotEqual(self.host(), source)
            self.assertEqual(self.shell("hostname"), "web")
            self.assert_connected()

    def test_hot_plug_and_instance_name(self):
        self.assertIn(self.ports()[0]["fixed_ips"][0]["ip_address"], self.shell("nslookup web.cloud.test"))
        port = self.port(self.network("10.1.0.0/24"), security_groups=self.groups)
        nova("POST", f"{self.path}/os-interface", dict(interfaceAttachment=dict(port_id=port["id"])))
        eventually(lambda: "eth1" in self.shell("ip link"))
        lease = self.shell("ip link set eth1 up; udhcpc -fqn -t 15 -s /bin/true -i eth1 2>&1")
        self.assertIn(f"lease of {port['fixed_ips'][0]['ip_address']} ", lease)
        nova("DELETE", f"{self.path}/os-interface/{port['id']}")
        self.await_endpoint(port, exists=False)

    def test_restarts(self):
        for pause, state, resume in PAUSES:
            self.act(pause, state)
            self.act(resume)
            self.assert_connected()
        for action, arguments in dict(reboot=dict(type="HARD"), rebuild=dict(imageRef=self.image)).items():
            self.act(action, **arguments)
            self.assert_connected()

    def test_cold_migration(self):
        source = self.host()
        for ending in "revertResize", "confirmResize":
            self.act("migrate", "VERIFY_RESIZE")
            self.assert_connected()
            self.act(ending)
            self.assert_connected()
            self.assertEqual(self.host() == source, ending == "revertResize")

    def test_evacuation_from_a_host_that_returns_with_its_guest(self):
        source = self.host()
        service = "/os-services/" + nova("GET", f"/os-services?host={source}")["services"][0]["id"]
        nova("PUT", service, dict(forced_down=True))
        # Nova accepts the host again only after nova-compute has restarted and destroyed the guest.
        force_up = partial(admin().connection.compute.put, service, json=dict(forced_down=False), microversion="2.90")
        self.addCleanup(eventually, lambda: force_up(raise_exc=False).ok)
        self.addCleanup(lab.lab_sh, "openstack", "nova")
        lab.ip("underlay", f"link set {source} down")
        self.addCleanup(lab.ip, "underlay", f"link set {source} up")
        eventually(lambda: self.ports()[0]["status"], "DOWN")
        nova("POST", f"{self.path}/action", dict(evacuate={}))
        eventually(self.state, "ACTIVE")
        self.assertNotEqual(self.host(), source)
        self.assert_connected()
        lab.ip("underlay", f"link set {source} up")
        eventually(lambda: [agent["alive"] for agent in admin().list("agent", host=source)], [True])
        self.assertEqual(self.shell("hostname"), "web")
        self.assert_connected()
