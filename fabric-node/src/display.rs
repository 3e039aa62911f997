//! How objects, nodes and times are named in API answers and errors.

use std::collections::BTreeMap;

use membership::hlc::Stamp;
use membership::id::{Label, NodeId};
use membership::service::Liveness;
use overlay::object::Kind;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::api::types::error::ApiError;
use crate::api::types::{Condition, PeerState};

/// The display name of an object, such as `Network red/front`.
pub(crate) fn title(kind: Kind, domain: &Label, name: &Label) -> String {
    match kind {
        Kind::Domain => format!("Domain {name}"),
        _ => format!("{kind} {domain}/{name}"),
    }
}

/// The error for an object that does not exist.
pub(crate) fn object_not_found(kind: Kind, domain: &Label, name: &Label) -> ApiError {
    match kind {
        Kind::Domain => domain_not_found(name),
        _ => ApiError::not_found(format!(
            "there is no {kind} {name} in domain {domain}; create it with `fabricctl apply`"
        )),
    }
}

/// The error for a domain that does not exist.
pub(crate) fn domain_not_found(domain: &Label) -> ApiError {
    ApiError::not_found(format!("there is no domain {domain}; create it with `fabricctl apply`"))
}

/// Formats a stamp as RFC 3339, or as milliseconds if it is out of range.
pub(crate) fn rfc3339(stamp: Stamp) -> String {
    let nanos = i128::from(stamp.millis) * 1_000_000;
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| format!("{} ms", stamp.millis))
}

/// The names of the nodes, with the ID in place of an unknown name.
pub(crate) fn node_names(nodes: &[NodeId], names: &BTreeMap<NodeId, Label>) -> Vec<String> {
    let name = |node: &NodeId| names.get(node).map_or_else(|| node.to_string(), ToString::to_string);
    nodes.iter().map(name).collect()
}

/// Replaces the IDs of nodes in the messages with their names, which the compiler of a domain does not know.
pub(crate) fn name_nodes(conditions: &mut [Condition], names: &BTreeMap<NodeId, Label>) {
    for condition in conditions {
        let words = condition.message.split([' ', ',', ':']);
        for node in Vec::from_iter(words.flat_map(str::parse::<NodeId>)) {
            if let Some(name) = names.get(&node) {
                condition.message = condition.message.replace(node.as_str(), name.as_str());
            }
        }
    }
}

/// Converts a node's liveness to the API type.
pub(crate) fn peer_state(liveness: Liveness) -> PeerState {
    match liveness {
        Liveness::Live => PeerState::Live,
        Liveness::Suspect => PeerState::Suspect,
        Liveness::Dead => PeerState::Dead,
    }
}
