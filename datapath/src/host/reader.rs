//! Reads the status and the counters without waiting for the writer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datapath_common::{Capacity, Count, DropKey};
use overlay::name::DomainName;
use tokio::time::Instant;
use tracing::warn;

use super::datapath::Datapath;
use super::status::{self, CountsCache, Status};
use crate::bpf::bpffs::Pins;
use crate::bpf::maps::Handles;
use crate::bpf::service::ServiceDrops;
use crate::error::Error;
use crate::monitor::audits::{AuditCount, AuditRules};
use crate::monitor::drops::{self, DropCount};
use crate::monitor::history::{self, Sightings};
use crate::monitor::quotas;

/// A reader of a [`Datapath`] for any thread in the host's namespace. Its methods may scan whole maps.
#[derive(Debug, Clone)]
pub struct Reader {
    maps: Arc<Handles>,
    pins: Pins,
    pub(super) service_drops: ServiceDrops,
    counts: Arc<CountsCache>,
    published: Arc<Mutex<Published>>,
}

/// What only the writer knows.
#[derive(Debug, Default)]
pub(super) struct Published {
    status: Status,
    upgrading_since: Option<Instant>,
    link_drops: Vec<(DropKey, Count)>,
    pub(super) audit_rules: AuditRules,
}

impl Reader {
    pub(super) fn new(maps: Arc<Handles>, pins: Pins) -> Self {
        Self {
            maps,
            pins,
            service_drops: ServiceDrops::default(),
            counts: Arc::default(),
            published: Arc::default(),
        }
    }

    /// Takes the connections that were recorded since the last call.
    pub fn drain_history(&self) -> Result<BTreeMap<DomainName, Sightings>, Error> {
        history::drain(&self.maps)
    }

    /// Reports the state of the datapath.
    #[must_use]
    pub fn status(&self) -> Status {
        let mut status = self.published().status.clone();
        status.waits = self.published().upgrading_since.map(|since| since.elapsed());
        status.hooks = or_warn(status::hooks(&self.pins), "read what is attached");
        status.counts = or_warn(self.counts.counts(&self.maps, Instant::now()), "count connections");
        let fullest = quotas::fullest(&self.maps, Capacity(status.capacity));
        status.fullest_quota = or_warn(fullest, "read the connection quotas");
        status
    }

    /// The drop counters, summed over CPUs. They include the kernel's drops on our interfaces, which are about a second
    /// old.
    pub fn drops(&self) -> Result<Vec<DropCount>, Error> {
        let mut counts = Vec::from_iter(self.maps.drops()?);
        counts.extend_from_slice(&self.published().link_drops);
        counts.extend(self.service_drops.lock().clone());
        let named = |(key, count)| drops::named(key, count, |id| self.maps.name(id));
        Ok(counts.into_iter().map(named).collect())
    }

    /// The audit rule counters of the domains applied since the datapath was opened, summed over CPUs. A domain's
    /// ingress or egress counters restart from zero when the rules of that direction change.
    pub fn audits(&self) -> Result<Vec<AuditCount>, Error> {
        let rules = self.published().audit_rules.clone();
        Ok(rules.named(&self.maps.audits()?, |id| self.maps.domain(id)))
    }

    /// The number of established connections of each domain.
    pub fn connections_by_domain(&self) -> Result<BTreeMap<DomainName, u64>, Error> {
        quotas::by_domain(&self.maps)
    }

    pub(super) fn published(&self) -> MutexGuard<'_, Published> {
        self.published.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Datapath {
    /// The reader of the status and the counters.
    #[must_use]
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    pub(super) fn publish_status(&self) {
        let underlay = self
            .underlay
            .interfaces
            .iter()
            .filter_map(|ifindex| self.links.get(ifindex));
        let mut published = self.reader.published();
        published.status = Status {
            kernel: self.kernel.release.clone(),
            fallbacks: self.kernel.fallbacks(),
            underlay: underlay.map(|link| (link.name.clone(), link.mtu)).collect(),
            devices: self.underlay.devices.status(),
            self_test: self.monitors.offload_test.add_to(self.monitors.self_tests.status()),
            capacity: self.capacity.0,
            ..Status::default()
        };
        published.upgrading_since = self.upgrade.pending;
        published.link_drops = self.monitors.link_drops.counts().collect();
    }
}

fn or_warn<T: Default>(result: Result<T, Error>, action: &str) -> T {
    result
        .inspect_err(|error| warn!(error = error.with_causes(), "cannot {action}"))
        .unwrap_or_default()
}
