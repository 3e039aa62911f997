//! The records that describe a connection, a drop or a traced packet.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use datapath_common::connection::State;
use datapath_common::observe::{self as abi, MATCH_FIRST, Matches, Sample, SampleKey};
use datapath_common::{ConnectionKey, Reason};
use nix::time::{ClockId, clock_gettime};
use overlay::model::trace::Tuple;
use serde::{Deserialize, Serialize};

use crate::table::tables::ip;

/// A connection, or the packets of a tuple that had one outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    /// The domain's local ID.
    pub domain: u32,
    /// The tuple after DNAT and before SNAT.
    pub tuple: Tuple,
    /// The destination before DNAT.
    pub original_destination: Option<SocketAddr>,
    /// The source after SNAT.
    pub translated_source: Option<SocketAddr>,
    /// What happened to the packets.
    pub outcome: Outcome,
    /// The time of the last packet, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Packets and bytes from the source, and to it.
    pub counts: [Option<(u64, u64)>; 2],
    /// The egress and the ingress rule match, if they were recorded.
    pub rules: [Option<RuleMatch>; 2],
    /// The step of a chain that dropped the packets. It is not part of the wire format.
    #[serde(skip)]
    pub step: Option<StepDrop>,
    /// The conntrack zone. It is not part of the wire format.
    #[serde(skip)]
    pub zone: u32,
}

/// A drop by a step of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepDrop {
    /// The step's ID.
    pub id: u32,
    /// The name that its function has reported, with unprintable bytes escaped.
    pub blocked_name: Option<String>,
}

/// The ID of a rule set, and the index of its matching rule, if any.
pub type RuleMatch = (u32, Option<u32>);

/// What happened to packets on a host. The variants are in pipeline order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outcome {
    /// They belong to a connection in this conntrack state.
    Tracked(u32),
    /// Steered to an appliance.
    Appliance,
    /// Looped back by a gateway.
    Hairpin,
    /// Sent to this tunnel address.
    Tunnel(Option<IpAddr>),
    /// Sent to the outside.
    Exit,
    /// Consumed by the router or the DNS resolver.
    Local,
    /// Delivered to a workload.
    Deliver,
    /// Dropped, with the numeric drop reason.
    Drop(u32),
}

impl Outcome {
    /// The name of the conntrack state.
    #[must_use]
    pub fn state(self) -> Option<&'static str> {
        let Self::Tracked(state) = self else { return None };
        Some(match State::from_number(state)? {
            State::Opening | State::Opened => "opening",
            State::Established | State::TwoWay => "established",
            State::ClosingByInitiator | State::ClosingByResponder => "closing",
            State::Closed => "closed",
            State::Reset => "reset",
            State::OneWay => "unreplied",
            State::Echo => "echo",
            State::Tftp => "tftp",
        })
    }

    /// Whether it is a connection that has not ended.
    #[must_use]
    pub fn is_open(self) -> bool {
        !matches!(self.state(), None | Some("closed" | "reset"))
    }

    /// The name of the drop reason.
    #[must_use]
    pub fn reason(self) -> Option<&'static str> {
        let Self::Drop(reason) = self else { return None };
        Some(Reason::from_number(reason).map_or("unknown", Reason::name))
    }
}

impl Observed {
    pub(super) fn new(key: &ConnectionKey, outcome: Outcome, time: u64) -> Self {
        Self {
            domain: key.domain,
            tuple: tuple(key),
            original_destination: None,
            translated_source: None,
            outcome,
            time,
            counts: [None; 2],
            rules: [None; 2],
            step: None,
            zone: key.protocol >> datapath_common::ZONE_SHIFT,
        }
    }

    pub(super) fn sampled(key: &SampleKey, sample: &Sample, clock: Clock) -> Self {
        let outcome = match key.outcome {
            abi::OUTCOME_APPLIANCE => Outcome::Appliance,
            abi::OUTCOME_HAIRPIN => Outcome::Hairpin,
            abi::OUTCOME_TUNNEL => Outcome::Tunnel(None),
            abi::OUTCOME_EXIT => Outcome::Exit,
            abi::OUTCOME_LOCAL => Outcome::Local,
            abi::OUTCOME_DELIVER => Outcome::Deliver,
            reason => Outcome::Drop(reason),
        };
        Self {
            counts: [Some((sample.count.packets, sample.count.bytes)), None],
            rules: matches(sample.rules),
            step: (sample.step != 0).then_some(StepDrop {
                id: sample.step,
                blocked_name: None,
            }),
            ..Self::new(&key.tuple, outcome, clock.millis(sample.time))
        }
    }

    /// Records NAT from the initiator's tuple before and after translation.
    pub(super) fn translate(&mut self, (before, after): (Tuple, Tuple)) {
        if before != after {
            self.original_destination = Some(before.destination).filter(|it| *it != after.destination);
            self.translated_source = Some(after.source).filter(|it| *it != before.source);
        }
    }
}

pub(super) fn matches(Matches { sets, rules }: Matches) -> [Option<RuleMatch>; 2] {
    [0, 1].map(|side| (rules[side] != 0).then(|| (sets[side], rules[side].checked_sub(MATCH_FIRST))))
}

pub(super) fn tuple(key: &ConnectionKey) -> Tuple {
    let (from, to) = if is_icmp(key) {
        (key.ports as u16, 0)
    } else {
        ((key.ports >> 16) as u16, key.ports as u16)
    };
    Tuple {
        protocol: key.protocol as u8,
        source: (ip(key.source), from).into(),
        destination: (ip(key.destination), to).into(),
    }
}

/// The initiator's tuple before and after translation, from a packet in either direction.
pub(super) fn as_initiated(arrived: &ConnectionKey, leaves: &ConnectionKey, reply: bool) -> (Tuple, Tuple) {
    let reversed = |key: &ConnectionKey| match is_icmp(key) {
        true => tuple(&ConnectionKey {
            ports: key.ports,
            ..key.reversed()
        }),
        false => tuple(&key.reversed()),
    };
    if reply {
        (reversed(leaves), reversed(arrived))
    } else {
        (tuple(arrived), tuple(leaves))
    }
}

fn is_icmp(key: &ConnectionKey) -> bool {
    matches!(key.ip_protocol(), 1 | 58)
}

/// The Unix time at which the monotonic clock started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock(Duration);

impl Clock {
    pub(super) fn read() -> Self {
        let read = |id| clock_gettime(id).map_or(Duration::ZERO, Duration::from);
        Self(read(ClockId::CLOCK_REALTIME).saturating_sub(read(ClockId::CLOCK_MONOTONIC)))
    }

    pub(super) fn millis(self, nanoseconds: u64) -> u64 {
        (self.0 + Duration::from_nanos(nanoseconds)).as_millis() as u64
    }
}
