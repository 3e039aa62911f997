//! Map keys and values of chains.
//!
//! A packet has up to two *legs* on a host: the steps of the endpoint that sends it, and those of the one that receives it. A leg
//! is one word: an index of `STEP_LISTS`, the `LEG_*` flags, and a bit for each step that the packet has yet to pass.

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
        /// Nanoseconds per packet.
        budget: u32,
        /// The second until which the datapath has suspended it, or 0.
        suspended: u32,
        /// An appliance's instances. The first port of the first one is a function's mirror target.
        instances: [Instance; INSTANCES_MAX],
    }

    /// An instance of an appliance.
    Instance {
        /// A hash of its name, or 0 if unused.
        id: u32,
        /// Health probes since the last one that returned. The datapath counts them.
        missed: u32,
        /// `in` and `out`.
        ports: [StationKey; 2],
    }

    /// Value of `STEP_COUNTS`, per CPU.
    StepCounts {
        /// Packets that reached the step.
        packets: u64,
        /// Those that it dropped.
        drops: u64,
        /// Those that its fail mode decided.
        failures: u64,
        /// Those that were timed.
        samples: u64,
        /// Their total time.
        nanoseconds: u64,
        /// Accumulated time above the budget.
        debt: u64,
    }

    /// Key of `STEP_FLOWS`, `STEP_HALF_OPEN` and `STEERED`.
    StepKey {
        /// As the selected endpoint sends it.
        tuple: ConnectionKey,
        /// `Step::id`.
        step: u32,
    }

    /// Value of `STEP_FLOWS` and `STEP_HALF_OPEN`.
    StepFlow {
        /// The function's state, or the `Instance::id` of an appliance.
        data: [u64; 4],
        /// The `Step::revision` that is done with the connection.
        done: u32,
        /// The conntrack entry that it expires with.
        connection: ConnectionKey,
    }

    /// Value of `STEERED`: permits an appliance to return packets of a connection.
    Steered {
        /// The MAC addresses of frames to and from the endpoint.
        frames: [[u8; 12]; 2],
        /// The endpoint's interface.
        ifindex: u32,
        /// Its number.
        endpoint: u32,
        /// When a packet was last steered, in seconds.
        seen: u32,
    }
}

/// Entries of `STEPS` and of `STEP_LISTS`. Entry 0 is unused.
pub const STEP_SLOTS: u32 = 4096;
/// Steps of a leg.
pub const STEPS_MAX: usize = 8;
/// Value of `STEP_LISTS`: slots of `STEPS`, in the order in which an initiator's packets pass them.
pub type StepList = [u32; STEPS_MAX];
/// Value of `STEP_BINDINGS`, by endpoint: the legs of its ingress and of its egress connections.
pub type Binding = [u32; 2];
/// Instances of an appliance.
pub const INSTANCES_MAX: usize = 8;
/// An instance with more outstanding probes is unhealthy.
pub const MISSED_MAX: u32 = 3;
/// How long a step over its budget is suspended, in seconds.
pub const SUSPENSION: u32 = 10;

/// The fail mode is `open`.
pub const STEP_OPEN: u32 = 1;
/// It has flow state.
pub const STEP_STATEFUL: u32 = 2;
/// It may edit packets and reply.
pub const STEP_WRITES: u32 = 4;
/// It may mirror.
pub const STEP_MIRRORS: u32 = 8;
/// It is an appliance.
pub const STEP_APPLIANCE: u32 = 16;

/// The bits of a leg's pending steps.
pub const LEG_PENDING: u32 = 0xff;
/// The packet is from the responder, and passes the steps in reverse.
pub const LEG_REVERSE: u32 = 1 << 8;
/// A step may resize the packet or tunnel it again, so a tunnel device must clear its tunnel metadata first.
pub const LEG_NEEDS_DEVICE: u32 = 1 << 9;
/// Where a leg's list index starts.
pub const LEG_LIST_SHIFT: u32 = 16;

/// The part of `skb->mark` that is a `MARK_*`. The rest is a slot of `STEPS`. Workloads cannot set marks: they do not cross a tap or
/// a namespace boundary.
pub const MARK_KIND: u32 = !(STEP_SLOTS - 1);
/// The endpoint's packet has passed the steps up to this one.
pub const MARK_RESUME: u32 = 0xfab1_1000;
/// A copy for this step's mirror target.
pub const MARK_MIRROR: u32 = 0xfab1_2000;
/// A health probe from the daemon. The first byte of the frame is the index of the instance.
pub const MARK_PROBE: u32 = 0xfab1_3000;

/// The VNI of frames to and from appliances and mirror targets.
pub const TRANSIT_STEP: u32 = 0xff_fffb;
