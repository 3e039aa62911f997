//! Waits until other nodes have stored a write.

use std::collections::BTreeMap;
use std::time::Duration;

use membership::id::{Label, NodeId};
use membership::service::{Mark, ReplicaPeers};

use crate::api::types::Replicated;
use crate::api::types::error::ApiError;
use crate::display::called;
use crate::reconcile::views::Sight;

/// Timeout for replication. Together with that of `wait`, it stays below the request timeout.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Rejects, before anything is written, a replica count above the number of nodes that can confirm writes.
pub(crate) fn check(sight: &Sight, wanted: usize) -> Result<(), ApiError> {
    if wanted == 0 {
        return Ok(());
    }
    possible(&sight.membership.replica_peers(), &sight.names(), wanted)
}

fn possible(keepers: &ReplicaPeers, names: &BTreeMap<NodeId, Label>, wanted: usize) -> Result<(), ApiError> {
    let ReplicaPeers { able, too_old } = keepers;
    if wanted <= able.len() {
        return Ok(());
    }
    let why = match too_old.is_empty() {
        true => format!("the cluster has only {}", able.len()),
        false => format!(
            "only {} can confirm writes; only wire version 1 is available with {}: upgrade (`fabricctl cluster upgrade`)",
            able.len(),
            called(too_old, names).join(", ")
        ),
    };
    Err(ApiError::refused(format!(
        "cannot replicate to {wanted} other nodes: {why}; nothing was changed"
    )))
}

/// Waits, up to a timeout, until `wanted` other nodes have stored on disk the writes that `marks` identify. Returns
/// `None` if `wanted` is 0.
pub(crate) async fn wait(sight: &Sight, marks: &[Mark], wanted: usize) -> Option<Replicated> {
    if wanted == 0 {
        return None;
    }
    let have = sight.membership.replicated(marks, wanted, WAIT_MAX).await;
    Some(Replicated { wanted, have })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excessive_replica_count_is_refused_with_the_reason() {
        let [new, old] = [1, 2].map(|key| NodeId::of_key(&[key; 32]));
        let names = [(old, "h2".parse().expect("a label"))].into();
        let said = |too_old: Vec<NodeId>, wanted| {
            let able = vec![new];
            possible(&ReplicaPeers { able, too_old }, &names, wanted).map_err(|error| error.message)
        };
        assert_eq!(said(vec![old], 1), Ok(()));
        let few = said(vec![], 2).expect_err("one other node");
        assert!(few.contains("to 2 other nodes: the cluster has only 1;"), "{few}");
        let early = said(vec![old], 2).expect_err("one of the two nodes is too old");
        assert!(early.contains("version 1 is available with h2"), "{early}");
    }
}
