//! Switches between the members of a VLAN on an external interface: the wire, the host's stack, a provider network's endpoints and
//! a gateway's VLAN veth. A switch never reflects a frame, so frames between local members turn around at the egress hook.
//!
//! No frame from the wire is sent back to it, so there are no loops. Whatever is for no other member goes on to the host.

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::helpers::bpf_clone_redirect;
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::vlan::{HostMacKey, Vlan};
use datapath_common::{HERE, Reason, SLOT_FROM_PROVIDER, SLOT_PROVIDER, Station, StationKey};

use super::{from_underlay, stub};
use crate::base::headers::{ETHERNET, Ethernet, MacWords};
use crate::base::maps::{HOST_MAC_HINTS, HOST_MACS, SETTINGS, STATIONS, VLANS};
use crate::base::owner::{group, mac_bytes, mac_words, same};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::Walk;
use crate::base::{entry, tail_call};
use crate::output::{kernel, vlan};
use crate::parse::outer::Outer;
use crate::pipeline::provider::outer_source;
use crate::stage::group::{reserved, tagged};

/// A local member. A reflected frame, or a copy of a multicast frame, has its receiver as the traffic control index.
const HOST: u32 = 0xfab3;
const ENDPOINTS: u32 = 0xfab4;
const VETH: u32 = 0xfab5;
/// No local member.
const WIRE: u32 = 0;

/// At ingress. Returns `None` if the frame is the host's.
#[inline(always)]
pub fn receive(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    let members = entry::vlan(packet.vlan()).filter(|members| members.parent == 0)?;
    let frame = header(packet)?;
    let receiver = match packet.index() {
        receiver @ HOST..=VETH => receiver,
        _ if !group(frame.destination) => {
            let receiver = member(members, frame.destination);
            if receiver == ENDPOINTS || receiver == VETH {
                forget_host_mac(packet, frame.source);
            }
            receiver
        }
        _ => {
            forget_host_mac(packet, frame.source);
            // An endpoint's MAC address may have moved to a machine.
            let sender = member(members, frame.source);
            replicate(packet, members, if sender == ENDPOINTS { WIRE } else { sender });
            HOST
        }
    };
    if packet.index() == receiver {
        packet.set_index(0);
    }
    if receiver != ENDPOINTS && receiver != VETH {
        return None;
    }
    packet.set_index(0);
    let walk = Walk::resume()?;
    (walk.arrival.provider, walk.arrival.vni) = (members.provider, members.vni);
    Some(vlan::pop(packet).and_then(|()| match receiver {
        VETH => kernel::receive(members.veth),
        _ => tail_call::next(packet, SLOT_FROM_PROVIDER),
    }))
}

/// At egress, which may run nested in another program and so uses no per-CPU state. Returns `None` if the frame is the wire's.
#[inline(always)]
pub fn reflect(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    if packet.index() == vlan::WIRE_ONLY {
        packet.set_index(0);
        return None;
    }
    // SAFETY: the entry stays readable. If it has been recycled, one frame is misdirected within its VLAN.
    let members = unsafe { VLANS.get(packet.vlan()) }.filter(|members| members.parent == 0)?;
    let frame = header(packet).filter(|frame| !tagged(frame))?;
    if group(frame.destination) {
        let sender = learn_sender(packet, members, frame.source);
        replicate(packet, members, sender);
        if sender == ENDPOINTS || sender == VETH {
            copy(packet, HOST);
        }
        return None;
    }
    let receiver = match member(members, frame.destination) {
        WIRE => HOST_MACS
            .get_ptr(host_mac_key(packet, frame.destination))
            .map(|_| HOST)?,
        receiver => receiver,
    };
    (!same(frame.destination, frame.source)).then(|| {
        learn_sender(packet, members, frame.source);
        packet.set_mark(0);
        packet.set_index(receiver);
        kernel::receive(packet.ifindex())
    })
}

