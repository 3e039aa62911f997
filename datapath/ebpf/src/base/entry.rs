//! Checked copies of entries of hash maps: the only way in which the programs read what may be gone while they read it.
//!
//! The kernel gives an element that left a hash to another key at once (since Linux 6.1 whether it is preallocated or
//! not), whoever still holds a pointer to it. So whatever is used of an entry is copied, and the key looked up again:
//! where that finds the same element, it was the key's from before the copy until behind it, but for an element that was
//! given away and came back to the same key in between, on another CPU, within the few instructions of a copy. Where it
//! finds another one, the value was replaced: that one is copied instead.
//!
//! Copies lie in a map of each CPU, one of a kind, and stand until the next of the kind is asked for.

use core::ptr::{self, NonNull};
use datapath_common::bgp::BgpNode;
use datapath_common::gateway::{Gateway, OnLink, Uplink};
use datapath_common::nat::{
    BlockKey, Choice, HostShare, NatKey, PortBlock, Service, StationChoice, TcpMark, TimeWaitKey,
};
use datapath_common::step::Binding;
use datapath_common::vlan::{Vlan, VlanExit, VlanKey};

use aya_ebpf::maps::{HashMap, LruHashMap};
use datapath_common::punt::{PuntKey, PuntRule};
use datapath_common::{
    Address, Connection, ConnectionKey, Domain, FloodTarget, FragmentKey, FragmentState, Hop, MemberKey, Neighbour,
    NeighbourKey, Port, Segment, Station, StationKey,
};

use super::maps::{
    BACKENDS, BGP_NODES, CHOICES, COPIES, DOMAINS, FLOATING, FLOODS, GATEWAYS, HOPS, HOST_SHARES, NEIGHBOURS, ON_LINK,
    PORT_BLOCKS, PORT_OWNERS, PORTS, PUNT_RULES, SEARCH_HOSTS, SEGMENTS, SERVICES, STATION_CHOICES, STATIONS,
    STEP_BINDINGS, TIME_WAIT, UPLINKS, VLAN_EXITS, VLANS, VTEPS,
};
use super::resizable::Resizable;

/// How often a value that is replaced meanwhile is copied; then it counts as not there.
const ATTEMPTS: usize = 2;

/// A copy of each kind.
#[repr(C)]
pub struct Copies {
    port: Port,
    segment: Segment,
    beyond: Segment,
    station: Station,
    neighbour: Neighbour,
    domain: Domain,
    hop: Hop,
    target: FloodTarget,
    punt: PuntRule,
    host: u32,
    fragment: FragmentState,
    connection: Connection,
    gateway: Gateway,
    uplink: Uplink,
    address: Address,
    block: PortBlock,
    port_owner: StationKey,
    service: Service,
    choice: Choice,
    station_choice: StationChoice,
    time_wait: TcpMark,
    share: HostShare,
    on_link: OnLink,
    searched: u32,
    binding: Binding,
    vlan: Vlan,
    vlan_exit: VlanExit,
}

/// A map that gives its elements away.
pub trait Hash<K, V> {
    /// The element that is a key's at this moment.
    fn at(&self, key: &K) -> Option<*mut V>;
}

impl<K, V> Hash<K, V> for HashMap<K, V> {
    #[inline(always)]
    fn at(&self, key: &K) -> Option<*mut V> {
        self.get_ptr_mut(key)
    }
}

impl<K, V> Hash<K, V> for LruHashMap<K, V> {
    #[inline(always)]
    fn at(&self, key: &K) -> Option<*mut V> {
        self.get_ptr_mut(key)
    }
}

impl<K, V, M: Hash<K, V>> Hash<K, V> for Resizable<M> {
    #[inline(always)]
    fn at(&self, key: &K) -> Option<*mut V> {
        self.current()?.at(key)
    }
}

