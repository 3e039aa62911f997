//! The task that probes the paths to other hosts.

use std::collections::{BTreeMap, BTreeSet};

use datapath::{PROBE_INTERVAL, PathState, Prober};
use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::forwarding::edge::Edge;
use overlay::name::DomainName;
use overlay::object::domain::Encryption;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::tasks::Tasks;

type HostsByDomain = BTreeMap<DomainName, Hosts>;

/// The hosts that a domain's FDB entries point to.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Hosts {
    vteps: BTreeMap<NodeId, Vtep>,
    with_backends: BTreeSet<NodeId>,
}

type PathsByHost = BTreeMap<NodeId, PathState>;

/// Tells the prober tasks which hosts to probe.
#[derive(Debug, Default)]
pub(crate) struct ProbeTargets {
    clear: watch::Sender<HostsByDomain>,
    encrypted: watch::Sender<HostsByDomain>,
}

impl ProbeTargets {
    /// Sets the remote hosts that a domain needs to reach. Each kind of tunnel that it may use is probed.
    pub(crate) fn set(&self, domain: &DomainName, vteps: &BTreeMap<NodeId, Vtep>, edge: &Edge, encryption: Encryption) {
        let backends = edge.members.values().filter(|member| !member.serves.is_empty());
        let hosts = &Hosts {
            vteps: vteps.clone(),
            with_backends: backends.map(|member| member.host).collect(),
        };
        for (targets, is_used) in [
            (&self.clear, encryption != Encryption::Required),
            (&self.encrypted, !encryption.is_none()),
        ] {
            targets.send_if_modified(|wanted| match is_used && !vteps.is_empty() {
                true => wanted.insert(domain.clone(), hosts.clone()).as_ref() != Some(hosts),
                false => wanted.remove(domain).is_some(),
            });
        }
    }
}

/// The state of the paths to each probed host.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    pub(crate) clear: watch::Receiver<PathsByHost>,
    pub(crate) encrypted: watch::Receiver<PathsByHost>,
}

impl Paths {
    /// Waits for a change. Returns false once probing has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        tokio::select! {
            changed = self.clear.changed() => changed.is_ok(),
            changed = self.encrypted.changed() => changed.is_ok(),
        }
    }

    /// The clear path to each host, or the encrypted one if only that is probed.
    pub(crate) fn merged(&self) -> PathsByHost {
        let mut paths = self.encrypted.borrow().clone();
        paths.extend(self.clear.borrow().iter());
        paths
    }
}

/// Spawns the prober tasks.
pub(crate) fn start(clear: Prober, encrypted: Prober, tasks: &Tasks) -> (ProbeTargets, Paths) {
    let spawn = |prober, targets: &watch::Sender<HostsByDomain>| {
        let (found, paths) = watch::channel(BTreeMap::new());
        tasks.spawn("path probing", run(prober, targets.subscribe(), found));
        paths
    };
    let targets = ProbeTargets::default();
    let paths = Paths {
        clear: spawn(clear, &targets.clear),
        encrypted: spawn(encrypted, &targets.encrypted),
    };
    (targets, paths)
}

async fn run(mut prober: Prober, mut wanted: watch::Receiver<HostsByDomain>, found: watch::Sender<PathsByHost>) {
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut worked = true;
    loop {
        ticks.tick().await;
        let result = round(&mut prober, &mut wanted);
        if let Err(error) = &result
            && worked
        {
            tracing::warn!(%error, "paths cannot be probed: trying again");
            // The prober may not have accepted the list of hosts, so pass it again.
            wanted.mark_changed();
        }
        worked = result.is_ok();
        found.send_if_modified(|known| {
            let paths = prober.paths();
            let differs = *known != paths;
            *known = paths;
            differs
        });
        if found.borrow().is_empty() && worked {
            if wanted.changed().await.is_err() {
                return;
            }
            wanted.mark_changed();
        }
    }
}

fn round(prober: &mut Prober, wanted: &mut watch::Receiver<HostsByDomain>) -> Result<(), datapath::Error> {
    if wanted.has_changed().unwrap_or(false) {
        let domains = wanted.borrow_and_update();
        let hosts = domains
            .values()
            .flat_map(|hosts| &hosts.vteps)
            .map(clone_entry)
            .collect();
        let with_backends = domains
            .values()
            .flat_map(|hosts| &hosts.with_backends)
            .copied()
            .collect();
        drop(domains);
        prober.set_hosts(&hosts)?;
        prober.set_backend_hosts(&with_backends);
    }
    prober.round()
}

fn clone_entry((node, vtep): (&NodeId, &Vtep)) -> (NodeId, Vtep) {
    (*node, vtep.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn targets_notify_only_on_change() {
        let targets = ProbeTargets::default();
        let mut wanted = targets.clear.subscribe();
        let red: DomainName = "red".parse().expect("a label");
        let host = Vtep {
            ipv4: Some([192, 0, 2, 2].into()),
            ipv6: None,
            port: 4789,
            underlay_mtu: 1500,
        };
        let hosts: BTreeMap<NodeId, Vtep> = [(NodeId::of_key(&[2; 32]), host)].into();
        let mut changed = |hosts: &BTreeMap<NodeId, Vtep>| {
            targets.set(&red, hosts, &Edge::default(), Encryption::None);
            let changed = wanted.has_changed().expect("the sender is alive");
            wanted.mark_unchanged();
            (changed, wanted.borrow().len())
        };
        assert_eq!(changed(&BTreeMap::new()), (false, 0));
        assert_eq!(changed(&hosts), (true, 1));
        assert_eq!(changed(&hosts), (false, 1));
        assert_eq!(changed(&BTreeMap::new()), (true, 0));
    }
}
