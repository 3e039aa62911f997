//! The channel between workloads and the daemon's services: a ring buffer in, a packet socket out.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use aya::Ebpf;
use aya::maps::{MapData, RingBuf};
use datapath_common::punt::replay_mark;
use datapath_common::{Count, DropKey, Port, Reason};
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::punt::{self, Punted};
use crate::error::Error;
use crate::sys::map_handle::MapHandle;

/// Frames that wait in a paused guest's tap must not use up the buffer of the shared socket.
const SEND_BUFFER: usize = 64 << 20;

/// Identifies a programmed port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct PortId {
    /// The domain's local ID.
    pub domain: u32,
    /// The endpoint's local ID.
    pub endpoint: u32,
    /// The host side of its interface.
    pub ifindex: u32,
}

/// Counters of the packets that services dropped.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceDrops(Arc<Mutex<BTreeMap<DropKey, Count>>>);

impl ServiceDrops {
    pub(crate) fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<DropKey, Count>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Receives punted frames.
pub struct ServiceReceiver(AsyncFd<RingBuf<MapData>>);

/// Sends frames to ports, bypassing policy.
#[derive(Debug)]
pub struct ServiceSender {
    deliver: OwnedFd,
    replay: OwnedFd,
    ports: MapHandle<u32, Port>,
    drops: ServiceDrops,
}

pub(crate) fn packet_socket(mark: u32) -> io::Result<OwnedFd> {
    let socket = socket(
        AddressFamily::Packet,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
        None,
    )?;
    setsockopt(&socket, sockopt::Mark, &mark)?;
    setsockopt(&socket, sockopt::SndBufForce, &SEND_BUFFER)?;
    Ok(socket)
}

impl ServiceReceiver {
    pub(crate) fn open(ebpf: &Ebpf) -> Result<Self, Error> {
        let ring = punt::ring(ebpf)?;
        // SAFETY: the ring owns its descriptor, and nothing replaces the ring.
        let ring = unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) };
        ring.map(Self)
            .map_err(|error| Error::file("poll", "the punt ring")(error.into()))
    }

    /// The next frame, if one is waiting.
    pub fn try_receive(&mut self) -> Option<Punted> {
        punt::next(self.0.get_mut())
    }

    /// Waits for a frame. Cancel-safe.
    pub async fn receive(&mut self) -> io::Result<Punted> {
        loop {
            let mut ready = self.0.readable_mut().await?;
            match punt::next(ready.get_inner_mut()) {
                Some(punted) => return Ok(punted),
                None => ready.clear_ready(),
            }
        }
    }
}

impl fmt::Debug for ServiceReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServiceReceiver")
    }
}

impl ServiceSender {
    pub(crate) fn open(ebpf: &Ebpf, mark: u32, drops: ServiceDrops) -> Result<Self, Error> {
        let marked = |mark| packet_socket(mark).map_err(Error::file("open", "a packet socket"));
        Ok(Self {
            deliver: marked(mark)?,
            replay: marked(replay_mark(mark))?,
            ports: MapHandle::of("PORTS", ebpf.map("PORTS").ok_or(Error::Part("PORTS"))?)?,
            drops,
        })
    }

    /// The programmed ports, by endpoint.
    pub fn ports(&self) -> Result<BTreeMap<u32, PortId>, Error> {
        let ports = self.ports.read_all()?.into_iter();
        Ok(ports
            .map(|(ifindex, Port { domain, endpoint, .. })| {
                (
                    endpoint,
                    PortId {
                        domain,
                        endpoint,
                        ifindex,
                    },
                )
            })
            .collect())
    }

    /// Sends a frame to a port's workload.
    pub fn send(&self, port: PortId, frame: &[u8]) {
        self.transmit(&self.deliver, port, frame);
    }

    /// Runs a frame through the datapath as if the port's workload had sent it again.
    pub fn replay(&self, port: PortId, frame: &[u8]) {
        self.transmit(&self.replay, port, frame);
    }

    /// Counts a drop under one of the reasons that only services use.
    pub fn count_drop(&self, port: PortId, reason: Reason, bytes: usize) {
        let key = DropKey {
            domain: port.domain,
            endpoint: port.endpoint,
            reason: reason as u32,
        };
        let mut drops = self.drops.lock();
        let count = drops.entry(key).or_insert(Count { packets: 0, bytes: 0 });
        count.packets += 1;
        count.bytes += bytes as u64;
    }

    fn transmit(&self, socket: &OwnedFd, port: PortId, frame: &[u8]) {
        // The interface may have been given to another domain since the request.
        if !matches!(self.ports.get(&port.ifindex), Ok(Some(now)) if now.endpoint == port.endpoint) {
            return self.count_drop(port, Reason::ServiceRefused, frame.len());
        }
        // The interface counts ENOBUFS itself, as `device_transmit`.
        if send_frame(socket, port.ifindex, frame).is_err_and(|error| error != Errno::ENOBUFS) {
            self.count_drop(port, Reason::ServiceBusy, frame.len());
        }
    }
}

pub(crate) fn send_frame(socket: &OwnedFd, ifindex: u32, frame: &[u8]) -> nix::Result<()> {
    let to = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: 0,
        sll_ifindex: ifindex.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: both pointers are valid for the lengths given, and the call only reads them.
    let sent = unsafe {
        libc::sendto(
            socket.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            0,
            (&raw const to).cast(),
            size_of_val(&to) as u32,
        )
    };
    Errno::result(sent).map(drop)
}
