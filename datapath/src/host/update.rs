//! The sequence of a domain's update, whole or incremental: interfaces, tunnels, edge, chains, tables, clean-up.
//!
//! The tables are planned between turns and written in slices. Each domain's operations keep their order, so every
//! intermediate state is one that `diff` permits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datapath_common::{DOMAIN_DSCP_SHIFT, DOMAIN_INHERITS_DSCP, KERNEL_DSCP};
use overlay::forwarding::{Change, Forwarding};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::apply::Applied;
use super::datapath::Datapath;
use super::ports::DomainPorts;
use super::reservations::Lease;
use super::turns::{Access, Turns};
use super::zones::{self, Phase, ZoneChange};
use crate::bpf::maps::write::SlicedWrite;
use crate::bpf::resizable::Usage;
use crate::diff::plan::{self, Plan, Stations, Target};
use crate::diff::shares::Growth;
use crate::error::Error;
use crate::lower::Tunnels;
use crate::lower::edge::{LocalEdge, LoweredEdge};
use crate::monitor::dns;
use crate::table::ids::DomainIds;
use crate::table::registry::Operation;

struct Update<'a, D> {
    turns: Turns<'a, D>,
    /// The desired state is at least as recent as this.
    read_at: Instant,
    operations: usize,
    /// The first error that must not block the rest. A full map of load balancers must not block a policy change.
    deferred: Option<Error>,
}

pub(super) async fn update(
    datapath: &Mutex<impl Access>,
    wanted: &Forwarding,
    change: Option<&Change>,
    read_at: Instant,
) -> Result<Applied, Error> {
    loop {
        if let Some(applied) = advance(datapath, wanted, change, read_at).await? {
            return Ok(applied);
        }
    }
}

/// Returns `None` if it has only reached a [`zones::intermediate`] state.
async fn advance(
    datapath: &Mutex<impl Access>,
    wanted: &Forwarding,
    change: Option<&Change>,
    read_at: Instant,
) -> Result<Option<Applied>, Error> {
    let mut update = Update {
        turns: Turns::new(datapath),
        read_at,
        operations: 0,
        deferred: None,
    };
    let local = change.is_none().then(|| plan::local_stations(wanted));
    let (ids, _lease) = update.reserve(wanted).await?;
    // They are restored only on success, so a failure forces a full update.
    let saved = update.turns.current().await.local_stations.remove(&wanted.domain);
    let mut local = local.or(saved).ok_or_else(|| needs_whole(wanted))?;
    let intermediate = zones::intermediate(
        ids.domain,
        update.turns.current().await.state.installed.tables(),
        wanted,
    );
    if intermediate.is_some() && change.is_some() {
        return Err(needs_whole(wanted));
    }
    let wanted = intermediate.as_ref().unwrap_or(wanted);
    let mut ports = DomainPorts::new(wanted, &ids);
    ports
        .set_up(&mut update.turns, change.is_none_or(requests_check))
        .await?;
    let tunnels = update.add_tunnels(wanted, ids.domain).await?;
    // It comes first, so that a change of backends does not wait for the planning.
    let edge = update.lower_edge(wanted, &ids, &tunnels).await;
    update.write_edge(wanted, &edge).await?;
    let datapath = update.turns.current().await;
    let (answers, maps) = (datapath.dns_answers(), datapath.state.maps.handles.clone());
    update.turns.end();
    let part = change.map(|change| plan::affected_part(change, &mut local, |endpoint| ports.is_kept(endpoint)));
    let lists = dns::lists(&wanted.rules, local.values(), &ids);
    update.defer(answers.add_lists(ids.domain, &lists));
    if wanted.recording.is_some() {
        update.defer(maps.resizable.allocate(Usage::History));
    }
    let whole = Target {
        wanted,
        change,
        ids: &ids,
        interfaces: &ports.interfaces,
        tunnels: &tunnels,
    };
    let mut plan = update
        .plan(Target {
            wanted: part.as_ref().unwrap_or(wanted),
            ..whole
        })
        .await?;
    update.write_tables(whole, &mut plan).await?;
    update.clean_up(whole, &plan, &ports, local).await?;
    ports.await_carriers(&mut update.turns).await;
    update.turns.end();
    if update.deferred.is_none() {
        answers.retain_lists(ids.domain, &lists)?;
    }
    debug!(domain = %wanted.domain, operations = update.operations, "applied");
    let applied = Applied {
        operations: update.operations,
        ports: ports.states,
    };
    update
        .deferred
        .map_or(Ok(intermediate.is_none().then_some(applied)), Err)
}

