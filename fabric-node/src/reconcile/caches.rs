//! State derived from all domains. A refresh reads only the domains that have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use membership::claim::Claim;
use membership::id::{Label, NodeId, Scope};
use membership::node::Anchors;
use membership::record::Key;
use membership::replica::Replica;
use overlay::cluster::Cluster;
use overlay::object::Kind;
use overlay::view::ownership::Ownership;

use crate::changes::ChangeCursor;

type Verify<'a> = &'a dyn Fn(&Claim) -> Option<u64>;

/// Changes whenever a claim may have become valid or invalid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ClaimRules {
    anchors_version: u64,
    /// The number of current and former anchors whose signatures count and can be verified.
    signers: usize,
}

impl ClaimRules {
    pub(super) fn new(anchors: &Anchors, replica: &Replica) -> Self {
        let all = anchors.earlier.iter().flat_map(|it| &it.nodes).chain(&anchors.nodes);
        Self {
            anchors_version: anchors.version,
            signers: all.filter(|it| replica.keyring().key(**it).is_some()).count(),
        }
    }
}

/// The kinds whose objects can conflict with those of another domain.
pub(super) const CLUSTER_WIDE: [Kind; 2] = [Kind::Network, Kind::Gateway];

pub(super) fn is_cluster_wide(key: &Key) -> bool {
    CLUSTER_WIDE.map(Kind::as_str).contains(&&*key.kind)
}

/// The cluster-wide state that all views share.
#[derive(Debug, Default)]
pub(super) struct ClusterCache {
    rules: ClaimRules,
    cursor: ChangeCursor,
    ownership: Ownership,
    /// It is replaced only if its content changes.
    cluster: Arc<Cluster>,
}

impl ClusterCache {
    pub(super) fn refresh(
        &mut self,
        replica: &Replica,
        names: BTreeMap<NodeId, Label>,
        rules: ClaimRules,
        verify: Verify<'_>,
    ) -> Arc<Cluster> {
        let mut hosts_changed = std::mem::replace(&mut self.rules, rules) != rules || self.cluster.names != names;
        for (scope, keys) in self.cursor.advance_matching(replica, is_cluster_wide) {
            match scope {
                Scope::System => hosts_changed = true,
                Scope::Domain(_) if keys.is_some_and(|keys| keys.is_empty()) => {}
                Scope::Domain(domain) => self.ownership.update(replica, domain, &mut self.cluster),
            }
        }
        if hosts_changed {
            let cluster = Cluster {
                vnis: self.cluster.vnis.clone(),
                vlans: self.cluster.vlans.clone(),
                gateway_conflicts: self.cluster.gateway_conflicts.clone(),
                ..Cluster::of(names, replica.facts(&Scope::System), [], verify)
            };
            if cluster != *self.cluster {
                self.cluster = cluster.into();
            }
        }
        self.cluster.clone()
    }
}
