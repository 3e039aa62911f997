//! Whose a MAC or an IP address is, and who sends from where: the lookups behind every check.

use aya_ebpf::maps::lpm_trie::Key;
use datapath_common::vlan::MACHINES_MAC;
use datapath_common::{
    Address, HERE, Hop, NEIGHBOUR_EXTERNAL, NEIGHBOUR_LEARNED, NEIGHBOUR_SCOPE_SHIFT, Neighbour, NeighbourKey,
    PrefixKey, ROUTER, Reason, STATION_EXTERNAL, Station, StationKey, sharer_family,
};

use super::headers::MacWords;
use super::maps::{PREFIXES, STATIONS};
use super::walk::Walk;
use super::{address, entry, words};

/// Bits of a whole key of `PREFIXES`.
const WHOLE: u32 = 32 + 32 + 128;
/// fe80::/64, the first two words of a link-local address.
const LINK_LOCAL: [u32; 2] = [0xfe80_0000_u32.to_be(), 0];

/// The words of a MAC address as it stands in a map.
#[inline(always)]
pub fn mac_words(mac: &[u8; 6]) -> MacWords {
    [
        u16::from_ne_bytes([mac[0], mac[1]]),
        u16::from_ne_bytes([mac[2], mac[3]]),
        u16::from_ne_bytes([mac[4], mac[5]]),
    ]
}

/// The bytes of a MAC address as it stands in a packet.
#[inline(always)]
pub fn mac_bytes(mac: MacWords) -> [u8; 6] {
    let ([a, b], [c, d], [e, f]) = (mac[0].to_ne_bytes(), mac[1].to_ne_bytes(), mac[2].to_ne_bytes());
    [a, b, c, d, e, f]
}

/// Whether two addresses are the same.
#[inline(always)]
pub fn same(a: MacWords, b: MacWords) -> bool {
    (a[0] ^ b[0]) | (a[1] ^ b[1]) | (a[2] ^ b[2]) == 0
}

/// Whether it is a group address (broadcast included).
#[inline(always)]
pub fn group(mac: MacWords) -> bool {
    mac[0].to_ne_bytes()[0] & 1 != 0
}

/// Where a MAC address of a segment lives.
#[inline(always)]
pub fn station(vni: u32, mac: MacWords) -> Option<&'static Station> {
    let key = StationKey {
        vni,
        mac: mac_bytes(mac),
        zero: [0; 2],
    };
    entry::station(key)
}

/// The FDB entry that stands for the unknown machines of a network with a provider or EVPN.
#[inline(always)]
pub fn machines(vni: u32) -> Option<&'static Station> {
    station(vni, mac_words(&MACHINES_MAC))
}

/// Whether a MAC address of a segment lives at another host.
#[inline(never)]
pub fn elsewhere(vni: u32, mac: MacWords) -> bool {
    station(vni, mac)
        .or_else(|| machines(vni).filter(|_| !group(mac)))
        .is_some_and(|station| station.peer != HERE && station.peer != ROUTER)
}

/// Who answers for an IP address of a segment.
// Inlined so that the compiler knows the alignment of the address and copies it in words.
#[inline(always)]
pub fn neighbour(vni: u32, address: &Address) -> Option<&'static Neighbour> {
    let key = NeighbourKey {
        vni,
        address: address::address(address::aligned(address)),
    };
    entry::neighbour(key)
}

/// Who may use an IP address of a segment without answering for it.
#[inline(always)]
pub fn prefix(vni: u32, address: &Address, v4: bool) -> Option<&'static Neighbour> {
    let data = PrefixKey {
        vni: vni.to_be_bytes(),
        family: family(v4),
        address: address::address(address::aligned(address)),
    };
    PREFIXES.get(Key::new(WHOLE, data))
}

/// Whether a workload may answer ARP or ND for an address that nobody has exactly.
#[inline(never)]
pub fn allowed(vni: u32, address: &Address, v4: bool) -> bool {
    (v4 || !address::pretends(address)) && prefix(vni, address, v4).is_some()
}

/// The station that has an address exactly, or else by the longest prefix.
#[inline(never)]
pub fn holder(vni: u32, address: &Address, v4: bool) -> Option<&'static Neighbour> {
    neighbour(vni, address).or_else(|| prefix(vni, address, v4))
}

/// The station that has a next hop's address exactly, or has announced it.
#[inline(never)]
pub fn next_hop(hop: &Hop) -> Option<&'static Neighbour> {
    neighbour(hop.vni, &hop.address).or_else(|| {
        prefix(hop.vni, &hop.address, address::pretends(&hop.address)).filter(|it| it.flags & NEIGHBOUR_LEARNED != 0)
    })
}

/// Whether a MAC address is the holder of an address, or shares the address with it.
#[inline(always)]
fn may_send(vni: u32, address: &Address, v4: bool, mac: MacWords, holder: &Neighbour) -> bool {
    same(mac_words(&holder.mac), mac)
        || is_external(holder) && is_external_station(vni, mac)
        || sharer(vni, address, sharer_family(mac_bytes(mac), v4), holder.flags)
            .is_some_and(|sharer| same(mac_words(&sharer.mac), mac))
}

