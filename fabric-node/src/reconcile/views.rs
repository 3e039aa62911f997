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

use super::incremental::{Entry, Ground, Look, What};
use super::withdraw::{Outdated, Own};
use crate::api::backend::Author;

/// Capacity of each of the two claim verification caches.
const VERDICTS_MAX: usize = 65_536;

/// Cached results of claim verification, keyed by the digest of (anchor list version, claim).
#[derive(Debug, Default)]
struct Verdicts {
    /// Valid claims, with the version of the latest anchor list that proves each.
    good: BTreeMap<Digest, u64>,
    /// Invalid claims, with the size of the keyring at the time: a key that arrives later may make the claim valid.
    bad: BTreeMap<Digest, usize>,
}

fn remember<T>(verdicts: &mut BTreeMap<Digest, T>, claim: Digest, verdict: T) {
    if verdicts.len() >= VERDICTS_MAX {
        verdicts.clear();
    }
    verdicts.insert(claim, verdict);
}

/// A snapshot of a domain's view.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    /// `None` if the domain does not exist.
    pub(crate) view: Option<View>,
    /// Digest of the records from which the view was built.
    pub(crate) root: Digest,
}

/// Builds views from the replica. Clones share their caches.
#[derive(Debug, Clone)]
pub(crate) struct Sight {
    pub(crate) membership: Membership,
    verdicts: Arc<Mutex<Verdicts>>,
    shared: Arc<Mutex<Option<Shared>>>,
    book: Arc<Mutex<Book>>,
}

/// The cached catalogue of all objects. It is built on first use, so it stays empty on a node that accepts no writes.
#[derive(Debug, Default)]
struct Book {
    /// Version of the anchor list against which claims were verified.
    anchors: u64,
    /// Each domain's change counter at the last refresh.
    moments: BTreeMap<DomainName, u64>,
    catalogue: Catalogue,
}

impl Book {
    /// Reads the records that changed since the last refresh.
    fn follow(&mut self, replica: &Replica, anchors: u64, verify: &dyn Fn(&Claim) -> Option<u64>) {
        let there: BTreeMap<DomainName, u64> = replica
            .scopes()
            .filter_map(|scope| match scope {
                Scope::System => None,
                Scope::Domain(domain) => Some((domain.clone(), replica.changelog_position(scope))),
            })
            .collect();
        if self.anchors != anchors || self.moments.keys().any(|known| !there.contains_key(known)) {
            *self = Self {
                anchors,
                ..Self::default()
            };
        }
        for (domain, moment) in &there {
            let known = self.moments.get(domain);
            if known == Some(moment) {
                continue;
            }
            let touched = known.and_then(|known| replica.changed_since(&Scope::Domain(domain.clone()), *known));
            if !touched.is_some_and(|touched| self.catalogue.update(replica, domain, &touched)) {
                self.catalogue.read(replica, domain, verify);
            }
        }
        self.moments = there;
    }
}

/// The cached cluster-wide state that all views share, and the inputs from which it was built.
#[derive(Debug)]
struct Shared {
    /// The replica's global change counter.
    moment: u64,
    /// Each scope's change counter.
    moments: BTreeMap<Scope, u64>,
    names: BTreeMap<NodeId, Label>,
    /// Version of the anchor list against which claims were verified.
    anchors: u64,
    cluster: Arc<Cluster>,
}

impl Shared {
    /// Advances the counters past changes that do not affect the cache. Returns false if it must be rebuilt.
    fn follow(&mut self, replica: &Replica) -> bool {
        if self.moment == replica.change_count() {
            return true;
        }
        let mut newer = Vec::new();
        for scope in replica.scopes() {
            let (moment, known) = (
                replica.changelog_position(scope),
                self.moments.get(scope).copied().unwrap_or_default(),
            );
            if moment == known {
                continue;
            }
            let shared = [Kind::Network, Kind::Gateway].map(Kind::as_str);
            let same = replica
                .changed_since(scope, known)
                .is_some_and(|keys| *scope != Scope::System && keys.iter().all(|key| !shared.contains(&&*key.kind)));
            if !same {
                return false;
            }
            newer.push((scope.clone(), moment));
        }
        self.moments.extend(newer);
        self.moment = replica.change_count();
        true
    }
}

