//! The write lock, which keeps the result of admission valid until the objects are written.
//!
//! Independent applies share the lock, so that they can share a disk sync. All other writes hold it exclusively.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use overlay::admission::{Outcome, Verdicts, admit};
use overlay::catalogue::Catalogue;
use overlay::name::{DomainName, EndpointName};
use overlay::object::Object;
use tokio::sync::{OwnedMutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::api::backend::Author;

/// A node's write lock, with its per-domain and per-endpoint locks.
#[derive(Debug, Default)]
pub(crate) struct WriteLock {
    gate: RwLock<()>,
    domains: Mutex<BTreeMap<DomainName, Arc<RwLock<()>>>>,
    /// Objects that applies are writing and that are not yet in the catalogue.
    in_flight: Mutex<InFlight>,
    attach_locks: Mutex<BTreeMap<(DomainName, EndpointName), AttachLock>>,
}

type AttachLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Debug, Default)]
struct InFlight {
    last_id: u64,
    objects: BTreeMap<u64, Vec<Object>>,
}

/// A shared hold on the write lock. Its objects count as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct SharedWriteGuard<'a> {
    lock: &'a WriteLock,
    id: u64,
    _gate: RwLockReadGuard<'a, ()>,
}

impl WriteLock {
    /// The lock of a domain. A large apply holds it exclusively instead of the write lock, so that it delays no other
    /// domain. Other writers share it before they take the write lock. Several domains are locked in name order.
    pub(crate) fn domain(&self, domain: &DomainName) -> Arc<RwLock<()>> {
        let mut domains = self.domains.lock().unwrap_or_else(PoisonError::into_inner);
        // Dropping the unused locks only now and then keeps an apply of many domains linear.
        if domains.len().is_power_of_two() {
            domains.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        domains.entry(domain.clone()).or_default().clone()
    }

    /// Excludes the other writers of a domain's objects. An editor does not take the write lock, so that a slow request
    /// delays no other domain.
    pub(crate) async fn lock_domain(&self, author: &Author, domain: &DomainName) -> Box<dyn Send + '_> {
        match author {
            Author::Restricted(..) => Box::new(self.domain(domain).write_owned().await),
            _ => Box::new((self.domain(domain).read_owned().await, self.lock().await)),
        }
    }

    /// Takes the write lock exclusively.
    pub(crate) async fn lock(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Takes the write lock shared and runs admission on the objects. Returns `None` if the verdicts depend on writes
    /// in flight. `look` must call its argument with the current catalogue.
    pub(crate) async fn try_shared(
        &self,
        objects: &[Object],
        look: impl FnOnce(&dyn Fn(&Catalogue) -> Option<Verdicts>) -> Option<Verdicts>,
    ) -> Option<(SharedWriteGuard<'_>, Verdicts)> {
        let gate = self.gate.read().await;
        let mut ahead = self.in_flight();
        let others: Vec<Object> = ahead.objects.values().flatten().cloned().collect();
        let verdicts = look(&|catalogue| admit_if_independent(catalogue, &others, objects))?;
        ahead.last_id += 1;
        let number = ahead.last_id;
        ahead.objects.insert(number, changed_objects(&verdicts));
        drop(ahead);
        let beside = SharedWriteGuard {
            lock: self,
            id: number,
            _gate: gate,
        };
        Some((beside, verdicts))
    }

    /// Serializes the attaches of one endpoint, because a failed attach undoes state that a concurrent one would rely
    /// on.
    pub(crate) async fn lock_endpoint(&self, domain: &DomainName, endpoint: &EndpointName) -> OwnedMutexGuard<()> {
        let lock = {
            let mut attaches = self.attach_locks.lock().unwrap_or_else(PoisonError::into_inner);
            // Drop the locks that no task holds or waits for.
            attaches.retain(|_, lock| Arc::strong_count(lock) > 1);
            attaches.entry((domain.clone(), endpoint.clone())).or_default().clone()
        };
        lock.lock_owned().await
    }

    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SharedWriteGuard<'_> {
    fn drop(&mut self) {
        self.lock.in_flight().objects.remove(&self.id);
    }
}

/// Runs admission on `objects`. Returns `None` if the verdicts could depend on whether or when the concurrent writes in
/// `others` complete.
fn admit_if_independent(catalogue: &Catalogue, others: &[Object], objects: &[Object]) -> Option<Verdicts> {
    let verdicts = admit(catalogue, objects);
    if others.is_empty() {
        return Some(verdicts);
    }
    let good = |verdicts: &Verdicts| verdicts.values().all(Result::is_ok);
    let both = || [others, &changed_objects(&verdicts)].concat();
    (good(&verdicts) && good(&admit(catalogue, &both()))).then_some(verdicts)
}

/// The objects that change, with the values that were chosen for them.
fn changed_objects(verdicts: &Verdicts) -> Vec<Object> {
    let changes = verdicts.values().flatten().flatten();
    let changed = changes.filter(|change| change.outcome != Outcome::Unchanged);
    changed.map(|change| change.object.clone()).collect()
}

#[cfg(test)]
mod tests {
    use membership::hlc::Stamp;
    use overlay::manifest;

