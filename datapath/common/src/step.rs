//! Map keys and values of chains.
//!
//! A packet has up to two *legs* on a host: the chain steps of the sending endpoint, and those of the receiving one. A
//! leg is encoded in one word: an index into `STEP_LISTS`, the `LEG_*` flags, and one bit for each step that is still
//! pending.

use crate::{ConnectionKey, StationKey};

layouts! {
    /// Value of `STEPS`. Its index is also that of `STEP_PROGRAMS` and `STEP_COUNTS`.
    Step {
        /// Identifies the step's flow state on every host.
        id: u32,
        /// A hash of its configuration, never 0.
        revision: u32,
        /// Domain.
        domain: u32,
        /// `STEP_*`.
        flags: u32,
        /// The time budget in nanoseconds per packet.
        budget: u32,
        /// The time in seconds until which the step is suspended for exceeding its budget, or 0.
        suspended: u32,
        /// An appliance's instances. For a function, the first port of the first instance is its mirror target.
        instances: [Instance; INSTANCES_MAX],
    }

    /// An instance of an appliance.
    Instance {
        /// A hash of its name, or 0 if unused.
        id: u32,
        /// Health probes sent since the last one that came back. The datapath counts them.
        missed: u32,
        /// The FDB keys of its `in` and `out` port.
        ports: [StationKey; 2],
    }

    /// Value of `STEP_COUNTS`, per CPU.
    StepCounts {
        /// Packets that reached the step.
        packets: u64,
        /// Packets that the step dropped.
        drops: u64,
        /// Packets to which its fail mode was applied.
        failures: u64,
        /// Packets whose processing time was measured.
        samples: u64,
        /// The total time of the measured packets.
        nanoseconds: u64,
        /// Accumulated time above the budget.
        debt: u64,
    }

    /// Key of `STEP_FLOWS`, `STEP_HALF_OPEN` and `STEERED`.
    StepKey {
        /// The tuple of packets that the selected endpoint sends.
        tuple: ConnectionKey,
        /// `Step::id`.
        step: u32,
    }

    /// Value of `STEP_FLOWS` and `STEP_HALF_OPEN`.
    StepFlow {
        /// The function's state, or the `Instance::id` of an appliance.
        data: [u64; 4],
        /// The `Step::revision` that returned the verdict `DONE` for this connection.
        done: u32,
        /// The conntrack entry with which this state expires.
        connection: ConnectionKey,
    }

    /// Value of `STEERED`: permits an appliance to return packets of a connection.
    Steered {
        /// The MAC addresses of frames to and from the endpoint.
        frames: [[u8; 12]; 2],
        /// The endpoint's interface.
        ifindex: u32,
        /// The endpoint's local ID.
        endpoint: u32,
        /// When a packet was last steered, in seconds.
        seen: u32,
    }
}

/// Entries of `STEPS` and of `STEP_LISTS`. Entry 0 is unused.
pub const STEP_SLOTS: u32 = 4096;
/// The maximum number of steps in a leg.
pub const STEPS_MAX: usize = 8;
/// Value of `STEP_LISTS`: slots of `STEPS`, in the order in which an initiator's packets pass them.
pub type StepList = [u32; STEPS_MAX];
/// Value of `STEP_BINDINGS`, by endpoint: the legs of its ingress and of its egress connections.
pub type Binding = [u32; 2];
/// The maximum number of instances of an appliance.
pub const INSTANCES_MAX: usize = 8;
/// An instance with more outstanding probes is unhealthy.
pub const MISSED_MAX: u32 = 3;
/// How long a step over its budget is suspended, in seconds.
pub const SUSPENSION: u32 = 10;

/// `Step::flags`: the fail mode is `open`.
pub const STEP_OPEN: u32 = 1;
/// `Step::flags`: the step has flow state.
pub const STEP_STATEFUL: u32 = 2;
/// `Step::flags`: the step may edit packets and reply.
pub const STEP_WRITES: u32 = 4;
/// `Step::flags`: the step may mirror packets.
pub const STEP_MIRRORS: u32 = 8;
/// `Step::flags`: the step is an appliance.
pub const STEP_APPLIANCE: u32 = 16;

/// The bits of a leg's pending steps.
pub const LEG_PENDING: u32 = 0xff;
/// The packet is from the responder, and passes the steps in reverse.
pub const LEG_REVERSE: u32 = 1 << 8;
/// A step may resize the packet or tunnel it again, so a tunnel device must clear its tunnel metadata first.
pub const LEG_NEEDS_DEVICE: u32 = 1 << 9;
/// The bit position of a leg's list index.
pub const LEG_LIST_SHIFT: u32 = 16;

/// The part of `skb->mark` that is a `MARK_*`. The rest is a slot of `STEPS`. Workloads cannot set marks, because marks
/// do not cross a tap or a namespace boundary.
pub const MARK_KIND: u32 = !(STEP_SLOTS - 1);
/// The endpoint's packet has passed the steps up to this one.
pub const MARK_RESUME: u32 = 0xfab1_1000;
/// A copy for this step's mirror target.
pub const MARK_MIRROR: u32 = 0xfab1_2000;
/// A health probe from the daemon. The first byte of the frame is the index of the instance.
pub const MARK_PROBE: u32 = 0xfab1_3000;

/// The VNI of frames to and from appliances and mirror targets.
pub const TRANSIT_STEP: u32 = 0xff_fffb;
