//! Doing with a workload's packet what its flow says, whether that was decided long ago or just now.

use datapath_common::vlan::is_provider;
use datapath_common::{FLOW_ENCAPSULATE, FLOW_GENEVE, FLOW_ROUTED, Flow, Reason, Settings};

use super::encap::{self, Tunnel};
use super::{deliver, rewrite, trace, vlan};
use crate::base::fields::Load;
use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::{IP_FRAGMENT, Walk};
use crate::parse::{ip, transport};

/// Sends it. With `Mtu` and `NoRoute`, the packet is as it was.
#[inline(always)]
pub fn follow(packet: &mut Packet, flow: &Flow, load: &Load, settings: &Settings) -> Result<Verdict, Reason> {
    let ether_type = if load.v4 { ether::IPV4 } else { ether::IPV6 };
    let leaves = Ethernet::with(flow.leaves, ether_type);
    if flow.flags & FLOW_ENCAPSULATE == 0 {
        rewrite::apply(packet, flow, load.v4)?;
        if flow.flags & FLOW_ROUTED != 0 {
            *packet.at_mut::<Ethernet>(0)? = leaves;
        }
        trace::delivers(settings, flow, load.fast);
        return deliver::to(packet, flow, settings, true);
    }
    if is_provider(flow.target) {
        return vlan::send(packet, flow, load.longest, settings, load.fast);
    }
    let tunnel = Tunnel::of(flow, packet, load)?;
    rewrite::apply(packet, flow, load.v4)?;
    trace::tunnels(settings, flow, tunnel.peer.ifindex, load.fast);
    encap::send(packet, &leaves, load, &tunnel, settings)
}

/// The tunnel's UDP port, host order.
#[inline(always)]
pub fn port(flow: &Flow, settings: &Settings) -> u16 {
    let port = if flow.flags & FLOW_GENEVE != 0 {
        settings.geneve_port
    } else {
        settings.port
    };
    port as u16
}

#[inline(always)]
pub fn load(packet: &mut Packet, walk: &Walk) -> Result<Load, Reason> {
    let ip = &walk.ip;
    let upper = (ip.upper & ip::FARTHEST) as usize;
    let number = if ip.is(IP_FRAGMENT) { 0 } else { walk.key.protocol };
    Ok(Load {
        v4: ip.v4(),
        ecn: ip.ecn as u8,
        entropy: transport::entropy(walk),
        longest: transport::longest(packet, ETHERNET, upper, ip.end as usize, number)?,
        fast: false,
    })
}
