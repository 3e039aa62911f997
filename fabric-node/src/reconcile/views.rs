//! Reads views and the catalogue from the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use membership::claim::Claim;
use membership::id::{ClusterId, Label, NodeId, Scope};
use membership::node::Anchors;
use membership::record::{Body, Digest, Dot, Intent, Key};
use membership::replica::Replica;
use membership::service::{Mark, Membership};
use overlay::catalogue::Catalogue;
use overlay::cluster::Cluster;
use overlay::follow::Holdings;
use overlay::name::DomainName;
use overlay::object::{Kind, Spec};
use overlay::view::View;
use overlay::view::keys::ClusterKeys;

use super::caches::{CatalogueCache, ClaimRules, ClusterCache};
use super::incremental::{CompileScope, CompiledDomain, Inputs, Snapshot};
use super::withdraw::{LocalFacts, OutdatedFact};
use crate::api::backend::Author;

/// Capacity of each of the two claim verification caches.
const CLAIM_CACHE_MAX: usize = 65_536;

/// Cached results of claim verification, keyed by the digest of (anchor list version, claim).
#[derive(Debug, Default)]
struct ClaimCache {
    /// Valid claims, with the version of the latest anchor list that proves each.
    valid: BTreeMap<Digest, u64>,
    /// Invalid claims, with the size of the keyring at the time: a key that arrives later may make the claim valid.
    invalid: BTreeMap<Digest, usize>,
}

fn insert_bounded<T>(verdicts: &mut BTreeMap<Digest, T>, claim: Digest, verdict: T) {
    if verdicts.len() >= CLAIM_CACHE_MAX {
        verdicts.clear();
    }
    verdicts.insert(claim, verdict);
}

/// A snapshot of a domain's view.
#[derive(Debug, Clone)]
pub(crate) struct DomainSnapshot {
    /// `None` if the domain does not exist.
    pub(crate) view: Option<View>,
    /// Digest of the records from which the view was built.
    pub(crate) root: Digest,
}

/// Builds views from the replica. Clones share their caches.
#[derive(Debug, Clone)]
pub(crate) struct ViewReader {
    pub(crate) membership: Membership,
    claim_cache: Arc<Mutex<ClaimCache>>,
    cluster_cache: Arc<Mutex<ClusterCache>>,
    catalogue_cache: Arc<Mutex<CatalogueCache>>,
}

impl ViewReader {
    pub(crate) fn new(membership: Membership) -> Self {
        Self {
            membership,
            claim_cache: Arc::default(),
            cluster_cache: Arc::default(),
            catalogue_cache: Arc::default(),
        }
    }

    /// Builds the current view of a domain. It decodes a copy of the records, so that a large domain does not keep the
    /// replica locked.
    pub(crate) fn read(&self, domain: &DomainName) -> DomainSnapshot {
        self.read_matching(domain, |_| true)
    }

    /// The view without its policies, which suffices to allocate addresses.
    pub(crate) fn read_without_policies(&self, domain: &DomainName) -> Option<View> {
        self.read_matching(domain, |key| &*key.kind != Kind::SecurityPolicy.as_str())
            .view
    }

    /// The view without its policies and load balancers, of which a domain may have thousands.
    pub(crate) fn read_endpoints(&self, domain: &DomainName) -> Option<View> {
        let omitted = [Kind::SecurityPolicy, Kind::LoadBalancer].map(Kind::as_str);
        self.read_matching(domain, |key| !omitted.contains(&&*key.kind)).view
    }

