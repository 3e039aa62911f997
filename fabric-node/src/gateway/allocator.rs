//! Decides when each domain allocates SNAT ports. Domains allocate concurrently, so a slow one delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use datapath::{GATEWAY_INTERVAL, NatTables, PortId, PortUse};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use membership::id::Scope;
use overlay::fact::FactKind;
use overlay::name::DomainName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::blocks::Demand;
use super::held::Held;
use super::ports::{DomainPorts, Family, REST, Workloads};
use crate::endpoint::local::LocalEndpoints;

/// The datapath punts packets for buffering only for this long after the allocator's last loop iteration. An endpoint
/// that cannot get more ports is also excluded from buffering for this long.
const HOLD: Duration = Duration::from_secs(4);

pub(super) struct Allocator<'a> {
    local: &'a LocalEndpoints,
    tables: &'a NatTables,
    held: Held,
    used: watch::Receiver<PortUse>,
    workloads: BTreeMap<DomainName, Workloads>,
    /// The port and domain of each of the `workloads`.
    ports: BTreeMap<u32, (PortId, DomainName)>,
    /// Each domain's state; `None` while its pass is running.
    domains: BTreeMap<DomainName, Option<DomainPorts<'a>>>,
    /// The domains that need a pass.
    due: BTreeSet<DomainName>,
    /// Port shortages that no pass has seen yet. The value is true if no port was free at all.
    pressure: BTreeMap<Family, bool>,
    /// When a pass last failed to add blocks for each shortage.
    stalled: BTreeMap<(Family, bool), Instant>,
}

impl Drop for Allocator<'_> {
    /// No packet waits for a daemon that has stopped.
    fn drop(&mut self) {
        let _ = self.tables.permit_holding(Duration::ZERO);
    }
}

impl<'a> Allocator<'a> {
    pub(super) fn new(
        local: &'a LocalEndpoints,
        tables: &'a NatTables,
        held: Held,
        used: watch::Receiver<PortUse>,
    ) -> Self {
        Self {
            local,
            tables,
            held,
            used,
            workloads: BTreeMap::new(),
            ports: BTreeMap::new(),
            domains: BTreeMap::new(),
            due: BTreeSet::new(),
            pressure: BTreeMap::new(),
            stalled: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let (mut applied_state, mut passed) = (self.local.context.reconcile.applied(), Instant::now());
        let mut passes = FuturesUnordered::new();
        applied_state.mark_changed();
        loop {
            // If this fails, packets are dropped instead of held.
            let _ = self.tables.permit_holding(HOLD);
            tokio::select! {
                biased;
                Some(ports) = passes.next() => self.finish(ports),
                applied = applied_state.changed() => match applied {
                    Ok(()) => self.follow_workloads(),
                    Err(_) => return,
                },
                () = self.held.receive() => {}
                () = sleep(if self.ports.is_empty() { REST } else { GATEWAY_INTERVAL }) => {}
            }
            if passed.elapsed() >= REST {
                self.due.extend(self.workloads.keys().cloned());
                self.due.extend(self.domains_with_own_blocks());
                self.domains
                    .retain(|domain, it| it.is_none() || self.due.contains(domain));
                passed = Instant::now();
            }
            self.read_pressure();
            self.replay();
            passes.extend(self.take_due().into_iter().map(DomainPorts::run_pass));
        }
    }

    fn domains_with_own_blocks(&self) -> Vec<DomainName> {
        let membership = &self.local.membership;
        membership.read(|replica| {
            let domains = replica.scopes().filter_map(|scope| {
                let Scope::Domain(domain) = scope else { return None };
                let mut own = replica.facts_from(scope, membership.id());
                own.any(|it| FactKind::PortBlocks.matches(&it.key))
                    .then(|| domain.clone())
            });
            domains.collect()
        })
    }

    /// Replays the held packets, except those that a running or imminent pass may help.
    fn replay(&mut self) {
        let is_waiting = |endpoint| {
            let domain = self
                .ports
                .get(&endpoint)
                .and_then(|(_, domain)| self.domains.get(domain));
            domain.is_some_and(Option::is_none)
                || [false, true]
                    .iter()
                    .any(|v4| self.pressure.contains_key(&(endpoint, *v4)))
        };
        self.held
            .replay(is_waiting, |endpoint| Some(self.ports.get(&endpoint)?.0));
    }

    fn read_pressure(&mut self) {
        self.stalled.retain(|_, since| since.elapsed() < REST);
        let reported = (!self.ports.is_empty()).then(|| self.tables.take_pressure().unwrap_or_default());
        for (family, exhausted) in reported.unwrap_or_default() {
            *self.pressure.entry(family).or_default() |= exhausted;
        }
        self.pressure.retain(|family, exhausted| {
            self.ports.contains_key(&family.0) && !self.stalled.contains_key(&(*family, *exhausted))
        });
    }

    /// Takes the state of each domain that needs a pass and is not running one.
    fn take_due(&mut self) -> Vec<DomainPorts<'a>> {
        let short = self.pressure.keys().map(|(endpoint, _)| self.ports[endpoint].1.clone());
        let mut taken = Vec::new();
        for domain in BTreeSet::from_iter(short.chain(self.due.iter().cloned())) {
            let new = || Some(DomainPorts::new(self.local, self.used.clone(), domain.clone()));
            let Some(mut ports) = self.domains.entry(domain.clone()).or_insert_with(new).take() else {
                continue;
            };
            self.due.remove(&domain);
            ports.follow(self.workloads.get(&domain));
            let own = self
                .pressure
                .extract_if(.., |(endpoint, _), _| ports.users.contains_key(endpoint));
            let demand = |(family, exhausted): (Family, bool)| match exhausted {
                true => (family, Demand::Exhausted(self.held.count(family.0))),
                false => (family, Demand::Scarce),
            };
            ports.shortages = own.map(demand).collect();
            taken.push(ports);
        }
        taken
    }

