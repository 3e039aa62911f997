"""A project's Neutron resources and the operator's settings, as plain data."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

Address = IPv4Address | IPv6Address
Prefix = IPv4Network | IPv6Network

OVERLAY_TYPES = ("geneve", "vxlan")
PROVIDER_TYPES = ("flat", "vlan")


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
    bgp_networks: tuple[str, ...] = ()
    gateway_zones: Mapping[str, str] = field(default_factory=dict)
    # Neutron's own option, without the final dot. None for its default, which turns the ports' names off.
    dns_domain: str | None = None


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
    gateway_is_port: bool = False
    has_segment: bool = False
    has_load_balancer: bool = False
    # False if the outside reaches these addresses elsewhere.
    is_routable: bool = True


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
    vlan: int | None = None
    has_instances: bool = False
    qos_policy_id: str | None = None
    dns_domain: str = ""

    @property
    def is_overlay(self) -> bool:
        return self.type in OVERLAY_TYPES

    @property
    def is_rendered(self) -> bool:
        """A provider network without instances only connects gateways, which need no Network."""
        return self.is_overlay or self.type in PROVIDER_TYPES and self.has_instances

    @property
    def forwards(self) -> bool:
        return self.is_rendered and self.enabled


@dataclass(frozen=True)
class AddressPair:
    mac: str
    prefix: Prefix


@dataclass(frozen=True)
class DhcpOption:
    name: str
    value: str
    version: int = 4


@dataclass(frozen=True)
class Tag:
    """A subport's place on its trunk."""

    parent_id: str
    vlan: int


@dataclass
class Trunk:
    id: str
    port_id: str
    status: str = "DOWN"


@dataclass(frozen=True)
class BandwidthLimit:
    direction: str
    kbps: int
    burst_kbits: int = 0


@dataclass
class QosPolicy:
    limits: list[BandwidthLimit] = field(default_factory=list)
    dscp: int | None = None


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
    # Nova waits for the port to become ACTIVE before it starts the migration.
    is_migrating: bool = False
    updated_at: datetime | None = None
    dns_name: str = ""
    dns_domain: str = ""
    dhcp_options: list[DhcpOption] = field(default_factory=list)
    # Its own, or else its network's.
    qos_policy_id: str | None = None
    tag: Tag | None = None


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
    # None unless the external network is a provider network.
    physical_network: str | None = None
    next_hops: list[Address] = field(default_factory=list)
    vlan: int | None = None
    prefixes: list[Prefix] = field(default_factory=list)


@dataclass
class Router:
    id: str
    enabled: bool = True
    snat: bool = True
    gateway: GatewayPort | None = None
    routes: list[Route] = field(default_factory=list)
    zones: list[str] = field(default_factory=list)


@dataclass
class FloatingIP:
    id: str
    address: Address
    router_id: str
    port_id: str
    fixed_address: Address
    status: str = "DOWN"


@dataclass(frozen=True)
class Forwarding:
    protocol: str
    external_ports: range
    address: Address
    # One, or as many as the external ports.
    ports: range


@dataclass
class ForwardingIP:
    """A floating IP with port forwardings."""

    id: str
    address: Address
    router_id: str
    status: str = "DOWN"
    forwardings: list[Forwarding] = field(default_factory=list)


@dataclass(frozen=True)
class AddressGroup:
    id: str
    prefixes: tuple[Prefix, ...] = field(hash=False)


@dataclass(frozen=True)
class Rule:
    """A security group rule. For ICMP, `low` and `high` are the type and the code."""

    direction: str
    version: int
    protocol: int | None = None
    low: int | None = None
    high: int | None = None
    remote_group_id: str | None = None
    remote_prefix: Prefix | None = None
    address_group: AddressGroup | None = None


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
    forwarding_ips: list[ForwardingIP] = field(default_factory=list)
    trunks: list[Trunk] = field(default_factory=list)
    qos_policies: dict[str, QosPolicy] = field(default_factory=dict)

    def connected_ports(self) -> list[Port]:
        """The ports that become endpoints. Leaving out unbound ones lets other ports list their addresses."""
        usable = {network.id for network in self.networks.values() if network.forwards}
        ports = {port.id: port for port in self.ports if port.host and port.enabled and port.network_id in usable}
        return [port for port in ports.values() if not port.tag or port.tag.parent_id in ports]

    def provider_ids(self) -> set[str]:
        return {network.id for network in self.networks.values() if not network.is_overlay}

    def pool_of(self, router: Router) -> list[Address]:
        """The addresses of the router's floating IPs."""
        both: list[FloatingIP | ForwardingIP] = [*self.floating_ips, *self.forwarding_ips]
        return [floating.address for floating in both if floating.router_id == router.id]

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
