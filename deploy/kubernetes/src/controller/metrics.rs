//! The controller's metrics.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

#[derive(Debug, Clone)]
pub(super) struct Metrics {
    pub(super) leader: Gauge,
    pub(super) objects: Gauge,
    pub(super) problems: Gauge,
    pub(super) sync_duration: Histogram,
}

impl Metrics {
    pub(super) fn new() -> Self {
        Self {
            leader: Gauge::default(),
            objects: Gauge::default(),
            problems: Gauge::default(),
            sync_duration: Histogram::new(exponential_buckets(0.001, 4.0, 8)),
        }
    }

    pub(super) fn registry(&self) -> Registry {
        let (mut registry, metrics) = (Registry::with_prefix("fabric_kube"), self.clone());
        registry.register("leader", "Whether this controller holds the lease", metrics.leader);
        registry.register("objects", "Fabric objects that it maintains", metrics.objects);
        registry.register("problems", "Current Unsupported and Refused warnings", metrics.problems);
        registry.register(
            "sync_duration_seconds",
            "Time to apply a batch of changes",
            metrics.sync_duration,
        );
        registry
    }
}
