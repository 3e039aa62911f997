//! The encoding of calls between daemons: a version byte, then postcard.

use std::net::IpAddr;

use bytes::Bytes;
use datapath::{DnsAnswer, EvpnStatus, InboundConnection, StepReport};
use ipnet::IpNet;
use membership::hlc::Stamp;
use membership::id::{Label, NodeId};
use membership::service::Mark;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::function::Digest;
use overlay::name::Vni;
use overlay::view::edge::PortBlock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::reports::{BgpReport, Report};
use crate::api::types::Alarm;

/// Version of the RPC encoding.
const VERSION: u8 = 1;
/// A shorter page of [`Request::DnsAnswers`] is the last.
pub(super) const DNS_PAGE: usize = 3072;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Replies once the marked writes are applied, or after the timeout.
    AwaitProgrammed {
        marks: Vec<Mark>,
        /// The timeout. The receiver caps it too.
        millis: u32,
    },
    /// One page of the conntrack entries with an address in these prefixes.
    Connections {
        domain: Label,
        prefixes: Vec<IpNet>,
        /// The last entry of the previous page.
        after: Option<TrackedConnection>,
    },
    /// A page of the translations of these addresses. This and the following need cluster version 5.
    Translations {
        domain: Label,
        prefixes: Vec<IpNet>,
        after: Option<TrackedTranslation>,
    },
    /// Reports on all gateways.
    Gateways,
    /// Sets the drain flag, and reports after the handover.
    Drain(bool),
    /// Stores a package. This and the following need cluster version 6.
    StorePackage(Vec<u8>),
    Package(Digest),
    /// Reports on a domain's chain steps.
    Steps(Label),
    /// A page of the chain steps' flow state for these addresses.
    StepFlows {
        domain: Label,
        prefixes: Vec<IpNet>,
        after: Option<Box<TrackedStep>>,
    },
    /// An encoded call to the observer, whose answer is not a [`Response`].
    Observe(Bytes),
    /// The newest closed SNAT connections in these blocks. Releases up to 0.2 refuse it.
    Closed(Vec<PortBlock>),
    /// The announced and learned routes, optionally only those to one address. This and the following need cluster version 7.
    Bgp(Option<IpAddr>),
    Evpn(Vni),
    /// Tells a gateway node of connections from outside to the caller's backends. It needs cluster version 8.
    Inbound {
        domain: Label,
        connections: Vec<InboundConnection>,
        are_closed: bool,
    },
    /// The next page of [`Self::Closed`]. Releases up to 0.3 refuse this and the following.
    ClosedAfter(Vec<PortBlock>, ClosedConnection),
    /// The current second on the clock of the conntrack entries.
    ConntrackClock,
    /// Like [`Self::Connections`], but only those with a packet in or after a second of that clock.
    ConnectionsSince {
        domain: Label,
        prefixes: Vec<IpNet>,
        since: u32,
        after: Option<TrackedConnection>,
    },
    /// Its answer is a [`Health`].
    Health,
    /// Its answer is a list of warnings.
    Endpoints(EndpointCall),
    /// A page of what an endpoint has looked up.
    DnsAnswers {
        domain: Label,
        endpoint: Label,
        after: Option<DnsAnswer>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EndpointCall {
    /// Brings back the addresses and ports of the endpoints deleted after a time.
    Reinstate(Label, Stamp),
    /// Takes over the address claims of a node that leaves.
    Inherit(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The writes are applied.
    Programmed,
    /// The writes were not applied before the timeout.
    NotYet,
    Connections(Vec<TrackedConnection>),
    Translations(Vec<TrackedTranslation>),
    Gateways(Vec<Report>),
    Package(Option<Vec<u8>>),
    Steps(Vec<StepReport>),
    StepFlows(Vec<TrackedStep>),
    Closed(Vec<ClosedConnection>),
    Bgp(BgpReport),
    Evpn(Option<EvpnStatus>),
    ConntrackClock(Option<u32>),
    DnsAnswers(Vec<DnsAnswer>),
}

/// The part of a node's status that only the node knows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Health {
    pub(crate) endpoints: usize,
    pub(crate) alarms: Vec<Alarm>,
}

/// Why a message could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    /// Sent by another release.
    #[error("version {0} of calls is not known; upgrade all nodes")]
    Version(u8),
    /// Truncated or corrupt.
    #[error("malformed RPC message")]
    Damaged,
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, WireError> {
    postcard::to_extend(value, vec![VERSION])
        .map(Bytes::from)
        .map_err(|_| WireError::Damaged)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => match postcard::take_from_bytes(rest) {
            Ok((value, [])) => Ok(value),
            Ok(_) | Err(_) => Err(WireError::Damaged),
        },
        Some((&version, _)) => Err(WireError::Version(version)),
        None => Err(WireError::Damaged),
    }
}

/// Fuzz target: decodes arbitrary bytes as a request and as a response.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_decode(bytes: &[u8]) {
    let _answer = decode::<Response>(bytes);
    if let Ok(request) = decode::<Request>(bytes) {
        let again = encode(&request).and_then(|bytes| decode(&bytes));
        assert_eq!(again, Ok(request));
    }
}

#[cfg(test)]
pub(crate) fn fuzz_seed() -> Vec<u8> {
    let millis = 1000;
    let marks = Vec::new();
    encode(&Request::AwaitProgrammed { marks, millis })
        .expect("encoded")
        .to_vec()
}

#[cfg(test)]
mod tests {
    use membership::id::{NodeId, Scope};

    use super::*;

    #[test]
    fn request_round_trips_and_malformed_input_is_rejected() {
        let origin = NodeId::of_key(&[1; 32]);
        let mark = Mark::Facts {
            origin,
            scope: Scope::Domain("red".parse().expect("a label")),
            epoch: 1,
            seq: 7,
        };
        let request = Request::AwaitProgrammed {
            marks: vec![mark],
            millis: 1000,
        };
        let bytes = encode(&request).expect("encoded");
        assert_eq!(decode::<Request>(&bytes), Ok(request));
        for length in 0..bytes.len() {
            assert!(decode::<Request>(&bytes[..length]).is_err(), "truncated at {length}");
        }
        assert_eq!(decode::<Request>(&[&bytes[..], &[0]].concat()), Err(WireError::Damaged));
        assert_eq!(decode::<Response>(&[9, 0]), Err(WireError::Version(9)));
    }
}
