//! Finds the packets on the host's interfaces that concern mode `host`. On a bare interface, such as a VPN's, they get the
//! Ethernet header that the other programs expect.

use datapath_common::Reason;
use datapath_common::nat::HOST_DOMAIN;

use crate::base::headers::{ETHERNET, Ethernet, Icmp, Ipv4, Ipv6, Udp, ether, protocol};
use crate::base::maps::{HOST_SHARES, SETTINGS};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::output::kernel;
use crate::parse::icmp::{ECHO_REQUEST, ECHO_REQUEST6};
use crate::parse::ip;

/// Gives a received packet an Ethernet header, unless its port shows that it is the host's. The host's stack accepts it
/// either way.
#[inline(never)]
pub fn receive_bare(packet: &mut Packet) -> Option<()> {
    packet.set_bare(false);
    if let Some((protocol::TCP | protocol::UDP, upper)) = upper_layer(packet, packet.protocol(), 0) {
        packet.linear(upper + size_of::<Udp>()).ok()?;
        is_shared(packet.at::<Udp>(upper).ok()?.destination)?;
    }
    add_header(packet)
}

/// Gives the host's own packet an Ethernet header if it uses a port of mode `host`. Only [`send_bare`] removes that again.
#[inline(never)]
pub fn intercept_bare(packet: &mut Packet) -> Option<()> {
    let (number, upper) = upper_layer(packet, packet.protocol(), 0)?;
    uses_shared_port(packet, number, upper)?;
    add_header(packet)
}

/// Passes an intercepted packet to its interface again.
#[inline(always)]
pub fn send_bare(packet: &mut Packet) -> Result<Verdict, Reason> {
    packet.set_emitted();
    kernel::redirect(packet.ifindex())
}

#[inline(always)]
fn add_header(packet: &mut Packet) -> Option<()> {
    let ether_type = packet.protocol();
    (ether_type == ether::IPV4 || ether_type == ether::IPV6).then_some(())?;
    kernel::push(packet, ETHERNET).ok()?;
    packet.at_mut::<Ethernet>(0).ok()?.ether_type = ether_type;
    Some(())
}

/// Succeeds if mode `host` may use a port, which is in network order.
#[inline(always)]
fn is_shared(port: u16) -> Option<()> {
    // SAFETY: one word of the kernel's entry.
    (u32::from(u16::from_be(port)) >= unsafe { HOST_SHARES.get(HOST_DOMAIN) }?.first_port).then_some(())
}

/// Succeeds if the source port, or the identifier of an echo request, is one that mode `host` may use. Tunnel packets
/// never count.
#[inline(always)]
pub fn uses_shared_port(packet: &mut Packet, number: u8, upper: usize) -> Option<()> {
    packet.linear(upper + size_of::<Udp>()).ok()?;
    let (ports, icmp) = (*packet.at::<Udp>(upper).ok()?, *packet.at::<Icmp>(upper).ok()?);
    let (settings, to) = (SETTINGS.get(0)?, u32::from(u16::from_be(ports.destination)));
    is_shared(match (number, icmp.kind) {
        (protocol::UDP, _) if to == settings.port || to == settings.geneve_port => return None,
        (protocol::TCP | protocol::UDP, _) => ports.source,
        (protocol::ICMP, ECHO_REQUEST) | (protocol::ICMP6, ECHO_REQUEST6) => icmp.rest[0],
        _ => return None,
    })
}

/// The protocol and offset of what follows the IP header at `start`, except in later fragments.
#[inline(always)]
pub fn upper_layer(packet: &mut Packet, ether_type: u16, start: usize) -> Option<(u8, usize)> {
    if ether_type == ether::IPV6 {
        packet.linear(start + size_of::<Ipv6>()).ok()?;
        return Some((packet.at::<Ipv6>(start).ok()?.next_header, start + size_of::<Ipv6>()));
    }
    packet.linear(start + size_of::<Ipv4>()).ok()?;
    let header = packet.at::<Ipv4>(start).ok()?;
    (ether_type == ether::IPV4 && header.fragment & ip::OFFSET4 == 0)
        .then_some((header.protocol, start + usize::from(header.version_length & 0xf) * 4))
}
