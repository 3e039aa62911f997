//! The task that probes the paths to other hosts.

use std::collections::BTreeMap;

use datapath::{PROBE_INTERVAL, PathState, Prober};
use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::name::DomainName;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// For each domain, the VTEPs of the hosts that its FDB entries point to.
type HostsByDomain = BTreeMap<DomainName, BTreeMap<NodeId, Vtep>>;

/// Tells the prober task which hosts to probe.
#[derive(Debug)]
pub(crate) struct ProbeTargets(watch::Sender<HostsByDomain>);

impl ProbeTargets {
    /// Sets the remote hosts that a domain needs to reach.
    pub(crate) fn set(&self, domain: &DomainName, hosts: &BTreeMap<NodeId, Vtep>) {
        self.0.send_if_modified(|wanted| {
            let before = if hosts.is_empty() {
                wanted.remove(domain)
            } else {
                wanted.insert(domain.clone(), hosts.clone())
            };
            before.as_ref().map_or(!hosts.is_empty(), |before| before != hosts)
        });
    }
}

/// The state of the path to each probed host.
pub(crate) type Paths = watch::Receiver<BTreeMap<NodeId, PathState>>;

/// Spawns the prober task, which runs until stopped.
pub(crate) fn start(prober: Prober, stop: CancellationToken) -> (ProbeTargets, Paths) {
    let (targets, wanted) = watch::channel(HostsByDomain::new());
    let (found, paths) = watch::channel(BTreeMap::new());
    tokio::spawn(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = run(prober, wanted, found) => {}
        }
    });
    (ProbeTargets(targets), paths)
}

async fn run(
    mut prober: Prober,
    mut wanted: watch::Receiver<HostsByDomain>,
    found: watch::Sender<BTreeMap<NodeId, PathState>>,
) {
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
    }
}

fn round(prober: &mut Prober, wanted: &mut watch::Receiver<HostsByDomain>) -> Result<(), datapath::Error> {
    if wanted.has_changed().unwrap_or(false) {
        let hosts = wanted.borrow_and_update().values().flatten().map(clone_entry).collect();
        prober.set_hosts(&hosts)?;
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
        let (sender, mut wanted) = watch::channel(HostsByDomain::new());
        let targets = ProbeTargets(sender);
        let red: DomainName = "red".parse().expect("a label");
        let host = Vtep {
            ipv4: Some([192, 0, 2, 2].into()),
            ipv6: None,
            port: 4789,
            underlay_mtu: 1500,
        };
        let hosts: BTreeMap<NodeId, Vtep> = [(NodeId::of_key(&[2; 32]), host)].into();
        let mut changed = |hosts: &BTreeMap<NodeId, Vtep>| {
            targets.set(&red, hosts);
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
