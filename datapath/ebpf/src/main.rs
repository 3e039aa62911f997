//! The eBPF programs. Each hook is a stub that tail-calls the fast path, which replays cached flows. On a cache miss the
//! packet passes the pipeline: tail-called programs that share the per-CPU packet context (`Walk`).
//!
//! ```text
//!  workload ──────► from_endpoint ───► egress ───────────┐
//!  underlay ──────► from_underlay ─┬─► vtep ─► ingress ──┴─► forward ─► (chain) ─► commit ─► workload or underlay
//!  tunnel device ─► from_device ───┘
//! ```
//!
//! A TCP or UDP packet first tries `megaflow`, which goes straight to `commit` if a similar connection has passed.
//! `router` sends ICMP replies and errors, `reset` TCP resets, and `flood` BUM and non-IP frames. With a gateway or a load
//! balancer, `dnat` precedes `forward` and `snat` follows it; `steer` takes packets from `from_outside` and transit frames.
//!
//! Nothing else is decided here than what the maps say. Whatever is dropped has a reason and is counted.
//! Start reading at `hook/from_endpoint.rs`, then `pipeline/egress.rs`; each file is one step of a packet's way.

#![no_std]
#![no_main]
#![cfg_attr(target_arch = "bpf", feature(asm_experimental_arch))]

mod base;
mod conntrack;
mod function;
mod hook;
mod local;
mod nat;
mod output;
mod parse;
mod pipeline;
mod stage;

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
