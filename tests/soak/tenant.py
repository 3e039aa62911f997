"""A domain with its guests, its manifest and the paths of its load. All tenants have the same inner addresses."""

import json
from dataclasses import dataclass
from ipaddress import ip_network

import lab

from . import aio, outside
from .guest import Guest, inner
from .machine import LONG_PORTS, Machine
from .outside import external

FRONT, BACK = 1, 2
NETWORKS = {FRONT: "front", BACK: "back"}
# The gateway node that is normally active, and gets powered off. It runs one backend of each tenant and no other guest.
PREFERRED_NODE, *OTHER_HOSTS = aio.HOSTS
# Every tenant's protected policy rejects connections to this port.
REJECTED_PORT = 81
ANYWHERE = dict(cidrs=outside.PREFIXES)
METADATA_ADDRESS = "198.51.100.254"
# This host is never restarted, so a memory leak shows in its daemon.
API_HOST = "fab4"
# The fields of a Domain that choose its tunnels.
VXLAN, GENEVE, ENCRYPTED = dict(encapsulation="vxlan"), dict(encapsulation="geneve"), dict(encryption="required")
# The encrypted tenant's load, relative to another's. Without the kernel's module, `wireguard-go` needs a quarter of two
# cores for the full one.
ENCRYPTED_LOAD = 0.2


@dataclass(frozen=True)
class Path:
    tenant: str
    name: str
    client: Machine
    address: str
    # Its share of the steady load, relative to other paths.
    weight: float = 1
    # The only guest that may answer its HTTP requests.
    server: Machine | None = None

    @property
    def url_host(self):
        return f"[{self.address}]" if ":" in self.address else self.address

    def __str__(self):
        return f"{self.name} {self.client.name} > {self.address}"


