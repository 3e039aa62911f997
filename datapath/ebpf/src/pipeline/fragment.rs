//! Fragments a workload's routed IPv4 packet that exceeds the MTU of its way out.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;

use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::Walk;
use crate::output::drop::action;
use crate::output::split;

/// Called by `commit`. The fragments pass the pipeline as if the workload had sent them.
#[classifier]
pub fn fragment(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else { return TC_ACT_SHOT };
    let result = split::complete_checksum(&mut packet, walk).and_then(|()| split::in_two(&mut packet, walk.flow.mtu));
    action(result.map(|()| Verdict::Redirect), walk.owner, length)
}
