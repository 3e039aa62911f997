//! A tap as a hypervisor uses it. Vectored writes make the kernel build non-linear frames.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::time::Duration;

use nix::libc::{IFF_NO_PI, IFF_TAP, c_char, ifreq};
use nix::net::if_::if_nametoindex;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

nix::ioctl_write_ptr_bad!(
    /// Attaches the file to a tap.
    tunsetiff,
    nix::request_code_write!(b'T', 202, size_of::<i32>()),
    ifreq
);

/// `IFF_NAPI | IFF_NAPI_FRAGS`: the kernel keeps each written piece as a fragment, as a NIC driver does.
const NAPI_FRAGS: i32 = 0x0010 | 0x0020;

/// The VM's end of a tap.
pub(crate) struct Tap(File);

impl Tap {
    /// Creates a tap in the calling thread's namespace. It is deleted on drop.
    pub(crate) fn open(name: &str, in_pieces: bool) -> Self {
        let flags = IFF_TAP | IFF_NO_PI | if in_pieces { NAPI_FRAGS } else { 0 };
        Self(create_tap(name, flags))
    }

    /// Opens a tap of the calling thread's namespace, as a hypervisor does that was given its name.
    pub(crate) fn open_existing(name: &str) -> Self {
        Self(attach(name, IFF_TAP | IFF_NO_PI))
    }

    /// Sends a frame in pieces, cut at these offsets.
    pub(crate) fn send(&mut self, frame: &[u8], cuts: &[usize]) -> io::Result<()> {
        let mut pieces = Vec::new();
        let mut rest = frame;
        let mut at = 0;
        for cut in cuts.iter().filter(|cut| **cut < frame.len()) {
            let (piece, tail) = rest.split_at(cut - at);
            pieces.push(IoSlice::new(piece));
            (rest, at) = (tail, *cut);
        }
        pieces.push(IoSlice::new(rest));
        self.0
            .write_vectored(&pieces)
            .map(|length| assert_eq!(length, frame.len(), "short write to the tap"))
    }

    /// Returns the next frame that matches `wanted`, or `None` if nothing arrives for `deadline`.
    pub(crate) fn receive(&mut self, deadline: Duration, wanted: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let timeout = PollTimeout::try_from(deadline).expect("timeout in range");
        let mut buffer = vec![0; 65536];
        loop {
            let mut ready = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
            if poll(&mut ready, timeout).expect("poll") == 0 {
                return None;
            }
            let length = self.0.read(&mut buffer).expect("read a frame");
            if wanted(&buffer[..length]) {
                return Some(buffer[..length].to_vec());
            }
        }
    }
}

/// Creates a tap with these flags in the calling thread's namespace.
pub(crate) fn create_tap(name: &str, flags: i32) -> File {
    // A tap outlives its file while another test's child process, between fork and exec, has a copy of the descriptor.
    if if_nametoindex(name).is_ok() {
        // This fails if the tap has gone meanwhile.
        let _ = Command::new("ip").args(["link", "delete", name]).output();
    }
    attach(name, flags)
}

fn attach(name: &str, flags: i32) -> File {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
        .expect("the kernel has taps");
    // SAFETY: integers and arrays of them, for which zero is valid.
    let mut request: ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as c_char;
    }
    request.ifr_ifru.ifru_flags = i16::try_from(flags).expect("flags have 16 bits");
    // SAFETY: the request outlives the call, which reads it.
    unsafe { tunsetiff(file.as_raw_fd(), &raw const request) }.expect("root may make a tap");
    file
}