class Tenant:
    """A client behind a gateway in mode `host`."""

    def __init__(self, name, index, tunnels):
        self.name, self.index, self.tunnels = name, index, tunnels
        self.load = ENCRYPTED_LOAD if tunnels == ENCRYPTED else 1
        self.outside = Machine(f"{name}-outside", outside.remote(10 + index))
        self.guests = []
        self.client = self.add_guest("client", outside.MASQUERADING_HOST)
        self.policy_revision, self.has_own_zone = 0, index % 2 == 1
        # If it learns, a proposal takes the place of `load_policies`.
        self.learns, self.default_policy = False, "deny"

    def add_guest(self, role, host, subnet=None):
        subnet = subnet or (FRONT if role == "client" else BACK)
        number = min(set(range(10, 100)) - {guest.number for guest in self.guests})
        endpoint = f"vm-{number}"
        identity = dict(domain=self.name, endpoint=endpoint, subnet=subnet, number=number)
        identity["mtu"] = 1350 if self.tunnels == ENCRYPTED else 1430
        self.guests.append(Guest(f"{self.name}-{endpoint}", inner(subnet, number), role=role, host=host, **identity))
        return self.guests[-1]

    def with_role(self, role):
        return [guest for guest in self.guests if guest.role == role]

    def machines(self):
        return [self.outside, *self.guests]

    async def start(self):
        await self.apply()
        await aio.concurrently([outside.add_machine(self.outside), *(guest.boot() for guest in self.guests)])

    async def apply(self):
        settings = dict(defaultPolicy=self.default_policy, trafficHistory="1d", **self.tunnels)
        domain = dict(kind="Domain", name=self.name, spec=settings)
        objects = [dict(kind=kind, domain=self.name, name=name, spec=spec) for kind, name, spec in self.objects()]
        await aio.fabricctl(API_HOST, "apply --wait -f -", "\n---\n".join(map(json.dumps, [domain, *objects])))

    def objects(self):
        # An older network with the same subnet puts this tenant's traffic into a conntrack zone of its own.
        yield "Network", "annex", dict(subnets=["10.250.0.0/24"])
        yield "Network", "wing", dict(subnets=["10.250.0.0/24" if self.has_own_zone else "10.251.0.0/24"])
        for subnet, name in NETWORKS.items():
            ipv4, ipv6 = inner(subnet, 0)
            services = dict(dhcp=True, metadata=dict(address=METADATA_ADDRESS), interceptDns=self.index == 2)
            if subnet == FRONT:
                services["dns"] = dict(enabled=True, forwarders=[outside.FORWARDER])
            yield "Network", name, dict(subnets=[f"{ipv4}/24", f"{ipv6}/64"], **services)
        yield "Router", "core", dict(networks=[*NETWORKS.values(), "wing"])
        yield "Gateway", "out", self.gateway()
        for guest in self.guests:
            spec = dict(network=NETWORKS[guest.subnet], mac=guest.mac, addresses=guest.addresses)
            metadata = dict(userData=self.user_data(guest))
            yield (
                "Endpoint",
                guest.endpoint,
                spec | guest.binding() | dict(labels=labels(guest.role), metadata=metadata),
            )
        # A booting guest's router solicitations and MLD reports would otherwise count as policy drops.
        ipv6 = [dict(action="allow", protocol="icmpv6", icmpType=number) for number in (133, 143)]
        yield "SecurityPolicy", "everyone", dict(appliesTo={}, egress=ipv6, ingress=ipv6)
        rejected = dict(action="reject", protocol="tcp", ports=[REJECTED_PORT])
        yield "SecurityPolicy", "guard", dict(appliesTo={}, protected=True, egress=[rejected])
        if not self.learns:
            yield from self.load_policies()

    def load_policies(self, clients_outside=ANYWHERE):
        egress = self.rules("to", [clients_outside, dict(selector={})])
        yield "SecurityPolicy", "clients", dict(appliesTo=selector("client"), egress=egress)
        egress = self.rules("to", [ANYWHERE, dict(selector={})])
        ingress = self.rules("from", [ANYWHERE, dict(selector=selector("client"))])
        servers = dict(matchExpressions=[dict(key="role", operator="NotIn", values=["client"])])
        yield "SecurityPolicy", "servers", dict(appliesTo=servers, ingress=ingress, egress=egress)

    def user_data(self, guest):
        return f"{guest.name} {self.policy_revision}"

    def gateway(self):
        return dict(router="core", mode="host")

    def rules(self, direction, peers):
        """Allows the load. Each revision puts other rules, for unused ports, in front."""
        unused = range(9000, 9000 + self.policy_revision % 4)
        services = {"tcp": ["80", f"{LONG_PORTS[0]}-{LONG_PORTS[-1]}"], "udp": ["53", "69"]}
        return [dict(action="deny", protocol="tcp", ports=[port]) for port in unused] + [
            {"action": "allow", direction: peer, "protocol": protocol, "ports": ports}
            for peer in peers
            for protocol, ports in services.items()
        ]

    def paths(self):
        return self.dual_stack("host-mode", self.client, self.outside.addresses, 0.2)

    def dual_stack(self, name, client, addresses, weight=1, server=None):
        return [Path(self.name, name, client, address, weight * self.load, server) for address in addresses]


