//! Hands the claim ledger over when the anchors change.
//!
//! An anchor acknowledges claims under a new anchor list only after copying enough ledgers of the previous list to
//! intersect every quorum. It is then called *seated*. An anchor serves its ledger only once it knows that its list was
//! replaced, so it grants nothing further under that list. It also accepts no further list change before it is seated.
//! Every claim acknowledged under one list is therefore known to all later lists.

#[cfg(test)]
mod simulation_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::consensus::config_change::{AnchorList, ClusterConfig};
use crate::id::NodeId;
use crate::mesh::Mesh;
use crate::service::rpc::{self, HANDOVER_PENDING, Request};
use crate::service::shared::disk::{Disk, DiskError};
use crate::service::shared::state::State;
use crate::store::{ClaimRow, Store, StoreError};

/// Store table and key for the list version of the last completed handover.
const TABLE: &str = "seat";
const VERSION_KEY: &[u8] = b"since";
/// The cluster's initial configuration version.
const INITIAL_VERSION: u64 = 1;
/// Rows per response. With the longest keys and scopes, this is less than half the RPC size limit.
const PAGE_ROWS: usize = 1_500;
/// Maximum number of claims copied from one anchor.
const CLAIMS_MAX: usize = 1_000_000;

/// One page of a claim ledger.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    rows: Vec<ClaimRow>,
    /// Whether more rows follow.
    more: bool,
}

/// Reads the anchor list version of the last completed handover from disk.
pub(crate) async fn load(disk: &Disk) -> Result<Option<u64>, DiskError> {
    let bytes = disk.run(|store| store.get(TABLE, VERSION_KEY)).await?;
    Ok(bytes.and_then(|bytes| postcard::from_bytes(&bytes).ok()))
}

/// The newest anchor list for which this node has completed the handover. The cluster's initial anchors need none.
fn completed_version(own: NodeId, config: &ClusterConfig, copied: Option<u64>) -> Option<u64> {
    let first = config.lists().first();
    let founding = first.filter(|list| list.version == INITIAL_VERSION && list.nodes.contains(&own));
    copied.or(founding.map(|list| list.version))
}

/// The anchor list under which this node may acknowledge claims; `None` if it is not an anchor or the handover is
/// pending. Call it on the store thread together with the grant, so that the ledger cannot be copied in between.
pub(crate) fn granting_list(state: &State) -> Option<u64> {
    state.check_may_vote().ok()?;
    let roster = state.roster();
    let config = roster.config();
    let current = config.lists().last()?;
    let seated = completed_version(state.id(), config, state.handover_version());
    (config.anchor(state.id()).is_some() && seated == Some(current.version)).then_some(current.version)
}

/// Whether this node may serve its ledger for a list: the list was replaced, and its own handover is complete.
fn may_serve_ledger(state: &State, list: u64) -> bool {
    let roster = state.roster();
    let config = roster.config();
    let replaced = config.lists().last().is_some_and(|current| current.version > list);
    replaced && !state.has_lost_votes() && completed_version(state.id(), config, state.handover_version()) >= Some(list)
}

/// Serves one page of the ledger to another anchor. With `is_current`, that anchor restores its own, so the list is in use.
pub(crate) async fn serve_page(
    state: &Arc<State>,
    from: NodeId,
    list: u64,
    is_current: bool,
    after: Option<(String, String)>,
) -> Result<Page, String> {
    rpc::check_anchor(state, from)?;
    let holder = state.clone();
    let read = move |store: &Store| {
        if !(may_serve_ledger(&holder, list) || is_current && granting_list(&holder) == Some(list)) {
            return Ok(None);
        }
        store.claims(after, PAGE_ROWS).map(Some)
    };
    let read = state.disk.run(read).await.map_err(|error| error.to_string())?;
    let (rows, more) = read.ok_or_else(|| HANDOVER_PENDING.to_owned())?;
    Ok(Page { rows, more })
}

/// Performs the pending handovers for all lists that include this node. The oldest comes first, because an anchor can
/// serve its ledger for a list only after its own handover for that list.
pub(crate) async fn run_pending(state: &Arc<State>, mesh: &Mesh) -> Result<(), String> {
    let (lists, seated) = {
        let roster = state.roster();
        let config = roster.config();
        (
            config.lists().to_vec(),
            completed_version(state.id(), config, state.handover_version()),
        )
    };
    let mut outcome = Ok(());
    for pair in lists.windows(2) {
        let [before, list] = pair else { continue };
        if list.nodes.contains(&state.id()) && seated < Some(list.version) {
            outcome = copy_ledgers(state, mesh, before, list.version).await;
        }
    }
    outcome
}

async fn copy_ledgers(state: &Arc<State>, mesh: &Mesh, before: &AnchorList, version: u64) -> Result<(), String> {
    let (rows, shared) = (fetch_ledgers(state, mesh, before, false).await?, state.clone());
    let install = move |store: &Store| match shared.handover_version() < Some(version) {
        true => install_ledger(&shared, store, &rows, version),
        // A recovery has come first.
        false => Ok(()),
    };
    state.disk.run(install).await.map_err(|error| error.to_string())?;
    tracing::info!(version, "claim ledger handover completed");
    Ok(())
}

/// Replaces the ledger, and marks the handover to a list as complete. Call it on the store thread.
pub(crate) fn install_ledger(state: &State, store: &Store, rows: &[ClaimRow], list: u64) -> Result<(), StoreError> {
    let mark = postcard::to_stdvec(&list).map_err(std::io::Error::other)?;
    store.replace_ledger(rows, TABLE, VERSION_KEY, &mark)?;
    state.set_handover_version(list);
    Ok(())
}