    use super::*;

    fn objects(text: &str) -> Vec<Object> {
        let documents = manifest::parse("test", text).expect("valid manifest");
        documents.into_iter().map(|document| document.object).collect()
    }

    fn network(name: &str, subnet: &str) -> Vec<Object> {
        objects(&format!(
            "{{kind: Network, domain: red, name: {name}, spec: {{subnets: [{subnet}]}}}}"
        ))
    }

    async fn try_shared<'a>(
        lock: &'a WriteLock,
        catalogue: &Catalogue,
        objects: &[Object],
    ) -> Option<(SharedWriteGuard<'a>, Verdicts)> {
        lock.try_shared(objects, |look| look(catalogue)).await
    }

    #[tokio::test]
    async fn only_independent_applies_share_the_lock() {
        let mut catalogue = Catalogue::default();
        catalogue.disjoint_subnets = true;
        let red = objects("{kind: Domain, name: red}").remove(0);
        catalogue.insert(red, Stamp::default());
        let lock = WriteLock::default();
        let first = try_shared(&lock, &catalogue, &network("one", "10.0.1.0/24")).await;
        let second = try_shared(&lock, &catalogue, &network("two", "10.0.2.0/24")).await;
        assert!(first.is_some() && second.is_some());
        let port = objects("{kind: Endpoint, domain: red, name: web, spec: {network: one}}");
        for (dependent, why) in [
            (&network("one", "10.0.3.0/24"), "the same object"),
            (&network("three", "10.0.2.0/25"), "overlaps"),
            (&port, "its network is still being written"),
        ] {
            assert!(try_shared(&lock, &catalogue, dependent).await.is_none(), "{why}");
        }
        let mut alone = std::pin::pin!(lock.lock());
        assert!(futures::poll!(&mut alone).is_pending(), "two applies hold the lock");
        drop((first, second));
        drop(alone.await);
        let (_guard, refused) = try_shared(&lock, &catalogue, &port)
            .await
            .expect("no other write is in flight");
        assert!(refused.values().all(Result::is_err), "there is no such network");
    }

    #[tokio::test]
    async fn attaches_of_one_endpoint_are_serialized() {
        let name = |text: &str| text.parse().expect("a name");
        let (lock, red, web) = (WriteLock::default(), name("red"), name("web"));
        let first = lock.lock_endpoint(&red, &web).await;
        let _other = lock.lock_endpoint(&red, &name("db")).await;
        let mut second = std::pin::pin!(lock.lock_endpoint(&red, &web));
        assert!(futures::poll!(&mut second).is_pending());
        drop(first);
        let _second = second.await;
    }
}
