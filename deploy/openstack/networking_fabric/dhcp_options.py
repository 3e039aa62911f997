"""Encodes a port's extra DHCP options, which have dnsmasq's names and syntax."""

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from typing import NamedTuple

from .model import DhcpOption
from .names import Spec

OPTIONS_MAX = 32
BYTES_MAX = 255
DNS_SERVERS_MAX = 8
DNS_SERVERS = {4: 6, 6: 23}
# dnsmasq's number for the header field siaddr.
NEXT_SERVER = 255
RESERVED = {4: (0, 50, 52, 53, 54, 55, 57, 61, 82), 6: (0, 1, 2, 3, 4, 5, 6, 8, 9, 13, 14, 25, 26)}


def _items(value: str) -> list[str]:
    """ML2/OVN also takes semicolons and braces."""
    return re.findall(r'[^\s,;{}\[\]"]+', value)


def _ipv4(value: str) -> bytes:
    return b"".join(IPv4Address(item).packed for item in _items(value))


def _ipv6(value: str) -> bytes:
    return b"".join(IPv6Address(item).packed for item in _items(value))


def _text(value: str) -> bytes:
    return value.strip('"').encode()


def _number(size: int, value: str) -> bytes:
    return int(value).to_bytes(size, signed=value.startswith("-"))


def _names(value: str) -> bytes:
    labels = [label for name in _items(value) for label in [*name.rstrip(".").encode("idna").split(b"."), b""]]
    return b"".join(bytes([len(label)]) + label for label in labels)


def _routes(value: str) -> bytes:
    """RFC 3442."""
    items, data = _items(value), b""
    for prefix, via in zip(map(IPv4Network, items[::2]), items[1::2], strict=True):
        data += bytes([prefix.prefixlen]) + prefix[0].packed[: (prefix.prefixlen + 7) // 8] + _ipv4(via)
    return data


def _guess(version: int, value: str) -> bytes:
    with suppress(ValueError):
        return _ipv4(value) if version == 4 else _ipv6(value)
    if value.isdecimal():
        return _number(1 if int(value) < 1 << 8 else 2 if int(value) < 1 << 16 else 4, value)
    is_hex = re.fullmatch(r"[0-9a-fA-F]{2}(:[0-9a-fA-F]{2})+", value)
    return bytes.fromhex(value.replace(":", "")) if is_hex else _text(value)


class Definition(NamedTuple):
    code: int
    encode: Callable[[str], bytes]


def _define(encode: Callable[[str], bytes], **codes: int) -> dict[str, Definition]:
    return {name.replace("_", "-"): Definition(code, encode) for name, code in codes.items()}


KNOWN = {
    4: _define(_ipv4, netmask=1, router=3, dns_server=6, log_server=7, lpr_server=9, swap_server=16, policy_filter=21)
    | _define(_ipv4, broadcast=28, router_solicitation=32, static_route=33, nis_server=41, ntp_server=42)
    | _define(_ipv4, netbios_ns=44, smtp_server=69, tftp_server_address=150, server_ip_address=NEXT_SERVER)
    | _define(_text, hostname=12, domain_name=15, root_path=17, nis_domain=40, vendor_class=60, tftp_server=66)
    | _define(_text, bootfile_name=67, posix_timezone=100, tzdb_timezone=101, path_prefix=210, wpad=252)
    | _define(partial(_number, 1), ip_forward_enable=19, default_ttl=23, router_discovery=31, ethernet_encap=36)
    | _define(partial(_number, 1), tcp_ttl=37, netbios_nodetype=46)
    | _define(partial(_number, 2), mtu=26)
    | _define(partial(_number, 4), time_offset=2, arp_timeout=35, tcp_keepalive=38, lease_time=51, t1=58, t2=59)
    | _define(_names, domain_search=119)
    | _define(_routes, classless_static_route=121, ms_classless_static_route=249),
    6: _define(_ipv6, sip_server=22, dns_server=23, nis_server=27, sntp_server=31)
    | _define(_names, domain_search=24)
    | _define(_text, bootfile_name=59, bootfile_url=59),
}


def _definition(option: DhcpOption) -> Definition:
    name, known = option.name.lower().replace("_", "-"), KNOWN[option.version]
    if name in known:
        return known[name]
    limit = 1 << (8 if option.version == 4 else 16)
    if not name.isdecimal() or int(name) in RESERVED[option.version] or int(name) >= limit:
        raise ValueError("it is unknown or reserved; an unknown one can be set by its number")
    numbered = (definition for definition in known.values() if definition.code == int(name))
    return next(numbered, Definition(int(name), partial(_guess, option.version)))


def _render(option: DhcpOption) -> Spec:
    code, encode = _definition(option)
    data = encode(option.value) if option.value.strip() else b""
    if code == DNS_SERVERS[option.version]:
        if len(servers := _items(option.value)) > DNS_SERVERS_MAX:
            raise ValueError(f"it has more than {DNS_SERVERS_MAX} addresses")
        return {"dnsServers": servers or ["0.0.0.0" if option.version == 4 else "::"]}
    if (option.version, code) == (4, NEXT_SERVER):
        return {"nextServer": str(IPv4Address(data))}
    if len(data) > BYTES_MAX:
        raise ValueError(f"it has more than {BYTES_MAX} bytes")
    return {"options": [{"code": code, "ipv6": option.version == 6, "hex": data.hex(":")}]}


def unsupported(option: DhcpOption) -> str | None:
    try:
        _render(option)
    except (ValueError, OverflowError) as error:
        return f"the DHCPv{option.version} option {option.name!r} is invalid: {error}"
    return None


def render(options: list[DhcpOption], dns_servers: dict[int, list[str]]) -> Spec:
    """An Endpoint's `dhcp`. `dns_servers` has its subnets' by IP version, which an option replaces."""
    spec: Spec = {}
    for option in [option for option in options if not unsupported(option)][:OPTIONS_MAX]:
        match _render(option):
            case {"dnsServers": servers}:
                dns_servers = dns_servers | {option.version: servers}
            case {"options": more}:
                spec.setdefault("options", []).extend(more)
            case other:
                spec |= other
    if dns_servers:
        spec["dnsServers"] = [server for servers in dns_servers.values() for server in servers]
    return spec