class SameHostTenant(Tenant):
    """Its client also uses a load balancer with `sameHost`, which must never choose the backend on the other host.

    Neither may node ports with `nodes.local`, which the outside reaches through a transparent host port.
    That port also forwards the outside to the other backend's own addresses.
    """

    def __init__(self, name, index, tunnels):
        super().__init__(name, index, tunnels)
        self.local_backend = self.add_guest("local", self.client.host)
        self.remote_backend = self.add_guest("local", API_HOST)
        self.internal, self.intercepted = inner(BACK, 100), outside.remote(200)
        self.to_outside = inner(BACK, 101)

    async def start(self):
        lab.sysctl(self.client.host, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        hops = zip(self.remote_backend.addresses, external(3), strict=True)
        for address, hop in hops:
            await aio.ip(outside.ROUTER, f"route add {address} via {hop}")
        await super().start()

    def objects(self):
        yield from super().objects()
        backends = dict(selector=selector("local"), sameHost=True)
        addresses = dict(addresses=self.internal, intercept=self.intercepted, network=NETWORKS[BACK])
        yield "LoadBalancer", "local", dict(**addresses, ports=served_ports(), backends=backends)
        nodes = dict(ports=[port | dict(nodePort=port["port"]) for port in served_ports()], nodes=dict(local=True))
        yield "LoadBalancer", "nodes", dict(addresses=inner(BACK, 102), backends=backends, **nodes)
        binding = dict(node=self.client.host, host=True, transparent=True, forwardFrom=self.outside.addresses)
        spec = dict(network=NETWORKS[FRONT], addresses=inner(FRONT, 200), labels=labels("client"))
        yield "Endpoint", "host", spec | dict(binding=binding)
        clients = dict(sourceRanges=self.client.addresses, affinity="clientAddress", affinityTimeout="10s")
        empty = dict(ports=served_ports(), backends=dict(selector=selector("none")))
        yield "LoadBalancer", "remote", dict(addresses=self.to_outside, **clients, **empty)
        servers = dict(external=self.outside.addresses, weight=2)
        yield "LoadBalancer", "servers", dict(extends="remote", ports=served_ports(), backends=servers)

    def paths(self):
        paths = self.dual_stack("same-host", self.client, self.internal, 0.2, self.local_backend)
        paths += self.dual_stack("intercepted", self.client, self.intercepted, 0.1, self.local_backend)
        paths += self.dual_stack("external-backend", self.client, self.to_outside, 0.1)
        paths += self.dual_stack("local-node-port", self.outside, external(3), 0.1, self.local_backend)
        paths += self.dual_stack("forwarded", self.outside, self.remote_backend.addresses, 0.1, self.remote_backend)
        return super().paths() + paths


class NatTenant(Tenant):
    """A client, load-balanced backends and two guests that take turns holding a floating IP, behind mode `nat`.

    The first tenant's client also reaches the backends through a node port of API_HOST.
    The second has static routes on its gateway, and floating IPs as its load balancer's external addresses.
    With `bulk`, two more guests serve the bulk of idle connections, behind addresses that no event changes.
    """

    def __init__(self, name, index, tunnels, bulk):
        super().__init__(name, index, tunnels)
        hosts = OTHER_HOSTS[index:] + OTHER_HOSTS[:index]
        self.client.host, self.client.apply_binding = hosts[0], self.apply
        for host in PREFERRED_NODE, *hosts[:2]:
            self.add_guest("web", host)
        self.add_guest("spare", hosts[2])
        self.holder, self.next_holder = (self.add_guest("floating", host) for host in hosts[1:])
        self.bulk_servers = [self.add_guest("bulk", host) for host in hosts[1:] if bulk]
        self.draining = []
        first = 16 * (index + 1)
        self.snat, self.pool = external(first), external(first + 8)
        self.floating, self.public, self.bulk_floating, self.bulk_public = (external(first + n) for n in range(9, 13))
        self.internal, self.bulk_internal = inner(BACK, 100), inner(BACK, 101)
        self.host_port = inner(FRONT, 200) if index == 0 else ()

    async def start(self):
        if self.host_port:
            lab.sysctl(API_HOST, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        await super().start()

    def addresses_of(self, guest):
        """The addresses at which a guest may get requests."""
        shared = {"web": self.internal + self.public + self.host_port, "floating": self.floating}
        return guest.addresses + shared.get(guest.role, ())

    def peers_of(self, guest):
        """The guest, and the machines with which it has connections that carry load."""
        peers = {"client": self.with_role("web") + self.with_role("spare"), "web": [self.client]}
        return [guest, self.outside, *peers.get(guest.role, [])]

    def uplink(self):
        hops = zip(outside.PREFIXES, external(1), strict=True)
        routes = [dict(prefix=prefix, via=via) for prefix, via in hops if self.index == 1]
        return dict(nodes=outside.GATEWAY_NODES, interface="ext0", nextHops=external(1), routes=routes)

    def gateway(self):
        pool = [f"{self.pool[0]}/29", f"{self.pool[1]}/125"]
        return dict(router="core", mode="nat", snatAddresses=self.snat, addressPool=pool, **self.uplink())

    def objects(self):
        yield from super().objects()
        yield from self.address_set()
        yield from floating_ips("moving", self.floating, self.holder)
        if is_indirect := self.index == 1:
            for family, address, target in zip(["ipv4", "ipv6"], self.public, self.internal, strict=True):
                yield "FloatingIP", f"web-{family}", dict(gateway="out", address=address, innerAddress=target)
        addresses = self.internal if is_indirect else self.internal + self.public
        yield load_balancer("web", addresses, self.draining, node_ports=bool(self.host_port))
        if self.host_port:
            spec = dict(network=NETWORKS[FRONT], addresses=self.host_port, labels=labels("client", host="yes"))
            yield "Endpoint", "host", spec | dict(binding=dict(node=API_HOST, host=True))
        if self.bulk_servers:
            yield from floating_ips("bulk", self.bulk_floating, self.bulk_servers[0])
            yield load_balancer("bulk", self.bulk_internal + self.bulk_public, [])

    def address_set(self):
        """Only the set admits TCP to the floating IP, whatever else allows it. Each revision replaces its prefixes."""
        cidrs = [str(part) for each in outside.PREFIXES for part in ip_network(each).subnets(self.policy_revision % 8)]
        yield "AddressSet", "outside", dict(cidrs=cidrs)
        ingress = [
            {"action": action, "from": peer, "protocol": "tcp", "ports": [80, LONG_PORTS[0]]}
            for action, peer in [("allow", dict(addressSets=["outside"])), ("deny", ANYWHERE)]
        ]
        yield "SecurityPolicy", "floating", dict(appliesTo=selector("floating"), priority=2000, ingress=ingress)

    def load_policies(self):
        yield from super().load_policies(dict(dnsNames=[outside.dns_name(self.outside)]))
        if self.host_port:
            ingress = self.rules("from", [dict(selector=selector("client"))])
            yield "SecurityPolicy", "host", dict(appliesTo=dict(matchLabels=dict(host="yes")), ingress=ingress)

    async def look_up_outside(self, client):
        """Clients and containers reach the outside machine only after this."""
        name, resolver = outside.dns_name(self.outside), inner(FRONT, 1)[0]
        answer = await aio.run(client.name, "dig", "-r", "+short", "+tries=1", f"@{resolver}", name, "A", name, "AAAA")
        if tuple(answer.split()) != self.outside.addresses:
            raise aio.StepError(f"{client.name} resolves {name} to '{answer}'")

    async def await_backends(self):
        async def are_healthy():
            backends = (await aio.query(API_HOST, f"get loadbalancer {self.name}/web"))["status"].get("backends", [])
            healthy = {backend["address"] for backend in backends if backend["state"] == "healthy"}
            serving = [guest for guest in self.with_role("web") if guest not in self.draining]
            return healthy == {address for guest in serving for address in guest.addresses}

        await aio.eventually(f"the backends of {self.name} are healthy", are_healthy)

    def paths(self):
        # The guest that does not hold the floating IP uses SNAT meanwhile.
        paths = self.paths_through(self.internal, self.public, self.floating, self.with_role("floating"))
        return paths + self.dual_stack("node-port-lb", self.client, self.host_port, 0.5)

    def bulk_paths(self):
        return self.paths_through(self.bulk_internal, self.bulk_public, self.bulk_floating, self.bulk_servers[:1])

    def paths_through(self, internal, public, floating, holders):
        paths = self.dual_stack("snat", self.client, self.outside.addresses)
        paths += self.dual_stack("internal-lb", self.client, internal)
        paths += self.dual_stack("external-lb", self.outside, public)
        paths += self.dual_stack("floating-in", self.outside, floating)
        for guest in holders:
            paths += self.dual_stack("floating-out", guest, self.outside.addresses, 1 / len(holders))
        return paths


def labels(role, **others):
    """Proposals group by `app`, which a backend keeps when it becomes the spare."""
    return dict(role=role, app="web" if role == "spare" else role, **others)


def selector(role):
    return dict(matchLabels=dict(role=role))


def floating_ips(name, addresses, guest):
    for family, address in zip(["ipv4", "ipv6"], addresses, strict=True):
        yield "FloatingIP", f"{name}-{family}", dict(gateway="out", address=address, endpoint=guest.endpoint)


def served_ports():
    return [dict(port=port) for port in [80, *LONG_PORTS]] + [dict(protocol="udp", port=port) for port in (53, 69)]


def load_balancer(role, addresses, draining, node_ports=False):
    ports = [port | dict(nodePort=port["port"]) for port in served_ports()] if node_ports else served_ports()
    backends = dict(selector=selector(role), draining=[guest.endpoint for guest in draining])
    check = dict(type="http", port=LONG_PORTS[0], path="/empty")
    return "LoadBalancer", role, dict(addresses=addresses, ports=ports, backends=backends, healthCheck=check)
