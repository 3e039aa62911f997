//! The locks that keep a check valid until its result is written. Each covers only what the check has read.
//!
//! A writer of objects locks their domains, in name order. Independent applies share a domain's lock, so that they can
//! share a disk sync. A writer of facts locks only [`Item`]s.

use std::sync::{Arc, Mutex, Weak};

use overlay::admission::{Outcome, Verdicts, admit};
use overlay::catalogue::Catalogue;
use overlay::name::{DomainName, EndpointName};
use overlay::object::Object;
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::locks::{PerKey, lock};

#[derive(Debug, Default)]
pub(crate) struct WriteLock {
    domains: PerKey<DomainName, RwLock<InFlight>>,
    items: PerKey<Item, tokio::sync::Mutex<()>>,
}

/// Something besides a domain that has one user at a time. Items are locked in this order, and domains after `Attach`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// A whole attach, because a failed one undoes state that a concurrent one would rely on.
    Attach(DomainName, EndpointName),
    VnisAndExternalAddresses,
    /// An interface of this host or of a namespace, by its description.
    Interface(String),
    /// This host's facts about an endpoint.
    Facts(DomainName, EndpointName),
    /// An address, by the key of its claim.
    Claim(DomainName, String),
}

/// The objects that the holders of a shared lock are writing, which may not be in the catalogue yet.
type InFlight = Mutex<Vec<Weak<[Object]>>>;

/// A lock, which is released on drop.
#[derive(Debug)]
#[expect(dead_code, reason = "the fields are only held")]
pub(crate) enum Guard {
    Domain(OwnedRwLockWriteGuard<InFlight>),
    SharedDomain(OwnedRwLockReadGuard<InFlight>, Arc<[Object]>),
    Item(OwnedMutexGuard<()>),
}

impl WriteLock {
    /// Excludes the other writers of a domain's objects.
    pub(crate) async fn lock_domain(&self, domain: &DomainName) -> Guard {
        Guard::Domain(self.domains.of(domain.clone()).write_owned().await)
    }

    /// Shares a domain's lock and runs admission on objects of that domain. Returns `None` if the verdicts depend on
    /// writes in flight.
    pub(crate) async fn try_shared(
        &self,
        domain: &DomainName,
        objects: &[Object],
        catalogue: impl FnOnce() -> Catalogue,
    ) -> Option<(Guard, Verdicts)> {
        let shared = self.domains.of(domain.clone()).read_owned().await;
        let mut in_flight = lock(&shared);
        in_flight.retain(|objects| objects.strong_count() > 0);
        let others = Vec::from_iter(in_flight.iter().filter_map(Weak::upgrade)).concat();
        let verdicts = admit_if_independent(&catalogue(), &others, objects)?;
        let own = Arc::from(changed_objects(&verdicts));
        in_flight.push(Arc::downgrade(&own));
        drop(in_flight);
        Some((Guard::SharedDomain(shared, own), verdicts))
    }

    pub(crate) async fn lock(&self, item: Item) -> Guard {
        Guard::Item(self.items.of(item).lock_owned().await)
    }

    pub(crate) fn try_lock(&self, item: Item) -> Option<Guard> {
        self.items.of(item).try_lock_owned().ok().map(Guard::Item)
    }

    pub(crate) async fn lock_facts(&self, domain: &DomainName, endpoint: &EndpointName) -> Guard {
        self.lock(Item::Facts(domain.clone(), endpoint.clone())).await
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

    async fn try_shared(lock: &WriteLock, catalogue: &Catalogue, objects: &[Object]) -> Option<(Guard, Verdicts)> {
        lock.try_shared(&objects[0].domain, objects, || catalogue.clone()).await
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
        let mut alone = std::pin::pin!(lock.lock_domain(&port[0].domain));
        assert!(futures::poll!(&mut alone).is_pending(), "two applies hold the lock");
        drop(lock.lock_domain(&"blue".parse().expect("a name")).await);
        drop((first, second));
        drop(alone.await);
        let (_guard, refused) = try_shared(&lock, &catalogue, &port)
            .await
            .expect("no other write is in flight");
        assert!(refused.values().all(Result::is_err), "there is no such network");
    }

    #[tokio::test]
    async fn writers_of_one_endpoint_are_serialized() {
        let name = |text: &str| text.parse().expect("a name");
        let (lock, red, web) = (WriteLock::default(), name("red"), name("web"));
        let first = lock.lock_facts(&red, &web).await;
        let _other = lock.lock_facts(&red, &name("db")).await;
        let mut second = std::pin::pin!(lock.lock_facts(&red, &web));
        assert!(futures::poll!(&mut second).is_pending());
        drop(first);
        let _second = second.await;
    }
}
