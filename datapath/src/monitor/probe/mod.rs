//! Path probes, which measure reachability, round-trip time and MTU and are answered in eBPF.
//!
//! The peer's eBPF programs answer, not its daemon, so a path's state depends only on the data plane. Probing only
//! observes, and does not change forwarding.
//!
//! ```text
//!  Forwarding.hosts ─► want ─► Rounds ─► requests ─► sockets ─► underlay ─► the other host's from_underlay
//!                               ▲ evaluates                                   │ answers in place
//!                    paths ◄────┴── PROBES ◄── our from_underlay ◄────────────┘
//! ```
//!
//! | file | content |
//! |---|---|
//! | `prober` | the I/O shell: clock, map and sockets |
//! | `rounds` | the I/O-free core, which schedules the probes |
//! | `busy` | finds the paths that carry active flows |
//! | `path` | the outstanding probes and the state of one path |
//! | `history` | the last 64 probes and the loss rate; up after 2 answers in a row, down after 5 losses in a row |
//! | `rtt` | round-trip time and probe timeout |
//! | `search` | path MTU discovery |
//! | `sockets` | the UDP sockets that send probes |

mod busy;
mod history;
mod path;
mod prober;
mod rounds;
mod rtt;
mod search;
pub(super) mod sockets;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::underlay::nexthop::Ends;

pub use prober::Prober;

/// The interval at which to call [`Prober::round`].
pub const PROBE_INTERVAL: Duration = rounds::INTERVAL;

/// Whether a path is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum PathVerdict {
    /// The last two requests were answered.
    Up,
    /// The last five requests were lost.
    Down,
    /// The path has not been probed enough yet.
    #[default]
    Unknown,
}

/// The measured state of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PathState {
    /// Whether it is up.
    pub verdict: PathVerdict,
    /// The smoothed round-trip time; `None` unless the path is up.
    pub rtt: Option<Duration>,
    /// The loss rate of the last 64 probes, rounded up; `None` until one was answered or timed out.
    pub loss_percent: Option<u8>,
    /// The path MTU, as the size of an IP packet; `None` unless the path is up and the search has finished.
    pub mtu: Option<u16>,
}

/// A path to probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    /// The local and the remote tunnel address.
    pub(crate) ends: Ends,
    /// The declared underlay MTU, which is the upper bound of the path MTU search.
    pub(crate) mtu: u16,
}

/// A probe to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) ends: Ends,
    pub(crate) sequence: u32,
    pub(crate) nonce: u64,
    /// The size of the whole IP packet, in bytes.
    pub(crate) size: u16,
    /// Selects the source port: probes of one lane use the same one.
    pub(crate) lane: u64,
}

/// Why a request could not be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendError {
    /// The probe exceeds the interface's MTU.
    TooLarge,
    /// There is no route to the peer. The probe counts as lost.
    NoRoute,
    /// A local error, which says nothing about the path.
    Local,
}
