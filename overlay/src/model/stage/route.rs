//! The distributed router (checks R).

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::admission::CheckedPacket;
use super::owner::{Owner, is_link_local, longest_match};
use super::{hash, rewrite};
use crate::forwarding::{FdbEntry, Forwarding, Route, Router, Segment};
use crate::model::local::icmp_error::{IcmpError, Rejection};
use crate::model::parse::ip::{Fragment, Ip};
use crate::model::parse::transport::Message;
use crate::model::port::Sender;
use crate::model::{Reason, Verdict};
use crate::types::name::NetworkName;

/// A forwarding decision: the outgoing segment and FDB entry.
#[derive(Debug)]
pub(crate) struct Forwarded<'a> {
    pub(crate) segment: &'a Segment,
    pub(crate) station: &'a FdbEntry,
    /// The frame after any rewrite.
    pub(crate) frame: Vec<u8>,
}

/// The result of routing or switching a frame.
#[derive(Debug)]
pub(crate) enum Routed<'a> {
    /// The router replies itself.
    Answered(Verdict),
    Forward(Forwarded<'a>),
}

/// The drop for a destination or next hop that no endpoint has (R6).
const HOST_UNREACHABLE: Rejection = Rejection::with_error(Reason::UnknownNeighbour, IcmpError::NoHost);

/// Routes a workload's frame.
pub(crate) fn route<'a>(
    sender: &Sender<'a>,
    router: &'a Router,
    packet: &CheckedPacket<'_>,
    frame: &[u8],
) -> Result<Routed<'a>, Rejection> {
    let ip = packet.ip;
    let mut own = router.addresses.values().flat_map(|addresses| addresses.keys());
    if own.any(|address| *address == ip.destination) {
        let reply = answer(sender, router, ip, frame)?;
        return Ok(Routed::Answered(reply));
    }
    if is_link_local(ip.source) || is_link_local(ip.destination) {
        return Err(Reason::Unroutable.into());
    }
    if ip.hop_limit <= 1 {
        return Err(Rejection::with_error(Reason::TtlExceeded, IcmpError::TtlExceeded));
    }
    let target = target(sender.domain, router, packet)?;
    let (mac, station) = target.owner.and_then(Owner::station).ok_or(HOST_UNREACHABLE)?;
    if (target.segment.vni, mac) == (sender.port.vni, sender.mac) {
        return Err(Reason::UnknownDestination.into());
    }
    Ok(Routed::Forward(Forwarded {
        segment: target.segment,
        station,
        frame: rewrite::routed(frame, ip.source.is_ipv4(), router.mac, mac),
    }))
}

/// Answers an echo request to the router, and drops any other packet to it (R1).
fn answer(sender: &Sender<'_>, router: &Router, ip: &Ip<'_>, frame: &[u8]) -> Result<Verdict, Reason> {
    let request = matches!(
        ip.transport().and_then(|transport| transport.message()),
        Some(Message::Request(_))
    );
    if !request || ip.options || ip.has_extensions || ip.fragment != Fragment::None {
        return Err(Reason::RouterPort);
    }
    Ok(Verdict::Reply(rewrite::echo_reply(frame, ip, sender.mac, router.mac)))
}

struct Target<'a> {
    segment: &'a Segment,
    owner: Option<Owner<'a>>,
}

/// Looks up the route, selects the next hop, and finds its owner (R4 to R6).
fn target<'a>(domain: &'a Forwarding, router: &'a Router, packet: &CheckedPacket<'_>) -> Result<Target<'a>, Rejection> {
    let nowhere = Rejection::with_error(Reason::Unroutable, IcmpError::NoRoute);
    let segment = |network: &NetworkName| domain.networks.get(network).ok_or(nowhere);
    let destination = packet.ip.destination;
    match longest_match(&router.routes, destination).ok_or(nowhere)? {
        Route::Gateway => Err(nowhere),
        Route::Blackhole => Err(Reason::Blackhole.into()),
        Route::Connected(network) => {
            let segment = segment(network)?;
            Ok(Target {
                segment,
                owner: Owner::of(domain, segment.vni, destination),
            })
        }
        Route::Via(hops) => {
            let (network, address) = hop(hops, packet).ok_or(HOST_UNREACHABLE)?;
            let segment = segment(network)?;
            Ok(Target {
                segment,
                owner: Owner::of(domain, segment.vni, *address),
            })
        }
    }
}

type Hop = (NetworkName, IpAddr);

fn hop<'a>(hops: &'a BTreeSet<Hop>, packet: &CheckedPacket<'_>) -> Option<&'a Hop> {
    let number = hash::hop(packet, hops.len().max(1));
    hops.iter().nth(number)
}
