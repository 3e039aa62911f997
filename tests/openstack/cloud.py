"""Clients of Neutron's API. They use its JSON directly, so that the tests see each status code and message."""

import functools
import uuid

import openstack

import neutron_lab

PUBLIC_SUBNETS = [
    {"cidr": "203.0.113.0/24", "ip_version": 4, "gateway_ip": "203.0.113.1"},
    {"cidr": "2001:db8:e::/64", "ip_version": 6, "gateway_ip": "2001:db8:e::1"},
]


class Refused(Exception):
    def __init__(self, response):
        super().__init__(f"{response.status_code} {response.text}")
        self.status = response.status_code


class Client:
    def __init__(self, connection):
        self.connection = connection
        self.project_id = connection.current_project_id

    def request(self, method, path, body=None):
        response = self.connection.network.request(path, method, json=body, raise_exc=False)
        if not response.ok:
            raise Refused(response)
        return response.json() if response.content else None

    def create(self, kind, **fields):
        return self.request("POST", _path(kind), {kind: fields})[kind]

    def get(self, kind, resource):
        return self.request("GET", _path(kind, resource))[kind]

    def list(self, kind, **filters):
        query = "&".join(f"{name}={value}" for name, value in filters.items())
        return self.request("GET", f"{_path(kind)}?{query}")[f"{kind}s"]

    def update(self, kind, resource, **fields):
        return self.request("PUT", _path(kind, resource), {kind: fields})[kind]

    def delete(self, kind, resource):
        self.request("DELETE", _path(kind, resource))

    def act(self, kind, resource, action, **body):
        return self.request("PUT", f"{_path(kind, resource)}/{action}", body)


def _path(kind, resource=None):
    return f"/{kind.replace('_', '-')}s" + (f"/{resource['id']}" if resource else "")


@functools.cache
def admin():
    """Also has the role `service`, with which Nova binds ports."""
    connection = openstack.connect()
    _grant(connection, connection.current_project_id, connection.current_user_id, "service")
    return Client(openstack.connect())


@functools.cache
def public_network():
    if found := admin().list("network", name="public"):
        return found[0]
    provider = {"provider:network_type": "flat", "provider:physical_network": "public", "router:external": True}
    network = admin().create("network", name="public", **provider)
    for subnet in PUBLIC_SUBNETS:
        admin().create("subnet", network_id=network["id"], enable_dhcp=False, **subnet)
    return network


def _grant(connection, project_id, user_id, role):
    identity = connection.identity
    identity.assign_project_role_to_user(project_id, user_id, identity.find_role(role, ignore_missing=False))


class Tenant(Client):
    """A member of a new project."""

    def __init__(self):
        identity, name = admin().connection.identity, f"test-{uuid.uuid4().hex}"
        password = (neutron_lab.CLOUD / "password").read_text().strip()
        project = identity.create_project(name=name, domain_id="default")
        self.user = identity.create_user(name=name, password=password, domain_id="default")
        _grant(admin().connection, project.id, self.user.id, "member")
        super().__init__(admin().connection.connect_as(username=name, project_name=name))
        self.domain = f"neutron-{project.id}"

    def purge(self):
        def owned(kind):
            return admin().list(kind, project_id=self.project_id)

        for floating in owned("floatingip"):
            for forwarding in floating["port_forwardings"]:
                admin().request("DELETE", f"{_path('floatingip', floating)}/port_forwardings/{forwarding['id']}")
            admin().delete("floatingip", floating)
        for router in owned("router"):
            admin().update("router", router, routes=[])
            for port in admin().list("port", device_id=router["id"], device_owner="network:router_interface"):
                admin().act("router", router, "remove_router_interface", port_id=port["id"])
        for kind in ("router", "trunk", "port", "network", "security_group", "address_group"):
            for resource in owned(kind):
                admin().delete(kind, resource)

    def remove(self):
        self.purge()
        self.connection.close()
        admin().connection.identity.delete_user(self.user)
        admin().connection.identity.delete_project(self.project_id)