    fn finish(&mut self, mut ports: DomainPorts<'a>) {
        let grown = std::mem::take(&mut ports.grown);
        if !grown.is_empty() {
            // Discard shortages reported before the new blocks existed. The datapath reports any that persist again.
            self.read_pressure();
            self.pressure.retain(|family, _| !grown.contains(family));
        }
        for (family @ (endpoint, v4), demand) in std::mem::take(&mut ports.shortages) {
            let exhausted = matches!(demand, Demand::Exhausted(_));
            self.stalled.insert((family, exhausted), Instant::now());
            if let Some(user) = ports.users.get_mut(&endpoint).filter(|_| exhausted) {
                user.exhausted = Some(Instant::now());
                // If this fails, replayed packets are punted again until the datapath's rate limit drops them.
                let _ = self.tables.forbid_holding(user.workload.id, v4, HOLD);
            }
        }
        if ports.follow(self.workloads.get(&ports.domain)) {
            self.due.insert(ports.domain.clone());
        }
        self.domains.insert(ports.domain.clone(), Some(ports));
        if !grown.is_empty() {
            self.replay();
        }
    }

    /// Refreshes the list of local endpoints behind a gateway.
    fn follow_workloads(&mut self) {
        let directory = &self.local.context.reconcile.directory;
        let content = directory.read();
        (self.workloads, self.ports) = Default::default();
        for (number, workload) in content.workloads.iter().filter(|(_, it)| !it.port.options.standby) {
            let edge = content.domains.get(&workload.domain).map(|it| &it.edge);
            if let Some((_, gateway)) = edge.and_then(|it| it.gateway_of(&workload.port.network)) {
                let own = self.workloads.entry(workload.domain.clone()).or_default();
                own.insert(*number, (workload.clone(), gateway.spec.clone()));
                self.ports.insert(*number, (workload.id, workload.domain.clone()));
            }
        }
        drop(content);
        self.local
            .context
            .reconcile
            .gateways
            .write()
            .ports
            .retain(|number, _| self.ports.contains_key(number));
        let new = self.workloads.keys().filter(|it| !self.domains.contains_key(*it));
        self.due.extend(new.cloned());
        for ports in self.domains.values_mut().flatten() {
            if ports.follow(self.workloads.get(&ports.domain)) {
                self.due.insert(ports.domain.clone());
            }
        }
    }
}
