//! Chooses anchors that outlast scaling and the replacement of node pools.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;

/// Cluster Autoscaler and Karpenter set these in place of a cordon.
const DELETION_TAINTS: [&str; 2] = ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted"];

/// How well a member suits as an anchor, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// It has no Node.
    Outside,
    Draining,
    Worker,
    /// It has the anchors' label.
    Preferred,
}

#[derive(Debug, Clone)]
pub struct Candidate {
    pub id: String,
    pub rank: Rank,
    pub is_live: bool,
    pub is_anchor: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step<'a> {
    Add(&'a str),
    Remove(&'a str),
}

impl Rank {
    pub(super) fn of(node: &Node, label: &str) -> Self {
        let is_draining = node.spec.as_ref().is_some_and(|spec| {
            let mut taints = spec.taints.iter().flatten();
            spec.unschedulable == Some(true) || taints.any(|taint| DELETION_TAINTS.contains(&&*taint.key))
        });
        match (is_draining, node.labels().contains_key(label)) {
            (true, _) => Self::Draining,
            (false, true) => Self::Preferred,
            (false, false) => Self::Worker,
        }
    }
}

/// The next change towards three anchors of the highest ranks. With only one preferred Node, or fewer than three Nodes,
/// there is one anchor: the loss of the others must not cost the quorum.
#[must_use]
pub fn next_step(members: &[Candidate]) -> Option<Step<'_>> {
    let mut ranked = Vec::from_iter(members.iter().filter(|member| member.is_live || member.is_anchor));
    ranked.sort_by_key(|member| std::cmp::Reverse((member.rank, member.is_anchor, member.is_live)));
    let count = |least| ranked.iter().filter(|member| member.rank >= least).count();
    let size = match (count(Rank::Preferred), count(Rank::Worker), count(Rank::Draining)) {
        (_, 0, _) => return None,
        (1, _, _) | (_, 1, _) | (_, _, 2) => 1,
        _ => 3,
    };
    let (wanted, others) = ranked.split_at(size);
    if let Some(missing) = wanted.iter().find(|member| !member.is_anchor) {
        return Some(Step::Add(&missing.id));
    }
    let has_quorum = 2 * wanted.iter().filter(|member| member.is_live).count() > size;
    let surplus = others.iter().filter(|member| member.is_anchor && has_quorum);
    surplus
        .min_by_key(|member| (member.is_live, member.rank))
        .map(|member| Step::Remove(&member.id))
}
