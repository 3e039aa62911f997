//! Sets interface offloads, as `ethtool -K` does.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixDatagram;
use std::sync::OnceLock;

use nix::libc::{self, ifreq};
use tracing::{debug, warn};

/// Packets of SCTP may leave as one, of which no program can make a tunnel's packets.
const SCTP: &str = "tx-sctp-segmentation";
/// `ETH_SS_FEATURES`, `ETH_GSTRING_LEN`: the list of their names, and bytes of each.
const FEATURES: u32 = 4;
const NAME: usize = 32;
/// Most features that a kernel is expected to have, in words of 32 bits.
const WORDS: usize = 4;

nix::ioctl_readwrite_bad!(
    /// Asks or tells an interface's driver what the request points to.
    ethtool,
    libc::SIOCETHTOOL,
    ifreq
);

/// `struct ethtool_sset_info`, of one list.
#[repr(C)]
struct Count {
    command: u32,
    reserved: u32,
    lists: u64,
    count: u32,
}

/// `struct ethtool_gstrings`.
#[repr(C)]
struct Names {
    command: u32,
    list: u32,
    count: u32,
    names: [[u8; NAME]; 32 * WORDS],
}

/// `struct ethtool_sfeatures`.
#[repr(C)]
struct Set {
    command: u32,
    words: u32,
    /// Which features, and which of them are on.
    features: [[u32; 2]; WORDS],
}

/// Where the kernel has a feature: its number, and how many words it has for all.
type Place = Option<(usize, u32)>;

/// Has the kernel cut what SCTP sends by an interface into packets. Where it refuses, only bursts of SCTP are lost.
pub(crate) fn cut_sctp(interface: &str) {
    static PLACE: OnceLock<Place> = OnceLock::new();
    if let Err(refused) = disable(interface, SCTP, &PLACE) {
        debug!(interface, %refused, "SCTP may send GSO packets");
    }
}

/// Disables LRO, as the kernel does wherever it forwards: some drivers deliver merged packets that cannot be segmented again.
pub(crate) fn disable_lro(interface: &str) {
    static PLACE: OnceLock<Place> = OnceLock::new();
    if let Err(error) = disable(interface, "rx-lro", &PLACE) {
        warn!(interface, %error, "cannot disable LRO; merged packets may be dropped as `mtu`");
    }
}

/// `cache` holds the feature's place, which is the same for all interfaces of a kernel.
fn disable(interface: &str, feature: &str, cache: &OnceLock<Place>) -> io::Result<()> {
    let place = match cache.get() {
        Some(place) => *place,
        None => {
            let found = find(interface, feature)?;
            *cache.get_or_init(|| found)
        }
    };
    let Some((number, words)) = place else {
        return Ok(());
    };
    let mut set = Set {
        command: 0x3b, // ETHTOOL_SFEATURES
        words,
        features: [[0; 2]; WORDS],
    };
    set.features[number / 32][0] = 1 << (number % 32);
    ask(interface, &mut set)
}

fn find(interface: &str, feature: &str) -> io::Result<Place> {
    let mut count = Count {
        command: 0x37, // ETHTOOL_GSSET_INFO
        reserved: 0,
        lists: 1 << FEATURES,
        count: 0,
    };
    ask(interface, &mut count)?;
    let mut names = Names {
        command: 0x1b, // ETHTOOL_GSTRINGS
        list: FEATURES,
        count: count.count,
        names: [[0; NAME]; 32 * WORDS],
    };
    if count.count as usize > names.names.len() {
        return Err(io::Error::other("the kernel has more features than are known"));
    }
    ask(interface, &mut names)?;
    let is_it = |name: &[u8; NAME]| name.split(|byte| *byte == 0).next() == Some(feature.as_bytes());
    Ok(names
        .names
        .iter()
        .position(is_it)
        .map(|number| (number, count.count.div_ceil(32))))
}

/// Hands a command to the driver, which answers in its place.
fn ask<T>(interface: &str, command: &mut T) -> io::Result<()> {
    let mut request = request(interface)?;
    request.ifr_ifru.ifru_data = std::ptr::from_mut(command).cast();
    let socket = UnixDatagram::unbound()?;
    // SAFETY: the request points to a live value of the layout and with the room that its command has.
    unsafe { ethtool(socket.as_raw_fd(), &raw mut request) }?;
    Ok(())
}

/// About the interface of this name.
pub(crate) fn request(name: &str) -> io::Result<ifreq> {
    // SAFETY: integers and arrays of them, for which zero is valid.
    let mut request: ifreq = unsafe { std::mem::zeroed() };
    if name.len() >= request.ifr_name.len() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    Ok(request)
}
