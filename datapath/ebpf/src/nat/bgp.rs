//! Gateways that use BGP: the choice among their active nodes, and the learned routes.

use core::ptr;

use datapath_common::bgp::{BgpNode, EXPORT_MAC, HOPS_MAX, LearnedRoute};
use datapath_common::entropy::Entropy;
use datapath_common::gateway::{EXIT_LEARNED, GATEWAY_BGP, Gateway, HOST_ROUTE_ANNOUNCED, NODES_MAX};
use datapath_common::{Address, HERE, Reason};

use super::transit::{self, host_route, is_node, trie_key};
use crate::base::maps::{BGP_NODES, LEARNED_ROUTES, PEERS, RETURN_NODES};
use crate::base::walk::Walk;
use crate::base::{address, entry};
use crate::conntrack::flow;
use crate::output::kernel;
use crate::parse::transport;

/// The state of the node with a tunnel address; zero stands for this host.
#[inline(always)]
pub fn node(address: &Address) -> BgpNode {
    // SAFETY: one word of the kernel's entry. If it has been recycled, one flow takes another node.
    BGP_NODES
        .get_ptr(address)
        .map_or(BgpNode::ZERO, |it| unsafe { ptr::read_volatile(it) })
}

/// Returns the peer number of the node for an outbound packet, and lowers the flow's MTU to that node's.
#[inline(always)]
pub fn choose_node(walk: &mut Walk, gateway: &Gateway) -> Result<u32, Reason> {
    let mut best = 0;
    for position in 0..NODES_MAX {
        // SAFETY: the context is borrowed exclusively.
        best = best.max(unsafe { rank_node(walk, gateway.nodes[position]) });
    }
    if let mtu @ 1.. = best as u16 {
        walk.flow.mtu = walk.flow.mtu.min(mtu.into());
    }
    (best != 0).then_some((best as u32) >> 16).ok_or(Reason::NoGateway)
}

/// Ranks a node for a packet by its level, then by whether the connection arrives through it, and then by rendezvous hashing.
/// The low 32 bits are its peer number and MTU. It is a global function, so the verifier checks it only once.
///
/// # Safety
/// `walk` is null or not in use elsewhere.
#[inline(never)]
#[unsafe(no_mangle)]
unsafe extern "C" fn rank_node(walk: *mut Walk, peer: u32) -> u64 {
    // SAFETY: the caller guarantees it.
    let (Some(walk), Some(tunnel)) = (unsafe { walk.as_ref() }, PEERS.get(peer)) else {
        return 0;
    };
    // The entry of `HERE` is all zero.
    let state = node(&tunnel.remote);
    let level = if walk.ip.v4() { state.levels[1] } else { state.levels[0] };
    let hash = transport::entropy(walk).with(Entropy::new().with(peer.into()).hash().into());
    u64::from(level) << 60
        | u64::from(return_node(walk) == Some(peer)) << 59
        | u64::from(hash.hash() >> 5 | 1) << 32
        | u64::from(peer) << 16
        | u64::from(state.mtu)
}

#[inline(always)]
fn return_node(walk: &Walk) -> Option<u32> {
    // SAFETY: one word of the kernel's entry. If it has been recycled, one packet takes another node.
    RETURN_NODES
        .get_ptr(&walk.tuple)
        .map(|it| unsafe { ptr::read_volatile(it) })
}

/// Makes the replies of a connection from outside leave through the node that received this packet. That node learns the
/// connection's host from them (`search.rs`).
#[inline(never)]
pub fn remember_node(walk: &mut Walk) {
    let uses_bgp = entry::gateway(walk.source_vni).is_some_and(|it| it.flags & GATEWAY_BGP != 0);
    if uses_bgp && return_node(walk) != Some(walk.arrival.host) {
        let _ = RETURN_NODES.insert(&walk.tuple, &walk.arrival.host, 0);
        flow::forget_both(walk);
    }
}

/// Whether this host is one of the gateway's nodes.
#[inline(always)]
#[expect(clippy::manual_contains, reason = "`contains` is written for SIMD, which BPF lacks")]
pub fn is_node_of(gateway: &Gateway) -> bool {
    gateway.nodes.iter().any(|node| *node == HERE)
}

/// Whether this node announces a prefix that contains the address.
#[inline(always)]
pub fn announces(address: &Address, v4: bool) -> bool {
    host_route(address, v4).is_some_and(|it| it.flags & HOST_ROUTE_ANNOUNCED != 0)
}

/// Records that the packet leaves by a learned route. One for an external address returns from the router.
#[inline(never)]
pub fn exit(walk: &mut Walk) -> Result<(), Reason> {
    let v4 = walk.ip.v4();
    if !walk.nat.answers && is_node(&walk.key.destination, v4) {
        return Err(Reason::GatewayDestination);
    }
    let route = learned(&walk.key.destination, v4).ok_or(Reason::NoGateway)?;
    transit::leave(walk, EXIT_LEARNED, route.hops[0].ifindex);
    transit::set_macs(walk, EXPORT_MAC, EXPORT_MAC);
    Ok(())
}

/// Redirects the packet to a next hop. The route is looked up for each packet, so cached flows follow its changes.
#[inline(never)]
pub fn send(destination: &Address, v4: bool, entropy: Entropy) -> Result<(), Reason> {
    let route = learned(destination, v4).ok_or(Reason::NoGateway)?;
    // The verifier derives no bounds from a remainder.
    let hop = &route.hops[core::hint::black_box(entropy.hop(route.count)) as usize % HOPS_MAX];
    let router = if address::same(&hop.address, &[0; 16]) {
        destination
    } else {
        &hop.address
    };
    kernel::redirect_neighbour(hop.ifindex, router, address::pretends(router)).map(drop)
}

#[inline(never)]
fn learned(address: &Address, v4: bool) -> Option<&'static LearnedRoute> {
    LEARNED_ROUTES.get(trie_key(address, v4)).filter(|it| it.count != 0)
}