impl Sight {
    pub(crate) fn new(membership: Membership) -> Self {
        Self {
            membership,
            verdicts: Arc::default(),
            shared: Arc::default(),
            book: Arc::default(),
        }
    }

    /// Builds the current view of a domain.
    pub(crate) fn read(&self, domain: &DomainName) -> Seen {
        let (names, cluster) = (self.names(), self.membership.cluster());
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.proof(claim, &cluster.anchors, cluster.id, replica);
            let shared = self.shared(replica, names, cluster.anchors.version, &verify);
            let view = View::from_replica(replica, domain, &shared, &verify);
            Seen {
                view,
                root: replica.root(&Scope::Domain(domain.clone())),
            }
        })
    }

    /// The view that a domain would have after these writes; nothing if it does not exist yet.
    pub(crate) fn preview(&self, domain: &DomainName, writes: &BTreeMap<Key, Option<Body>>) -> Option<View> {
        let (shared, cluster, scope) = (self.cluster(), self.membership.cluster(), Scope::Domain(domain.clone()));
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.proof(claim, &cluster.anchors, cluster.id, replica);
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
    pub(crate) fn look(&self, domain: &DomainName, followed: Option<&Entry>) -> Look {
        let (names, cluster, scope) = (self.names(), self.membership.cluster(), Scope::Domain(domain.clone()));
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.proof(claim, &cluster.anchors, cluster.id, replica);
            let ground = Ground {
                cluster: self.shared(replica, names, cluster.anchors.version, &verify),
                anchors: cluster.anchors.version,
            };
            let records = (replica, &scope);
            let followed = followed.filter(|entry| entry.ground == ground);
            let touched = followed.and_then(|entry| replica.changed_since(&scope, entry.moment));
            let part = followed.zip(touched.as_ref()).and_then(|(entry, touched)| {
                entry
                    .followed
                    .affected_part(touched, &records, &ground.cluster, &verify)
            });
            let only_policies =
                touched.is_some_and(|keys| keys.iter().all(|it| &*it.kind == Kind::SecurityPolicy.as_str()));
            let whole = || {
                let view = View::from_replica(replica, domain, &ground.cluster, &verify)?;
                Some(What::Whole(Box::new((
                    view,
                    (!only_policies).then(|| Holdings::of(&records)),
                ))))
            };
            let what = match part {
                Some(part) => What::Part(Box::new(part)),
                None => whole().unwrap_or(What::Nothing),
            };
            Look {
                root: replica.root(&scope),
                moment: replica.changelog_position(&scope),
                outdated: self.outdated(replica, &scope, &what),
                undecodable: undecodable(replica, domain, &what),
                ground,
                what,
            }
        })
    }

    /// The current cluster-wide state that all views share.
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        let (names, cluster) = (self.names(), self.membership.cluster());
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.proof(claim, &cluster.anchors, cluster.id, replica);
            self.shared(replica, names, cluster.anchors.version, &verify)
        })
    }

    /// Only the hosts' VTEPs and their address conflicts. Reads no domain's records.
    pub(crate) fn tunnel_ends(&self) -> Cluster {
        let cluster = self.membership.cluster();
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.proof(claim, &cluster.anchors, cluster.id, replica);
            Cluster::of(BTreeMap::new(), replica.facts(&Scope::System), [], &verify)
        })
    }

    /// Returns the cached cluster-wide state. Building it reads the networks of all domains, so it is rebuilt only when
    /// a network, a gateway, a node name, a system record or the anchor list has changed.
    fn shared(
        &self,
        replica: &Replica,
        names: BTreeMap<NodeId, Label>,
        anchors: u64,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Arc<Cluster> {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = &mut *shared
            && known.names == names
            && known.anchors == anchors
            && known.follow(replica)
        {
            return known.cluster.clone();
        }
        let cluster = Arc::new(Cluster::from_replica(replica, names.clone(), verify));
        let moments = replica
            .scopes()
            .map(|scope| (scope.clone(), replica.changelog_position(scope)));
        *shared = Some(Shared {
            moment: replica.change_count(),
            moments: moments.collect(),
            names,
            anchors,
            cluster: cluster.clone(),
        });
        cluster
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
    pub(crate) fn records(&self) -> BTreeMap<Scope, (usize, usize)> {
        self.membership.read(|replica| {
            let count = |scope: &Scope| (replica.intents(scope).count(), replica.facts(scope).count());
            replica.scopes().map(|scope| (scope.clone(), count(scope))).collect()
        })
    }

    /// Runs `look` on the up-to-date catalogue of all objects, which is used for cross-object validation.
    pub(crate) fn with_catalogue<T>(&self, look: impl FnOnce(&Catalogue) -> T) -> T {
        let cluster = self.membership.cluster();
        let node_addresses = self.cluster().addresses.clone();
        let exclusive_sources = self.membership.upgrade().agreed < overlay::view::workload::SINCE;
        let mut book = self.book.lock().unwrap_or_else(PoisonError::into_inner);
        self.membership.read(|replica| {
            let verify = |claim: &Claim| self.proof(claim, &cluster.anchors, cluster.id, replica);
            book.follow(replica, cluster.anchors.version, &verify);
        });
        book.catalogue.exclusive_sources = exclusive_sources;
        book.catalogue.node_addresses = node_addresses;
        look(&book.catalogue)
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
    pub(crate) fn name(&self) -> String {
        let here = self.membership.id();
        self.names()
            .get(&here)
            .map_or_else(|| here.to_string(), ToString::to_string)
    }

    /// The author to record for a write: `AUTHOR@NODE`.
    pub(crate) fn author(&self, author: &Author) -> String {
        format!("{author}@{}", self.name())
    }

    /// The names of all members.
    pub(crate) fn names(&self) -> BTreeMap<NodeId, Label> {
        self.membership
            .members()
            .into_iter()
            .map(|member| (member.id, member.record.name))
            .collect()
    }

    fn outdated(&self, replica: &Replica, scope: &Scope, what: &What) -> Vec<Outdated> {
        let (view, names) = match what {
            What::Nothing => (None, None),
            What::Part(part) => (Some(part.view()), Some(part.names())),
            What::Whole(whole) => (Some(&whole.0), None),
        };
        let here = self.membership.id();
        Own { replica, scope, here }.outdated(view, names)
    }

    /// Verifies a claim through the cache, and returns the version of the latest anchor list that proves it.
    fn proof(&self, claim: &Claim, anchors: &Anchors, cluster: ClusterId, replica: &Replica) -> Option<u64> {
        let known_as = Digest::of(&[&postcard::to_stdvec(&(anchors.version, claim)).ok()?]);
        let verdicts = || self.verdicts.lock().unwrap_or_else(PoisonError::into_inner);
        let nodes = replica.keyring().size();
        {
            let known = verdicts();
            if let Some(list) = known.good.get(&known_as) {
                return Some(*list);
            }
            if known.bad.get(&known_as) == Some(&nodes) {
                return None;
            }
        }
        let proof = claim.verify(anchors, replica.keyring(), cluster);
        match proof {
            Some(list) => remember(&mut verdicts().good, known_as, list),
            None => remember(&mut verdicts().bad, known_as, nodes),
        }
        proof
    }
}

/// The first object that this build cannot decode, with the reason.
fn undecodable(replica: &Replica, domain: &DomainName, what: &What) -> Option<String> {
    let view = match what {
        What::Part(part) => part.view(),
        What::Whole(whole) => &whole.0,
        // An undecodable Domain has no view, like a deleted one.
        What::Nothing => {
            let record = replica.intent(&Scope::Domain(domain.clone()), &Kind::Domain.key(domain))?;
            let error = Spec::decode(Kind::Domain, record.visible().body.as_ref()?).err()?;
            return Some(format!("Domain {domain} ({error})"));
        }
    };
    let ((kind, name), error) = view.unreadable.first_key_value()?;
    Some(format!("{kind} {name} ({error})"))
}
