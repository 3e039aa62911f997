//! Resolves the identities and addresses in the datapath's history records to workloads, also shortly after these are gone.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use datapath::SightedEnd;
use overlay::forwarding::{Identity, RecordedEndpoint};
use overlay::name::{DomainName, EndpointName};
use overlay::object::endpoint::Labels;
use overlay::traffic::Workload;
use tokio::time::Instant;

use super::compile::Update;
use crate::locks::{Shared, lock};

/// Far longer than a record waits in the kernel.
const LINGER: Duration = Duration::from_secs(60);

/// The rosters of the domains that keep a traffic history.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rosters(Shared<BTreeMap<DomainName, Arc<Mutex<Roster>>>>);

#[derive(Debug, Default)]
pub(crate) struct Roster {
    endpoints: BTreeMap<EndpointName, RecordedEndpoint>,
    machines: BTreeMap<Identity, Labels>,
    /// These two also have former endpoints.
    labels: HashMap<Identity, Labels>,
    owners: HashMap<(Identity, IpAddr), EndpointName>,
    former: Vec<(Instant, EndpointName, RecordedEndpoint)>,
}

impl Rosters {
    pub(crate) fn all(&self) -> BTreeMap<DomainName, Arc<Mutex<Roster>>> {
        self.0.read().clone()
    }

    /// Call it before the update is applied, so that no record has an unknown identity.
    pub(super) fn update(&self, domain: &DomainName, update: &Update) {
        let Some(recording) = update.forwarding().and_then(|forwarding| forwarding.recording.as_ref()) else {
            return drop(self.0.write().remove(domain));
        };
        let roster = self.0.write().entry(domain.clone()).or_default().clone();
        let (mut roster, now) = (lock(&roster), Instant::now());
        let replaced = match update {
            Update::Change(change) => change
                .endpoints
                .iter()
                .filter_map(|name| roster.endpoints.remove_entry(name))
                .collect(),
            _ => std::mem::take(&mut roster.endpoints),
        };
        let gone = replaced
            .into_iter()
            .filter(|(name, old)| recording.endpoints.get(name) != Some(old));
        roster.former.extend(gone.map(|(name, old)| (now, name, old)));
        for (name, endpoint) in &recording.endpoints {
            roster.index(name, endpoint);
        }
        roster.endpoints.extend(recording.endpoints.clone());
        roster.machines.extend(recording.machines.clone());
        if roster
            .former
            .first()
            .is_some_and(|(since, ..)| now - *since > 2 * LINGER)
        {
            roster.forget_former(now);
        }
    }
}

impl Roster {
    /// The workload behind an identity, and whether it owns the address.
    pub(crate) fn workload(&self, end: SightedEnd) -> Option<(Workload, bool)> {
        let endpoint = self.owners.get(&(end.identity, end.address)).cloned();
        let machine = self.machines.get(&end.identity).filter(|_| end.port.is_none());
        let owns_address = endpoint.is_some() || machine.is_some();
        let labels = machine.or(self.labels.get(&end.identity))?.clone();
        Some((Workload { endpoint, labels }, owns_address))
    }

    /// The current endpoints by address. It is `None` where overlapping subnets make it ambiguous.
    pub(crate) fn by_address(&self) -> HashMap<IpAddr, Option<(&EndpointName, Identity)>> {
        let mut owners = HashMap::new();
        for (name, endpoint) in &self.endpoints {
            for address in &endpoint.addresses {
                owners
                    .entry(*address)
                    .and_modify(|owner| *owner = None)
                    .or_insert(Some((name, endpoint.identity)));
            }
        }
        owners
    }

    fn index(&mut self, name: &EndpointName, endpoint: &RecordedEndpoint) {
        self.labels
            .entry(endpoint.identity)
            .or_insert_with(|| endpoint.labels.clone());
        self.owners.extend(
            endpoint
                .addresses
                .iter()
                .map(|address| ((endpoint.identity, *address), name.clone())),
        );
    }

    fn forget_former(&mut self, now: Instant) {
        self.former.retain(|(since, ..)| now - *since < LINGER);
        let mut fresh = Self::default();
        for (name, endpoint) in self
            .former
            .iter()
            .map(|(_, name, endpoint)| (name, endpoint))
            .chain(&self.endpoints)
        {
            fresh.index(name, endpoint);
        }
        (self.labels, self.owners) = (fresh.labels, fresh.owners);
    }
}
