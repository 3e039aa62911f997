//! Keeps this host's keys, its encrypted tunnels and its `TunnelKeys` fact in line with the cluster.
//!
//! All hosts set up encryption as soon as any domain uses it, so that tunnels are ready before a workload arrives. A
//! host keeps it until it reboots, because a peer whose daemon is down may still send through it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use datapath::{AppliedEncryption, WantedEncryption};
use membership::id::{NodeId, Scope};
use membership::service::FactWrite;
use overlay::fact::{Content as _, Vtep};
use overlay::name::DomainName;
use overlay::view::keys::{ClusterKeys, TunnelKey, TunnelKeys};
use tokio::sync::watch;
use tokio::time::Instant;

use super::host::{Host, Request};
use super::queue::Job;
use crate::api::types::error::ApiError;
use crate::config::{self, Config};
use crate::display::node_names;
use crate::encryption::key_file::KeyFile;
use crate::encryption::rotation::{Retirement, awaited_hosts};
use crate::locks::lock;

/// Handshakes and drift have no notification.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the endpoints of failed tunnels are set again. In between, WireGuard may learn one behind a NAT.
const ENDPOINT_RESET_INTERVAL: Duration = Duration::from_secs(5);
/// How long a host's keys count as new. It exceeds the time in which a fact usually reaches all hosts.
const NEW_KEY_TIME: Duration = Duration::from_millis(500);

/// The reconciler's state of encryption.
#[derive(Debug)]
pub(crate) struct Encryptor {
    settings: config::Encryption,
    data: PathBuf,
    /// The domains of the cluster that use encryption.
    domains: BTreeSet<DomainName>,
    file: KeyFile,
    /// What is on disk.
    saved: KeyFile,
    retirement: Retirement,
    endpoints_reset: Instant,
    /// The other hosts' keys in the last pass.
    peer_keys: BTreeMap<NodeId, Vec<TunnelKey>>,
    /// When each host's keys changed, if that was recently.
    key_changes: BTreeMap<NodeId, Instant>,
    /// `None` while this host does not use encryption.
    pub(super) applied: watch::Sender<Option<AppliedEncryption>>,
}

impl Encryptor {
    pub(crate) fn open(config: &Config, node: NodeId) -> Self {
        let file = KeyFile::read(&config.node.data, node);
        Self {
            settings: config.encryption.clone(),
            data: config.node.data.clone(),
            domains: BTreeSet::new(),
            saved: file.clone(),
            file,
            retirement: Retirement::default(),
            endpoints_reset: Instant::now(),
            peer_keys: BTreeMap::new(),
            key_changes: BTreeMap::new(),
            applied: watch::Sender::default(),
        }
    }

    fn is_active(&self) -> bool {
        self.applied.borrow().is_some()
    }

    /// Records the hosts' keys, and returns the hosts whose keys are new. Those of the first pass are not.
    fn recently_keyed(&mut self, hosts: &BTreeMap<NodeId, (Vtep, TunnelKeys)>) -> BTreeSet<NodeId> {
        let current = BTreeMap::from_iter(hosts.iter().map(|(host, (_, it))| (*host, it.keys.clone())));
        let previous = std::mem::replace(&mut self.peer_keys, current);
        let changed = previous
            .iter()
            .filter(|(host, keys)| self.peer_keys.get(*host) != Some(*keys));
        self.key_changes
            .extend(changed.map(|(host, _)| (*host, Instant::now())));
        self.key_changes.retain(|_, time| time.elapsed() < NEW_KEY_TIME);
        self.key_changes.keys().copied().collect()
    }

    fn save(&mut self, node: NodeId) -> Result<(), String> {
        if self.file != self.saved {
            let written = self.file.write(&self.data, node);
            written.map_err(|error| format!("cannot save the tunnel keys in {}: {error}", self.data.display()))?;
            self.saved = self.file.clone();
        }
        Ok(())
    }

    /// Records a domain's setting. Call it before the domain is applied: after a reboot, the datapath must first know
    /// the hosts that get no clear packets.
    pub(super) async fn set_domain(&mut self, local: &Host, domain: &DomainName, is_encrypted: bool) {
        if !is_encrypted {
            self.domains.remove(domain);
            return;
        }
        self.domains.insert(domain.clone());
        if !self.is_active() {
            self.reconcile(local).await;
            local.request(Request::Run(Job::Encryption));
        }
    }

    /// Returns the delay until it must run again.
    pub(super) async fn reconcile(&mut self, local: &Host) -> Option<Duration> {
        let is_started = local.applied.borrow().started;
        let is_needed = self.is_active() || !self.domains.is_empty() || local.datapath.lock().await.has_encryption();
        if is_needed {
            let applied = self.apply(local).await.unwrap_or_else(|problem| AppliedEncryption {
                problem: Some(problem),
                ..self.applied.borrow().clone().unwrap_or_default()
            });
            self.report(applied);
        } else if is_started && !self.saved.keys.is_empty() {
            self.file = KeyFile::default();
            let withdrawn = Self::publish_keys(local, &local.views.keys(), TunnelKeys::default()).await;
            if let Err(error) = withdrawn.and_then(|()| self.save(local.membership.id())) {
                tracing::warn!(error, "cannot delete unused tunnel keys");
            }
        }
        lock(&local.reachability).confirmed.clone_from(&self.file.confirmed);
        (is_needed || !is_started).then_some(POLL_INTERVAL)
    }

