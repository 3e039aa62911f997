//! Validates the ICMP errors that workloads send (checks E).
//!
//! These errors bypass policy rules, so the sender must be an end of the quoted connection, or a router on the path to
//! one.

use std::net::IpAddr;

use etherparse::{IpNumber, Ipv4HeaderSlice, Ipv6FragmentHeaderSlice, Ipv6HeaderSlice};

use super::admission::CheckedPacket;
use super::conntrack::Connections;
use super::owner::SenderKey;
use crate::model::Reason;
use crate::model::parse::transport::{Message, Transport, Tuple};
use crate::types::name::Mac;

/// The length of the ICMP header, and the minimum of the upper layer that an error must quote.
const ICMP: usize = 8;
const UPPER: usize = 8;

/// Checks that an error quotes a live connection, and that its sender may use one of that connection's addresses.
pub(crate) fn check(connections: &Connections, error: &CheckedPacket<'_>, sender: SenderKey) -> Result<(), Reason> {
    let (source, destination, transport) = quoted(error).ok_or(Reason::Unrelated)?;
    if sender.mac != Mac::MACHINES
        && ![destination, source]
            .into_iter()
            .any(|end| sender.may_use(error.domain, end))
    {
        return Err(Reason::Unrelated);
    }
    let tuple = Tuple::of(source, destination, transport);
    let domain = &error.domain.domain;
    let live = [tuple, tuple.reversed()]
        .into_iter()
        .any(|tuple| connections.live(domain, tuple, error.now).is_some());
    if live { Ok(()) } else { Err(Reason::Unrelated) }
}

type Quoted = (IpAddr, IpAddr, Transport);

/// Parses the source, destination and upper-layer header that an error quotes (E1, E2).
pub(super) fn quoted(error: &CheckedPacket<'_>) -> Option<Quoted> {
    let quote = error
        .ip
        .upper
        .get(ICMP..)
        .filter(|_| error.transport.message() == Some(Message::Error))?;
    let quoted = if error.ip.source.is_ipv4() {
        v4(quote)
    } else {
        v6(quote)
    };
    quoted.filter(|(source, _, transport)| {
        *source == error.ip.destination && !matches!(transport.message(), Some(Message::Error | Message::Other))
    })
}

fn v4(quote: &[u8]) -> Option<Quoted> {
    let header = Ipv4HeaderSlice::from_slice(quote).ok()?;
    let later = header.fragments_offset().value() != 0;
    if later || header.slice().len() != 20 {
        return None;
    }
    let upper = quote.get(20..20 + UPPER)?;
    let transport = Transport::of(header.protocol().0, true, upper)?;
    let ends = (header.source_addr().into(), header.destination_addr().into());
    Some((ends.0, ends.1, transport))
}

fn v6(quote: &[u8]) -> Option<Quoted> {
    let header = Ipv6HeaderSlice::from_slice(quote).ok()?;
    let (mut next, mut upper) = (header.next_header(), quote.get(40..)?);
    if next == IpNumber::IPV6_FRAGMENTATION_HEADER {
        let fragment = Ipv6FragmentHeaderSlice::from_slice(upper).ok()?;
        if fragment.fragment_offset().value() != 0 {
            return None;
        }
        (next, upper) = (fragment.next_header(), upper.get(8..)?);
    }
    let upper = upper.get(..UPPER)?;
    let transport = Transport::of(next.0, false, upper)?;
    let ends = (header.source_addr().into(), header.destination_addr().into());
    Some((ends.0, ends.1, transport))
}
