"""The options in the section [fabric] of ml2_conf.ini."""

from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from oslo_config import cfg, types

from . import address_sets
from .client import Node, UnavailableError, tls_context
from .model import Settings
from .names import LABEL

GROUP = "fabric"
DEFAULT_DNS_DOMAIN = "openstacklocal"
NAME = types.String(regex=f"^{LABEL.pattern}$")
OPTIONS = [
    cfg.ListOpt(
        "urls",
        default=["unix:///run/fabric/api.sock"],
        item_type=types.String(regex=r"^(https://[^/@]+/?|unix:///.+)$"),
        help="The Fabric nodes to use, in order of preference: https://HOST:PORT or unix:///PATH.",
    ),
    cfg.StrOpt("cert_file", help="The certificate of a Fabric user with the role admin, for https."),
    cfg.StrOpt("key_file", help="Its private key, if cert_file lacks it."),
    cfg.StrOpt("ca_file", help="The cluster's root certificates, if cert_file lacks them."),
    cfg.Opt(
        "owner",
        type=types.String(regex=f"^{LABEL.pattern}$", max_length=30),
        default="neutron",
        help="The owner of the driver's objects, and the prefix of its domains. Each cloud on a cluster needs its own.",
    ),
    cfg.DictOpt(
        "external_interfaces",
        default={},
        help="The gateway nodes' interface for the physical network of each external network, such as public:ext0.",
    ),
    cfg.ListOpt("gateway_nodes", default=[], item_type=NAME, help="The nodes over which the routers are spread."),
    cfg.DictOpt("gateway_zones", default={}, help="NODE:ZONE for each gateway node that is in an availability zone."),
    cfg.ListOpt("bgp_networks", default=[], help="The physical networks that the gateway nodes announce by BGP."),
    cfg.Opt(
        "host_nodes",
        type=types.Dict(NAME),
        default={},
        help="HOST:NODE for each Nova host whose node is not named by the first label of the host's name.",
    ),
    cfg.ListOpt(
        "dns_forwarders",
        default=[],
        item_type=types.IPAddress(),
        help="Up to 4 resolvers for the subnets that have no name servers. By default, those of each host.",
    ),
    cfg.URIOpt(
        "metadata_url",
        schemes=["http", "https"],
        secret=True,
        help="Nova's metadata API, as the compute hosts reach it. Without it there is no metadata service.",
    ),
    cfg.StrOpt("metadata_proxy_shared_secret", default="", secret=True, help="The same as in nova.conf."),
    cfg.IPOpt("metadata_address", help="The address at which guests find metadata, if not Fabric's default."),
    cfg.IntOpt("repair_interval", default=300, min=1, help="Seconds between comparisons of all projects with Fabric."),
]

cfg.CONF.register_opts(OPTIONS, GROUP)


def list_opts() -> list[tuple[str, list[Any]]]:
    """For oslo-config-generator."""
    return [(GROUP, OPTIONS)]


def settings() -> Settings:
    options = cfg.CONF[GROUP]
    if (options.external_interfaces or options.bgp_networks) and not options.gateway_nodes:
        raise ValueError("[fabric] external_interfaces and bgp_networks need gateway_nodes")
    if not options.gateway_zones.keys() <= set(options.gateway_nodes):
        raise ValueError("[fabric] gateway_zones names a node that is not in gateway_nodes")
    dns_domain = (getattr(cfg.CONF, "dns_domain", None) or DEFAULT_DNS_DOMAIN).lower().rstrip(".")
    if len(options.dns_forwarders) > 4:
        raise ValueError("[fabric] dns_forwarders takes at most 4 addresses")
    return Settings(
        owner=options.owner,
        external_interfaces=options.external_interfaces,
        gateway_nodes=tuple(dict.fromkeys(options.gateway_nodes)),
        gateway_zones=options.gateway_zones,
        bgp_networks=tuple(options.bgp_networks),
        dns_domain=None if dns_domain == DEFAULT_DNS_DOMAIN else dns_domain,
        host_nodes=options.host_nodes,
        dns_forwarders=tuple(map(ip_address, options.dns_forwarders)),
        metadata_url=options.metadata_url,
        metadata_secret=options.metadata_proxy_shared_secret,
        metadata_address=ip_address(options.metadata_address) if options.metadata_address else None,
    )


def nodes() -> list[Node]:
    """Reads the certificate files on each call, so that renewing them needs no restart."""
    options = cfg.CONF[GROUP]
    if not options.urls:
        raise ValueError("[fabric] urls is empty")
    if not options.cert_file and any(url.startswith("https:") for url in options.urls):
        raise ValueError("[fabric] urls with https need a cert_file")
    tls = tls_context(options.cert_file, options.key_file, options.ca_file) if options.cert_file else None
    return [Node(url, tls) for url in options.urls]


def has_address_sets() -> bool:
    """False if no node can be asked, as in a check before the certificate exists."""
    with suppress(ValueError, OSError):
        for node in nodes():
            with suppress(UnavailableError):
                return node.cluster_version() >= address_sets.CLUSTER_VERSION
    return False


def repair_interval() -> int:
    return int(cfg.CONF[GROUP].repair_interval)
