"""A project's Neutron resources and the operator's settings, as plain data."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

Address = IPv4Address | IPv6Address
Prefix = IPv4Network | IPv6Network

OVERLAY_TYPES = ("geneve", "vxlan")


@dataclass(frozen=True)
class Settings:
    """The options that affect rendering; config.py describes them."""

    owner: str = "neutron"
    external_interfaces: Mapping[str, str] = field(default_factory=dict)
    gateway_nodes: tuple[str, ...] = ()
    host_nodes: Mapping[str, str] = field(default_factory=dict)
    dns_forwarders: tuple[Address, ...] = ()
    metadata_url: str | None = field(default=None, repr=False)
    metadata_secret: str = field(default="", repr=False)
    metadata_address: Address | None = None


@dataclass(frozen=True)
class Route:
    prefix: Prefix
    via: Address


@dataclass
class Subnet:
    id: str
    prefix: Prefix
    gateway: Address | None = None
    dhcp: bool = True
    slaac: bool = False
    dns_servers: list[Address] = field(default_factory=list)
    routes: list[Route] = field(default_factory=list)


@dataclass
class Network:
    id: str
    type: str = "vxlan"
    physical_network: str | None = None
    segments: int = 1
    external: bool = False
    enabled: bool = True
    mtu: int = 1430
    subnets: list[Subnet] = field(default_factory=list)

    @property
    def is_overlay(self) -> bool:
        """Other networks exist outside Fabric, which only connects gateways to them."""
        return self.type in OVERLAY_TYPES

    @property
    def forwards(self) -> bool:
        return self.is_overlay and self.enabled


@dataclass(frozen=True)
class AddressPair:
    mac: str
    prefix: Prefix


@dataclass
class Port:
    """A workload's port. Its addresses stay text, because parsing them would dominate the time to read a project."""

    id: str
    network_id: str
    project_id: str
    mac: str
    device_id: str = ""
    enabled: bool = True
    status: str = "DOWN"
    port_security: bool = True
    # The host is also set while Neutron binds the port again, which must not interrupt its traffic.
    host: str | None = None
    is_bound: bool = False
    migration_host: str | None = None
    addresses: list[str] = field(default_factory=list)
    pairs: list[AddressPair] = field(default_factory=list)
    group_ids: list[str] = field(default_factory=list)


@dataclass
class RouterPort:
    id: str
    router_id: str
    network_id: str
    enabled: bool = True
    status: str = "DOWN"
    addresses: list[Address] = field(default_factory=list)


@dataclass
class GatewayPort(RouterPort):
    # None unless the external network is flat.
    physical_network: str | None = None
    next_hops: list[Address] = field(default_factory=list)


@dataclass
class Router:
    id: str
    enabled: bool = True
    snat: bool = True
    gateway: GatewayPort | None = None
    routes: list[Route] = field(default_factory=list)


@dataclass
class FloatingIP:
    id: str
    address: Address
    router_id: str
    port_id: str
    fixed_address: Address
    status: str = "DOWN"


@dataclass(frozen=True)
class Rule:
    """A security group rule. For ICMP, `low` and `high` are the type and the code."""

    direction: str
    version: int
    protocol: int | None = None
    low: int | None = None
    high: int | None = None
    remote_group_id: str | None = None
    # None matches any address.
    remote_prefixes: tuple[Prefix, ...] | None = None


@dataclass
class Project:
    """The project's networks and routers, with everything on them, whichever project that belongs to."""

    id: str
    networks: dict[str, Network] = field(default_factory=dict)
    ports: list[Port] = field(default_factory=list)
    routers: dict[str, Router] = field(default_factory=dict)
    interfaces: list[RouterPort] = field(default_factory=list)
    floating_ips: list[FloatingIP] = field(default_factory=list)
    # The rules of the security groups that the ports use, by group.
    rules: dict[str, list[Rule]] = field(default_factory=dict)

    def connected_ports(self) -> list[Port]:
        """The ports that become endpoints. Leaving out unbound ones lets other ports list their addresses."""
        usable = {network.id for network in self.networks.values() if network.forwards}
        return [port for port in self.ports if port.host and port.enabled and port.network_id in usable]

    def interfaces_of(self, router: Router) -> list[RouterPort]:
        return [port for port in self.interfaces if port.router_id == router.id]

    def subnets_of(self, interfaces: list[RouterPort]) -> list[Subnet]:
        """The subnets in which these ports have an address."""
        return [
            subnet
            for port in interfaces
            for subnet in self.networks[port.network_id].subnets
            if any(address in subnet.prefix for address in port.addresses)
        ]
