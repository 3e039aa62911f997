//! Changes the anchors and removes nodes.

use std::collections::BTreeMap;

use membership::id::NodeId;
use membership::service::ConfigChangeError;

use crate::api::types::RemoveQuery;
use crate::api::types::anchors::{Anchor, Anchors};
use crate::api::types::error::ApiError;
use crate::api::types::nodes::NodeRemoved;
use crate::display::{node_names, peer_state};
use crate::reconcile::views::ViewReader;

/// Maximum number of a removed host's workloads that the warning names.
const WORKLOADS_NAMED: usize = 5;

/// The anchors, as known to this node.
pub(crate) fn list(view_reader: &ViewReader) -> Anchors {
    let list = view_reader.membership.anchors();
    let anchors = list.anchors.into_iter().map(|anchor| Anchor {
        name: anchor
            .name
            .map_or_else(|| anchor.id.to_string(), |name| name.to_string()),
        id: anchor.id.to_string(),
        state: peer_state(anchor.liveness),
        since: anchor.since,
    });
    Anchors {
        version: list.version,
        majority: list.majority,
        anchors: anchors.collect(),
    }
}

/// Makes a node an anchor.
pub(crate) async fn add(view_reader: &ViewReader, who: &str) -> Result<Anchors, ApiError> {
    let added = view_reader.membership.add_anchor(who).await;
    added.map_err(|error| api_error(view_reader, &error))?;
    Ok(list(view_reader))
}

/// Makes an anchor an ordinary node.
pub(crate) async fn remove(view_reader: &ViewReader, who: &str) -> Result<Anchors, ApiError> {
    let dropped = view_reader.membership.drop_anchor(who).await;
    dropped.map_err(|error| api_error(view_reader, &error))?;
    Ok(list(view_reader))
}

/// Removes a node.
pub(crate) async fn remove_node(
    view_reader: &ViewReader,
    who: &str,
    ask: RemoveQuery,
) -> Result<NodeRemoved, ApiError> {
    let own = view_reader.membership.id();
    if who == own.as_str() || who == view_reader.node_name() {
        let message = format!("{who} is the local node: to remove it, run `fabric-node leave` on its host");
        return Err(ApiError::refused(message));
    }
    let (names, before, attached) = (
        view_reader.node_names(),
        list(view_reader),
        endpoints_by_host(view_reader),
    );
    let removed = match ask.disown {
        true => view_reader.membership.disown_node(who).await,
        false => view_reader.membership.remove_node(who).await,
    };
    let removed = removed.map_err(|error| api_error(view_reader, &error))?;
    let id = removed.to_string();
    let was_anchor = is_anchor(&before, &id);
    let warnings = workloads_warning(attached.get(&removed)).into_iter();
    Ok(NodeRemoved {
        id,
        name: node_names(&[removed], &names).concat(),
        warnings: warnings
            .chain(was_anchor.then(|| quorum_warning(view_reader, removed)))
            .collect(),
    })
}

/// The attached endpoints, by host.
fn endpoints_by_host(view_reader: &ViewReader) -> BTreeMap<NodeId, Vec<String>> {
    let mut attached: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for domain in view_reader.domains() {
        let Some(view) = view_reader.read(&domain).view else {
            continue;
        };
        for (name, seen) in &view.endpoints {
            if let Some((host, _)) = &seen.attachment {
                attached.entry(*host).or_default().push(format!("{domain}/{name}"));
            }
        }
    }
    attached
}

/// The warning that a removed host's workloads have lost connectivity, if it had any.
fn workloads_warning(workloads: Option<&Vec<String>>) -> Option<String> {
    let workloads = workloads?;
    let named = workloads.iter().take(WORKLOADS_NAMED).map(String::as_str);
    let more = if workloads.len() > WORKLOADS_NAMED { ", …" } else { "" };
    let named = named.collect::<Vec<_>>().join(", ");
    Some(format!(
        "its workloads ({}) cannot reach other hosts until they are attached elsewhere: \
         {named}{more}",
        workloads.len()
    ))
}

fn is_anchor(list: &Anchors, id: &str) -> bool {
    list.anchors.iter().any(|anchor| anchor.id == id)
}

/// The warning about the remaining quorum after an anchor is removed, with advice.
fn quorum_warning(view_reader: &ViewReader, gone: NodeId) -> String {
    let Anchors { anchors, majority, .. } = list(view_reader);
    let members = view_reader.membership.members();
    let (left, members) = (anchors.len(), members.iter().filter(|member| member.id != gone).count());
    let then = match &anchors[..] {
        [_] if members == 1 => String::new(),
        [_, _] if members == 2 && view_reader.membership.lacks_anchors() => {
            "; the next node that joins will replace it".to_owned()
        }
        _ if members >= 3 && view_reader.membership.lacks_anchors() => "; a live member will replace it".to_owned(),
        _ => "; with three or more nodes, `fabricctl anchor add NODE` makes another one".to_owned(),
    };
    format!(
        "it was an anchor: of the {left} left, {majority} must be online for joins, removals and address \
         allocation{then}"
    )
}

/// Removes this node from the cluster.
pub(crate) async fn leave(view_reader: &ViewReader) -> Result<NodeRemoved, ApiError> {
    let (id, name) = (view_reader.membership.id().to_string(), view_reader.node_name());
    let (before, attached) = (list(view_reader), endpoints_by_host(view_reader));
    let own = view_reader.membership.id();
    let left = view_reader.membership.leave().await;
    left.map_err(|error| api_error(view_reader, &error))?;
    let warnings = workloads_warning(attached.get(&own)).into_iter();
    let was_anchor = is_anchor(&before, &id);
    Ok(NodeRemoved {
        id,
        name,
        warnings: warnings
            .chain(was_anchor.then(|| quorum_warning(view_reader, own)))
            .collect(),
    })
}

/// The error for a command that only an anchor takes.
pub(crate) fn needs_anchor(view_reader: &ViewReader, why: &str, anchors: &[NodeId]) -> ApiError {
    let anchors = node_names(anchors, &view_reader.node_names()).join(", ");
    let remedy = match view_reader.membership.is_quorum_reachable() {
        true => "",
        false => "; if most anchors are lost for good, see `fabricctl cluster recover`",
    };
    ApiError::refused(format!("{why}: run it on the host of {anchors}{remedy}"))
}

/// Converts a failed configuration change to an API error.
pub(crate) fn api_error(view_reader: &ViewReader, error: &ConfigChangeError) -> ApiError {
    let message = error.to_string();
    match error {
        ConfigChangeError::NotAnchor(anchors) => needs_anchor(view_reader, &message, anchors),
        ConfigChangeError::Stranded(lost) => {
            let lost = node_names(lost, &view_reader.node_names()).join(", ");
            ApiError::refused(format!("{message}: {lost}"))
        }
        ConfigChangeError::Illegal(_)
        | ConfigChangeError::Ambiguous(_)
        | ConfigChangeError::Refused(_)
        | ConfigChangeError::Unspoken { .. }
        | ConfigChangeError::Newest(_) => ApiError::refused(message),
        ConfigChangeError::Unknown(_) | ConfigChangeError::Gone(_) => ApiError::not_found(message),
        ConfigChangeError::NotReady(_)
        | ConfigChangeError::NoMajority { .. }
        | ConfigChangeError::Busy
        | ConfigChangeError::Undecided => ApiError::try_again(message),
        ConfigChangeError::Store(_) => ApiError::internal(message),
    }
}
