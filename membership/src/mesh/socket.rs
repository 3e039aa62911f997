//! The mesh's UDP socket.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

/// Binds a socket. The IPv6 wildcard is dual-stack regardless of `net.ipv6.bindv6only`, and falls back to IPv4 on a
/// kernel without IPv6.
pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return UdpSocket::bind(address);
    }
    let socket = match Socket::new(Domain::IPV6, Type::DGRAM, None) {
        Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {
            return UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port()));
        }
        socket => socket?,
    };
    socket.set_only_v6(false)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}
