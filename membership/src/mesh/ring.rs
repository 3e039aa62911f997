//! The ring of node IDs. IDs are hashes, so a node's neighbours are spread over all racks and sites.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use crate::id::NodeId;

/// The cluster version from which a node gossips only with its neighbours.
pub(crate) const SINCE: u16 = 8;
/// Neighbours on each side.
pub(crate) const REACH: usize = 16;

/// The other nodes, starting with the successor of `centre` and ending with its predecessor.
pub(crate) fn around(nodes: &BTreeSet<NodeId>, centre: NodeId) -> impl DoubleEndedIterator<Item = NodeId> {
    nodes
        .range((Excluded(centre), Unbounded))
        .chain(nodes.range(..centre))
        .copied()
}

/// The relation is symmetric if all nodes know the same ring.
pub(crate) fn neighbours(nodes: &BTreeSet<NodeId>, own: NodeId) -> BTreeSet<NodeId> {
    around(nodes, own)
        .take(REACH)
        .chain(around(nodes, own).rev().take(REACH))
        .collect()
}