    /// Like [`Self::read`], but only from the records with these keys.
    pub(crate) fn read_matching(&self, domain: &DomainName, is_wanted: impl Fn(&Key) -> bool) -> DomainSnapshot {
        let (names, cluster, scope) = (
            self.node_names(),
            self.membership.cluster(),
            Scope::Domain(domain.clone()),
        );
        let (shared, objects, facts, root) = self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, replica);
            (
                self.read_inputs(replica, names, &cluster.anchors, &verify).cluster,
                Vec::from_iter(
                    replica
                        .intents(&scope)
                        .filter(|it| is_wanted(it.0))
                        .map(|it| it.1.clone()),
                ),
                Vec::from_iter(replica.facts(&scope).filter(|it| is_wanted(&it.key)).cloned()),
                replica.root(&scope),
            )
        });
        let verify = |claim: &Claim| {
            self.membership
                .read(|replica| self.verify_claim(claim, &cluster.anchors, cluster.id, replica))
        };
        let view = View::of(domain, objects.iter().flat_map(|it| it.all()), &facts, &shared, &verify);
        DomainSnapshot { view, root }
    }

    /// The view that a domain would have after these writes; nothing if it does not exist yet.
    pub(crate) fn preview(&self, domain: &DomainName, writes: &BTreeMap<Key, Option<Body>>) -> Option<View> {
        let (shared, cluster, scope) = (self.cluster(), self.membership.cluster(), Scope::Domain(domain.clone()));
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, replica);
            let stored = || replica.intents(&scope).flat_map(|(_, it)| it.all());
            let newest = stored().max_by_key(|it| it.stamp)?;
            let written = writes.iter().map(|(key, body)| Intent {
                key: key.clone(),
                body: body.clone(),
                stamp: newest.stamp.next(),
                ..newest.clone()
            });
            let written = Vec::from_iter(written);
            let kept = stored().filter(|it| !writes.contains_key(&it.key));
            View::of(domain, kept.chain(&written), replica.facts(&scope), &shared, &verify)
        })
    }

    /// Reads the compiler's input for a domain: only the changes since `followed` if possible, otherwise all of it.
    pub(crate) fn snapshot(&self, domain: &DomainName, followed: Option<&CompiledDomain>) -> Snapshot {
        let (names, cluster, scope) = (
            self.node_names(),
            self.membership.cluster(),
            Scope::Domain(domain.clone()),
        );
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, replica);
            let ground = self.read_inputs(replica, names, &cluster.anchors, &verify);
            let records = (replica, &scope);
            let followed = followed.filter(|entry| entry.inputs == ground);
            let touched = followed.and_then(|entry| replica.changed_since(&scope, entry.revision));
            let part = followed.zip(touched.as_ref()).and_then(|(entry, touched)| {
                entry
                    .compiler
                    .affected_part(touched, &records, &ground.cluster, &verify)
            });
            let whole = || {
                let view = View::from_replica(replica, domain, &ground.cluster, &verify)?;
                Some(CompileScope::Full(Box::new((view, Holdings::of(&records)))))
            };
            let what = match part {
                Some(part) => CompileScope::Partial(Box::new(part)),
                None => whole().unwrap_or(CompileScope::Absent),
            };
            Snapshot {
                root: replica.root(&scope),
                revision: replica.changelog_position(&scope),
                outdated: self.outdated(replica, &scope, &what),
                undecodable: undecodable(replica, domain, &what),
                inputs: ground,
                to_compile: what,
            }
        })
    }

    /// The current cluster-wide state that all views share.
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.inputs().cluster
    }

    /// The tunnel keys of the hosts.
    pub(crate) fn keys(&self) -> ClusterKeys {
        let cluster = self.cluster();
        self.membership
            .read(|replica| ClusterKeys::read(replica, cluster.hosts.keys().copied()))
    }

    pub(super) fn inputs(&self) -> Inputs {
        let (names, cluster) = (self.node_names(), self.membership.cluster());
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, replica);
            self.read_inputs(replica, names, &cluster.anchors, &verify)
        })
    }

    /// Only the hosts' VTEPs and their address conflicts. Reads no domain's records.
    pub(crate) fn vteps(&self) -> Cluster {
        let cluster = self.membership.cluster();
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, replica);
            Cluster::of(BTreeMap::new(), replica.facts(&Scope::System), [], &verify)
        })
    }

    fn read_inputs(
        &self,
        replica: &Replica,
        names: BTreeMap<NodeId, Label>,
        anchors: &Anchors,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Inputs {
        let claim_rules = ClaimRules::new(anchors, replica);
        let mut cache = self.cluster_cache.lock().unwrap_or_else(PoisonError::into_inner);
        Inputs {
            cluster: cache.refresh(replica, names, claim_rules, verify),
            claim_rules,
        }
    }

    /// Whether there is a record of the domain, even a deleted one.
    pub(crate) fn has_records(&self, domain: &DomainName) -> bool {
        self.membership
            .read(|replica| replica.has_scope(&Scope::Domain(domain.clone())))
    }

    /// Every domain of which there is a record, deleted ones included.
    pub(crate) fn domains(&self) -> BTreeSet<DomainName> {
        self.membership.read(|replica| {
            let domain = |scope: &Scope| match scope {
                Scope::System => None,
                Scope::Domain(domain) => Some(domain.clone()),
            };
            replica.scopes().filter_map(domain).collect()
        })
    }

    /// The number of objects (including tombstones) and of facts in each scope.
    pub(crate) fn record_counts(&self) -> BTreeMap<Scope, (usize, usize)> {
        self.membership.read(|replica| {
            let count = |scope: &Scope| (replica.intents(scope).count(), replica.facts(scope).count());
            replica.scopes().map(|scope| (scope.clone(), count(scope))).collect()
        })
    }

    /// Runs `look` on the up-to-date catalogue of all objects, which is used for cross-object validation.
    pub(crate) fn with_catalogue<T>(&self, look: impl FnOnce(&Catalogue) -> T) -> T {
        let cluster = self.membership.cluster();
        let node_addresses = self.cluster().addresses.clone();
        let cluster_version = self.membership.upgrade().agreed;
        let mut guard = self.catalogue_cache.lock().unwrap_or_else(PoisonError::into_inner);
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, replica);
            guard.refresh(replica, ClaimRules::new(&cluster.anchors, replica), &verify);
        });
        guard.catalogue.disjoint_subnets = cluster_version < 7;
        guard.catalogue.exclusive_sources = cluster_version < overlay::view::workload::SINCE;
        guard.catalogue.small_policies = cluster_version < 7;
        guard.catalogue.node_addresses = node_addresses;
        look(&guard.catalogue)
    }

    /// Digest of a scope's records.
    pub(crate) fn root(&self, scope: &Scope) -> Digest {
        self.membership.read(|replica| replica.root(scope))
    }

    /// A mark for the current local versions of these objects.
    pub(crate) fn versions(&self, scope: &Scope, keys: impl IntoIterator<Item = Key>) -> Mark {
        let versions = self.membership.read(|replica| {
            let of = |key: Key| {
                let dots: Vec<Dot> = replica.intent(scope, &key)?.all().map(|version| version.dot).collect();
                Some(dots.into_iter().map(move |dot| (key.clone(), dot)))
            };
            keys.into_iter().filter_map(of).flatten().collect()
        });
        Mark::Intents {
            scope: scope.clone(),
            versions,
        }
    }

    /// This node's name.
    pub(crate) fn node_name(&self) -> String {
        let here = self.membership.id();
        self.node_names()
            .get(&here)
            .map_or_else(|| here.to_string(), ToString::to_string)
    }

    /// The author to record for a write: `AUTHOR@NODE`.
    pub(crate) fn author(&self, author: &Author) -> String {
        format!("{author}@{}", self.node_name())
    }

    /// The names of all members.
    pub(crate) fn node_names(&self) -> BTreeMap<NodeId, Label> {
        self.membership
            .members()
            .into_iter()
            .map(|member| (member.id, member.record.name))
            .collect()
    }

    fn outdated(&self, replica: &Replica, scope: &Scope, what: &CompileScope) -> Vec<OutdatedFact> {
        let (view, names) = match what {
            CompileScope::Absent => (None, None),
            CompileScope::Partial(part) => (Some(part.view()), Some(part.names())),
            CompileScope::Full(whole) => (Some(&whole.0), None),
        };
        let here = self.membership.id();
        LocalFacts { replica, scope, here }.outdated(view, names)
    }

    /// Verifies a claim through the cache, and returns the version of the latest anchor list that proves it.
    fn verify_claim(&self, claim: &Claim, anchors: &Anchors, cluster: ClusterId, replica: &Replica) -> Option<u64> {
        let known_as = Digest::of(&[&postcard::to_stdvec(&(anchors.version, claim)).ok()?]);
        let verdicts = || self.claim_cache.lock().unwrap_or_else(PoisonError::into_inner);
        let nodes = replica.keyring().size();
        {
            let known = verdicts();
            if let Some(list) = known.valid.get(&known_as) {
                return Some(*list);
            }
            if known.invalid.get(&known_as) == Some(&nodes) {
                return None;
            }
        }
        let proof = claim.verify(anchors, replica.keyring(), cluster);
        match proof {
            Some(list) => insert_bounded(&mut verdicts().valid, known_as, list),
            None => insert_bounded(&mut verdicts().invalid, known_as, nodes),
        }
        proof
    }
}

/// The first object that this build cannot decode, with the reason.
fn undecodable(replica: &Replica, domain: &DomainName, what: &CompileScope) -> Option<String> {
    let view = match what {
        CompileScope::Partial(part) => part.view(),
        CompileScope::Full(whole) => &whole.0,
        // An undecodable Domain has no view, like a deleted one.
        CompileScope::Absent => {
            let record = replica.intent(&Scope::Domain(domain.clone()), &Kind::Domain.key(domain))?;
            let error = Spec::decode(Kind::Domain, record.visible().body.as_ref()?).err()?;
            return Some(format!("Domain {domain} ({error})"));
        }
    };
    let ((kind, name), error) = view.unreadable.first_key_value()?;
    Some(format!("{kind} {name} ({error})"))
}