/// Whether an address belongs to the machines behind external VTEPs.
#[inline(always)]
pub fn is_external(holder: &Neighbour) -> bool {
    holder.flags & NEIGHBOUR_EXTERNAL != 0
}

/// Only an external VTEP can send from an unknown MAC address.
#[inline(never)]
fn is_external_station(vni: u32, mac: MacWords) -> bool {
    let key = StationKey {
        vni,
        mac: mac_bytes(mac),
        zero: [0; 2],
    };
    // SAFETY: one word of the kernel's entry.
    STATIONS
        .get_ptr(key)
        .is_none_or(|it| unsafe { (*it).flags } & STATION_EXTERNAL != 0)
}

/// Whether a segment's `evpn` lists an address as a VTEP (`FAMILY_VTEP`) or a DHCP server (`FAMILY_SERVER`).
#[inline(never)]
pub fn trusts(vni: u32, address: &Address, family: [u8; 4]) -> bool {
    let data = PrefixKey {
        vni: vni.to_be_bytes(),
        family,
        address: address::address(address::aligned(address)),
    };
    PREFIXES.get(Key::new(WHOLE, data)).is_some()
}

/// The permission under a `sharer_family` to send from an address whose holder has these flags.
#[inline(never)]
pub fn sharer(vni: u32, address: &Address, family: [u8; 4], holder: u16) -> Option<&'static Neighbour> {
    let data = PrefixKey {
        vni: vni.to_be_bytes(),
        family,
        address: address::address(address::aligned(address)),
    };
    let permission = PREFIXES.get(Key::new(WHOLE, data))?;
    (permission.flags >> NEIGHBOUR_SCOPE_SHIFT <= holder >> NEIGHBOUR_SCOPE_SHIFT).then_some(permission)
}

/// The family in the key of a trie.
#[inline(always)]
pub fn family(v4: bool) -> [u8; 4] {
    u32::to_be_bytes(if v4 { 4 } else { 6 })
}

/// Whether an address is one of this MAC address's, as [`owns`] decides it.
#[inline(never)]
pub fn has(vni: u32, address: &Address, v4: bool, mac: MacWords) -> bool {
    if !v4 && address::pretends(address) {
        return false;
    }
    let exact = neighbour(vni, address);
    let owner = match exact {
        None => prefix(vni, address, v4),
        owner => owner,
    };
    owner.is_some_and(|owner| may_send(vni, address, v4, mac, owner)) || exact.is_none() && !v4 && link_local(address)
}

/// Whether an address is in fe80::/64.
#[inline(always)]
pub fn link_local(address: &Address) -> bool {
    let words = address::words(address);
    [words[0], words[1]] == LINK_LOCAL
}

/// Notes the groups of the station that has this MAC address; nobody, and who is for everybody, has none.
#[inline(always)]
pub fn receives(walk: &mut Walk, vni: u32, mac: MacWords) {
    words::zero(&mut walk.destination_groups);
    if let Some(station) = station(vni, mac) {
        walk.destination_groups = words::copied(&station.groups);
    }
}

/// Refuses a packet whose destination address is exactly another one's than this MAC address's: table D of the reference
/// model.
#[inline(always)]
pub fn meant(walk: &mut Walk, vni: u32, mac: MacWords) -> Result<(), Reason> {
    match neighbour(vni, &walk.key.destination) {
        Some(owner) if same(mac_words(&owner.mac), mac) => Ok(()),
        Some(_) => Err(Reason::DestinationAddress),
        None => {
            // Who comes to have the address may do so without a change of what the decision depends on, unless it is
            // taken from this station's prefixes.
            let owner = prefix(vni, &walk.key.destination, walk.ip.v4());
            walk.cache &= owner.is_some_and(|owner| same(mac_words(&owner.mac), mac) || is_external(owner));
            Ok(())
        }
    }
}

/// Refuses a packet for everybody whose destination address is somebody's.
#[inline(always)]
pub fn meant_for_all(walk: &Walk, vni: u32) -> Result<(), Reason> {
    match neighbour(vni, &walk.key.destination) {
        Some(_) => Err(Reason::DestinationAddress),
        None => Ok(()),
    }
}

/// Whether the packet's source address is one of this MAC address's: table S of the reference model. Leaves the MAC
/// address and the groups of its station in the walk.
#[inline(always)]
pub fn owns(walk: &mut Walk, vni: u32, mac: MacWords) -> bool {
    walk.source_mac = mac;
    words::zero(&mut walk.source_groups);
    match station(vni, mac).or_else(|| machines(vni)) {
        Some(station) => walk.source_groups = words::copied(&station.groups),
        None => return false,
    }
    let (address, v4) = (&walk.key.source, walk.ip.v4());
    if !v4 && address::pretends(address) {
        return false;
    }
    let exact = neighbour(vni, address);
    let owner = match exact {
        None => prefix(vni, address, v4),
        owner => owner,
    };
    if owner.is_some_and(|owner| may_send(vni, address, v4, mac, owner)) {
        return true;
    }
    // A link-local address that nobody else has (RFC 4291 section 2.5.6, RFC 7217). Who gets it, gets it without a
    // change of what the decision depends on.
    walk.cache = false;
    exact.is_none() && !v4 && link_local(address)
}
