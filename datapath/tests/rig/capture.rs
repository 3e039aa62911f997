//! Captures and sends raw frames on an interface.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd};
use std::time::Duration;

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The size of the receive buffer, in bytes.
static BUFFER: libc::c_int = 64 << 20;

/// A packet socket of one interface (packet(7)).
#[derive(Debug)]
pub(crate) struct Capture {
    socket: OwnedFd,
}

impl Capture {
    /// Starts capturing on an interface of the calling thread's namespace.
    pub(crate) fn start(interface: &str) -> io::Result<Self> {
        Self::for_ether_type(interface, libc::ETH_P_ALL as u16)
    }

    /// Like `start`, but for one EtherType. Such a socket sees only frames that the ingress programs passed.
    pub(crate) fn for_ether_type(interface: &str, ether_type: u16) -> io::Result<Self> {
        let index = nix::net::if_::if_nametoindex(interface)?;
        let protocol = ether_type.to_be();
        // SAFETY: no pointers.
        let socket = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, protocol.into()) };
        if socket < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open and has no other owner.
        let socket = unsafe { OwnedFd::from_raw_fd(socket) };
        // SAFETY: an option of one integer, which outlives the call.
        unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_RCVBUFFORCE,
                (&raw const BUFFER).cast(),
                size_of::<libc::c_int>() as libc::socklen_t,
            )
        };
        // SAFETY: integers and arrays of them, for which zero is valid.
        let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = protocol;
        address.sll_ifindex = index as i32;
        let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
        // SAFETY: an address of this length, which outlives the call.
        match unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) } {
            0 => Ok(Self { socket }),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Sends a frame out of the interface.
    pub(crate) fn send(&self, frame: &[u8]) -> io::Result<()> {
        // SAFETY: the frame outlives the call, which reads it.
        let sent = unsafe { libc::send(self.socket.as_raw_fd(), frame.as_ptr().cast(), frame.len(), 0) };
        if sent < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    /// Returns the next received frame without blocking. Skips outgoing frames.
    pub(crate) fn take(&self) -> Option<Vec<u8>> {
        let mut buffer = vec![0; 1 << 17];
        loop {
            // SAFETY: as in `start`.
            let mut from: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
            let mut from_length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
            // SAFETY: the buffer and address outlive the call, which writes at most the given lengths.
            let length = unsafe {
                libc::recvfrom(
                    self.socket.as_raw_fd(),
                    buffer.as_mut_ptr().cast(),
                    buffer.len(),
                    libc::MSG_DONTWAIT,
                    (&raw mut from).cast(),
                    &raw mut from_length,
                )
            };
            let length = usize::try_from(length).ok()?;
            if from.sll_pkttype != libc::PACKET_OUTGOING {
                buffer.truncate(length);
                return Some(buffer);
            }
        }
    }

    /// Returns the next frame that matches `wanted`, or `None` if nothing arrives for `deadline`.
    pub(crate) fn next(&self, deadline: Duration, wanted: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        loop {
            while let Some(frame) = self.take() {
                if wanted(&frame) {
                    return Some(frame);
                }
            }
            if !self.wait_readable(deadline) {
                return None;
            }
        }
    }

    /// Returns whether a frame arrives within `deadline`.
    pub(crate) fn wait_readable(&self, deadline: Duration) -> bool {
        let timeout = PollTimeout::try_from(deadline).expect("timeout in range");
        let mut ready = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        poll(&mut ready, timeout).expect("poll") > 0
    }

    /// Returns all frames received so far.
    pub(crate) fn frames(&self) -> Vec<Vec<u8>> {
        std::iter::from_fn(|| self.take()).collect()
    }
}
