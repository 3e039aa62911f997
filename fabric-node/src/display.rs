//! How objects, nodes and times are named in API answers and errors.

use std::collections::BTreeMap;

use membership::hlc::Stamp;
use membership::id::{Label, NodeId};
use membership::service::Liveness;
use overlay::object::Kind;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::api::types::PeerState;
use crate::api::types::error::ApiError;

/// What an object is called, as `Network red/front`.
pub(crate) fn title(kind: Kind, domain: &Label, name: &Label) -> String {
    match kind {
        Kind::Domain => format!("Domain {name}"),
        _ => format!("{kind} {domain}/{name}"),
    }
}

/// What to say about an object that is not there.
pub(crate) fn missing(kind: Kind, domain: &Label, name: &Label) -> ApiError {
    match kind {
        Kind::Domain => no_domain(name),
        _ => ApiError::not_found(format!(
            "there is no {kind} {name} in domain {domain}; create it with `fabricctl apply`"
        )),
    }
}

/// What to say about a domain that is not there.
pub(crate) fn no_domain(domain: &Label) -> ApiError {
    ApiError::not_found(format!("there is no domain {domain}; create it with `fabricctl apply`"))
}

/// A stamp as people read it.
pub(crate) fn rfc3339(stamp: Stamp) -> String {
    let nanos = i128::from(stamp.millis) * 1_000_000;
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| format!("{} ms", stamp.millis))
}

/// The names of nodes; the id of one whose name is not known here.
pub(crate) fn called(nodes: &[NodeId], names: &BTreeMap<NodeId, Label>) -> Vec<String> {
    let name = |node: &NodeId| names.get(node).map_or_else(|| node.to_string(), ToString::to_string);
    nodes.iter().map(name).collect()
}

/// How a node looks, in the words of the API.
pub(crate) fn state(liveness: Liveness) -> PeerState {
    match liveness {
        Liveness::Live => PeerState::Live,
        Liveness::Suspect => PeerState::Suspect,
        Liveness::Dead => PeerState::Dead,
    }
}
