//! The ARP responder, and validation of tunnelled ARP (checks A and TA).

use std::net::{IpAddr, Ipv4Addr};

use etherparse::{ArpHardwareId, ArpOperation, ArpPacketSlice, EtherType};

use crate::forwarding::Forwarding;
use crate::model::port::Sender;
use crate::model::stage::owner::{self, Owner};
use crate::model::{Reason, Verdict};
use crate::types::name::{Mac, Vni};

/// Length of an ARP packet for Ethernet and IPv4.
const LENGTH: usize = 28;

/// A parsed ARP packet.
struct ArpPacket {
    request: bool,
    mac: [u8; 6],
    sender: Ipv4Addr,
    target: Ipv4Addr,
}

/// Parses and validates an ARP packet (A1, A2).
fn read(packet: &[u8]) -> Result<ArpPacket, Reason> {
    let packet = packet.get(..LENGTH).ok_or(Reason::Truncated)?;
    // The slice fits Ethernet and IPv4 addresses, so a length error means that it declares other address sizes.
    let arp = ArpPacketSlice::from_slice(packet).map_err(|_| Reason::Malformed)?;
    let request = arp.operation() == ArpOperation::REQUEST;
    let ours = arp.hw_addr_type() == ArpHardwareId::ETHERNET
        && arp.proto_addr_type() == EtherType::IPV4
        && (arp.hw_addr_size(), arp.proto_addr_size()) == (6, 4)
        && (request || arp.operation() == ArpOperation::REPLY);
    if !ours {
        return Err(Reason::Malformed);
    }
    Ok(ArpPacket {
        request,
        mac: arp.sender_hw_addr().try_into().map_err(|_| Reason::Malformed)?,
        sender: ipv4(arp.sender_protocol_addr())?,
        target: ipv4(arp.target_protocol_addr())?,
    })
}

/// Answers a workload's ARP packet. Returns `None` if the packet must be forwarded instead.
pub(crate) fn answer(
    sender: &Sender<'_>,
    floods: bool,
    destination: [u8; 6],
    packet: &[u8],
) -> Result<Option<Verdict>, Reason> {
    let arp = read(packet)?;
    let probe = arp.request && arp.sender.is_unspecified();
    if arp.mac != sender.mac.octets() || !(probe || sender.may_use(IpAddr::V4(arp.sender))) {
        return Err(Reason::NeighbourSpoof);
    }
    if sender.machines().is_some()
        && !(arp.request && matches!(sender.owner(arp.target.into()), Some(Owner::Router(_))))
    {
        return Ok(None);
    }
    if !arp.request || arp.target == arp.sender {
        let unknown = sender.owner(IpAddr::V4(arp.sender)).is_none();
        let asked = !arp.request && sender.is_remote_mac(destination);
        return if asked || (unknown && (floods || sender.is_in_allowed_prefix(arp.sender.into()))) {
            Ok(None)
        } else {
            Err(Reason::Gratuitous)
        };
    }
    if sender.owns_exactly(IpAddr::V4(arp.target)) {
        return Err(Reason::DadProbe);
    }
    match sender.owner(IpAddr::V4(arp.target)) {
        Some(_) if probe && sender.may_use(arp.target.into()) => Err(Reason::DadProbe),
        Some(owner) => {
            let reply = reply(owner.mac(), arp.target, sender.mac, arp.sender);
            Ok(Some(Verdict::Reply(reply)))
        }
        None if floods || sender.is_in_allowed_prefix(arp.target.into()) => Ok(None),
        None => Err(Reason::UnknownNeighbour),
    }
}

/// The target of a valid request that is no announcement.
pub(crate) fn requested(packet: &[u8]) -> Result<Option<IpAddr>, Reason> {
    match read(packet) {
        Err(Reason::Truncated) => Err(Reason::Truncated),
        arp => Ok(arp
            .ok()
            .filter(|arp| arp.request && arp.sender != arp.target)
            .map(|arp| arp.target.into())),
    }
}

/// Validates an ARP packet from a tunnel against its source MAC address (TA).
pub(crate) fn check(domain: &Forwarding, vni: Vni, mac: Mac, packet: &[u8]) -> Result<(), Reason> {
    let arp = read(packet)?;
    let address = IpAddr::V4(arp.sender);
    let probe = arp.request && arp.sender.is_unspecified();
    if arp.mac != mac.octets() || !(probe || owner::may_use(domain, vni, mac, address)) {
        return Err(Reason::WrongVtep);
    }
    let is_announcement = !arp.request || arp.sender == arp.target;
    if is_announcement && Owner::exact(domain, vni, address).is_some() {
        return Err(Reason::Gratuitous);
    }
    Ok(())
}

fn ipv4(octets: &[u8]) -> Result<Ipv4Addr, Reason> {
    <[u8; 4]>::try_from(octets)
        .map(Ipv4Addr::from)
        .map_err(|_| Reason::Malformed)
}

fn reply(mac: Mac, address: Ipv4Addr, to_mac: Mac, to: Ipv4Addr) -> Vec<u8> {
    let header: [u8; 10] = [0x08, 0x06, 0x00, 0x01, 0x08, 0x00, 6, 4, 0x00, 0x02];
    let (mac, to_mac) = (mac.octets(), to_mac.octets());
    [
        &to_mac[..],
        &mac,
        &header,
        &mac,
        &address.octets(),
        &to_mac,
        &to.octets(),
    ]
    .concat()
}
