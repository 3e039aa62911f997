"""The cluster that `deploy/lab.sh kubernetes up` makes, and the base class of its tests."""

import http.client
import json
import secrets
import socket
import ssl
import time
import unittest
from contextlib import closing, suppress
from pathlib import Path

from probes import Machine, Servers, by_family, probes

import lab
from lab import eventually

DOMAIN = "k8s"
FOLDER = lab.STATE / "kubernetes"
IS_REFERENCE = (FOLDER / "kube-proxy.yaml").exists()
IMAGE = "localhost/busybox:lab"
POD_DEADLINE = 90
TLS = ssl.create_default_context(cafile=FOLDER / "ca.crt")
TOKEN = (FOLDER / "tokens.csv").read_text().partition(",")[0]
GROUPS = {
    "Deployment": ("apps/v1", "deployments"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Lease": ("coordination.k8s.io/v1", "leases"),
    "NetworkPolicy": ("networking.k8s.io/v1", "networkpolicies"),
    "ValidatingWebhookConfiguration": ("admissionregistration.k8s.io/v1", "validatingwebhookconfigurations"),
}


def machine(name, *addresses):
    return Machine(name, Path("/run/netns") / lab.netns(name), by_family(addresses))


HOSTS = {f"fab{number}": machine(f"fab{number}", f"192.0.2.{number}", f"2001:db8::{number}") for number in range(1, 7)}
fab1, fab2, fab3, *SPARES = HOSTS.values()
NODES = fab1, fab2
office = machine("k8s-office", "10.50.0.11", "fd00:50::11")
guest = machine("k8s-guest", "10.50.0.12", "fd00:50::12")
outside = machine("outside", "203.0.113.1", "2001:db8:e::1")


class Refused(Exception):
    def __init__(self, status, body):
        super().__init__(f"{status}: {body}")
        self.status = status


def api_connection(source=fab1, address=fab1.addresses[4], port=6443):
    connection = http.client.HTTPConnection(address, port)
    connection.sock = TLS.wrap_socket(source.connect(address, port), server_hostname=address)
    connection.sock.settimeout(60)
    # A request's body would otherwise wait 40 ms for the ACK of its headers.
    connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def request(method, path, body=None, connection=None):
    """Calls the API server as admin."""
    if not connection:
        with closing(api_connection()) as connection:
            return request(method, path, body, connection)
    content = "application/merge-patch+json" if method == "PATCH" else "application/json"
    connection.request(
        method, path, body and json.dumps(body), {"Authorization": f"Bearer {TOKEN}", "Content-Type": content}
    )
    response = connection.getresponse()
    text = response.read().decode()
    if response.status >= 300:
        raise Refused(response.status, text)
    return json.loads(text)


def manifest(kind, namespace, name, labels=None, **fields):
    metadata = {"name": name, "labels": labels or {}} | ({"namespace": namespace} if namespace else {})
    return {"kind": kind, "metadata": metadata, **fields}


def collection(kind, namespace=None):
    version, plural = GROUPS.get(kind, ("v1", f"{kind.lower()}s"))
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"/{'apis' if '/' in version else 'api'}/{version}{scope}/{plural}"


def path_of(item):
    return f"{collection(item['kind'], item['metadata'].get('namespace'))}/{item['metadata']['name']}"


def create(item, connection=None):
    return request("POST", collection(item["kind"], item["metadata"].get("namespace")), item, connection)


def read(item):
    with suppress(Refused):
        return request("GET", path_of(item))


def patch(item, connection=None, **fields):
    return request("PATCH", path_of(item), fields, connection)


def delete(item, grace=1):
    try:
        request("DELETE", f"{path_of(item)}?gracePeriodSeconds={grace}")
    except Refused as error:
        if error.status != 404:
            raise


def kubectl(*arguments, **options):
    return lab.run(None, lab.SCRIPT, "--id", lab.ID, "kubernetes", "kubectl", *arguments, **options)


def helm_upgrade(*arguments, **options):
    """Installs or upgrades the chart with the lab's values, and waits for the rollout."""
    release = ["fabric", FOLDER / "fabric-chart.tgz", "-n", "kube-system", "-f", FOLDER / "values.yaml"]
    command = ["helm", "upgrade", "--install", "--wait", *release, *arguments]
    return lab.run(None, lab.SCRIPT, "--id", lab.ID, "kubernetes", *command, **options)


def poll(observe, seconds=POD_DEADLINE, what=lambda: ""):
    """Returns the first true result. It asks less often than `eventually`, to spare the API server."""
    deadline = time.monotonic() + seconds
    while not (observed := observe()):
        assert time.monotonic() < deadline, f"still {observed!r} after {seconds} s {what()}"
        time.sleep(0.25)
    return observed


def warnings(item):
    """The messages of an object's Warning events, by reason."""
    selector = f"fieldSelector=type=Warning,involvedObject.name={item['metadata']['name']}"
    events = request("GET", f"{collection('Event', item['metadata']['namespace'])}?{selector}")["items"]
    return [(event["reason"], event["message"]) for event in events]


def create_namespace(name, labels=None):
    item = manifest("Namespace", None, name, labels)
    poll(lambda: not read(item))
    create(item)
    poll(lambda: read(manifest("ServiceAccount", name, "default")))
    return item


def container(name="main", **fields):
    return {"name": name, "image": IMAGE, "imagePullPolicy": "Never", **fields}


def web_server(name="main", port=8080, **fields):
    """A container that serves its pod's name over HTTP."""
    return container(
        name, command=["sh", "-c", f"hostname >/www/index.html && exec httpd -f -p {port} -h /www"], **fields
    )


def pod_spec(*containers, **fields):
    defaults = {"terminationGracePeriodSeconds": 1, "automountServiceAccountToken": False}
    return defaults | {"containers": list(containers) or [container()], **fields}


def is_ready(pod):
    return any(each["type"] == "Ready" and each["status"] == "True" for each in pod["status"].get("conditions", []))


def pod_namespaces(node):
    return set((FOLDER / node / "containerd/io.containerd.grpc.v1.cri/netns").iterdir())


class Pod(Machine):
    def __init__(self, item):
        """Waits until the pod is ready, and finds its network namespace."""
        poll(lambda: is_ready(read(item)), what=lambda: f"for {path_of(item)}: {warnings(item)}")
        self.item = read(item)
        self.node = HOSTS[self.item["spec"]["nodeName"]]
        addresses = by_family(each["ip"] for each in self.item["status"]["podIPs"])
        super().__init__(item["metadata"]["name"], self.node.netns, addresses)
        if not self.item["spec"].get("hostNetwork"):
            self.netns = next(filter(self.is_own_namespace, pod_namespaces(self.node.name)))

    def is_own_namespace(self, netns):
        with suppress(OSError), Machine("", netns, {}).socket(4) as sock:
            sock.bind((self.addresses[4], 0))
            return True

    def execute(self, *command, **options):
        return kubectl("exec", "-n", self.item["metadata"]["namespace"], self.name, "--", *command, **options)


def rendered(kind, item, host=lab.API_HOST):
    """The objects that fabric-kube made of a Kubernetes object, as a host has them."""
    words = [item["kind"], "{namespace}/{name}".format(**item["metadata"])]
    objects = lab.query(f"get {kind} -d {DOMAIN}", host)
    return [each for each in objects if each["spec"].get("description", "").split()[:2] == words]


def cluster_ips(service):
    return by_family(service["spec"]["clusterIPs"])


def external_ips(service):
    """Waits until a Service of type LoadBalancer has an address of each of its families."""

    def assigned():
        addresses = by_family(each["ip"] for each in read(service)["status"]["loadBalancer"].get("ingress", []))
        return len(addresses) == len(service["spec"]["ipFamilies"]) and addresses

    return poll(assigned, lab.DEADLINE, lambda: warnings(service))


def node_port(service):
    return service["spec"]["ports"][0]["nodePort"]


def ip_blocks(*machines):
    addresses = [pair for each in machines for pair in each.addresses.items()]
    return [{"ipBlock": {"cidr": f"{address}/{32 if family == 4 else 128}"}} for family, address in addresses]


def selecting(app):
    return {"matchLabels": {"app": app}}


class Case(unittest.TestCase):
    """Each class has a namespace of its own, with these pods. They answer on TCP and UDP port 80."""

    PODS = {"web1": fab1, "web2": fab2, "client1": fab1, "client2": fab2}
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.namespace = f"{cls.__name__.lower()}-{secrets.token_hex(2)}"
        cls.addClassCleanup(delete, create_namespace(cls.namespace))
        cls.servers = cls.enterClassContext(Servers())
        items = [create(cls.pod(name, node)) for name, node in cls.PODS.items()]
        pods = [Pod(item) for item in items]
        for pod in pods:
            cls.servers.listen(pod, "tcp/80", "udp/80")
        cls.webs, cls.clients = ([pod for pod in pods if pod.name.startswith(app)] for app in ("web", "client"))

    @classmethod
    def pod(cls, name, node, *containers, **fields):
        """Its label `app` is the name without the number."""
        spec = pod_spec(*containers, nodeName=node.name, **fields)
        return manifest("Pod", cls.namespace, name, {"app": name.rstrip("0123456789")}, spec=spec)

    def create(self, item):
        created = create(item)
        self.addCleanup(self.remove, created)
        return created

    def remove(self, item):
        delete(item)
        if IS_REFERENCE:
            return
        if kind := {"NetworkPolicy": "securitypolicies", "Service": "loadbalancers"}.get(item["kind"]):
            for node in NODES:
                poll(lambda node=node: not rendered(kind, item, node.name), lab.DEADLINE, lambda: path_of(item))

    def start(self, *items):
        return [Pod(item) for item in [self.create(item) for item in items]]

    def service(self, name="web", app="web", target=80, **fields):
        """Port 8000, in both families and protocols."""
        ports = [
            {"name": each, "protocol": each.upper(), "port": 8000, "targetPort": target} for each in ("tcp", "udp")
        ]
        spec = {"selector": app and {"app": app}, "ipFamilyPolicy": "RequireDualStack", "ports": ports} | fields
        return self.create(manifest("Service", self.namespace, name, spec=spec))

    def policy(self, app="web", name="policy", **rules):
        """Isolates the pods in each direction that is named, even without rules."""
        spec = {"podSelector": selecting(app), "policyTypes": [each.title() for each in rules], **rules}
        return self.create(manifest("NetworkPolicy", self.namespace, name, spec=spec))

    def to_webs(self, *sources):
        return [probe for web in self.webs for probe in probes(sources, web.addresses, 80)]

    def node_port_probes(self, service, sources, nodes=NODES):
        ports = service["spec"]["ports"]
        return [
            probe
            for node in nodes
            for port in ports
            for probe in probes(sources, node.addresses, port["nodePort"], [port["name"]])
        ]

    def await_backends(self, paths, *pods):
        eventually(lambda: self.servers.backends(paths), {pod.name for pod in pods})

    def clients_seen(self, paths):
        self.servers.expect(paths)
        return {answer and answer.client for answer in self.servers.ask(paths)}