impl<D: Access> Update<'_, D> {
    /// Waits until no other update has the domain or one of its VNIs.
    async fn reserve(&mut self, wanted: &Forwarding) -> Result<(DomainIds, Lease), Error> {
        loop {
            let datapath = self.turns.next().await;
            datapath.reconnect()?;
            datapath.recover()?;
            datapath.refresh_links().await?;
            let ids = datapath.assign_names(&wanted.domain, wanted.ports.keys())?;
            let (vnis, installed) = (plan::vnis(wanted), datapath.state.installed.tables());
            let owners = vnis.iter().filter_map(|vni| Some(installed.segments.get(vni)?.domain));
            if is_overtaken(datapath, ids.domain, self.read_at, owners) {
                return Err(needs_whole(wanted));
            }
            match datapath.reservations.begin(&ids, vnis, installed) {
                Some(lease) => return Ok((ids, lease)),
                None => self.turns.pause().await,
            }
        }
    }

    async fn add_tunnels(&mut self, wanted: &Forwarding, domain: u32) -> Result<Tunnels, Error> {
        let datapath = self.turns.current().await;
        let tunnels = datapath.plan_tunnels(wanted).await?;
        datapath.reservations.of(domain).tunnels = tunnels.peers.keys().copied().collect();
        let written = datapath
            .write_tunnels(&datapath.state.installed.tunnel_additions(&tunnels))
            .await;
        self.operations += self.defer(written);
        Ok(tunnels)
    }

    async fn lower_edge(&mut self, wanted: &Forwarding, ids: &DomainIds, tunnels: &Tunnels) -> Arc<LoweredEdge> {
        let previous = self.turns.current().await.edges.domains.get(&wanted.domain).cloned();
        self.turns.end();
        let edge = LocalEdge::new(wanted, ids, tunnels);
        match previous {
            Some(previous) if previous.local == edge => previous,
            previous => edge.lower(previous.as_deref()).into(),
        }
    }

    async fn plan(&mut self, target: Target<'_>) -> Result<Plan, Error> {
        loop {
            let datapath = self.turns.current().await;
            // The sets that another update is writing would look like orphans.
            if target.change.is_none() && datapath.reservations.others(target.ids.domain).next().is_none() {
                self.operations += datapath.remove_orphans()?;
            }
            let before = target.snapshot(&datapath.state.installed);
            let set_ids = datapath.state.set_ids.clone();
            self.turns.end();
            let plan = before.and_then(|before| target.plan(before, set_ids));
            let installed = self.turns.next().await.state.installed.tables();
            match plan.filter(|plan| !plan.takes_foreign_address(installed)) {
                None => return Err(needs_whole(target.wanted)),
                Some(plan) if plan.reuses_set_id(installed) => {}
                Some(plan) => return Ok(plan),
            }
        }
    }

    async fn write_edge(&mut self, wanted: &Forwarding, edge: &Arc<LoweredEdge>) -> Result<(), Error> {
        let state = &self.turns.current().await.state;
        for pool in state.maps.pools_to_stage(edge, &state.installed) {
            // `apply_edge` tries again, and reports the error.
            if self.turns.next().await.state.maps.stage_pool(edge, pool).is_err() {
                break;
            }
        }
        let datapath = self.turns.next().await;
        let installed = &datapath.state.installed.tables().externals;
        let prefixes = edge.tables.externals.keys();
        let owners = prefixes.filter_map(|prefix| Some(installed.get(prefix)?.domain));
        if is_overtaken(datapath, edge.local.ids.domain, self.read_at, owners) {
            return Err(needs_whole(wanted));
        }
        let written = datapath.apply_edge(&wanted.domain, edge).await;
        self.operations += self.defer(written);
        Ok(())
    }

    async fn write_tables(&mut self, target: Target<'_>, plan: &mut Plan) -> Result<(), Error> {
        let Target {
            wanted,
            ids,
            interfaces,
            ..
        } = target;
        let zone_changes = zones::changes(ids.domain, &plan.before.tables, wanted);
        self.move_connections(&zone_changes, Phase::BeforeSwitch).await;
        let puts = count_puts(&plan.operations);
        let is_large = plan.operations.len() > SlicedWrite::SLICE;
        while is_large && competes_for_room(self.turns.next().await, ids.domain, &puts) {
            self.turns.pause().await;
        }
        let datapath = self.turns.current().await;
        let all = datapath.state.installed.tables();
        let growth = Growth {
            all,
            before: &plan.before.tables,
            after: &plan.after,
        };
        let held = || all.domain_scope(ids.domain, &BTreeSet::new()).sizes();
        let tables_fit = growth.restrict(&datapath.state.maps.capacities(), held, &mut plan.operations);
        let fits = tables_fit.and(datapath.steps.apply(&mut datapath.state, wanted, ids, interfaces)?);
        if fits.is_err() && target.change.is_some() {
            return Err(needs_whole(wanted));
        }
        datapath.reservations.of(ids.domain).writing = Some(puts);
        let written = self
            .write_slices(ids.domain, std::mem::take(&mut plan.operations))
            .await;
        self.defer(written.and(fits));
        self.move_connections(&zone_changes, Phase::AfterSwitch).await;
        Ok(())
    }

    async fn write_slices(&mut self, domain: u32, operations: Vec<Operation>) -> Result<(), Error> {
        self.operations += operations.len();
        let mut write = SlicedWrite::new(operations);
        let mut datapath = self.turns.current().await;
        loop {
            datapath.functions.set_chains(write.next_slice());
            if let Err(error) = datapath.prepare_host_addresses(write.next_slice()) {
                warn!(%error, "cannot keep the host port reachable while routes change");
            }
            let written = datapath
                .state
                .maps
                .apply_slice(&mut write, &mut datapath.state.installed);
            if written.is_err() || write.next_slice().is_empty() {
                datapath.state.needs_read_back |= written.is_err();
                datapath.reservations.of(domain).writing = None;
                return written
                    .and(datapath.functions.link_chains(&mut datapath.state, domain))
                    .and(write.fits);
            }
            datapath = self.turns.next().await;
        }
    }

    /// A failure costs some connections their state, and must not block the change.
    async fn move_connections(&mut self, changes: &[ZoneChange], phase: Phase) {
        if changes.is_empty() {
            return;
        }
        let maps = self.turns.current().await.state.maps.handles.clone();
        self.turns.end();
        if let Err(error) = changes.iter().try_for_each(|change| change.apply(&maps, phase)) {
            warn!(%error, "cannot move connections to another conntrack zone");
        }
    }

    async fn clean_up(
        &mut self,
        target: Target<'_>,
        plan: &Plan,
        ports: &DomainPorts<'_>,
        local: Stations,
    ) -> Result<(), Error> {
        let Target {
            wanted, change, ids, ..
        } = target;
        let datapath = self.turns.current().await;
        if change.is_none() {
            datapath.device_setup().reconcile(false).await?;
        }
        if change.is_none_or(|change| change.previous_rules.is_some()) {
            let is_installed = plan.after.domains.values().all(|new| {
                let installed = datapath.state.installed.tables().domains.get(&ids.domain);
                installed.is_some_and(|domain| (domain.egress, domain.ingress) == (new.egress, new.ingress))
            });
            if is_installed {
                datapath.reader.published().audit_rules.set(wanted, ids.domain);
            }
        }
        self.operations += datapath.remove_unused_tunnels().await?;
        let domains = &datapath.state.installed.tables().domains;
        let marks = domains
            .values()
            .any(|domain| domain.flags & DOMAIN_INHERITS_DSCP != 0 || domain.flags >> DOMAIN_DSCP_SHIFT != 0);
        datapath.set_flag(KERNEL_DSCP, marks)?;
        let vlans = datapath.sync_vlans().await;
        let host_addresses = datapath.sync_host_addresses(change.is_none()).await;
        datapath
            .vlans
            .announcer
            .add_changes(wanted, plan, datapath.state.installed.tables(), &datapath.links);
        let announced = datapath.announce_by_evpn(wanted, &local).await;
        self.defer(announced);
        self.operations += self.defer(vlans) + self.defer(host_addresses);
        let former = Vec::from_iter(plan.before.tables.ports.keys().copied());
        let has_released = ports.release(&mut self.turns, &former).await?;
        let datapath = self.turns.current().await;
        datapath.refresh.changed |= has_released && datapath.ports.watch.others_wait(&wanted.domain);
        let is_exact = !datapath.reservations.end(ids.domain).saw_read_back && self.deferred.is_none();
        if is_exact && !wanted.networks.is_empty() {
            datapath.local_stations.insert(wanted.domain.clone(), local);
        }
        datapath.publish_status();
        Ok(())
    }

    fn defer<T: Default>(&mut self, result: Result<T, Error>) -> T {
        result
            .map_err(|error| self.deferred.get_or_insert(error))
            .unwrap_or_default()
    }
}

