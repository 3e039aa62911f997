//! The packet sockets (packet(7)) that send and receive test frames on the tunnel device.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};

/// Receive buffer size: enough for the tests of a few dozen hosts between two ticks.
const BUFFER: usize = 2 << 20;
/// Read buffer size, larger than any test frame.
const FRAME_MAX: usize = 16 << 10;

/// A socket for each IP version.
#[derive(Debug)]
pub(super) struct Sockets {
    device: u32,
    ipv4: File,
    ipv6: File,
}

impl Sockets {
    /// Opens the sockets on the interface with index `device`.
    pub(super) fn open(device: u32) -> io::Result<Self> {
        Ok(Self {
            device,
            ipv4: open(device, libc::ETH_P_IP)?,
            ipv6: open(device, libc::ETH_P_IPV6)?,
        })
    }

    pub(super) fn device(&self) -> u32 {
        self.device
    }

    /// Sends a frame. Errors are ignored and count as packet loss.
    pub(super) fn send(&mut self, v4: bool, frame: &[u8]) {
        let socket = if v4 { &mut self.ipv4 } else { &mut self.ipv6 };
        let _ = socket.write(frame);
    }

    /// Passes up to `most` pending frames of each IP version to `take`.
    pub(super) fn receive(&mut self, most: usize, mut take: impl FnMut(&[u8])) {
        let mut buffer = vec![0; FRAME_MAX];
        for socket in [&mut self.ipv4, &mut self.ipv6] {
            for _ in 0..most {
                match socket.read(&mut buffer) {
                    Ok(length) => take(&buffer[..length]),
                    // No frame is pending, or the device was down. The next tick tries again.
                    Err(_) => break,
                }
            }
        }
    }
}

/// Opens one socket. It receives nothing until it is bound, and then only packets that the device's program accepted.
fn open(device: u32, ether_type: libc::c_int) -> io::Result<File> {
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes no pointers.
    let socket = unsafe { libc::socket(libc::AF_PACKET, kind, 0) };
    if socket < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and has no other owner.
    let socket = unsafe { OwnedFd::from_raw_fd(socket) };
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)?;
    let on: libc::c_int = 1;
    let size = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the pointer and the size describe the same live value.
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_VNET_HDR,
            (&raw const on).cast(),
            size,
        )
    };
    if set != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the struct consists of integers, for which zero is valid.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = (ether_type as u16).to_be();
    address.sll_ifindex = i32::try_from(device).map_err(io::Error::other)?;
    let size = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: the pointer and the size describe the same live value.
    match unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size) } {
        0 => Ok(File::from(socket)),
        _ => Err(io::Error::last_os_error()),
    }
}
