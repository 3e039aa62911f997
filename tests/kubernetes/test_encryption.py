"""The domain's encryption covers pods, host ports and machines alike."""

import socket
from contextlib import suppress

import cluster
from cluster import DOMAIN, Case, cluster_ips, fab1, fab3, office
from probes import assert_transfers, probes

import lab

ETH_P_ALL = 3
SO_RCVBUFFORCE = 33
MARKER = b"a secret of the pod"


class Encryption(Case):
    def is_readable(self, probe):
        """Whether a payload shows on fab2's link to the underlay."""
        with cluster.machine("underlay").entered():
            capture = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        with capture, probe.source.connect(probe.address, probe.port) as connection:
            capture.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24)
            capture.bind(("fab2", ETH_P_ALL))
            connection.sendall(MARKER)
            self.assertTrue(connection.recv(100))
            with suppress(BlockingIOError):
                while MARKER not in capture.recv(2048, socket.MSG_DONTWAIT):
                    pass
                return True
        return False

    def test_traffic_between_hosts_is_encrypted(self):
        web = self.webs[1]
        paths = probes([self.clients[0], fab1, office], web.addresses, 80, ["tcp"])
        service = self.service(type="NodePort", ports=[{"port": 8000, "targetPort": 81}], app="only")
        cluster.patch(web.item, metadata={"labels": {"app": "only"}})
        self.servers.expect(paths)
        self.assertEqual(set(map(self.is_readable, paths)), {True})

        (domain,) = [each for each in lab.query("get domains") if each["name"] == DOMAIN]
        self.addCleanup(lab.apply, DOMAIN, ("Domain", DOMAIN, domain["spec"]))
        lab.apply(DOMAIN, ("Domain", DOMAIN, domain["spec"] | {"encryption": "required"}))
        lab.fabricctl("encryption status --wait")
        self.servers.expect(paths)
        self.assertEqual(set(map(self.is_readable, paths)), {False})

        # Encryption lowers the MTU of the pods and the host ports.
        paths = probes([self.clients[0], fab1], cluster_ips(service), 8000, ["tcp"])
        assert_transfers(paths + probes([fab3], fab1.addresses, cluster.node_port(service), ["tcp"]), web, 81)