/// Copies an entry; where it stands.
#[inline(always)]
pub fn copied<K, V: Copy>(map: &impl Hash<K, V>, key: &K, copy: *mut V) -> Option<*mut V> {
    const { assert!(size_of::<V>() % size_of::<u32>() == 0) };
    let mut entry = map.at(key)?;
    for _ in 0..ATTEMPTS {
        // SAFETY: both are map values. The copy is volatile, so it happens between the lookups.
        unsafe { super::words::copy_raw(copy, entry) };
        // SAFETY: the copy is this CPU's, and consists of words.
        unsafe { super::barrier::order_loads(copy.cast()) };
        let again = map.at(key)?;
        if ptr::eq(again, entry) {
            return Some(entry);
        }
        entry = again;
    }
    None
}

macro_rules! copies {
    ($($(#[doc = $text:literal])+ $name:ident($($argument:ident: $type:ty),+ => $key:expr) in $map:ident: $place:ident, $value:ty;)+) => {
        $(
            $(#[doc = $text])+
            #[inline(never)]
            pub fn $name($($argument: $type),+) -> Option<&'static $value> {
                let copies = COPIES.get_ptr_mut(0)?;
                // SAFETY: this CPU's only value, of which only this module has pointers.
                let copy = unsafe { &raw mut (*copies).$place };
                copied(&$map, &$key, copy)?;
                // SAFETY: it was written, and stands until the next of its kind is asked for (see the head of this file).
                Some(unsafe { &*copy })
            }
        )+
    };
}

copies! {
    /// Who sends by an interface.
    port(ifindex: u32 => ifindex) in PORTS: port, Port;
    /// What a VNI is.
    segment(vni: u32 => vni) in SEGMENTS: segment, Segment;
    /// As `segment`, of the one that a packet is routed into.
    beyond(vni: u32 => vni) in SEGMENTS: beyond, Segment;
    /// Where a MAC address lives.
    station(key: StationKey => key) in STATIONS: station, Station;
    /// Whose an address is.
    neighbour(key: NeighbourKey => key) in NEIGHBOURS: neighbour, Neighbour;
    /// What a domain does with connections.
    domain(number: u32 => number) in DOMAINS: domain, Domain;
    /// A next hop of a set.
    hop(key: MemberKey => key) in HOPS: hop, Hop;
    /// One who gets group frames.
    target(key: MemberKey => key) in FLOODS: target, FloodTarget;
    /// What user space wants of packets like this.
    punt(key: PuntKey => key) in PUNT_RULES: punt, PuntRule;
    /// Which host sends tunnels from an address.
    host(source: &Address => *source) in VTEPS: host, u32;
    /// The gateway of a segment's router.
    gateway(vni: u32 => vni) in GATEWAYS: gateway, Gateway;
    /// A gateway's live state.
    uplink(id: u64 => id) in UPLINKS: uplink, Uplink;
    /// The floating IP of an inner address.
    floating(key: &NatKey => *key) in FLOATING: address, Address;
    /// The address of a local backend.
    backend(key: &NatKey => *key) in BACKENDS: address, Address;
    /// One of an endpoint's port blocks.
    block(key: &BlockKey => *key) in PORT_BLOCKS: block, PortBlock;
    /// The station that holds a port block.
    port_owner(key: &NatKey => *key) in PORT_OWNERS: port_owner, StationKey;
    /// A load balancer's port.
    service(key: &NatKey => *key) in SERVICES: service, Service;
    /// An earlier choice of a backend or port.
    choice(key: &ConnectionKey => *key) in CHOICES: choice, Choice;
    /// The station of a connection that passes this gateway node.
    station_choice(key: &ConnectionKey => *key) in STATION_CHOICES: station_choice, StationChoice;
    /// A peer in the search for a backend.
    search_host(key: &NatKey => *key) in SEARCH_HOSTS: searched, u32;
    /// The FIN of a closed SNAT connection.
    time_wait(key: &TimeWaitKey => *key) in TIME_WAIT: time_wait, TcpMark;
    /// A domain's ports in mode `host`.
    host_share(domain: u32 => domain) in HOST_SHARES: share, HostShare;
    /// A neighbour on an external segment.
    on_link(key: &NeighbourKey => *key) in ON_LINK: on_link, OnLink;
    /// The steps of an endpoint.
    binding(endpoint: u32 => endpoint) in STEP_BINDINGS: binding, Binding;
    /// The local members of a VLAN.
    vlan(key: VlanKey => key) in VLANS: vlan, Vlan;
    /// Where the frames of a provider network or VLAN veth leave.
    vlan_exit(id: u32 => id) in VLAN_EXITS: vlan_exit, VlanExit;
}

/// What an interface's entry says that the generations of a decision are found by: the slot of its endpoint, and its domain.
/// Not checked: whoever goes by it compares it with a copy that is made later.
#[inline(always)]
pub fn generations_of(ifindex: u32) -> Option<(u32, u32)> {
    let port = PORTS.get_ptr(ifindex)?;
    // SAFETY: words of an element of the map, whatever stands in it; volatile, so that it happens before what comes next.
    Some(unsafe {
        (
            ptr::read_volatile(&raw const (*port).slot),
            ptr::read_volatile(&raw const (*port).domain),
        )
    })
}

/// What the first fragment said.
#[inline(always)]
pub fn fragment(map: &LruHashMap<FragmentKey, FragmentState>, key: &FragmentKey) -> Option<&'static FragmentState> {
    let copies = COPIES.get_ptr_mut(0)?;
    // SAFETY: as in `copies!`.
    let copy = unsafe { &raw mut (*copies).fragment };
    copied(map, key, copy)?;
    // SAFETY: as above.
    Some(unsafe { &*copy })
}

/// A connection: where it stands, of which only `seen` may be written, and what it said. Whatever else may stand there by
/// then was written this moment, too, and lives no longer by it.
#[inline(always)]
pub fn connection(map: &impl Hash<ConnectionKey, Connection>, tuple: &ConnectionKey) -> Option<NonNull<Connection>> {
    let copies = COPIES.get_ptr_mut(0)?;
    // SAFETY: as in `copies!`.
    let copy = unsafe { &raw mut (*copies).connection };
    NonNull::new(copied(map, tuple, copy)?)
}

/// What the connection said that was found last.
#[inline(always)]
pub fn said() -> Option<Connection> {
    let copies = COPIES.get_ptr(0)?;
    // SAFETY: as in `copies!`.
    Some(unsafe { (*copies).connection })
}

/// The port and segment that an earlier stage copied for this packet. The port is stale for a tunnelled packet.
#[inline(always)]
pub fn source() -> Option<(&'static Port, &'static Segment)> {
    let copies = COPIES.get_ptr(0)?;
    // SAFETY: as in `copies!`.
    Some(unsafe { (&(*copies).port, &(*copies).segment) })
}

/// Replaces the MAC address in this packet's copy of its port. Earlier references to the copy must not be used afterwards.
#[inline(always)]
pub fn port_with_mac(mac: [u8; 6]) -> Option<&'static Port> {
    let copies = COPIES.get_ptr_mut(0)?;
    // SAFETY: as in `copies!`.
    let port = unsafe { &mut (*copies).port };
    port.mac = mac;
    Some(port)
}

/// The conntrack zone of a segment. Unlike [`segment`], it does not replace this CPU's copy.
#[inline(always)]
pub fn segment_zone(vni: u32) -> Option<u32> {
    // SAFETY: one word of the kernel's entry.
    SEGMENTS
        .get_ptr(&vni)
        .map(|it| unsafe { ptr::read_volatile(&raw const (*it).zone) })
}

/// The state of the BGP gateway node with a tunnel address; zero stands for this host.
#[inline(always)]
pub fn bgp_node(address: &Address) -> BgpNode {
    // SAFETY: one word of the kernel's entry. If it has been recycled, one flow takes another node.
    BGP_NODES
        .get_ptr(address)
        .map_or(BgpNode::ZERO, |it| unsafe { ptr::read_volatile(it) })
}
