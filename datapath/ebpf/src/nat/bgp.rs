//! Gateways that use BGP: the choice among their active nodes, and the learned routes.

use core::ptr;

use datapath_common::bgp::{EXPORT_MAC, HOPS_MAX, LearnedHop, LearnedRoute};
use datapath_common::entropy::Entropy;
use datapath_common::gateway::{EXIT_LEARNED, GATEWAY_BGP, Gateway, HOST_ROUTE_ANNOUNCED, NODES_MAX};
use datapath_common::nat::TRANSLATION_SNAT;
use datapath_common::{Address, HERE, Reason};

use super::transit::{self, host_route, is_node, trie_key};
use crate::base::maps::{LEARNED_ROUTES, PEERS, RETURN_NODES};
use crate::base::verdict::Verdict;
use crate::base::walk::Walk;
use crate::base::{address, entry};
use crate::conntrack::flow;
use crate::output::kernel;
use crate::parse::transport;

const NO_NODE: u32 = u32::MAX;

/// Returns the peer number of the node for an outbound packet, and lowers the flow's MTU to that node's.
#[inline(always)]
pub fn choose_node(walk: &mut Walk, gateway: &Gateway) -> Result<u32, Reason> {
    let (hash, arrives_from) = (transport::entropy(walk).hash(), return_node(walk));
    walk.nat.soft_state |= !walk.nat.stateful || walk.nat.entry.flags & TRANSLATION_SNAT == 0;
    let mut best = 0;
    #[allow(clippy::needless_range_loop, reason = "the verifier needs a counted loop")]
    for position in 0..NODES_MAX {
        best = best.max(rank_node(
            gateway.nodes[position],
            walk.ip.v4().into(),
            hash,
            arrives_from,
        ));
    }
    if let mtu @ 1.. = best as u16 {
        walk.flow.mtu = walk.flow.mtu.min(mtu.into());
    }
    (best != 0).then_some((best as u32) >> 16).ok_or(Reason::NoGateway)
}

/// Ranks a node for a packet by its level, then by whether the connection arrives through it, and then by rendezvous hashing.
/// The low 32 bits are its peer number and MTU. It is a global function, so the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn rank_node(peer: u32, v4: u32, flow_hash: u32, arrives_from: u32) -> u64 {
    // The entry of `HERE` is all zero.
    let Some(tunnel) = PEERS.get(peer) else { return 0 };
    let state = entry::bgp_node(&tunnel.remote);
    let level = if v4 != 0 { state.levels[1] } else { state.levels[0] };
    let hash = Entropy::new().with(peer.into()).with(flow_hash.into()).with(0).hash();
    u64::from(level) << 60
        | u64::from(peer == arrives_from) << 59
        | u64::from(hash >> 5 | 1) << 32
        | u64::from(peer) << 16
        | u64::from(state.mtu)
}

/// The peer number of the node through which the connection arrives, or `NO_NODE`.
#[inline(never)]
fn return_node(walk: &Walk) -> u32 {
    // SAFETY: one word of the kernel's entry. If it has been recycled, one packet takes another node.
    RETURN_NODES
        .get_ptr(&walk.tuple)
        .map_or(NO_NODE, |it| unsafe { ptr::read_volatile(it) })
}

/// Makes a connection's outbound packets leave through the node that received this packet. That node learns the
/// connection's host from them (`search.rs`), which it needs after a change of backends or a move of a floating IP.
#[inline(never)]
pub fn remember_node(walk: &mut Walk) {
    let uses_bgp = entry::gateway(walk.source_vni).is_some_and(|it| it.flags & GATEWAY_BGP != 0);
    walk.nat.soft_state |= uses_bgp;
    if uses_bgp && return_node(walk) != walk.arrival.host {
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
#[inline(always)]
pub fn send(destination: &Address, v4: bool, entropy: Entropy) -> Result<Verdict, Reason> {
    let hop = next_hop(destination, v4, entropy).ok_or(Reason::NoGateway)?;
    let router = if address::same(&hop.address, &[0; 16]) {
        destination
    } else {
        &hop.address
    };
    kernel::redirect_neighbour(hop.ifindex, router, address::pretends(router))
}

#[inline(never)]
fn next_hop(destination: &Address, v4: bool, entropy: Entropy) -> Option<&'static LearnedHop> {
    let route = learned(destination, v4)?;
    // The verifier derives no bounds from a remainder.
    Some(&route.hops[core::hint::black_box(entropy.hop(route.count)) as usize % HOPS_MAX])
}

#[inline(never)]
fn learned(address: &Address, v4: bool) -> Option<&'static LearnedRoute> {
    LEARNED_ROUTES.get(trie_key(address, v4)).filter(|it| it.count != 0)
}
