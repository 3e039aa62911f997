//! Map keys and values of drop samples, live traces and the flow log.

use crate::{ConnectionKey, Count};

layouts! {
    /// Key of `DROP_SAMPLES` and `TRACED`.
    SampleKey {
        /// The packet's tuple, with ports as in `FlowKey`; in the flow log, the conntrack key.
        tuple: ConnectionKey,
        /// A drop reason or an `OUTCOME_*`; in the flow log, the new conntrack state.
        outcome: u32,
    }

    /// Value of `DROP_SAMPLES` and `TRACED`.
    Sample {
        /// The time of the last packet, in nanoseconds of the monotonic clock.
        time: u64,
        /// All packets with this key.
        count: Count,
        /// For a policy drop, its rules.
        rules: Matches,
        /// For a drop by a chain, the step's ID.
        step: u32,
        /// Zero.
        zero: u32,
        /// In `TRACED`, the tuple after translation.
        leaves: ConnectionKey,
        /// With `OUTCOME_TUNNEL`, the peer number.
        peer: u32,
    }

    /// The egress and the ingress rule that decided a packet.
    Matches {
        /// The rule sets.
        sets: [u32; 2],
        /// 0 if the set was not evaluated, `MATCH_DEFAULT`, or `MATCH_FIRST` plus the rule's index.
        rules: [u32; 2],
    }

    /// A record of `FLOW_EVENTS`: a connection has opened or closed.
    FlowEvent {
        /// Nanoseconds of the monotonic clock.
        time: u64,
        /// When closing, the counters of this packet's direction and of the other one.
        counts: [Count; 2],
        /// The connection.
        key: SampleKey,
        /// Its rules.
        rules: Matches,
        /// With `translated`, this packet's tuple before translation.
        arrived: ConnectionKey,
        /// With `translated`, this packet's tuple after translation.
        leaves: ConnectionKey,
        /// 1 if it is translated.
        translated: u32,
        /// 1 if the responder sent this packet.
        reply: u32,
    }
}

/// Value of `BLOCKED_NAMES`: the name that a function has reported, ended by a zero unless it fills the array.
pub type BlockedName = [u8; 128];

/// Delivered to a local workload.
pub const OUTCOME_DELIVER: u32 = 1000;
/// Sent to another host.
pub const OUTCOME_TUNNEL: u32 = 1001;
/// Sent out of an external interface.
pub const OUTCOME_EXIT: u32 = 1002;
/// Looped back by a gateway.
pub const OUTCOME_HAIRPIN: u32 = 1003;
/// Steered to an appliance.
pub const OUTCOME_APPLIANCE: u32 = 1004;
/// Handled by the router or the resolver.
pub const OUTCOME_LOCAL: u32 = 1005;

/// No rule matched.
pub const MATCH_DEFAULT: u32 = 1;
/// The first rule of a set.
pub const MATCH_FIRST: u32 = 2;

/// Flag in `Settings::kernel`: a live trace is running.
pub const OBSERVE_TRACE: u32 = 32;
/// Flag in `Settings::kernel`: a capture is running, so no packet may bypass the host side of its veth.
pub const OBSERVE_CAPTURE: u32 = 64;
/// Flag in `Settings::kernel`: the flow log is on.
pub const OBSERVE_FLOWS: u32 = 128;

/// The part of a packet's ports that `TRACE_FILTERS` compares: the ICMP type, or the destination port.
#[inline(always)]
#[must_use]
pub const fn filter_ports(protocol: u32, ports: u32) -> u32 {
    ports
        & if matches!(protocol, 1 | 58) {
            0xff00_0000
        } else {
            0xffff
        }
}