/// The fast path. Called by [`receive`].
#[classifier]
pub fn from_provider(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    if let (false, Some(walk), Some(settings)) = (packet.tagged(), Walk::resume(), SETTINGS.get(0)) {
        let provider = walk.arrival.provider;
        let outer = Outer {
            source: outer_source(provider),
            v4: true,
            fragment: false,
            ecn: 0,
            udp: 0,
            room: 0,
            sound: true,
            geneve: false,
            encrypted: false,
            provider,
        };
        if let Some(action) = from_underlay::known(&mut packet, &outer, walk.arrival.vni, 0, settings) {
            return action;
        }
    }
    tail_call::call(&ctx, SLOT_PROVIDER);
    stub::no_program(&ctx)
}

/// Leaves out LACP, LLDP and STP, which belong to the host.
#[inline(always)]
fn header(packet: &mut Packet) -> Option<Ethernet> {
    packet.linear(ETHERNET).ok()?;
    packet
        .at::<Ethernet>(0)
        .ok()
        .copied()
        .filter(|frame| !reserved(frame.destination))
}

/// The host comes first, so that no endpoint can take its traffic.
#[inline(never)]
fn member(members: &Vlan, mac: MacWords) -> u32 {
    if same(mac, mac_words(&members.host_mac)) {
        return HOST;
    }
    if members.veth != 0 && same(mac, mac_words(&members.veth_mac)) {
        return VETH;
    }
    let key = StationKey {
        vni: members.vni,
        mac: mac_bytes(mac),
        zero: [0; 2],
    };
    // SAFETY: one word of the kernel's entry. The pipeline looks the address up again.
    let is_local = |station: *const Station| unsafe { (*station).peer } == HERE;
    match STATIONS.get_ptr(key).is_some_and(is_local) {
        true => ENDPOINTS,
        false => WIRE,
    }
}

/// The member that sends a frame. An unknown address belongs to a device on top of the interface, such as a macvlan. That may be in
/// any namespace, so only its frames reveal it.
#[inline(always)]
fn learn_sender(packet: &Packet, members: &Vlan, mac: MacWords) -> u32 {
    let sender = member(members, mac);
    if sender != WIRE {
        return sender;
    }
    let key = host_mac_key(packet, mac);
    if let Some(hint) = HOST_MAC_HINTS.get_ptr_mut(key.mac[5].into()) {
        // SAFETY: an array element, to which every writer stores the same value.
        unsafe { *hint = 1 };
    }
    if HOST_MACS.get_ptr(key).is_none() {
        let _ = HOST_MACS.insert(key, 0, 0);
    }
    HOST
}

/// The address was seen on the wire, so it has left this host. The lookup spares most frames the map's lock.
#[inline(always)]
fn forget_host_mac(packet: &Packet, mac: MacWords) {
    let key = host_mac_key(packet, mac);
    if vlan::may_be_host_mac(mac) && HOST_MACS.get_ptr(key).is_some() {
        let _ = HOST_MACS.remove(key);
    }
}

#[inline(always)]
fn host_mac_key(packet: &Packet, mac: MacWords) -> HostMacKey {
    HostMacKey {
        ifindex: packet.ifindex(),
        vlan: packet.vlan().vlan as u16,
        mac: mac_bytes(mac),
    }
}

#[inline(always)]
fn replicate(packet: &mut Packet, members: &Vlan, sender: u32) {
    if members.provider != 0 && sender != ENDPOINTS {
        copy(packet, ENDPOINTS);
    }
    if members.veth != 0 && sender != VETH {
        copy(packet, VETH);
    }
}

/// Has the interface receive a copy. The kernel counts one that it cannot queue.
#[inline(always)]
fn copy(packet: &mut Packet, receiver: u32) {
    let index = packet.index();
    packet.set_index(receiver);
    // SAFETY: the context is the program's own.
    unsafe { bpf_clone_redirect(packet.skb(), packet.ifindex(), BPF_F_INGRESS.into()) };
    packet.set_index(index);
}
