//! Sets interface offloads, as `ethtool -K` does.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixDatagram;
use std::sync::OnceLock;

use nix::libc::{self, ifreq};
use tracing::{debug, warn};

/// The feature that allows SCTP GSO packets, which the programs cannot encapsulate.
const SCTP: &str = "tx-sctp-segmentation";
/// `ETH_SS_FEATURES` and `ETH_GSTRING_LEN`: the string set of feature names, and the size of each name.
const FEATURES: u32 = 4;
const NAME: usize = 32;
/// The maximum size of the feature bitmap, in 32-bit words.
const WORDS: usize = 4;

nix::ioctl_readwrite_bad!(
    /// Runs the ethtool command that the request points to.
    ethtool,
    libc::SIOCETHTOOL,
    ifreq
);

/// `struct ethtool_sset_info` for one string set.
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
    /// For each word: the mask of features to change, and their new values.
    features: [[u32; 2]; WORDS],
}

/// A feature's bit index, and the number of words in the kernel's feature bitmap.
type FeatureBit = Option<(usize, u32)>;

/// Disables SCTP GSO on an interface, so that the kernel segments in software. If this fails, only SCTP bursts are
/// lost.
pub(crate) fn disable_sctp_gso(interface: &str) {
    static PLACE: OnceLock<FeatureBit> = OnceLock::new();
    if let Err(refused) = disable(interface, SCTP, &PLACE) {
        debug!(interface, %refused, "SCTP may send GSO packets");
    }
}

/// Disables LRO, as the kernel does wherever it forwards: some drivers deliver merged packets that cannot be segmented
/// again.
pub(crate) fn disable_lro(interface: &str) {
    static PLACE: OnceLock<FeatureBit> = OnceLock::new();
    if let Err(error) = disable(interface, "rx-lro", &PLACE) {
        warn!(interface, %error, "cannot disable LRO; merged packets may be dropped as `mtu`");
    }
}

/// Lets a NIC receive VLANs for which the host has no VLAN device. Where the filter is fixed, promiscuous mode lifts it.
pub(crate) fn disable_vlan_filter(interface: &str) {
    static PLACE: OnceLock<FeatureBit> = OnceLock::new();
    if let Err(error) = disable(interface, "rx-vlan-filter", &PLACE) {
        warn!(interface, %error, "cannot disable the VLAN filter; tagged frames may not arrive");
    }
}

/// Turns a feature off. `cache` holds its bit index, which is the same for all interfaces.
fn disable(interface: &str, feature: &str, cache: &OnceLock<FeatureBit>) -> io::Result<()> {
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
    run_command(interface, &mut set)
}

fn find(interface: &str, feature: &str) -> io::Result<FeatureBit> {
    let mut count = Count {
        command: 0x37, // ETHTOOL_GSSET_INFO
        reserved: 0,
        lists: 1 << FEATURES,
        count: 0,
    };
    run_command(interface, &mut count)?;
    let mut names = Names {
        command: 0x1b, // ETHTOOL_GSTRINGS
        list: FEATURES,
        count: count.count,
        names: [[0; NAME]; 32 * WORDS],
    };
    if count.count as usize > names.names.len() {
        return Err(io::Error::other("the kernel has more features than are known"));
    }
    run_command(interface, &mut names)?;
    let is_it = |name: &[u8; NAME]| name.split(|byte| *byte == 0).next() == Some(feature.as_bytes());
    Ok(names
        .names
        .iter()
        .position(is_it)
        .map(|number| (number, count.count.div_ceil(32))))
}

/// Runs an ethtool command. The kernel writes its reply into `command`.
fn run_command<T>(interface: &str, command: &mut T) -> io::Result<()> {
    let mut request = request(interface)?;
    request.ifr_ifru.ifru_data = std::ptr::from_mut(command).cast();
    let socket = UnixDatagram::unbound()?;
    // SAFETY: the request points to a live value with the layout and size that its command needs.
    unsafe { ethtool(socket.as_raw_fd(), &raw mut request) }?;
    Ok(())
}

/// An `ifreq` for the named interface.
pub(crate) fn request(name: &str) -> io::Result<ifreq> {
    // SAFETY: all zeros is a valid `ifreq`.
    let mut request: ifreq = unsafe { std::mem::zeroed() };
    if name.len() >= request.ifr_name.len() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    Ok(request)
}
