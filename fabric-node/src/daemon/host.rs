//! Detects the host's name and addresses, as defaults for the configuration.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use crate::config::Config;
use crate::config::resolve::Host;

/// Reads the host name and the source addresses of the default routes.
pub(super) fn read() -> Host {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map(|name| name.trim().to_owned())
        .unwrap_or_default();
    // Documentation addresses (RFC 5737, RFC 3849) match only the default route.
    let ipv4 = match source_towards(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))) {
        Some(IpAddr::V4(ip)) => Some(ip),
        Some(IpAddr::V6(_)) | None => None,
    };
    let ipv6 = match source_towards(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))) {
        Some(IpAddr::V6(ip)) => Some(ip),
        Some(IpAddr::V4(_)) | None => None,
    };
    Host { name, ipv4, ipv6 }
}

/// The local IPv4 address of the tunnels. It differs from the published one behind 1:1 NAT: the host lacks its
/// advertised address, and either listens on another one, or has only a private one for a public address.
pub(super) fn local_ipv4(config: &Config, published: Ipv4Addr) -> Ipv4Addr {
    if config.underlay.ipv4.is_some() || UdpSocket::bind((published, 0)).is_ok() {
        return published;
    }
    match config.mesh.listen.0.ip() {
        IpAddr::V4(listen) if !listen.is_unspecified() => listen,
        _ => read()
            .ipv4
            .filter(|it| it.is_private() && !published.is_private())
            .unwrap_or(published),
    }
}

/// The source address that the kernel picks for `destination`. Connecting a UDP socket sends nothing.
fn source_towards(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match destination {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_loopback())
}
