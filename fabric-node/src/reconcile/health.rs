//! Programs changes of backend health without compiling their domain.

use std::collections::BTreeSet;

use membership::id::NodeId;
use overlay::forwarding::Change;
use overlay::forwarding::backends::Health;
use overlay::forwarding::edge::Edge;
use overlay::name::DomainName;
use overlay::object::domain::Encryption;

use super::Reconciler;
use super::domain::is_waiting;
use super::incremental::Update;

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

impl Reconciler {
    /// Adds the current backend health to compiled forwarding state.
    pub(super) fn add_health(&self, order: &mut Update) {
        if let Update::Replace(forwarding) | Update::Change(Change { forwarding, .. }) = order {
            forwarding.edge.health = self.health(&forwarding.domain, &forwarding.edge, forwarding.encryption);
        }
    }

    /// Completes a pass without compiling if only health check results changed. Returns `None` if a full pass is
    /// needed.
    pub(super) fn health_pass(&mut self, domain: &DomainName, pass: u64) -> Option<()> {
        self.applied
            .borrow()
            .domains
            .get(domain)
            .filter(|it| !it.ports.values().any(is_waiting))?;
        let root = self
            .membership
            .read(|replica| self.compiler.skip_checks(replica, domain))?;
        self.program_health(domain).ok()?;
        self.applied.send_modify(|applied| {
            applied
                .domains
                .entry(domain.clone())
                .and_modify(|it| (it.pass, it.root) = (pass, root));
        });
        Some(())
    }

    pub(super) fn set_unreachable(&mut self, hosts: Unreachable) {
        self.unreachable = hosts;
        let domains: Vec<_> = self.directory.read().domains.keys().cloned().collect();
        if domains
            .iter()
            .try_for_each(|domain| self.program_health(domain))
            .is_err()
        {
            self.mark_installed();
        }
    }

    fn program_health(&mut self, domain: &DomainName) -> Result<(), datapath::Error> {
        let Some(edge) = self.directory.edge(domain).filter(|edge| !edge.balancers.is_empty()) else {
            return Ok(());
        };
        let health = self.health(domain, &edge, self.directory.encryption(domain));
        self.datapath.set_health(domain, health.clone())?;
        let edge = Edge {
            health,
            ..(*edge).clone()
        }
        .into();
        self.directory
            .write()
            .domains
            .entry(domain.clone())
            .and_modify(|it| it.edge = edge);
        Ok(())
    }

    fn health(&self, domain: &DomainName, edge: &Edge, encryption: Encryption) -> Health {
        let is_encrypted = |host: &&NodeId| encryption.applies(self.encryptor.file.confirmed.contains(host));
        let clear = self.unreachable.down.iter().filter(|host| !is_encrypted(host));
        let down = BTreeSet::from_iter(
            clear
                .chain(self.unreachable.encrypted_down.iter().filter(is_encrypted))
                .copied(),
        );
        Health {
            lost: &self.unreachable.lost & &down,
            ..self
                .membership
                .read(|replica| Health::read(replica, domain, edge, down))
        }
    }
}
