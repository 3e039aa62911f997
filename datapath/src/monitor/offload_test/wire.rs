//! The packet sockets of the tunnel device, by which frames of tests leave and arrive (packet(7)).

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};

/// Bytes of frames that wait for a look: tests of some dozens of hosts.
const BUFFER: usize = 2 << 20;
/// Bytes of the longest frame that is read; none of ours is cut off.
const LONGEST: usize = 16 << 10;

/// A socket for each IP version.
#[derive(Debug)]
pub(super) struct Wire {
    device: u32,
    ipv4: File,
    ipv6: File,
}

impl Wire {
    /// On the device with this index.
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

    /// What cannot be sent is as good as lost on the way.
    pub(super) fn send(&mut self, v4: bool, frame: &[u8]) {
        let socket = if v4 { &mut self.ipv4 } else { &mut self.ipv6 };
        let _ = socket.write(frame);
    }

    /// Hands over up to `most` frames of each IP version that came.
    pub(super) fn receive(&mut self, most: usize, mut take: impl FnMut(&[u8])) {
        let mut buffer = vec![0; LONGEST];
        for socket in [&mut self.ipv4, &mut self.ipv6] {
            for _ in 0..most {
                match socket.read(&mut buffer) {
                    Ok(length) => take(&buffer[..length]),
                    // There is none; or the device was down, and the next look goes on.
                    Err(_) => break,
                }
            }
        }
    }
}

/// It hears nothing before it is bound, and then only what the device's program passed.
fn open(device: u32, ether_type: libc::c_int) -> io::Result<File> {
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: no pointers.
    let socket = unsafe { libc::socket(libc::AF_PACKET, kind, 0) };
    if socket < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: it is open and nobody else's.
    let socket = unsafe { OwnedFd::from_raw_fd(socket) };
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)?;
    let on: libc::c_int = 1;
    let size = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the pointer and the size are of the same live value.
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
    // SAFETY: integers and arrays of them, for which zero is valid.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = (ether_type as u16).to_be();
    address.sll_ifindex = i32::try_from(device).map_err(io::Error::other)?;
    let size = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: the pointer and the size are of the same live value.
    match unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size) } {
        0 => Ok(File::from(socket)),
        _ => Err(io::Error::last_os_error()),
    }
}
