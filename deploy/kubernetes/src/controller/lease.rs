//! Elects the active controller with a Lease. Expiry is measured on the observer's own clock.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{self as coordination, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::PostParams;
use tokio::time::{Instant, sleep, timeout};

use crate::health::Readiness;

const NAME: &str = "fabric-kube";
const DURATION_SECONDS: u8 = 15;
/// The holder gives up this long after its last renewal began, before another may take over.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Lease {
    api: Api<coordination::Lease>,
    identity: Option<String>,
    /// The last state seen, and when it was first seen.
    observed: (LeaseSpec, Instant),
}

impl Lease {
    pub(super) fn new(client: kube::Client, namespace: &str) -> Self {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let unique = crate::names::hash(&format!("{} {}", std::process::id(), Timestamp::now()));
        Self {
            api: Api::namespaced(client, namespace),
            identity: Some(format!("{}_{unique}", host.trim())),
            observed: (LeaseSpec::default(), Instant::now()),
        }
    }

    pub(super) async fn acquire(&mut self, readiness: &Readiness) {
        tracing::info!(identity = self.identity, "waiting for the lease");
        loop {
            let is_held = self.renew().await;
            readiness.set(is_held.is_some());
            if is_held == Some(true) {
                break;
            }
            sleep(INTERVAL).await;
        }
        tracing::info!("holding the lease");
    }

    /// Returns when the lease is lost.
    pub(super) async fn keep(&mut self) {
        let mut deadline = Instant::now() + RENEW_DEADLINE;
        loop {
            sleep(INTERVAL).await;
            let started = Instant::now();
            match tokio::time::timeout_at(deadline, self.renew()).await {
                Ok(Some(true)) => deadline = started + RENEW_DEADLINE,
                Ok(None) if Instant::now() < deadline => {}
                _ => return,
            }
        }
    }

    /// Lets another instance take over at once. If that fails, the lease expires.
    pub(super) async fn release(&self) {
        let release = async {
            let mut lease = self.api.get(NAME).await.ok()?;
            lease
                .spec
                .as_mut()?
                .holder_identity
                .take_if(|it| Some(&*it) == self.identity.as_ref())?;
            self.api.replace(NAME, &PostParams::default(), &lease).await.ok()
        };
        let _ = timeout(INTERVAL, release).await;
    }

    /// Returns whether this instance holds the lease, or `None` if that is unknown.
    async fn renew(&mut self) -> Option<bool> {
        match timeout(REQUEST_TIMEOUT, self.try_renew()).await {
            Ok(Ok(is_held)) => return Some(is_held),
            Ok(Err(kube::Error::Api(status))) if status.code == 409 => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot update the lease"),
            Err(_) => tracing::warn!("the API server does not answer"),
        }
        None
    }

    async fn try_renew(&mut self) -> kube::Result<bool> {
        let mut lease = self.api.get_opt(NAME).await?.unwrap_or_default();
        let spec = lease.spec.get_or_insert_default();
        if *spec != self.observed.0 {
            self.observed = (spec.clone(), Instant::now());
        }
        let now = Some(MicroTime(Timestamp::now()));
        if spec.holder_identity != self.identity {
            let has_expired = self.observed.1.elapsed().as_secs() >= DURATION_SECONDS.into();
            if spec.holder_identity.as_ref().is_some_and(|it| !it.is_empty()) && !has_expired {
                return Ok(false);
            }
            (spec.holder_identity, spec.acquire_time) = (self.identity.clone(), now.clone());
        }
        (spec.renew_time, spec.lease_duration_seconds) = (now, Some(DURATION_SECONDS.into()));
        // Both requests fail if another instance has written since the read.
        match lease.metadata.name.replace(NAME.into()) {
            Some(_) => self.api.replace(NAME, &PostParams::default(), &lease).await?,
            None => self.api.create(&PostParams::default(), &lease).await?,
        };
        Ok(true)
    }
}
