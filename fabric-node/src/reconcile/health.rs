//! Programs changes of backend health without compiling their domain.

use std::collections::BTreeSet;
use std::sync::Arc;

use datapath::Datapath;
use membership::id::NodeId;
use overlay::forwarding::Change;
use overlay::forwarding::backends::Health;
use overlay::forwarding::edge::Edge;
use overlay::name::DomainName;
use overlay::object::domain::Encryption;

use super::compile::Update;
use super::host::Host;
use crate::locks::lock;

/// The hosts that this one cannot reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Unreachable {
    /// Hosts whose tunnel path fails its probes.
    pub(super) down: BTreeSet<NodeId>,
    /// The same for the encrypted tunnels.
    pub(super) encrypted_down: BTreeSet<NodeId>,
    /// Those of either kind that gossip has also declared dead.
    pub(super) lost: BTreeSet<NodeId>,
}

/// What decides whether a backend's host counts as down.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    pub(super) unreachable: Unreachable,
    /// The hosts with which encryption has worked.
    pub(super) confirmed: BTreeSet<NodeId>,
    /// It changes with each update of all domains' health, which may race with their passes.
    version: u64,
}

impl Host {
    /// Adds the current backend health to compiled forwarding state. It is outdated once [`Self::health_version`] differs
    /// from the result.
    pub(super) fn add_health(&self, update: &mut Update) -> u64 {
        let version = self.health_version();
        if let Update::Replace(forwarding) | Update::Change(Change { forwarding, .. }) = update {
            forwarding.edge.health = self.health(&forwarding.domain, &forwarding.edge, forwarding.encryption);
        }
        version
    }

    pub(super) fn health_version(&self) -> u64 {
        lock(&self.reachability).version
    }

    pub(super) async fn program_all_health(&self) -> Result<(), datapath::Error> {
        lock(&self.reachability).version += 1;
        let domains = Vec::from_iter(self.directory.read().domains.keys().cloned());
        let mut result = Ok(());
        for domain in domains.iter().filter(|domain| self.balanced_edge(domain).is_some()) {
            let mut datapath = self.datapath.lock().await;
            lock(&self.reachability).version += 1;
            result = result.and(self.write_health(&mut datapath, domain));
        }
        result
    }

    pub(super) async fn program_health(&self, domain: &DomainName) -> Result<(), datapath::Error> {
        self.write_health(&mut *self.datapath.lock().await, domain)
    }

    fn write_health(&self, datapath: &mut Datapath, domain: &DomainName) -> Result<(), datapath::Error> {
        let health = self
            .balanced_edge(domain)
            .map(|edge| self.health(domain, &edge, self.directory.encryption(domain)));
        if let Some(health) = health {
            datapath.set_health(domain, health.clone())?;
            self.directory.set_health(domain, health);
        }
        Ok(())
    }

    fn balanced_edge(&self, domain: &DomainName) -> Option<Arc<Edge>> {
        self.directory.edge(domain).filter(|edge| !edge.balancers.is_empty())
    }

    fn health(&self, domain: &DomainName, edge: &Edge, encryption: Encryption) -> Health {
        let Reachability {
            unreachable, confirmed, ..
        } = &*lock(&self.reachability);
        let is_encrypted = |host: &&NodeId| encryption.applies(confirmed.contains(host));
        let clear = unreachable.down.iter().filter(|host| !is_encrypted(host));
        let down = BTreeSet::from_iter(
            clear
                .chain(unreachable.encrypted_down.iter().filter(is_encrypted))
                .copied(),
        );
        Health {
            lost: &unreachable.lost & &down,
            ..self
                .membership
                .read(|replica| Health::read(replica, domain, edge, down))
        }
    }
}
