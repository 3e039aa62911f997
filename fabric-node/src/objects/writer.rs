//! Writes objects by the route that suits them.
//!
//! The endpoints of this host's containers are *hosted* objects, which need no other node. All others are shared, and go
//! through etcd if it is the store.

use std::collections::BTreeSet;

use membership::id::{Label, Scope};
use membership::record::Key;
use membership::replica::{Replica, hosted};
use membership::service::{ExpectedVersions, FactWrite, IntentWrite, Mark};
use overlay::fact::Attachment;
use overlay::object::{Kind, Spec};
use overlay::view::workload::Standby;

use super::store::ObjectStore;
use crate::api::backend::Author;
use crate::api::disconnect::unless_client_leaves;
use crate::api::types::error::ApiError;
use crate::etcd_store::{Lock, Resource, WriteFailure};
use crate::write_lock::{Guard, Item};

/// Permission to write objects. With etcd, no other node writes to the same domains while it exists.
pub(super) struct ObjectWriter<'a> {
    store: &'a ObjectStore,
    route: Route,
}

/// Which other writes a write may conflict with.
#[derive(Clone, Copy)]
pub(super) enum Reach {
    /// A dry run, or the write of a hosted object.
    Local,
    Domain,
    /// It may also take a VNI or an external address.
    Cluster,
}

enum Route {
    /// For hosted objects, and dry runs.
    LocalOnly,
    Replica,
    Etcd(Lock),
}

impl ObjectStore {
    /// Take it before any local lock, and before reading the objects to be checked.
    pub(super) async fn writer(&self, resources: BTreeSet<Resource>) -> Result<ObjectWriter<'_>, ApiError> {
        let lock = unless_client_leaves(self.etcd.lock(resources)).await??;
        Ok(ObjectWriter {
            store: self,
            route: lock.map_or(Route::Replica, Route::Etcd),
        })
    }

    /// A writer that refuses shared objects.
    pub(super) fn local_writer(&self) -> ObjectWriter<'_> {
        ObjectWriter {
            store: self,
            route: Route::LocalOnly,
        }
    }

    /// Excludes the other writers of a domain, on this node and on those that use etcd.
    pub(super) async fn lock_domain(
        &self,
        author: &Author,
        domain: &Label,
        reach: Reach,
    ) -> Result<(ObjectWriter<'_>, Vec<Guard>), ApiError> {
        let own = Resource::Domain(domain.clone());
        let writer = match reach {
            Reach::Local => self.local_writer(),
            Reach::Domain => self.writer([own].into()).await?,
            Reach::Cluster => self.writer([own, Resource::VnisAndExternalAddresses].into()).await?,
        };
        let mut guards = vec![unless_client_leaves(self.writes.lock_domain(domain)).await?];
        // An editor's slow request must not delay other domains.
        if matches!(reach, Reach::Cluster) && !matches!(author, Author::Restricted(..)) {
            guards.push(self.writes.lock(Item::VnisAndExternalAddresses).await);
        }
        Ok((writer, guards))
    }

    /// Whether this write, or deletion without a `spec`, concerns only a hosted object of this node.
    pub(super) fn is_hosted(&self, scope: &Scope, key: &Key, spec: Option<&Spec>) -> bool {
        let here = self.membership.id();
        let is_possible = |replica: &Replica| {
            let shared = replica.shared_intent(scope, key);
            let own = match (spec, Kind::of_key(key)) {
                (Some(Spec::Endpoint(spec)), _) => spec
                    .container
                    .as_ref()
                    .is_some_and(|it| it.node.as_str() == here.as_str()),
                // Another host needs a tombstone to withdraw its facts about the endpoint.
                (None, Some((_, name))) => {
                    let is_only_here = |key: &Key| replica.facts_with_key(scope, key).all(|it| it.origin == here);
                    replica
                        .hosted(scope, key)
                        .is_some_and(|it| it.visible().dot.writer == here)
                        && port_facts(&name).iter().all(is_only_here)
                }
                _ => false,
            };
            own && shared.is_none_or(|it| it.all().all(|version| version.body.is_none()))
        };
        self.membership.read(is_possible) && self.membership.upgrade().agreed >= hosted::SINCE
    }
}

impl ObjectWriter<'_> {
    /// Writes one batch atomically, if the preconditions hold.
    pub(super) async fn write(
        &self,
        scope: Scope,
        author: &str,
        mut writes: Vec<IntentWrite>,
        preconditions: Vec<ExpectedVersions>,
    ) -> Result<Mark, WriteFailure> {
        let membership = &self.store.membership;
        match &self.route {
            Route::Etcd(lock) => lock.write(&scope, author, writes, &preconditions).await,
            Route::Replica => Ok(membership.write_intent_if(scope, author, writes, preconditions).await?),
            Route::LocalOnly => {
                let object = writes
                    .pop()
                    .filter(|it| writes.is_empty() && self.is_hosted(&scope, it));
                let object = object.ok_or(WriteFailure::NotLocked)?;
                let facts = self.withdrawals(&scope, &object);
                Ok(membership
                    .write_hosted(scope, author, (object, facts), preconditions)
                    .await?)
            }
        }
    }

    fn is_hosted(&self, scope: &Scope, IntentWrite { key, body }: &IntentWrite) -> bool {
        let spec = body.as_ref().map(|it| Spec::decode(Kind::Endpoint, it)).transpose();
        spec.is_ok_and(|spec| self.store.is_hosted(scope, key, spec.as_ref()))
    }

    /// A hosted endpoint leaves no tombstone, so its deletion detaches it at once.
    fn withdrawals(&self, scope: &Scope, object: &IntentWrite) -> Vec<FactWrite> {
        let (membership, deleted) = (
            &self.store.membership,
            Kind::of_key(&object.key).filter(|_| object.body.is_none()),
        );
        let keys = deleted.into_iter().flat_map(|(_, name)| port_facts(&name));
        let published = keys.filter(|key| membership.read(|it| it.fact(scope, membership.id(), key).is_some()));
        published.map(|key| FactWrite { key, body: None }).collect()
    }
}

fn port_facts(endpoint: &Label) -> [Key; 2] {
    [Attachment::key(endpoint), Standby::key(endpoint)]
}