    async fn apply(&mut self, local: &Host) -> Result<AppliedEncryption, String> {
        let (here, keys, mut vteps) = (
            local.membership.id(),
            local.views.keys(),
            local.views.cluster().hosts.clone(),
        );
        let own = vteps.remove(&here).ok_or("this host has no tunnel address")?;
        let is_used = !self.domains.is_empty() || !local.applied.borrow().started;
        let mut silent = BTreeSet::new();
        if self.endpoints_reset.elapsed() >= ENDPOINT_RESET_INTERVAL {
            self.endpoints_reset = Instant::now();
            silent.clone_from(&lock(&local.reachability).unreachable.encrypted_down);
        }
        let with_keys = |(host, vtep)| (host, (vtep, keys.0.get(&host).cloned().unwrap_or_default()));
        let hosts = BTreeMap::from_iter(vteps.into_iter().map(with_keys));
        let recently_keyed = self.recently_keyed(&hosts);
        let (settings, file) = (&self.settings, &mut self.file);
        let epochs = Vec::from_iter(file.keys.keys().copied());
        file.set_epochs(&self.retirement.kept_epochs(&keys, &epochs, Instant::now()));
        // While no domain is encrypted, a host without a key has only rebooted.
        file.confirmed
            .retain(|host| hosts.contains_key(host) && (is_used || keys.0.contains_key(host)));
        let own_keys = file
            .keys
            .iter()
            .map(|(epoch, key)| (TunnelKey::new(*epoch, key, settings.port), key.clone()));
        let wanted = WantedEncryption {
            own,
            keys: own_keys.collect(),
            hosts,
            confirmed: file.confirmed.clone(),
            silent,
            recently_keyed,
            userspace: settings.userspace.clone(),
        };
        let applied = local
            .datapath
            .lock()
            .await
            .apply_encryption(&wanted)
            .await
            .map_err(|error| error.to_string())?;
        let working = applied.tunnels.iter().filter(|(_, it)| it.handshake.is_some());
        self.file.confirmed.extend(working.map(|(host, _)| *host));
        // Other hosts must not learn of a key that a crash would lose.
        self.save(here)?;
        let newest = applied.keys.last().map(|key| key.epoch);
        let ready = TunnelKeys {
            keys: applied.keys.clone(),
            switched: applied.tunnels.values().all(|it| Some(it.epoch) == newest),
        };
        Self::publish_keys(local, &keys, ready).await.map(|()| applied)
    }

    /// Publishes the keys that are ready, or withdraws the fact if there are none.
    async fn publish_keys(local: &Host, published: &ClusterKeys, ready: TunnelKeys) -> Result<(), String> {
        let ready = Some(ready).filter(|it| !it.keys.is_empty());
        if published.0.get(&local.membership.id()) == ready.as_ref() {
            return Ok(());
        }
        let write = FactWrite {
            key: TunnelKeys::key(),
            body: ready
                .map(|it| it.encode())
                .transpose()
                .map_err(|error| error.to_string())?,
        };
        let written = local.membership.write_facts(Scope::System, vec![write]).await;
        written
            .map(drop)
            .map_err(|error| format!("cannot publish the tunnel keys: {error}"))
    }

    fn report(&mut self, applied: AppliedEncryption) {
        let before = self.applied.send_replace(Some(applied.clone())).unwrap_or_default();
        match &applied.problem {
            Some(problem) if before.problem != applied.problem => tracing::warn!(problem, "encryption has failed"),
            None if before.keys != applied.keys => {
                let epochs = Vec::from_iter(applied.keys.iter().map(|key| key.epoch));
                tracing::info!(?epochs, userspace = applied.userspace, "the tunnel keys are ready");
            }
            _ => {}
        }
    }

    /// Starts a key rotation, which the other hosts follow.
    pub(super) async fn rotate_keys(&mut self, local: &Host) -> Result<(), ApiError> {
        if !self.is_active() {
            return Err(ApiError::refused(
                "there are no keys to rotate: no domain uses encryption",
            ));
        }
        let keys = local.views.keys();
        let epoch = self.file.keys.keys().copied().fold(keys.epoch(), u64::max);
        if keys.behind(epoch).next().is_some() {
            let applied = self.applied.borrow();
            let awaited = awaited_hosts(&keys, epoch, applied.as_ref());
            return Err(ApiError::refused(format!(
                "the previous rotation still waits for {}: see `fabricctl encryption status`",
                node_names(&awaited, &local.views.node_names()).join(", ")
            )));
        }
        let problem = |encryptor: &Self| encryptor.applied.borrow().as_ref()?.problem.clone();
        if problem(self).is_none() {
            self.file.set_epochs(&[epoch, epoch.saturating_add(1)]);
            self.reconcile(local).await;
        }
        problem(self).map_or(Ok(()), |it| {
            Err(ApiError::refused(format!("this host cannot rotate: {it}")))
        })
    }
}
