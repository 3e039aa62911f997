//! Captures the frames of a workload's interface.

use std::io;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};
use serde::{Deserialize, Serialize};

use super::packet_socket::PacketSocket;
use super::socket_filter::SocketFilter;

const BUFFER: usize = 8 << 20;

nix::ioctl_read_bad!(
    /// `SIOCGSTAMPNS`: the time of the frame that was read last. The first call turns timestamps on.
    timestamp,
    0x8907,
    libc::timespec
);

/// A capture in both directions. For a veth it needs [`crate::Datapath::set_observing`].
#[derive(Debug)]
pub struct Capture {
    socket: PacketSocket,
    buffer: Vec<u8>,
}

/// A captured frame.
#[derive(Debug, Serialize, Deserialize)]
pub struct Captured {
    /// The capture time, since the Unix epoch.
    pub time: Duration,
    /// Its full length.
    pub length: u32,
    /// The frame, truncated to the snap length.
    pub data: Vec<u8>,
}

impl Capture {
    /// Starts to buffer frames.
    pub fn open(ifindex: u32, snap_length: u32) -> io::Result<Self> {
        Self::with_filter(ifindex, snap_length, SocketFilter::accept(u32::MAX))
    }

    /// Starts to buffer the frames that pass `filter`.
    pub fn with_filter(ifindex: u32, snap_length: u32, filter: SocketFilter) -> io::Result<Self> {
        // Skip marked packets: chains reinject packets with a mark, so they would appear twice.
        let unmarked = [((libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned(), 0)];
        let socket = PacketSocket::with_filter(ifindex, libc::ETH_P_ALL as u16, &filter.with_bytes(&unmarked))?;
        setsockopt(&socket.0, sockopt::RcvBufForce, &BUFFER)?;
        let capture = Self {
            socket,
            buffer: vec![0; snap_length as usize],
        };
        capture.time();
        Ok(capture)
    }

    /// The next buffered frame.
    pub fn receive(&mut self) -> Option<Captured> {
        let length = recv(self.socket.0.as_raw_fd(), &mut self.buffer, MsgFlags::MSG_TRUNC).ok()?;
        Some(Captured {
            time: self.time(),
            length: length as u32,
            data: self.buffer[..length.min(self.buffer.len())].to_vec(),
        })
    }

    /// The number of frames lost to a full buffer since the last call.
    pub fn missed(&self) -> io::Result<u32> {
        let mut counts = libc::tpacket_stats {
            tp_packets: 0,
            tp_drops: 0,
        };
        let (socket, mut size) = (self.socket.0.as_raw_fd(), size_of_val(&counts) as u32);
        // SAFETY: the buffer has the given size.
        Errno::result(unsafe {
            libc::getsockopt(
                socket,
                libc::SOL_PACKET,
                libc::PACKET_STATISTICS,
                (&raw mut counts).cast(),
                &raw mut size,
            )
        })?;
        Ok(counts.tp_drops)
    }

    fn time(&self) -> Duration {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call writes one timespec. It fails only before the first frame.
        let _ = unsafe { timestamp(self.socket.0.as_raw_fd(), &raw mut time) };
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }
}
