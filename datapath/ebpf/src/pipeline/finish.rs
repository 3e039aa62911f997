//! Ends a pipeline stage: counts a drop, or hands the packet to flooding or to the router.

use aya_ebpf::programs::TcContext;
use datapath_common::observe::OUTCOME_LOCAL;
use datapath_common::{Reason, SLOT_CHAIN, SLOT_FLOOD, SLOT_REJECT, SLOT_RESET, SLOT_ROUTER};

use super::chain;
use crate::base::tail_call;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{ANSWER_NONE, ANSWER_REJECT, ANSWER_RESET, Walk};
use crate::conntrack::events;
use crate::output::drop::{self, action};
use crate::output::sample;

/// As [`action`], for a slow path: if the walk leaves an answer, the router gives it.
#[inline(always)]
pub fn finish(ctx: &TcContext, walk: &mut Walk, result: Result<Verdict, Reason>, length: u32) -> i32 {
    walk.reason = match result {
        Err(reason) => reason as u32,
        Ok(_) => 0,
    };
    if matches!(result, Ok(Verdict::Flood)) {
        let reason = match chain::spreads(walk) {
            Ok(true) => {
                tail_call::call(ctx, SLOT_CHAIN);
                Reason::NoProgram
            }
            Ok(false) => {
                tail_call::call(ctx, SLOT_FLOOD);
                Reason::NoProgram
            }
            Err(reason) => reason,
        };
        drop::count(walk.owner, reason, length);
        return TC_ACT_SHOT;
    }
    let unanswered = matches!(result, Ok(Verdict::Router));
    if walk.parsed {
        events::sample_drop(&result, length);
        if matches!(result, Ok(Verdict::Router | Verdict::Taken)) {
            sample::trace(OUTCOME_LOCAL);
        }
    }
    let action = action(result, walk.owner, length);
    if walk.answer == ANSWER_RESET {
        tail_call::call(ctx, SLOT_RESET);
    } else if walk.answer == ANSWER_REJECT {
        tail_call::call(ctx, SLOT_REJECT);
    } else if walk.answer != ANSWER_NONE {
        tail_call::call(ctx, SLOT_ROUTER);
        if unanswered {
            drop::count(walk.owner, Reason::NoProgram, length);
        }
    }
    action
}