/// The claims that a list may have granted.
pub(crate) async fn fetch_ledgers(
    state: &Arc<State>,
    mesh: &Mesh,
    before: &AnchorList,
    is_current: bool,
) -> Result<Vec<ClaimRow>, String> {
    let mut ledgers = Vec::new();
    let mut why = String::new();
    for anchor in &before.nodes {
        match fetch_ledger(state, mesh, *anchor, before.version, is_current).await {
            Ok(ledger) => ledgers.push(ledger),
            Err(error) => why = format!("{anchor}: {error}"),
        }
    }
    let mut rows = merge_ledgers(ledgers, before.nodes.len())
        .ok_or_else(|| format!("the claim ledger could not be copied from enough of the previous anchors ({why})"))?;
    // An anchor may have served its ledger before releasing the claims of removed nodes.
    let out = state.roster().removed_nodes();
    rows.retain(|row| !out.contains(&row.holder));
    Ok(rows)
}

async fn fetch_ledger(
    state: &Arc<State>,
    mesh: &Mesh,
    anchor: NodeId,
    list: u64,
    is_current: bool,
) -> Result<Ledger, String> {
    let (mut rows, mut after) = (Ledger::new(), None);
    loop {
        let page: Page = if anchor == state.id() {
            serve_page(state, anchor, list, is_current, after).await?
        } else if is_current {
            rpc::ask(mesh, anchor, &Request::CurrentClaims { list, after }).await?
        } else {
            rpc::ask(mesh, anchor, &Request::Claims { list, after }).await?
        };
        let before = rows.len();
        rows.extend(page.rows);
        if rows.len() > CLAIMS_MAX {
            return Err(format!("it has more than {CLAIMS_MAX} claims"));
        }
        after = match rows.last() {
            Some(_) if page.more && rows.len() == before => return Err("the handover makes no progress".to_owned()),
            Some(last) if page.more => Some((last.scope.clone(), last.key.clone())),
            _ => return Ok(rows),
        };
    }
}

/// The claims that one anchor granted.
type Ledger = BTreeSet<ClaimRow>;

/// Merges the ledgers of a list with `anchors` members into the sorted claims that it may have granted. Returns `None`
/// if the ledgers do not intersect every quorum.
///
/// Where ledgers conflict, keeps every claimant that could have a quorum, which is at most one if all anchors
/// responded. If none could, no claim was completed and the key is free.
fn merge_ledgers(ledgers: Vec<Ledger>, anchors: usize) -> Option<Vec<ClaimRow>> {
    let majority = anchors / 2 + 1;
    if ledgers.is_empty() || ledgers.len() + majority <= anchors {
        return None;
    }
    let silent = anchors.saturating_sub(ledgers.len());
    let mut votes: BTreeMap<(String, String), BTreeMap<NodeId, usize>> = BTreeMap::new();
    for row in ledgers.into_iter().flatten() {
        *votes
            .entry((row.scope, row.key))
            .or_default()
            .entry(row.holder)
            .or_default() += 1;
    }
    let mut rows = Vec::new();
    for ((scope, key), holders) in votes {
        let is_sole = holders.len() == 1;
        let may_have = holders
            .into_iter()
            .filter(|(_, count)| is_sole || count + silent >= majority);
        rows.extend(may_have.map(|(holder, _)| ClaimRow {
            scope: scope.clone(),
            key: key.clone(),
            holder,
        }));
    }
    Some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::of_key(&[n; 32])
    }

    fn ledger(rows: &[(&str, u8)]) -> Ledger {
        let row = |(key, holder): &(&str, u8)| ClaimRow {
            scope: "red".to_owned(),
            key: (*key).to_owned(),
            holder: node(*holder),
        };
        rows.iter().map(row).collect()
    }

    fn rows(of: &[(&str, u8)]) -> Option<Vec<ClaimRow>> {
        Some(ledger(of).into_iter().collect())
    }

    #[test]
    fn merge_keeps_possible_quorums_and_frees_incomplete_claims() {
        assert_eq!(merge_ledgers(vec![], 1), None, "no anchor responded");
        let one = ledger(&[("a", 7), ("b", 8)]);
        assert_eq!(merge_ledgers(vec![one.clone()], 1), rows(&[("a", 7), ("b", 8)]));
        assert_eq!(
            merge_ledgers(vec![one.clone()], 2),
            rows(&[("a", 7), ("b", 8)]),
            "with two anchors, a claim needs both"
        );
        assert_eq!(merge_ledgers(vec![one.clone()], 3), None, "the other two form a quorum");
        let two = ledger(&[("a", 7), ("c", 9)]);
        let all = rows(&[("a", 7), ("b", 8), ("c", 9)]);
        assert_eq!(
            merge_ledgers(vec![one.clone(), two], 3),
            all,
            "any of these claims may have a quorum"
        );
        let other = ledger(&[("a", 9)]);
        let either = merge_ledgers(vec![one.clone(), other.clone()], 3);
        assert_eq!(
            either,
            rows(&[("a", 7), ("a", 9), ("b", 8)]),
            "the missing ledger could decide for either"
        );
        assert_eq!(
            merge_ledgers(vec![ledger(&[("a", 7), ("a", 9)]), ledger(&[("a", 9)])], 2),
            rows(&[("a", 9)]),
            "the second ledger resolves the conflict"
        );
        let third = merge_ledgers(vec![one.clone(), other.clone(), ledger(&[("a", 9)])], 3);
        assert_eq!(third, rows(&[("a", 9), ("b", 8)]));
        let split = merge_ledgers(vec![one, other, ledger(&[("a", 5)])], 3);
        assert_eq!(
            split,
            rows(&[("b", 8)]),
            "no claimant of the contested key has a quorum"
        );
    }
}