/// Whether another domain among the `owners` of the wanted entries may have been compiled from newer records.
fn is_overtaken(datapath: &Datapath, domain: u32, read_at: Instant, mut owners: impl Iterator<Item = u32>) -> bool {
    owners.any(|owner| owner != domain && datapath.reservations.has_begun_since(owner, read_at))
}

/// An empty change requests a check of all ports.
fn requests_check(change: &Change) -> bool {
    change.stations.is_empty() && change.endpoints.is_empty() && change.previous_rules.is_none()
}

fn needs_whole(wanted: &Forwarding) -> Error {
    Error::Whole(wanted.domain.clone())
}

fn count_puts(operations: &[Operation]) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for operation in operations {
        if let Operation::Put(entry) = operation {
            *counts.entry(entry.table()).or_default() += 1;
        }
    }
    counts
}

/// Whether this update and those that are writing could together fill more than half of a map. The domain's share is
/// then known only when they have ended.
fn competes_for_room(datapath: &Datapath, domain: u32, puts: &BTreeMap<&'static str, usize>) -> bool {
    let sizes = datapath.state.installed.tables().sizes();
    sizes
        .iter()
        .zip(datapath.state.maps.capacities())
        .any(|(size, capacity)| {
            let others = datapath.reservations.others(domain);
            let pending: usize = others.filter_map(|other| other.writing.as_ref()?.get(size.table)).sum();
            pending > 0
                && puts
                    .get(size.table)
                    .is_some_and(|own| size.entries + pending + own > capacity.entries / 2)
        })
}
