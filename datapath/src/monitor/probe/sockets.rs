//! The UDP sockets that send probes. They are never read, because the eBPF programs consume the answers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::sync::{Arc, OnceLock};

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};

use super::{Request, SendError};
use crate::sys::netns::Namespace;

/// Number of sockets per local address. Each has its own source port, so that probes take several ECMP paths.
const LANES: u64 = 4;
/// The start of the source port range for tunnels (RFC 7348 section 5).
const PORT_MIN: u16 = 49_152;
/// Number of source ports to try when binding a socket.
const TRIES: u64 = 64;
/// Send buffer size. It is large, so that probes waiting for neighbour resolution of dead hosts do not block the
/// others.
const BUFFER: usize = 4 << 20;

/// Sockets by local address and lane, opened on demand.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    open: BTreeMap<(IpAddr, u64), UdpSocket>,
    /// The namespace of the encrypted tunnels, if the probes are for those.
    encrypted: Option<Arc<OnceLock<Namespace>>>,
}

impl Sockets {
    /// Sockets whose probes pass through WireGuard.
    pub(crate) fn encrypted(namespace: Arc<OnceLock<Namespace>>) -> Self {
        Self {
            open: BTreeMap::new(),
            encrypted: Some(namespace),
        }
    }

    /// Sends a probe's payload to the peer's tunnel port.
    pub(crate) fn send(&mut self, request: &Request, port: u16, payload: &[u8]) -> Result<(), (SendError, io::Error)> {
        let socket = self.of(request).map_err(|error| (classify(&error), error))?;
        match socket.send_to(payload, SocketAddr::new(request.ends.1, port)) {
            Ok(_) => Ok(()),
            Err(error) => Err((classify(&error), error)),
        }
    }

    fn of(&mut self, request: &Request) -> io::Result<&UdpSocket> {
        let lane = request.lane % LANES;
        match self.open.entry((request.ends.0, lane)) {
            Entry::Occupied(socket) => Ok(socket.into_mut()),
            Entry::Vacant(place) => {
                let (local, random) = (request.ends.0, request.nonce.rotate_left(16 * lane as u32));
                let socket = match self.encrypted.as_ref().map(|it| it.get()) {
                    None => open(local, random)?,
                    Some(None) => return Err(io::Error::from_raw_os_error(libc::ENETUNREACH)),
                    // Behind NAT, the namespace has the published address instead of the local one.
                    Some(Some(namespace)) => namespace
                        .call(|| open(unspecified(local), random))
                        .map_err(io::Error::other)??,
                };
                Ok(place.insert(socket))
            }
        }
    }
}

fn unspecified(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Opens a socket on a random source port.
fn open(address: IpAddr, random: u64) -> io::Result<UdpSocket> {
    let mut last = io::ErrorKind::AddrInUse.into();
    for attempt in 0..TRIES {
        let port = PORT_MIN | (random.wrapping_add(attempt) as u16);
        match UdpSocket::bind(SocketAddr::new(address, port)) {
            Ok(socket) => return prepare(socket),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

/// Makes probes look like tunnel packets: DF is set regardless of the cached path MTU, and there is no UDP checksum.
fn prepare(socket: UdpSocket) -> io::Result<UdpSocket> {
    socket.set_nonblocking(true)?;
    setsockopt(&socket, sockopt::SndBufForce, &BUFFER)?;
    let fd = socket.as_fd();
    if socket.local_addr()?.is_ipv4() {
        set(fd, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)?;
        set(fd, libc::SOL_SOCKET, libc::SO_NO_CHECK, 1)?;
    } else {
        set(
            fd,
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_PMTUDISC_PROBE,
        )?;
        set(fd, libc::IPPROTO_UDP, UDP_NO_CHECK6_TX, 1)?;
    }
    Ok(socket)
}

/// From `linux/udp.h`.
const UDP_NO_CHECK6_TX: libc::c_int = 101;

fn set(fd: BorrowedFd<'_>, level: libc::c_int, option: libc::c_int, value: libc::c_int) -> io::Result<()> {
    // SAFETY: the pointer and the size describe the same live value.
    let result = unsafe {
        libc::setsockopt(
            fd.as_raw_fd(),
            level,
            option,
            (&raw const value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Classifies a send error.
fn classify(error: &io::Error) -> SendError {
    match error.raw_os_error() {
        Some(libc::EMSGSIZE) => SendError::TooLarge,
        Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::ENETDOWN | libc::ENODEV) => SendError::NoRoute,
        _ => SendError::Local,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_errors_are_classified_by_errno() {
        for (errno, expected) in [
            (libc::EMSGSIZE, SendError::TooLarge),
            (libc::ENETUNREACH, SendError::NoRoute),
            (libc::EHOSTUNREACH, SendError::NoRoute),
            (libc::EPERM, SendError::Local),
            (libc::EAGAIN, SendError::Local),
            (libc::ENOBUFS, SendError::Local),
        ] {
            assert_eq!(
                classify(&io::Error::from_raw_os_error(errno)),
                expected,
                "errno {errno}"
            );
        }
    }

    #[test]
    fn sockets_use_tunnel_source_ports_and_need_a_local_address() {
        let here = IpAddr::from([127, 0, 0, 1]);
        let socket = open(here, 0x1234).and_then(|first| Ok((open(here, 0x1234)?, first)));
        let Ok((second, first)) = socket else {
            return assert!(!nix::unistd::geteuid().is_root(), "{socket:?}");
        };
        let ports = [first, second].map(|socket| socket.local_addr().expect("local address").port());
        assert!(
            ports.iter().all(|port| *port >= PORT_MIN) && ports[0] != ports[1],
            "{ports:?}"
        );
        assert!(open(IpAddr::from([192, 0, 2, 1]), 1).is_err());
    }
}
