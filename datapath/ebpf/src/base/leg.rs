//! The part of the packet context that chains use.

use datapath_common::StationKey;
use datapath_common::abi::Headers;
use datapath_common::step::{Steered, StepFlow, StepKey};

/// `Leg::then`: the packet is delivered to the endpoint. With all other values, the endpoint is its sender.
pub const DELIVER: u32 = 0;
/// `Leg::then`: it continues in `emit`.
pub const EMIT: u32 = 1;
/// `Leg::then`: it continues in `flood`.
pub const FLOOD: u32 = 2;
/// `Leg::then`: it is punted to the resolver.
pub const RESOLVE: u32 = 3;

/// `Detour::from`: a step steers the packet to an appliance.
pub const STEP: u32 = 0;
/// `Detour::from`: it is a mirrored copy or a health probe.
pub const MARK: u32 = 1;
/// `Detour::from`: it arrived on the transit VNI.
pub const TUNNEL: u32 = 2;
/// `Detour::from`: an appliance sent it.
pub const APPLIANCE: u32 = 3;

/// The leg that the packet is passing.
#[repr(C)]
pub struct Leg {
    pub headers: Headers,
    pub state: StepFlow,
    pub key: StepKey,
    /// List, flags and pending steps.
    pub word: u32,
    pub then: u32,
    /// The step that runs. On entry, the step to resume after, or 0.
    pub slot: u32,
    /// The domain whose function used this CPU's context last.
    pub context_domain: u32,
    /// The ID of the step whose drop is being sampled, or 0.
    pub dropped_by: u32,
    /// When the step was called, or 0 if it is not timed.
    pub started: u64,
    /// `state` is in `STEP_FLOWS`.
    pub permanent: bool,
    pub protocol_agrees: bool,
}

impl Leg {
    #[inline(always)]
    pub fn outgoing(&self) -> bool {
        self.then != DELIVER
    }
}

/// A packet on its way to or from an appliance or mirror target.
#[repr(C)]
pub struct Detour {
    pub from: u32,
    /// The port that it enters or has left.
    pub port: StationKey,
    /// The host that it came from, or that it returns to.
    pub peer: u32,
    /// The step, as the selected endpoint's host numbers it.
    pub slot: u16,
    pub flags: u8,
    pub steered: Steered,
    pub before: Steered,
}
