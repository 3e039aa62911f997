//! Waits until other nodes have stored a write.

use std::collections::BTreeMap;
use std::time::Duration;

use membership::id::{Label, NodeId};
use membership::service::{Mark, ReplicaPeers};

use crate::api::types::Replicated;
use crate::api::types::error::ApiError;
use crate::display::node_names;
use crate::reconcile::views::ViewReader;

/// Timeout for replication. Together with that of `wait`, it stays below the request timeout.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Rejects, before anything is written, a replica count above the number of nodes that can confirm writes.
pub(crate) fn check(view_reader: &ViewReader, wanted: usize) -> Result<(), ApiError> {
    if wanted == 0 {
        return Ok(());
    }
    check_possible(
        &view_reader.membership.replica_peers(),
        &view_reader.node_names(),
        wanted,
    )
}

fn check_possible(keepers: &ReplicaPeers, names: &BTreeMap<NodeId, Label>, wanted: usize) -> Result<(), ApiError> {
    let ReplicaPeers { able, too_old } = keepers;
    if wanted <= able.len() {
        return Ok(());
    }
    let why = match too_old.is_empty() {
        true => format!("the cluster has only {}", able.len()),
        false => format!(
            "only {} can confirm writes; only wire version 1 is available with {}: upgrade (`fabricctl cluster upgrade`)",
            able.len(),
            node_names(too_old, names).join(", ")
        ),
    };
    Err(ApiError::refused(format!(
        "cannot replicate to {wanted} other nodes: {why}; nothing was changed"
    )))
}

/// Waits, up to a timeout, until `wanted` other nodes have stored on disk the writes that `marks` identify. Returns
/// `None` if `wanted` is 0.
pub(crate) async fn wait(view_reader: &ViewReader, marks: &[Mark], wanted: usize) -> Option<Replicated> {
    if wanted == 0 {
        return None;
    }
    let have = view_reader
        .membership
        .replicated(marks, wanted, REPLICATION_TIMEOUT)
        .await;
    Some(Replicated { wanted, have })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excessive_replica_count_is_refused_with_the_reason() {
        let [new, old] = [1, 2].map(|key| NodeId::of_key(&[key; 32]));
        let names = [(old, "h2".parse().expect("a label"))].into();
        let check = |too_old: Vec<NodeId>, wanted| {
            let able = vec![new];
            check_possible(&ReplicaPeers { able, too_old }, &names, wanted).map_err(|error| error.message)
        };
        assert_eq!(check(vec![old], 1), Ok(()));
        let few = check(vec![], 2).expect_err("one other node");
        assert!(few.contains("to 2 other nodes: the cluster has only 1;"), "{few}");
        let early = check(vec![old], 2).expect_err("one of the two nodes is too old");
        assert!(early.contains("version 1 is available with h2"), "{early}");
    }
}
