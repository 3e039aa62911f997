//! Revalidates a cached flow on the fast path, once per tick and for a FIN.

use datapath_common::connection::{ACK, FIN};
use datapath_common::nat::{TRANSLATION_DEAD, TRANSLATION_ORPHAN, TRANSLATION_REPLY, TRANSLATION_SNAT};
use datapath_common::{
    FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_REPLY, Flow, REFRESH_CONNECTION, REFRESH_HOST_ADDRESS, REFRESH_TRANSLATION,
    REFRESH_UNTRACKED,
};

use crate::base::headers::protocol;
use crate::base::walk::{IP_V4, Walk, seconds, tick};
use crate::base::words::{copy, equal};
use crate::conntrack::connection;
use crate::nat::entries::{self, Found};
use crate::output::encap;
use crate::parse::quick::Quick;

/// The `REFRESH_*` of a workload's flow with `FLOW_EDGE`.
#[inline(always)]
pub fn flags(walk: &Walk) -> u32 {
    let nat = &walk.nat;
    if nat.soft_state || !matches!(walk.key.protocol as u8, protocol::TCP | protocol::UDP) {
        0
    } else if nat.stateful {
        REFRESH_CONNECTION
            | REFRESH_TRANSLATION
            | if nat.subject.domain == 0 {
                REFRESH_HOST_ADDRESS
            } else {
                0
            }
    } else if nat.floating {
        0
    } else {
        REFRESH_CONNECTION
    }
}

/// Counts a packet of a cached flow, and refreshes the flow if that is due. Returns `None` if the packet needs the pipeline.
#[inline(always)]
pub fn record_hit(walk: &mut Walk, entry: *mut Flow, quick: &Quick, length: u32) -> Option<()> {
    let now = tick();
    if walk.flow.told != now || quick.flags != ACK {
        if refresh_flow(quick.v4.into(), quick.flags) == 0 {
            return None;
        }
        // SAFETY: one word of the entry. Where that is another flow's by now, its connection is told one tick later.
        unsafe { core::ptr::write_volatile(&raw mut (*entry).told, now) };
    }
    // SAFETY: two words of the entry. If it has been recycled, another flow counts this packet.
    let count = unsafe { &mut (*entry).count };
    count.packets += 1;
    count.bytes += u64::from(length);
    Some(())
}

/// Returns 0 if the packet needs the pipeline. It is a global function, so the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn refresh_flow(v4: u32, tcp_flags: u32) -> u32 {
    let Some(walk) = Walk::resume() else { return 0 };
    let refresh = match walk.flow.flags & FLOW_EDGE {
        0 => REFRESH_CONNECTION,
        _ if fits_tunnel(&walk.flow) => walk.flow.refresh(),
        _ => 0,
    };
    if refresh & REFRESH_CONNECTION == 0 {
        return (refresh == REFRESH_UNTRACKED).into();
    }
    (walk.now, walk.owner.domain, walk.ip.flags) = (seconds(), walk.flow.domain, v4 * IP_V4);
    connection::name(walk);
    if refresh & REFRESH_TRANSLATION != 0 {
        if !has_same_translation(walk, tcp_flags) {
            return 0;
        }
    } else if walk.flow.flags & FLOW_REPLY != 0 {
        connection::reverse(&mut walk.tuple);
    }
    connection::tell(walk, tcp_flags).into()
}

/// A tunnel's MTU can shrink without invalidating a cache, and `emit` does not check it.
#[inline(never)]
pub fn fits_tunnel(flow: &Flow) -> bool {
    flow.flags & FLOW_ENCAPSULATE == 0 || flow.actions.exit != 0 || flow.mtu <= encap::room(flow)
}

/// Replaces `Walk::tuple`, the packet's own, with that of its connection.
#[inline(always)]
fn has_same_translation(walk: &mut Walk, tcp_flags: u32) -> bool {
    copy(&mut walk.nat.key, &walk.tuple);
    if walk.flow.refresh() & REFRESH_HOST_ADDRESS != 0 {
        (walk.nat.key.domain, walk.nat.key.protocol) = (0, walk.key.protocol);
    }
    if entries::read_pair(walk) != Found::Open {
        return false;
    }
    let (entry, flow) = (&walk.nat.entry, &walk.flow);
    // The stage `snat` records such a FIN for the reuse of its port.
    let frees_port = tcp_flags & FIN != 0 && entry.flags & (TRANSLATION_SNAT | TRANSLATION_REPLY) == TRANSLATION_SNAT;
    !frees_port
        && entry.flags & (TRANSLATION_DEAD | TRANSLATION_ORPHAN) == 0
        && (entry.flags & TRANSLATION_REPLY != 0) == (flow.flags & FLOW_REPLY != 0)
        && (entry.domain, walk.tuple.zone()) == (flow.domain, flow.zone)
        && entry.opposite.ports.rotate_left(16) == flow.actions.ports
        && equal(&entry.opposite.source, &flow.actions.destination)
        && equal(&entry.opposite.destination, &flow.actions.source)
}
