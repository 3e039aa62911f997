//! Reads views from the replica.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use membership::claim::Claim;
use membership::id::{ClusterId, Label, NodeId, Scope};
use membership::node::Anchors;
use membership::record::keyring::Keyring;
use membership::record::signed::Signed;
use membership::record::{Body, Digest, Dot, Intent, Key};
use membership::replica::Replica;
use membership::service::{Mark, Membership};
use overlay::cluster::Cluster;
use overlay::name::DomainName;
use overlay::object::Kind;
use overlay::view::View;
use overlay::view::keys::ClusterKeys;

use super::caches::{ClaimRules, ClusterCache};
use super::catalogues::Catalogues;
use super::compiled::CompiledDomains;
use super::inputs::Inputs;
use super::records::RecordList;
use crate::api::backend::Author;
use crate::blocking::blocking;
use crate::locks::lock;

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
    pub(super) catalogues: Arc<Mutex<Catalogues>>,
    pub(super) compiled: Arc<CompiledDomains>,
}

impl ViewReader {
    pub(crate) fn new(membership: Membership) -> Self {
        Self {
            membership,
            claim_cache: Arc::default(),
            cluster_cache: Arc::default(),
            catalogues: Arc::default(),
            compiled: Arc::default(),
        }
    }

    /// Builds the current view of a whole domain. [`Self::endpoints`] is far cheaper.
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
        let omitted = [Kind::AddressSet, Kind::SecurityPolicy, Kind::LoadBalancer].map(Kind::as_str);
        self.read_matching(domain, |key| !omitted.contains(&&*key.kind)).view
    }

    fn read_matching(&self, domain: &DomainName, is_wanted: impl Fn(&Key) -> bool) -> DomainSnapshot {
        let scope = Scope::Domain(domain.clone());
        blocking(|| {
            let (inputs, (records, root)) =
                self.with_inputs(|replica| (RecordList::all(replica, &scope, is_wanted), replica.root(&scope)));
            let (objects, facts) = (
                records.objects.iter().map(Signed::value),
                records.facts.iter().map(Signed::value),
            );
            let view = View::of(domain, objects, facts, &inputs.cluster, &self.verifier());
            DomainSnapshot { view, root }
        })
    }

    /// The view that a domain would have after these writes; nothing if it does not exist yet.
    pub(crate) fn preview(&self, domain: &DomainName, writes: &BTreeMap<Key, Option<Body>>) -> Option<View> {
        let (inputs, records) =
            self.with_inputs(|replica| RecordList::all(replica, &Scope::Domain(domain.clone()), |_| true));
        let stored = records.objects.iter().map(Signed::value);
        let newest = stored.clone().max_by_key(|version| version.stamp)?;
        let written = Vec::from_iter(writes.iter().map(|(key, body)| Intent {
            key: key.clone(),
            body: body.clone(),
            stamp: newest.stamp.next(),
            ..newest.clone()
        }));
        let kept = stored.filter(|version| !writes.contains_key(&version.key));
        let facts = records.facts.iter().map(Signed::value);
        View::of(domain, kept.chain(&written), facts, &inputs.cluster, &self.verifier())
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
        self.with_inputs(|_| ()).0
    }

    /// Reads from the replica, and returns the cluster-wide inputs of the same moment.
    pub(super) fn with_inputs<T>(&self, read: impl FnOnce(&Replica) -> T) -> (Inputs, T) {
        let (names, cluster) = (self.node_names(), self.membership.cluster());
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, &replica.keyring());
            let claim_rules = ClaimRules::new(&cluster.anchors, replica);
            let cluster = lock(&self.cluster_cache).refresh(replica, names, claim_rules, &verify);
            (Inputs { cluster, claim_rules }, read(replica))
        })
    }

    /// Only the hosts' VTEPs and their address conflicts. Reads no domain's records.
    pub(crate) fn vteps(&self) -> Cluster {
        let cluster = self.membership.cluster();
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.verify_claim(claim, &cluster.anchors, cluster.id, &replica.keyring());
            Cluster::of(BTreeMap::new(), replica.facts(&Scope::System), [], &verify)
        })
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

    /// Verifies claims without holding the replica's lock.
    pub(super) fn verifier(&self) -> impl Fn(&Claim) -> Option<u64> {
        let cluster = self.membership.cluster();
        let keyring = LazyCell::new(|| self.membership.read(|replica| replica.keyring().clone()));
        move |claim| self.verify_claim(claim, &cluster.anchors, cluster.id, &keyring)
    }

    /// Verifies a claim through the cache, and returns the version of the latest anchor list that proves it.
    fn verify_claim(
        &self,
        claim: &Claim,
        anchors: &Anchors,
        cluster: ClusterId,
        keyring: &impl Deref<Target = Keyring>,
    ) -> Option<u64> {
        let digest = Digest::of(&[&postcard::to_stdvec(&(anchors.version, claim)).ok()?]);
        let verdicts = || lock(&self.claim_cache);
        if let Some(list) = verdicts().valid.get(&digest) {
            return Some(*list);
        }
        let nodes = keyring.size();
        if verdicts().invalid.get(&digest) == Some(&nodes) {
            return None;
        }
        let proof = claim.verify(anchors, keyring, cluster);
        match proof {
            Some(list) => insert_bounded(&mut verdicts().valid, digest, list),
            None => insert_bounded(&mut verdicts().invalid, digest, nodes),
        }
        proof
    }
}
