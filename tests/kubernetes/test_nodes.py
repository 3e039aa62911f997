"""What depends on the host ports: kubelet, the API server and host-network pods reach pods, and pods reach them."""

import base64
import json
import ssl
import tempfile
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import cluster
from cluster import NODES, Case, cluster_ips, container, fab2, kubectl, manifest, poll, web_server
from probes import probes, repeating

import lab

REFUSAL = "refused by the pod"


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": False, "status": {"message": REFUSAL}}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", len(body := json.dumps(review).encode()))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def url(address, port):
    return f"http://[{address}]:{port}/" if ":" in address else f"http://{address}:{port}/"


class Nodes(Case):
    def test_kubelet_changed_no_sysctl_of_the_machine(self):
        before = (cluster.FOLDER / "sysctls").read_text()
        self.assertEqual(lab.run(None, "sysctl", *(line.split()[0] for line in before.splitlines())), before)

    def test_condition_of_a_former_network_is_cleared(self):
        condition = dict(type="NetworkUnavailable", status="True", reason="FormerNetwork")
        patch = json.dumps(dict(status=dict(conditions=[condition])))
        kubectl("patch", "node/fab2", "--subresource", "status", "-p", patch)
        kubectl("wait", "node/fab2", "--for", "condition=NetworkUnavailable=false")

    def test_probes_and_exec_pass_a_deny_all_policy(self):
        self.policy("probed", ingress=[], egress=[])
        containers = [
            web_server("http", 8080, readinessProbe={"httpGet": {"port": 8080}, "periodSeconds": 1}),
            web_server("tcp", 8081, readinessProbe={"tcpSocket": {"port": 8081}, "periodSeconds": 1}),
            container("exec", readinessProbe={"exec": {"command": ["true"]}, "periodSeconds": 2, "timeoutSeconds": 10}),
        ]
        for pod in self.start(*(self.pod(f"probed{node.name[-1]}", node, *containers) for node in NODES)):
            self.assertEqual(pod.execute("hostname"), f"{pod.name}\n")
            self.servers.listen(pod, "tcp/80", "udp/80")
            self.servers.expect(probes([pod.node], pod.addresses, 80), probes(self.clients, pod.addresses, 80))

    def test_nodes_reach_pods_and_services(self):
        for web in self.webs:
            self.servers.expect(probes(NODES, web.addresses, 80))
        addresses = cluster_ips(self.service())
        for probe in probes(NODES, addresses, 8000):
            self.await_backends([probe], *self.webs)

    def test_pods_reach_nodes_with_their_own_address(self):
        for node in NODES:
            self.servers.listen(node, "tcp/7000", "udp/7000")
            for client in self.clients:
                self.assertEqual(
                    self.clients_seen(probes([client], node.addresses, 7000)), set(client.addresses.values())
                )

    def test_api_server_is_reached_by_its_service(self):
        for source in *self.clients, *NODES:
            with self.subTest(source), closing(cluster.api_connection(source, "10.96.0.1", 443)) as connection:
                self.assertIn("gitVersion", cluster.request("GET", "/version", connection=connection))

    def test_host_network_pod_is_a_client(self):
        server, *clients = self.start(
            self.pod("page", fab2, web_server()),
            *(self.pod(f"host{node.name[-1]}", node, hostNetwork=True) for node in NODES),
        )
        service = self.service(app="page", target=8080)
        urls = [url(each, 8080) for each in server.addresses.values()] + [
            url(each, 8000) for each in cluster_ips(service).values()
        ]
        for client in clients:
            fetch = "timeout", "10", "wget", "-q", "-O", "-", *urls
            lab.eventually(lambda client=client, fetch=fetch: client.execute(*fetch, status=None), "page\n" * 4)

    def test_host_network_pod_is_a_backend(self):
        backends = self.start(*(self.pod(f"agent{node.name[-1]}", node, hostNetwork=True) for node in NODES))
        for backend in backends:
            self.servers.listen(backend, "tcp/7001", "udp/7001")
        addresses = cluster_ips(self.service(app="agent", target=7001))
        for source in *self.clients, cluster.office, *NODES:
            with self.subTest(source):
                for probe in probes([source], addresses, 8000):
                    self.await_backends([probe], *backends)

    def test_api_server_proxies_to_a_service(self):
        self.start(self.pod("proxied", fab2, web_server()))
        self.service(app="proxied", target=8080)
        path = f"/api/v1/namespaces/{self.namespace}/services/web:tcp/proxy/"
        lab.eventually(lambda: kubectl("get", "--raw", path, "--request-timeout", "5s", status=None), "proxied\n")

    def test_api_server_calls_a_webhook_by_its_service(self):
        (pod,) = self.start(self.pod("hook", fab2))
        self.service("hook", app="hook", target=8443)
        certificate = self.serve_webhook(pod, f"hook.{self.namespace}.svc")
        webhook = {
            "name": "hook.example.com",
            "clientConfig": {
                "service": {"namespace": self.namespace, "name": "hook", "port": 8000},
                "caBundle": base64.b64encode(certificate).decode(),
            },
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]}],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}},
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }
        self.create(manifest("ValidatingWebhookConfiguration", None, self.namespace, webhooks=[webhook]))
        command = "-n", self.namespace, "create", "secret", "generic", "any", "--dry-run=server"
        poll(lambda: REFUSAL in kubectl(*command, status=None), lab.DEADLINE)

    def serve_webhook(self, pod, name):
        """Returns the server's certificate."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        options = f"req -x509 -newkey ed25519 -nodes -subj /CN=hook -addext subjectAltName=DNS:{name}".split()
        lab.run(None, "openssl", *options, "-keyout", folder / "key", "-out", folder / "certificate")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "certificate", folder / "key")
        server = HTTPServer(("", 0), Webhook, bind_and_activate=False)
        server.socket.close()
        server.socket = self.enterContext(context.wrap_socket(pod.bind(pod.addresses[4], 8443), server_side=True))
        server.timeout = 0.1
        self.enterContext(repeating(server.handle_request, pause=0))
        return (folder / "certificate").read_bytes()

    def test_accounts_have_no_other_privileges(self):
        denied = {
            "fabric-kube": ["get secrets", "create pods", "delete services", "update networkpolicies", "delete nodes"],
            "fabric-cni": ["get secrets", "patch pods", "list services", "create events"],
        }
        for account, actions in denied.items():
            for action in actions:
                user = f"system:serviceaccount:kube-system:{account}"
                self.assertIn("no", kubectl("auth", "can-i", *action.split(), "--as", user, status=1))
