//! Pipeline stage before routing: looks up the translation of a workload's packet, or chooses a load balancer's backend.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::SLOT_FORWARD;

use super::finish::finish;
use crate::base::packet::Packet;
use crate::base::tail_call;
use crate::base::verdict::TC_ACT_SHOT;
use crate::base::walk::{ANSWER_NONE, Walk};
use crate::nat::dnat::internal;

/// Called by `forward`, and returns there.
#[classifier]
pub fn dnat(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else { return TC_ACT_SHOT };
    let result = internal(&mut packet, walk).and_then(|()| tail_call::next(&mut packet, SLOT_FORWARD));
    if walk.tunnelled() {
        walk.answer = ANSWER_NONE;
    }
    finish(&ctx, walk, result, length)
}
