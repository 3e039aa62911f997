//! Reports which tunnels are encrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use datapath::{AppliedEncryption, PathState, PathVerdict};
use membership::id::{Label, NodeId};
use membership::service::Liveness;
use overlay::forwarding::ConditionReason;
use overlay::object::Kind;
use overlay::view::View;
use overlay::view::keys::ClusterKeys;

use super::sources::StatusSources;
use crate::api::types::encryption::{ClusterEncryption, EncryptionStatus, NodeEncryption, PeerEncryption};
use crate::api::types::observe::PathMatrix;
use crate::api::types::{Alarm, Condition, Object};
use crate::display::node_names;
use crate::encryption::rotation::awaited_hosts;
use crate::wallclock;

/// WireGuard renews a session after two minutes, and rejects it after three.
const SESSION_LIFE: Duration = Duration::from_secs(180);
/// The most hosts that a condition names for each problem.
const NAMED_MAX: usize = 5;

/// A snapshot of the cluster's keys and this host's tunnels.
#[derive(Debug)]
pub(crate) struct Report {
    here: NodeId,
    pub(super) names: BTreeMap<NodeId, Label>,
    keys: ClusterKeys,
    /// `None` if this host does not use encryption.
    local: Option<AppliedEncryption>,
    paths: BTreeMap<NodeId, PathState>,
    dead: BTreeSet<NodeId>,
}

impl Report {
    pub(crate) fn read(sources: &StatusSources) -> Self {
        Self {
            here: sources.membership.id(),
            names: sources.views.node_names(),
            dead: sources
                .membership
                .members()
                .iter()
                .filter(|member| member.liveness == Liveness::Dead)
                .map(|member| member.id)
                .collect(),
            keys: sources.views.keys(),
            local: sources.reconcile.encryption(),
            paths: sources.paths.encrypted.borrow().clone(),
        }
    }

    /// The state of the tunnel to a host; `None` if this host does not use encryption.
    pub(crate) fn peer(&self, host: NodeId) -> Option<PeerEncryption> {
        let Some(tunnel) = self.local.as_ref()?.tunnels.get(&host) else {
            return Some(PeerEncryption::NoKey);
        };
        let age = tunnel.handshake.map(|it| wallclock::since_epoch().saturating_sub(it));
        Some(
            match (age, self.paths.get(&host).map(|it| it.verdict).unwrap_or_default()) {
                (Some(_), PathVerdict::Up) => PeerEncryption::Encrypted,
                (Some(age), PathVerdict::Unknown) if age < SESSION_LIFE && !self.dead.contains(&host) => {
                    PeerEncryption::Encrypted
                }
                _ => PeerEncryption::Down,
            },
        )
    }

    pub(crate) fn status(&self) -> Option<EncryptionStatus> {
        let local = self.local.as_ref()?;
        let is_encrypted = |host: &&NodeId| self.peer(**host) == Some(PeerEncryption::Encrypted);
        Some(EncryptionStatus {
            userspace: local.userspace,
            epoch: local.keys.last().map(|it| it.epoch),
            ports: local.keys.iter().map(|it| it.port).collect(),
            encrypted_peers: local.tunnels.keys().filter(is_encrypted).count(),
            rotation_waits_for: self.rotation_waits_for(),
            problem: local.problem.clone(),
        })
    }

    /// The alarm for a failed device, if a domain on this host needs encryption.
    pub(crate) fn alarm(&self, sources: &StatusSources) -> Option<Alarm> {
        let problem = self.local.as_ref()?.problem.as_ref()?;
        let directory = sources.reconcile.directory.read();
        let (domain, _) = directory.domains.iter().find(|(_, it)| !it.encryption.is_none())?;
        Some(Alarm {
            name: "encryption-failed".to_owned(),
            message: format!("domain {domain} needs encryption on this host: {problem}"),
        })
    }

    /// The condition of an encrypted domain whose hosts lack a key, or a working tunnel from this host.
    pub(crate) fn condition(&self, view: &View) -> Option<Condition> {
        if view.spec.encryption.is_none() {
            return None;
        }
        let hosts = view.involved_hosts();
        let listed = |matches: &dyn Fn(NodeId) -> bool| {
            let hosts = Vec::from_iter(hosts.iter().copied().filter(|it| matches(*it)));
            let more = if hosts.len() > NAMED_MAX { " and others" } else { "" };
            let names = self.named(hosts.into_iter().take(NAMED_MAX));
            (!names.is_empty()).then(|| names.join(", ") + more)
        };
        let keyless = listed(&|host| !self.keys.0.contains_key(&host))
            .map(|names| format!("WireGuard is not ready on {names}: see `fabricctl status` there"));
        let down = listed(&|host| hosts.contains(&self.here) && self.peer(host) == Some(PeerEncryption::Down))
            .map(|names| format!("the encrypted tunnel to {names} is down: check the host and its UDP ports"));
        let problems = Vec::from_iter(keyless.into_iter().chain(down));
        (!problems.is_empty()).then(|| Condition::new(ConditionReason::NotEncrypted, problems.join("; ")))
    }

    /// The state of every node. `matrix` has their tunnels.
    pub(crate) fn cluster(&self, matrix: PathMatrix) -> ClusterEncryption {
        let peers = BTreeMap::from_iter(matrix.nodes.into_iter().map(|it| (it.name, it.peers)));
        let nodes = self.names.iter().map(|(host, name)| {
            let key = self.keys.0.get(host).and_then(|it| it.keys.last());
            let peers = peers.get(name.as_str()).map(|peers| {
                let states = peers
                    .iter()
                    .map(|it| (it.name.clone(), it.encryption.unwrap_or(PeerEncryption::NoKey)));
                states.collect()
            });
            NodeEncryption {
                name: name.to_string(),
                epoch: key.map(|it| it.epoch),
                public_key: key.map(|it| it.public.to_string()),
                peers,
            }
        });
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        ClusterEncryption {
            epoch: (!self.keys.0.is_empty()).then(|| self.keys.epoch()),
            rotation_waits_for: self.rotation_waits_for(),
            nodes,
        }
    }

    fn rotation_waits_for(&self) -> Vec<String> {
        self.named(awaited_hosts(&self.keys, self.keys.epoch(), self.local.as_ref()).into_iter())
    }

    fn named(&self, hosts: impl Iterator<Item = NodeId>) -> Vec<String> {
        let mut names = node_names(&Vec::from_iter(hosts), &self.names);
        names.sort();
        names
    }
}

/// Adds the condition `NotEncrypted` to those of `objects` that are Domains.
pub(crate) fn add_conditions(sources: &StatusSources, kind: Kind, objects: &mut [Object]) {
    let mut report = None;
    for object in objects
        .iter_mut()
        .filter(|it| kind == Kind::Domain && it.spec["encryption"].is_string())
    {
        if let Some(view) = object.name.parse().ok().and_then(|name| sources.views.read(&name).view) {
            let report = report.get_or_insert_with(|| Report::read(sources));
            object.status.conditions.extend(report.condition(&view));
        }
    }
}
