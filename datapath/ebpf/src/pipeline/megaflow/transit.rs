//! The megaflow cache on a gateway node, for the SNAT connections of other hosts. It keeps no state for those, so a
//! short connection needs no entry in the flow cache either.

use aya_ebpf::helpers::generated::bpf_get_prandom_u32;
use datapath_common::connection::ACK;
use datapath_common::gateway::TRANSIT_OUT;
use datapath_common::{FLOW_TUNNEL, REFRESH_UNTRACKED};

use super::{has_ports, read};
use crate::base::headers::mac_pair;
use crate::base::walk::{Walk, tick};
use crate::base::words::copy;
use crate::pipeline::refresh::fits_tunnel;

/// The consecutive SNAT ports that share an entry. They must belong to one block.
const PORT_GROUP: u32 = 64;
/// One in so many packets takes the pipeline, which puts a long flow into the flow cache.
const PROMOTION_ODDS: u32 = 64;
/// A flag in the key's protocol, which sets these entries apart.
const KEY_TRANSIT: u32 = 1 << 11;

/// Caches the decision for a packet that passes through.
#[inline(always)]
pub fn remember(walk: &mut Walk) {
    copy(&mut walk.megaflow.frame, &walk.flow.frame);
    if (!walk.nat.inbound || walk.nat.search.block_size.is_multiple_of(PORT_GROUP)) && set_key(walk).is_some() {
        copy(&mut walk.megaflow.flow, &walk.flow);
        super::remember(walk);
    }
}

/// Fills `Walk::flow` from the packet's entry. The caller has set `Megaflow::frame` and `Megaflow::outer`.
#[inline(never)]
pub fn find(walk: &mut Walk, tcp_flags: u32) -> Option<()> {
    set_key(walk)?;
    read(walk)?;
    let flow = &walk.megaflow.flow;
    let is_current = flow.told == tick() || flow.refresh() == REFRESH_UNTRACKED && fits_tunnel(flow);
    // SAFETY: no arguments.
    if !is_current || tcp_flags == ACK && unsafe { bpf_get_prandom_u32() } % PROMOTION_ODDS == 0 {
        return None;
    }
    copy(&mut walk.flow, flow);
    walk.flow.actions.ports = walk.key.ports;
    Some(())
}

/// In place of the ports, the key has what identifies the workload: the end of its MAC address, or its group of ports.
#[inline(always)]
fn set_key(walk: &mut Walk) -> Option<()> {
    has_ports(walk).then_some(())?;
    let key = &mut walk.megaflow.key;
    copy(key, &walk.key);
    key.protocol |= KEY_TRANSIT;
    key.ports = match key.ingress == TRANSIT_OUT | FLOW_TUNNEL {
        true => mac_pair(&walk.megaflow.frame)[2],
        false => (key.ports & 0xffff) / PORT_GROUP,
    };
    Some(())
}
