//! The punt channel between the programs and user space.
//!
//! `datapath_common::punt` defines the formats. The punt rules and the tap last only as long as the [`Punts`] value,
//! because no one would answer punted packets afterwards.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;

use aya::Ebpf;
use aya::maps::{HashMap, Map, MapData, RingBuf};
use aya::programs::tc::{SchedClassifierLink, qdisc_add_clsact};
use aya::programs::{SchedClassifier, TcAttachType};
use datapath_common::punt::{PuntHeader, PuntKey, PuntRule};
use nix::libc::{self, ifreq};

use super::object;
use crate::error::Error;
use crate::sys::offload::request;

const RULES: &str = "PUNT_RULES";
const RING: &str = "PUNTS";
const PROGRAM: &str = "from_punt";
const TUN: &str = "/dev/net/tun";
/// Length of an Ethernet header. Injected frames are wrapped in `ENVELOPE`, a dummy header with the IPv4 ethertype.
const ETHERNET: usize = 14;
const ENVELOPE: [u8; ETHERNET] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0];
const HEADER: usize = size_of::<PuntHeader>();

nix::ioctl_write_ptr_bad!(
    /// Binds the file descriptor to a tap device.
    tunsetiff,
    nix::request_code_write!(b'T', 202, size_of::<i32>()),
    ifreq
);
nix::ioctl_write_ptr_bad!(
    /// Sets an interface's flags.
    set_flags,
    libc::SIOCSIFFLAGS,
    ifreq
);

/// A workload's packet that was punted to user space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Punted {
    /// The domain's local ID.
    pub domain: u32,
    /// The local ID of the endpoint that sent it.
    pub endpoint: u32,
    /// The VNI of its network.
    pub vni: u32,
    /// The `KIND_*` value that tells why it was punted.
    pub kind: u32,
    /// The original frame length; `frame` may be truncated.
    pub length: u32,
    /// The frame, starting at its Ethernet header.
    pub frame: Vec<u8>,
}

/// The destination of an injected frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receiver {
    /// The domain's local ID.
    pub domain: u32,
    /// The endpoint's local ID.
    pub endpoint: u32,
    /// The VNI of its network.
    pub vni: u32,
}

/// Receives punted packets from a ring buffer, and injects frames through a tap.
pub struct Punts {
    ring: RingBuf<MapData>,
    rules: HashMap<MapData, PuntKey, PuntRule>,
    rule_keys: BTreeSet<PuntKey>,
    tap: File,
    /// Detaches when it is dropped.
    _link: SchedClassifierLink,
}

impl fmt::Debug for Punts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Punts")
            .field("asked", &self.rule_keys)
            .finish_non_exhaustive()
    }
}

impl Punts {
    /// Opens the ring buffer of the loaded programs and creates the tap, which is deleted on drop.
    #[deprecated = "use `Datapath::services`"]
    pub fn open(ebpf: &mut Ebpf, interface: &str) -> Result<Self, Error> {
        let ring = ring(ebpf)?;
        let rules = HashMap::try_from(reopen_map(ebpf, RULES)?).map_err(Error::map("open", RULES))?;
        let tap = tap(interface).map_err(Error::file("make a tap with", TUN))?;
        let program = ebpf.program_mut(PROGRAM).ok_or(Error::Part(PROGRAM))?;
        let program: &mut SchedClassifier = program.try_into().map_err(Error::program("load", PROGRAM))?;
        if program.fd().is_err() {
            object::load(program).map_err(Error::program("load", PROGRAM))?;
        }
        // The qdisc is needed only before Linux 6.6.
        let _ = qdisc_add_clsact(interface);
        let link = program
            .attach(interface, TcAttachType::Ingress)
            .and_then(|id| program.take_link(id))
            .map_err(Error::program("attach", PROGRAM))?;
        Ok(Self {
            ring,
            rules,
            rule_keys: BTreeSet::new(),
            tap,
            _link: link,
        })
    }

    /// Adds a punt rule. Flows that are already cached are not affected.
    pub fn add_rule(&mut self, key: PuntKey, rule: PuntRule) -> Result<(), Error> {
        self.rules.insert(key, rule, 0).map_err(Error::map("write", RULES))?;
        self.rule_keys.insert(key);
        Ok(())
    }

    /// The next packet, if there is one.
    pub fn receive(&mut self) -> Option<Punted> {
        next(&mut self.ring)
    }

    /// Injects a frame for an endpoint. It is delivered if it has the endpoint's MAC address and policy allows it.
    pub fn deliver(&mut self, to: Receiver, frame: &[u8]) -> Result<(), Error> {
        let failed = Error::file("write to", TUN);
        if frame.len() < ETHERNET {
            return Err(failed(io::ErrorKind::InvalidInput.into()));
        }
        let header = [to.domain, to.endpoint, to.vni, 0, 0, 0].map(u32::to_ne_bytes);
        let packet = [&ENVELOPE[..], header.as_flattened(), frame].concat();
        self.tap.write_all(&packet).map_err(failed)
    }
}

impl Drop for Punts {
    fn drop(&mut self) {
        for key in &self.rule_keys {
            // Stop punting, since the reader is going away. This fails only if the map is gone.
            let _ = self.rules.remove(key);
        }
    }
}

pub(super) fn ring(ebpf: &Ebpf) -> Result<RingBuf<MapData>, Error> {
    RingBuf::try_from(reopen_map(ebpf, RING)?).map_err(Error::map("open", RING))
}

pub(super) fn next(ring: &mut RingBuf<MapData>) -> Option<Punted> {
    let record = ring.next()?;
    let (header, frame) = record.split_at_checked(HEADER)?;
    let word = |index: usize| {
        let bytes = header.get(4 * index..4 * index + 4)?;
        Some(u32::from_ne_bytes(bytes.try_into().ok()?))
    };
    Some(Punted {
        domain: word(0)?,
        endpoint: word(1)?,
        vni: word(2)?,
        kind: word(3)?,
        length: word(4)?,
        frame: frame.to_vec(),
    })
}

/// Opens a second handle to a ring buffer or hash map, leaving the map in the object.
pub(crate) fn reopen_map(ebpf: &Ebpf, name: &'static str) -> Result<Map, Error> {
    let (Some(Map::RingBuf(data)) | Some(Map::HashMap(data))) = ebpf.map(name) else {
        return Err(Error::Part(name));
    };
    data.info()
        .and_then(|info| MapData::from_id(info.id()))
        .and_then(Map::from_map_data)
        .map_err(Error::map("open", name))
}

/// Creates a tap and sets it up.
fn tap(name: &str) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).open(TUN)?;
    let mut request = request(name)?;
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as i16;
    // SAFETY: the request outlives the call, which reads it.
    unsafe { tunsetiff(file.as_raw_fd(), &raw const request) }?;
    let socket = std::net::UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, 0))?;
    request.ifr_ifru.ifru_flags = libc::IFF_UP as i16;
    // SAFETY: as above.
    unsafe { set_flags(socket.as_raw_fd(), &raw const request) }?;
    Ok(file)
}
