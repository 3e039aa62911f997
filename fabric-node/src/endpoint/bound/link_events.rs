//! Notifications about this host's network interfaces.

use std::io;
use std::os::fd::AsRawFd as _;

use nix::libc::{ENOBUFS, RTMGRP_LINK};
use nix::sys::socket::{AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, socket};
use tokio::net::UdpSocket;

/// An rtnetlink socket that is subscribed to changes of links. Tokio has no netlink type, but receiving works alike on
/// all datagram sockets.
#[derive(Debug)]
pub(super) struct LinkEvents(UdpSocket);

impl LinkEvents {
    pub(super) fn subscribe() -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, RTMGRP_LINK as u32))?;
        UdpSocket::from_std(socket.into()).map(Self)
    }

    /// Waits until an interface was added, changed or removed. It is cancel safe.
    pub(super) async fn changed(&self) -> io::Result<()> {
        let mut received = self.0.recv(&mut [0]).await;
        loop {
            match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                // The messages' content is not needed, so losing some to an overrun does not matter.
                Err(error) if error.raw_os_error() != Some(ENOBUFS) => return Err(error),
                _ => received = self.0.try_recv(&mut [0]),
            }
        }
    }
}
