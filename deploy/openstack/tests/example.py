"""A valid project that the tests modify: a dual-stack network with one instance, behind a router with a gateway."""

from ipaddress import ip_address, ip_network

from networking_fabric.model import (
    AddressGroup,
    FloatingIP,
    GatewayPort,
    Network,
    Port,
    Project,
    Route,
    Router,
    RouterPort,
    Rule,
    Settings,
    Subnet,
)

SETTINGS = Settings(
    external_interfaces={"public": "ext0"},
    gateway_nodes=("fab1", "fab2"),
    dns_forwarders=(ip_address("192.0.2.53"), ip_address("10.0.0.53")),
    metadata_url="http://192.0.2.100:8775",
    metadata_secret="secret",
    metadata_address=ip_address("198.51.100.254"),
)
PORT_ID = "0123456789abcdef"


def subnet(name: str, cidr: str) -> Subnet:
    return Subnet(name, ip_network(cidr), ip_network(cidr)[1])


def route(prefix: str, via: str) -> Route:
    return Route(ip_network(prefix), ip_address(via))


def address_group(name: str, *cidrs: str) -> AddressGroup:
    return AddressGroup(name, tuple(map(ip_network, cidrs)))


def port(name: str, *addresses: str) -> Port:
    mac = f"fa:16:3e:00:00:{sum(name.encode()) % 256:02x}"
    return Port(name, "lan", "red", mac, host="fab1", is_bound=True, addresses=list(addresses), group_ids=["web"])


def project() -> Project:
    instance = port(PORT_ID, "10.0.0.11", "fd00::11")
    instance.device_id, instance.host = "instance-1", "Fab3.example.org"
    gateway = GatewayPort(
        "outer",
        "core",
        "public",
        addresses=[ip_address("203.0.113.10"), ip_address("2001:db8::10")],
        physical_network="public",
        prefixes=[ip_network("203.0.113.0/24"), ip_network("2001:db8::/64")],
        next_hops=[ip_address("203.0.113.1"), ip_address("2001:db8::1")],
    )
    return Project(
        "red",
        networks={"lan": Network("lan", subnets=[subnet("v4", "10.0.0.0/24"), subnet("v6", "fd00::/64")])},
        ports=[instance],
        routers={"core": Router("core", gateway=gateway, routes=[route("10.7.0.0/16", "10.0.0.11")])},
        interfaces=[RouterPort("inner", "core", "lan", addresses=[ip_address("10.0.0.1"), ip_address("fd00::1")])],
        floating_ips=[FloatingIP("float", ip_address("203.0.113.20"), "core", PORT_ID, ip_address("10.0.0.11"))],
        rules={"web": [Rule("ingress", 4, 6, 80, 80), Rule("egress", 6)]},
    )
