"""The guide's way over from kube-proxy and another network, on the reference lab."""

from cluster import FOLDER, NODES, Case, cluster_ips, delete, fab3, helm_upgrade, poll, read
from probes import probes

import lab


def remove_kube_proxy():
    """Runs the guide's commands."""
    guide = (lab.REPO / "deploy/guide/kubernetes-setup.md").read_text()
    (commands,) = [block for block in guide.split("```") if '"--cleanup"' in block]
    define = f'kubectl() {{ "{lab.SCRIPT}" --id {lab.ID} kubernetes kubectl "$@"; }}'
    lab.run(None, "bash", "-ec", define + commands.removeprefix("sh"))


class Migration(Case):
    def assert_connected(self, service, clients, webs):
        for web in webs:
            self.servers.expect(probes([*clients, *NODES], web.addresses, 80))
        paths = probes([*clients, *NODES], cluster_ips(service), 8000) + self.node_port_probes(service, [fab3])
        self.servers.expect(paths * 8)
        self.await_backends(paths, *webs)

    def test_old_and_new_pods_stay_connected(self):
        service = self.service(type="NodePort")
        self.assert_connected(service, self.clients, self.webs)

        helm_upgrade(
            "--set=podSubnets={10.245.0.0/16,fd00:245::/64}", "--set=forwardFrom={10.244.0.0/16,fd00:244::/64}"
        )
        self.assert_connected(service, self.clients, self.webs)

        webs, clients = (
            self.start(*(self.pod(f"{app}1{node.name[-1]}", node) for node in NODES)) for app in ("web", "client")
        )
        for web in webs:
            self.assertRegex(web.addresses[4], r"^10\.245\.")
            self.servers.listen(web, "tcp/80", "udp/80")
        self.assert_connected(service, self.clients + clients, self.webs + webs)

        for pod in self.webs + self.clients:
            delete(pod.item)
            poll(lambda pod=pod: not read(pod.item))
        remove_kube_proxy()
        for node in NODES:
            (FOLDER / node.name / "cni/10-reference.conflist").unlink()
        # kube-proxy's rules would still list this backend.
        delete(webs[0].item)
        self.assert_connected(service, clients, webs[1:])
        self.assertNotIn("kube-proxy", lab.run("fab1", "nft", "list", "tables"))
