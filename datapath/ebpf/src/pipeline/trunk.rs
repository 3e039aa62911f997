//! Moves frames between VLAN veths and their parents. Frames from an external interface are handled in `hook/vlan.rs`.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{Reason, SLOT_SLOW_ENDPOINT};

use crate::base::fields::Owner;
use crate::base::maps::SETTINGS;
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::{entry, tail_call};
use crate::output::drop::action;
use crate::output::{kernel, vlan};

/// Called by `from_endpoint` for a tagged frame, and on an interface that is no port.
#[classifier]
pub fn trunk(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let owner = entry::port(packet.ifindex()).map_or(Owner::NOBODY, Owner::of);
    let result = match owner.endpoint {
        0 => to_parent(&mut packet),
        // The tag carries only a priority.
        _ if packet.vlan().vlan == 0 => vlan::pop(&mut packet).err().map(Err),
        _ => to_subport(&mut packet, owner),
    };
    // `egress` drops the rest, with their reasons.
    let result = result.unwrap_or_else(|| tail_call::next(&mut packet, SLOT_SLOW_ENDPOINT));
    action(result, owner, packet.len())
}

#[inline(always)]
fn to_subport(packet: &mut Packet, parent: Owner) -> Option<Result<Verdict, Reason>> {
    let veth = entry::vlan(packet.vlan())
        .filter(|vlan| vlan.parent == parent.endpoint)?
        .veth;
    entry::port(veth).filter(|subport| subport.domain == parent.domain)?;
    Some(vlan::pop(packet).and_then(|()| kernel::receive(veth)))
}

#[inline(always)]
fn to_parent(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    let exit = entry::vlan_exit(packet.ifindex())?;
    // The interface may have passed to another endpoint.
    if entry::port(exit.ifindex).map_or(0, |port| port.endpoint) != exit.parent {
        return None;
    }
    let mark = if exit.parent == 0 { 0 } else { SETTINGS.get(0)?.mark };
    Some(vlan::push(packet, exit.vlan).and_then(|()| {
        packet.set_mark(mark);
        kernel::redirect(exit.ifindex)
    }))
}
