//! The permanent programs of the hooks: each calls its slot of `PROGRAMS`, so that one map update swaps the programs under
//! traffic on every kernel. Those call others of the same load, in `STAGES`. Where the
//! slot is empty, packets of workloads and tunnels are dropped and the underlay's pass.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{
    Reason, SLOT_FROM_DEVICE, SLOT_FROM_ENDPOINT, SLOT_FROM_OUTSIDE, SLOT_FROM_UNDERLAY, SLOT_TO_DEVICE,
    SLOT_TO_ENDPOINT, SLOT_TO_OUTSIDE,
};

use crate::base::fields::Owner;
use crate::base::maps::PORTS;
use crate::base::packet::Packet;
use crate::base::tail_call::enter;
use crate::base::verdict::TC_ACT_UNSPEC;
use crate::output::drop::action;

/// At the ingress of the host side of a workload's interface.
#[classifier]
pub fn stub_from_endpoint(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_FROM_ENDPOINT);
    no_program(&ctx)
}

/// At the egress of the host side of a workload's interface.
#[classifier]
pub fn stub_to_endpoint(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_TO_ENDPOINT);
    no_program(&ctx)
}

/// At the ingress of an underlay interface.
#[classifier]
pub fn stub_from_underlay(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_FROM_UNDERLAY);
    TC_ACT_UNSPEC
}

/// At the ingress of an external interface.
#[classifier]
pub fn stub_from_outside(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_FROM_OUTSIDE);
    TC_ACT_UNSPEC
}

/// At the egress of an external interface.
#[classifier]
pub fn stub_to_outside(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_TO_OUTSIDE);
    TC_ACT_UNSPEC
}

/// At the ingress of an external interface without Ethernet headers.
#[classifier]
pub fn stub_from_bare(ctx: TcContext) -> i32 {
    Packet::new(&ctx).set_bare(true);
    enter(&ctx, SLOT_FROM_OUTSIDE);
    TC_ACT_UNSPEC
}

/// At the egress of an external interface without Ethernet headers.
#[classifier]
pub fn stub_to_bare(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    if !packet.is_emitted() {
        packet.set_bare(true);
        enter(&ctx, SLOT_TO_OUTSIDE);
    }
    TC_ACT_UNSPEC
}

/// At the ingress of a tunnel device of the kernel.
#[classifier]
pub fn stub_from_device(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_FROM_DEVICE);
    no_program(&ctx)
}

/// At the egress of a tunnel device of the kernel.
#[classifier]
pub fn stub_to_device(ctx: TcContext) -> i32 {
    enter(&ctx, SLOT_TO_DEVICE);
    TC_ACT_UNSPEC
}

/// Drops a packet for which nothing is loaded.
#[inline(always)]
pub fn no_program(ctx: &TcContext) -> i32 {
    let packet = Packet::new(ctx);
    // SAFETY: a value may change while it is read; each field is valid by itself.
    let owner = unsafe { PORTS.get(packet.ifindex()) }.map_or(Owner::NOBODY, Owner::of);
    action(Err(Reason::NoProgram), owner, packet.len())
}
