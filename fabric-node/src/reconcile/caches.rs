//! State derived from all domains. A refresh reads only the domains that have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use membership::claim::Claim;
use membership::id::{Label, NodeId, Scope};
use membership::node::Anchors;
use membership::replica::Replica;
use overlay::catalogue::Catalogue;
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

/// The catalogue of all objects. It is built on first use, so it stays empty on a node that accepts no writes.
#[derive(Debug, Default)]
pub(super) struct CatalogueCache {
    rules: ClaimRules,
    cursor: ChangeCursor,
    pub(super) catalogue: Catalogue,
}

impl CatalogueCache {
    pub(super) fn refresh(&mut self, replica: &Replica, rules: ClaimRules, verify: Verify<'_>) {
        if self.rules != rules {
            *self = Self {
                rules,
                ..Self::default()
            };
        }
        for (scope, keys) in self.cursor.advance(replica) {
            if let Scope::Domain(domain) = scope
                && !keys.is_some_and(|keys| self.catalogue.update(replica, domain, &keys))
            {
                self.catalogue.read(replica, domain, verify);
            }
        }
    }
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
        let owning = [Kind::Network, Kind::Gateway].map(Kind::as_str);
        for (scope, keys) in self.cursor.advance(replica) {
            match scope {
                Scope::System => hosts_changed = true,
                Scope::Domain(_) if keys.is_some_and(|it| it.iter().all(|key| !owning.contains(&&*key.kind))) => {}
                Scope::Domain(domain) => self.ownership.update(replica, domain, &mut self.cluster),
            }
        }
        if hosts_changed {
            let cluster = Cluster {
                vnis: self.cluster.vnis.clone(),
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
