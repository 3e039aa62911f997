//! The first pipeline stage of a frame from a provider network: parses it and identifies its sender. Later stages treat it like a
//! frame that a tunnel device has decapsulated.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::punt::KIND_CONFLICT;
use datapath_common::{Address, HERE, ROUTER, Reason, SEGMENT_DHCP, SLOT_FORWARD, STATION_SECONDARY, Segment, slot};

use super::finish::finish;
use super::ingress;
use crate::base::fields::EXTERNAL_VTEP;
use crate::base::headers::{Arp, ETHERNET, Ethernet, ether};
use crate::base::owner::{self, group as is_group, mac_bytes, mac_words, machines, neighbour, owns, station};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{On, Walk};
use crate::base::{address, tail_call, words};
use crate::conntrack::seal;
use crate::local::{arp, service};
use crate::parse::{icmp, ip, transport};
use crate::stage::martian::nameless;
use crate::stage::provider::{RARP, has_labels, is_dhcp_request, is_link_control};
use crate::stage::{group, server};

/// Binds a cached flow to the provider network, in place of a tunnel's source address.
#[inline(always)]
pub fn outer_source(provider: u32) -> Address {
    address::address([u32::MAX, provider, 0, 0])
}

/// Called by `from_provider` and `megaflow`, with `Arrival::provider` and `Arrival::vni`.
#[classifier]
#[inline(always)]
pub fn provider(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::start() else { return TC_ACT_SHOT };
    let result = try_provider(&mut packet, walk);
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_provider(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let arrival = &mut walk.arrival;
    (arrival.host, arrival.start, arrival.ecn) = (EXTERNAL_VTEP, 0, 0);
    (arrival.by_device, arrival.geneve, arrival.encrypted) = (true, false, false);
    walk.flow.outer = outer_source(arrival.provider);
    let segment = ingress::segment(walk, walk.arrival.vni)?;
    let frame = *packet.at::<Ethernet>(0)?;
    (walk.flow.frame, walk.flow.leaves) = (frame.addresses(), frame.addresses());
    walk.flood.ether_type = frame.ether_type.into();
    let is_endpoint = match identify(packet, walk, &frame)? {
        Sender::Machine => false,
        Sender::RemoteEndpoint => true,
        // Some switches and bonds return a host's own broadcasts.
        Sender::LocalEndpoint if is_group(frame.destination) => return Ok(Verdict::Taken),
        Sender::LocalEndpoint => return Err(Reason::SourceMac),
    };
    if packet.tagged() || group::tagged(&frame) {
        return Err(Reason::EtherType);
    }
    if !ip::parse(packet, walk, frame.ether_type, ETHERNET)? {
        return other(packet, walk, segment, frame);
    }
    transport::read(packet, walk)?;
    limit_broadcasts(packet, walk, segment, &frame)?;
    if server::is_dhcp_reply(walk) && segment.flags & SEGMENT_DHCP != 0 {
        return Err(Reason::RogueServer);
    }
    let kind = icmp::kind6(&walk.ip);
    if is_link_control(walk) {
        service::snoop_lease(packet, walk);
    } else if !is_dhcp_request(walk) && !matches!(kind, Some(icmp::NEIGHBOUR_SOLICITATION..=icmp::REDIRECT6)) {
        if is_endpoint && !owns(walk, walk.flow.vni, frame.source) && !nameless(walk, &frame, kind) {
            return Err(Reason::SourceAddress);
        }
        if !is_endpoint && !has_labels(walk.flow.vni, &walk.key.source) {
            words::zero(&mut walk.source_groups);
        }
        walk.any_client_port = true;
        return tail_call::next(packet, SLOT_FORWARD);
    }
    group::inside(walk, true);
    ingress::plain(walk, segment, &frame)
}

enum Sender {
    Machine,
    RemoteEndpoint,
    LocalEndpoint,
}

/// Records the sender as one of the VLAN's machines, and returns whose MAC address it has.
#[inline(always)]
fn identify(packet: &Packet, walk: &mut Walk, frame: &Ethernet) -> Result<Sender, Reason> {
    let vni = walk.flow.vni;
    // The VNI may have passed to another network.
    let machines = machines(vni)
        .filter(|machines| machines.ifindex == walk.arrival.provider)
        .ok_or(Reason::UnknownVni)?;
    walk.source_groups = words::copied(&machines.groups);
    (walk.source_vni, walk.source_mac) = (vni, frame.source);
    walk.depends(On::Source, slot::station(vni, mac_bytes(frame.source)));
    match station(vni, frame.source) {
        Some(sender) if sender.peer == ROUTER => Err(Reason::SourceMac),
        Some(sender) if sender.peer == HERE => {
            if sender.flags & STATION_SECONDARY != 0 {
                service::send(packet, walk, sender.endpoint, KIND_CONFLICT);
            }
            Ok(Sender::LocalEndpoint)
        }
        Some(_) => Ok(Sender::RemoteEndpoint),
        None => Ok(Sender::Machine),
    }
}

/// Delivers a frame that is not IP. An ARP request goes only to the endpoints that may have its target.
#[inline(always)]
fn other(packet: &mut Packet, walk: &mut Walk, segment: &Segment, mut frame: Ethernet) -> Result<Verdict, Reason> {
    if frame.ether_type == ether::ARP {
        packet.linear(ETHERNET + size_of::<Arp>())?;
        let sender = address::mapped(arp::word(packet.at::<Arp>(ETHERNET)?.sender_address));
        if let Some(owner) =
            neighbour(walk.flow.vni, &sender).and_then(|owner| station(walk.flow.vni, mac_words(&owner.mac)))
            && owner.peer == HERE
        {
            service::send(packet, walk, owner.endpoint, KIND_CONFLICT);
        }
        if let Some(target) = arp::requested(packet.at(ETHERNET)?).filter(|_| is_group(frame.destination)) {
            let (vni, target) = (walk.flow.vni, address::mapped(target));
            match neighbour(vni, &target).map(|owner| mac_words(&owner.mac)) {
                Some(mac) if station(vni, mac).is_some_and(|owner| owner.peer == HERE) => frame.destination = mac,
                None if owner::allowed(vni, &target, true) => {}
                _ => return Ok(Verdict::Taken),
            }
        }
    } else if frame.ether_type == RARP {
        return Ok(Verdict::Taken);
    } else {
        group::carries(walk.owner.domain)?;
    }
    limit_broadcasts(packet, walk, segment, &frame)?;
    group::name(walk, &frame);
    group::inside(walk, false);
    ingress::plain(walk, segment, &frame)
}

/// Each machine has the same limit as an endpoint.
#[inline(always)]
fn limit_broadcasts(packet: &Packet, walk: &Walk, segment: &Segment, frame: &Ethernet) -> Result<(), Reason> {
    match is_group(frame.destination) {
        true => group::limited(packet, walk, sender(walk), segment),
        false => Ok(()),
    }
}

#[inline(never)]
fn sender(walk: &Walk) -> u32 {
    seal::remote(walk.source_vni, walk.source_mac)
}
