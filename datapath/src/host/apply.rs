//! The entry points for updating a domain. `update` has the sequence.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay::forwarding::{Change, Forwarding};
use overlay::name::{DomainName, EndpointName};
use overlay::object::domain::{DefaultPolicy, Encapsulation};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::datapath::Datapath;
use super::turns::Access;
use super::update::update;
use crate::error::Error;
use crate::port::setup::PortState;

/// The result of applying a domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The number of map operations.
    pub operations: usize,
    /// The state of each of the domain's local ports.
    pub ports: BTreeMap<EndpointName, PortState>,
}

/// A datapath in which several domains can be updated at the same time. They take turns of about a millisecond at the
/// maps, and compute between their turns, so run each update on a thread that may block.
#[derive(Debug, Clone)]
pub struct SharedDatapath(Arc<Mutex<Datapath>>);

impl SharedDatapath {
    /// Shares an open datapath.
    #[must_use]
    pub fn new(datapath: Datapath) -> Self {
        Self(Arc::new(Mutex::new(datapath)))
    }

    /// Takes a turn. All updates wait until the guard is dropped.
    pub async fn lock(&self) -> MutexGuard<'_, Datapath> {
        self.0.lock().await
    }

    /// See [`Datapath::apply`]. `wanted` must be compiled from records that were read after `read_at`.
    ///
    /// Returns [`Error::Whole`] if it would take a VNI or an external address from a domain that was updated since then,
    /// and so may be the new owner.
    pub async fn apply(&self, wanted: &Forwarding, read_at: Instant) -> Result<Applied, Error> {
        update(&self.0, wanted, None, read_at).await
    }

    /// See [`Datapath::apply_change`], and [`Self::apply`] for `read_at`.
    pub async fn apply_change(&self, change: &Change, read_at: Instant) -> Result<Applied, Error> {
        apply_change(&self.0, change, read_at).await
    }

    /// See [`Datapath::remove`].
    pub async fn remove(&self, domain: &DomainName) -> Result<(), Error> {
        clear(&self.0, &nothing(domain)).await.map(drop)
    }
}

impl Datapath {
    /// Brings one domain on this host to the state `wanted`. Idempotent. A port whose interface is missing or unusable
    /// is left untouched in the waiting state, and everything else is programmed.
    ///
    /// [`Error::Full`] is returned after everything within the domain's share has been programmed. If a set of rules
    /// or routes does not fit, the domain keeps its previous tables, apart from the removals. If its policy has changed
    /// meanwhile, all its traffic is denied.
    pub async fn apply(&mut self, wanted: &Forwarding) -> Result<Applied, Error> {
        update(&Mutex::new(self), wanted, None, Instant::now()).await
    }

    /// Like [`Datapath::apply`], but incremental: updates only the FDB entries, ports and rules that `change` covers.
    /// Returns [`Error::Whole`] if the change affects more, or if the domain has not been applied yet. After any error,
    /// apply the whole domain.
    pub async fn apply_change(&mut self, change: &Change) -> Result<Applied, Error> {
        apply_change(&Mutex::new(self), change, Instant::now()).await
    }

    /// Removes a domain from this host. It must be cheap if nothing is installed, because any node can publish records
    /// for thousands of nonexistent domains.
    pub async fn remove(&mut self, domain: &DomainName) -> Result<(), Error> {
        clear(&Mutex::new(self), &nothing(domain)).await.map(drop)
    }
}

async fn apply_change(datapath: &Mutex<impl Access>, change: &Change, read_at: Instant) -> Result<Applied, Error> {
    // If the domain has no network on this host, the change already holds its complete desired state.
    match change.forwarding.networks.is_empty() {
        true => clear(datapath, &change.forwarding).await,
        false => update(datapath, &change.forwarding, Some(change), read_at).await,
    }
}

/// Applies a state without networks.
async fn clear(datapath: &Mutex<impl Access>, wanted: &Forwarding) -> Result<Applied, Error> {
    if !datapath.lock().await.borrow().may_have(&wanted.domain) {
        return Ok(Applied::default());
    }
    update(datapath, wanted, None, Instant::now()).await
}

fn nothing(domain: &DomainName) -> Forwarding {
    Forwarding {
        domain: domain.clone(),
        zone: Default::default(),
        default_policy: DefaultPolicy::Deny,
        encapsulation: Encapsulation::default(),
        encryption: Default::default(),
        networks: BTreeMap::new(),
        routers: BTreeMap::new(),
        rules: Vec::new(),
        ports: BTreeMap::new(),
        stations: BTreeMap::new(),
        hosts: BTreeMap::new(),
        conditions: BTreeMap::new(),
        names: BTreeMap::new(),
        edge: Default::default(),
        chains: Default::default(),
        connection_quota: None,
        recording: None,
        dscp: None,
    }
}
