//! Changes the anchors and removes nodes.

use std::collections::BTreeMap;

use membership::id::NodeId;
use membership::service::ConfigChangeError;

use crate::api::types::RemoveQuery;
use crate::api::types::anchors::{Anchor, Anchors};
use crate::api::types::error::ApiError;
use crate::api::types::nodes::NodeRemoved;
use crate::display::{called, state};
use crate::reconcile::views::Sight;

/// Maximum number of a removed host's workloads that the warning names.
const WORKLOADS_NAMED: usize = 5;

/// The anchors, as known to this node.
pub(crate) fn list(sight: &Sight) -> Anchors {
    let list = sight.membership.anchors();
    let anchors = list.anchors.into_iter().map(|anchor| Anchor {
        name: anchor
            .name
            .map_or_else(|| anchor.id.to_string(), |name| name.to_string()),
        id: anchor.id.to_string(),
        state: state(anchor.liveness),
        since: anchor.since,
    });
    Anchors {
        version: list.version,
        majority: list.majority,
        anchors: anchors.collect(),
    }
}

/// Makes a node an anchor.
pub(crate) async fn add(sight: &Sight, who: &str) -> Result<Anchors, ApiError> {
    let added = sight.membership.add_anchor(who).await;
    added.map_err(|error| refusal(sight, &error))?;
    Ok(list(sight))
}

/// Makes an anchor an ordinary node.
pub(crate) async fn remove(sight: &Sight, who: &str) -> Result<Anchors, ApiError> {
    let dropped = sight.membership.drop_anchor(who).await;
    dropped.map_err(|error| refusal(sight, &error))?;
    Ok(list(sight))
}

/// Removes a node.
pub(crate) async fn remove_node(sight: &Sight, who: &str, ask: RemoveQuery) -> Result<NodeRemoved, ApiError> {
    let own = sight.membership.id();
    if who == own.as_str() || who == sight.name() {
        let message = format!("{who} is the local node: to remove it, run `fabric-node leave` on its host");
        return Err(ApiError::refused(message));
    }
    let (names, before, attached) = (sight.names(), list(sight), attached(sight));
    let removed = match ask.disown {
        true => sight.membership.disown_node(who).await,
        false => sight.membership.remove_node(who).await,
    };
    let removed = removed.map_err(|error| refusal(sight, &error))?;
    let id = removed.to_string();
    let was_anchor = is_in(&before, &id);
    let warnings = cut_off(attached.get(&removed)).into_iter();
    Ok(NodeRemoved {
        id,
        name: called(&[removed], &names).concat(),
        warnings: warnings.chain(was_anchor.then(|| fewer(sight, removed))).collect(),
    })
}

/// The attached endpoints, by host.
fn attached(sight: &Sight) -> BTreeMap<NodeId, Vec<String>> {
    let mut attached: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for domain in sight.domains() {
        let Some(view) = sight.read(&domain).view else {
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
fn cut_off(workloads: Option<&Vec<String>>) -> Option<String> {
    let workloads = workloads?;
    let named = workloads.iter().take(WORKLOADS_NAMED).map(String::as_str);
    let more = if workloads.len() > WORKLOADS_NAMED { ", …" } else { "" };
    let named = named.collect::<Vec<_>>().join(", ");
    Some(format!(
        "{} workloads were attached there and cannot reach other hosts until they are attached elsewhere: \
         {named}{more}",
        workloads.len()
    ))
}

fn is_in(list: &Anchors, id: &str) -> bool {
    list.anchors.iter().any(|anchor| anchor.id == id)
}

/// The warning about the remaining quorum after an anchor is removed, with advice.
fn fewer(sight: &Sight, gone: NodeId) -> String {
    let Anchors { anchors, majority, .. } = list(sight);
    let members = sight.membership.members();
    let (left, members) = (anchors.len(), members.iter().filter(|member| member.id != gone).count());
    let then = match &anchors[..] {
        [_] if members == 1 => String::new(),
        // Two anchors tolerate no failure, and there is no third node to promote.
        [_, other] if members == 2 => format!("; one alone is safer: `fabricctl anchor remove {}`", other.name),
        _ => "; `fabricctl anchor add NODE` makes another one".to_owned(),
    };
    format!(
        "it was an anchor: of the {left} left, {majority} must be online for joins, removals and address \
         allocation{then}"
    )
}

/// Removes this node from the cluster.
pub(crate) async fn leave(sight: &Sight) -> Result<NodeRemoved, ApiError> {
    let (id, name) = (sight.membership.id().to_string(), sight.name());
    let (before, attached) = (list(sight), attached(sight));
    let own = sight.membership.id();
    let left = sight.membership.leave().await;
    left.map_err(|error| refusal(sight, &error))?;
    let warnings = cut_off(attached.get(&own)).into_iter();
    let was_anchor = is_in(&before, &id);
    Ok(NodeRemoved {
        id,
        name,
        warnings: warnings.chain(was_anchor.then(|| fewer(sight, own))).collect(),
    })
}

/// Converts a failed configuration change to an API error.
pub(crate) fn refusal(sight: &Sight, error: &ConfigChangeError) -> ApiError {
    let message = error.to_string();
    match error {
        ConfigChangeError::NotAnchor(anchors) => {
            let anchors = called(anchors, &sight.names()).join(", ");
            ApiError::refused(format!("{message}: run it on the host of {anchors}"))
        }
        ConfigChangeError::Stranded(lost) => {
            let lost = called(lost, &sight.names()).join(", ");
            ApiError::refused(format!("{message}: {lost}"))
        }
        ConfigChangeError::Illegal(_)
        | ConfigChangeError::Ambiguous(_)
        | ConfigChangeError::Refused(_)
        | ConfigChangeError::Unspoken { .. }
        | ConfigChangeError::Newest(_) => ApiError::refused(message),
        ConfigChangeError::Unknown(_) | ConfigChangeError::Gone(_) => ApiError::not_found(message),
        ConfigChangeError::NotReady(_) | ConfigChangeError::NoMajority { .. } | ConfigChangeError::Busy => {
            ApiError::try_again(message)
        }
        ConfigChangeError::Store(_) => ApiError::internal(message),
    }
}
