//! Reads the addresses to learn from frames, and builds the requests for unknown ones.

use std::net::{IpAddr, Ipv6Addr};

use datapath::neighbour_frames::{arp_request, nd};
use etherparse::{LaxNetSlice, LaxSlicedPacket, TransportSlice};
use overlay::name::Mac;
use overlay::view::workload::LEASE;

use crate::reconcile::directory::{Learnable, Workload};
use crate::services::dhcp4;
use crate::services::ra::{SOURCE_LINK_ADDRESS, option};

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

/// Extracts the addresses to learn from a frame: its source MAC and, for ARP or ND, the sender's on-link IP address.
/// Returns `None` if the port may not use that MAC, or if there is nothing to learn.
pub(super) fn announced(workload: &Workload, frame: &[u8]) -> Option<Learnable> {
    let (port, octets): (_, [u8; 6]) = (&workload.port, *frame.get(6..)?.first_chunk()?);
    let mac = Mac::try_from(octets).ok()?;
    let is_own = |address: &IpAddr| port.addresses.contains_key(address);
    let address = probed_address(frame)
        .filter(is_own)
        .or_else(|| sender_address(frame))
        .filter(|it| workload.network.service_address(*it).is_some() && (port.options.any_mac || !is_own(it)));
    let permitted = if mac == port.mac {
        address.is_some()
    } else {
        port.options.any_mac || port.options.allowed_macs.contains(&mac)
    };
    permitted.then_some((octets, address))
}

pub(super) fn leased(workload: &Workload, frame: &[u8]) -> Option<Learnable> {
    let TransportSlice::Udp(udp) = LaxSlicedPacket::from_ethernet(frame).ok()?.transport? else {
        return None;
    };
    Some((LEASE, Some(dhcp4::acknowledged(workload, udp.payload())?.into())))
}

pub(super) fn source(_: &Workload, frame: &[u8]) -> Option<Learnable> {
    let address = match LaxSlicedPacket::from_ethernet(frame).ok()?.net {
        Some(LaxNetSlice::Ipv4(ip)) => Some(ip.header().source().into()),
        _ => sender_address(frame),
    };
    Some((*frame.get(6..)?.first_chunk()?, address))
}

fn sender_address(frame: &[u8]) -> Option<IpAddr> {
    let packet = LaxSlicedPacket::from_ethernet(frame).ok()?;
    match (packet.net?, packet.transport) {
        (LaxNetSlice::Arp(arp), _) => Some(<[u8; 4]>::try_from(arp.sender_protocol_addr()).ok()?.into()),
        (LaxNetSlice::Ipv6(ip), Some(TransportSlice::Icmpv6(icmp))) => match icmp.type_u8() {
            SOLICITATION => Some(ip.header().source().into()),
            ADVERTISEMENT => Some((*icmp.payload().first_chunk::<16>()?).into()),
            _ => None,
        },
        _ => None,
    }
}

/// The address that IPv6 duplicate address detection tests. A guest sends nothing else when it configures one.
fn probed_address(frame: &[u8]) -> Option<IpAddr> {
    let TransportSlice::Icmpv6(icmp) = LaxSlicedPacket::from_ethernet(frame).ok()?.transport? else {
        return None;
    };
    let target = *icmp.payload().first_chunk::<16>()?;
    sender_address(frame)?.is_unspecified().then(|| target.into())
}

/// The router's ARP request or neighbour solicitation for a frame's destination, if that is on-link.
pub(super) fn solicitation(workload: &Workload, frame: &[u8]) -> Option<Vec<u8>> {
    let target: IpAddr = match LaxSlicedPacket::from_ethernet(frame).ok()?.net? {
        LaxNetSlice::Ipv4(ip) => ip.header().destination().into(),
        LaxNetSlice::Ipv6(ip) => ip.header().destination().into(),
        LaxNetSlice::Arp(_) => return None,
    };
    let mac = workload.network.mac;
    match (workload.network.service_address(target)?, target) {
        (IpAddr::V4(router), IpAddr::V4(target)) => Some(arp_request(mac, router, target)),
        (IpAddr::V6(router), IpAddr::V6(target)) => {
            let [.., a, b, c] = target.octets();
            let solicited_node = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c]);
            let body = [&target.octets()[..], &option(SOURCE_LINK_ADDRESS, &[&mac])].concat();
            Some(nd(
                (mac, router),
                ([0x33, 0x33, 0xff, a, b, c], solicited_node),
                SOLICITATION,
                [0; 4],
                &body,
            ))
        }
        _ => None,
    }
}
