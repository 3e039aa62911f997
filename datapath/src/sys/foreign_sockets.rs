//! Access to the sockets of another process.

use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

use nix::libc;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockType, UnixCredentials, getsockopt, recvmsg, sockopt};

/// The process that has sent the next bytes on a unix socket with `SO_PASSCRED`. The bytes stay unread.
pub(crate) fn sender(socket: RawFd) -> io::Result<libc::pid_t> {
    let (mut byte, mut control) = ([0], nix::cmsg_space!(UnixCredentials));
    let mut buffers = [IoSliceMut::new(&mut byte)];
    let message = recvmsg::<()>(socket, &mut buffers, Some(&mut control), MsgFlags::MSG_PEEK)?;
    let pid = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::ScmCredentials(credentials) => Some(credentials.pid()),
        _ => None,
    });
    pid.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Duplicates the datagram sockets of a process.
pub(crate) fn datagram_sockets(pid: libc::pid_t) -> io::Result<Vec<OwnedFd>> {
    let (process, mut sockets) = (open(libc::SYS_pidfd_open, pid, 0)?, Vec::new());
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let number = entry?.file_name().to_string_lossy().parse().map_err(io::Error::other)?;
        match open(libc::SYS_pidfd_getfd, process.as_raw_fd(), number) {
            Ok(file) if getsockopt(&file, sockopt::SockType) == Ok(SockType::Datagram) => sockets.push(file),
            // The process may have closed the file meanwhile.
            Err(error) if error.raw_os_error() != Some(libc::EBADF) => return Err(error),
            _ => {}
        }
    }
    Ok(sockets)
}

/// Calls `pidfd_open` or `pidfd_getfd`.
fn open(call: libc::c_long, first: libc::c_int, second: libc::c_int) -> io::Result<OwnedFd> {
    // SAFETY: both calls take only integers.
    match unsafe { libc::syscall(call, first, second, 0) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the kernel has just opened it.
        fd => Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) }),
    }
}
