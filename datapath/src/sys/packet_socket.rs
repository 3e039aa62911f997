//! A non-blocking packet socket for one interface and EtherType.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socket};

use super::socket_filter::SocketFilter;

/// Bytes read per frame; enough for ARP and ND.
const SNAP_LENGTH: usize = 96;
/// Maximum number of frames per call of `receive`.
const BATCH: usize = 1024;

#[derive(Debug)]
pub(crate) struct PacketSocket(pub(super) OwnedFd);

impl PacketSocket {
    /// Opens a socket whose filter accepts only frames that match all `(offset, value)` pairs in `bytes`.
    pub(crate) fn open(ifindex: u32, ether_type: u16, bytes: &[(u32, u8)]) -> io::Result<Self> {
        Self::with_filter(
            ifindex,
            ether_type,
            &SocketFilter::accept(SNAP_LENGTH as u32).with_bytes(bytes),
        )
    }

    pub(crate) fn with_filter(ifindex: u32, ether_type: u16, filter: &SocketFilter) -> io::Result<Self> {
        let socket = socket(
            AddressFamily::Packet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            None,
        )?;
        let mut code = filter.code();
        let filter = libc::sock_fprog {
            len: code.len() as u16,
            filter: code.as_mut_ptr(),
        };
        // SAFETY: the filter and its code are valid for the call, which copies them.
        Errno::result(unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_ATTACH_FILTER,
                (&raw const filter).cast(),
                size_of_val(&filter) as u32,
            )
        })?;
        let at = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: ether_type.to_be(),
            sll_ifindex: ifindex.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        // SAFETY: the address has the given size.
        Errno::result(unsafe { libc::bind(socket.as_raw_fd(), (&raw const at).cast(), size_of_val(&at) as u32) })?;
        Ok(Self(socket))
    }

    /// Sends a frame. Errors are ignored, like loss on a link.
    pub(crate) fn send(&self, frame: &[u8]) {
        let _ = send(self.0.as_raw_fd(), frame, MsgFlags::empty());
    }

    /// The pending frames, truncated or zero-padded to `SNAP_LENGTH`.
    pub(crate) fn receive(&self) -> impl Iterator<Item = [u8; SNAP_LENGTH]> {
        (0..BATCH).map_while(|_| {
            let mut frame = [0; SNAP_LENGTH];
            recv(self.0.as_raw_fd(), &mut frame, MsgFlags::empty())
                .ok()
                .map(|_| frame)
        })
    }
}
