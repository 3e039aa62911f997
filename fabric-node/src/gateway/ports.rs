//! Allocates SNAT port blocks for local endpoints. Each block is claimed from the anchors and published in a fact about
//! its endpoint. `address_release` releases the blocks that appear in no such fact.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use datapath::{GATEWAY_INTERVAL, NatTables, PortUse};
use membership::id::{NodeId, Scope};
use membership::record::{BATCH_RECORDS_MAX, Key};
use membership::service::{FactWrite, Mark};
use overlay::fact::{Content as _, FactKind};
use overlay::forwarding::Location;
use overlay::name::{DomainName, EndpointName};
use overlay::object::Kind;
use overlay::view::edge::{EdgeView, PortBlock, PortBlocks};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::blocks::Demand;
use super::held::Held;
use super::user::{Claims, User, place};
use crate::api::types::error::ApiError;
use crate::endpoint::local::LocalEndpoints;
use crate::rpc;

/// Minimum interval between periodic allocation passes, and between failed attempts to get more blocks.
const REST: Duration = Duration::from_secs(2);
/// The datapath punts packets for buffering only for this long after the allocator's last loop iteration. An endpoint
/// that cannot get more ports is also excluded from buffering for this long.
const HOLD: Duration = Duration::from_secs(4);
/// How long a detached endpoint keeps its blocks.
const GRACE: Duration = Duration::from_secs(60);

/// An endpoint's local ID, and an address family (true for IPv4).
type Family = (u32, bool);

pub(super) struct Allocator<'a> {
    local: &'a LocalEndpoints,
    tables: &'a NatTables,
    held: Held,
    used: watch::Receiver<PortUse>,
    /// Unresolved port shortages, by endpoint and address family. The value is true if no port was free at all.
    pressure: BTreeMap<Family, bool>,
    /// When the allocator last failed to add blocks for each shortage.
    stalled: BTreeMap<(Family, bool), Instant>,
    users: BTreeMap<u32, User>,
    /// This host's port block facts whose endpoint has left, each with the time at which that was noticed.
    departed: BTreeMap<(DomainName, Key), Instant>,
    /// The cluster's size at the last pass.
    members: usize,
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
            pressure: BTreeMap::new(),
            stalled: BTreeMap::new(),
            users: BTreeMap::new(),
            departed: BTreeMap::new(),
            members: 0,
        }
    }

    pub(super) async fn run(mut self) {
        let (mut applied_state, mut passed) = (self.local.context.reconcile.applied(), Instant::now());
        applied_state.mark_changed();
        loop {
            // If this fails, packets are dropped instead of held.
            let _ = self.tables.permit_holding(HOLD);
            let changed = tokio::select! {
                biased;
                applied = applied_state.changed() => match applied {
                    Ok(()) => self.follow_users(),
                    Err(_) => return,
                },
                () = self.held.receive() => false,
                () = sleep(if self.users.is_empty() { REST } else { GATEWAY_INTERVAL }) => false,
            };
            self.relieve().await;
            if changed || passed.elapsed() >= REST {
                let members = self.local.membership.members().len();
                let shrunk = members < std::mem::replace(&mut self.members, members);
                for domain in self.local.views.domains() {
                    self.try_pass(&domain, shrunk).await;
                }
                passed = Instant::now();
            }
        }
    }

    /// Gives more blocks to the endpoints that are short of ports, and replays the packets that waited.
    async fn relieve(&mut self) {
        self.stalled.retain(|_, since| since.elapsed() < REST);
        self.pressure = self.tables.take_pressure().unwrap_or_default();
        self.pressure.retain(|family, exhausted| {
            self.users.contains_key(&family.0) && !self.stalled.contains_key(&(*family, *exhausted))
        });
        let domains: BTreeSet<_> = self
            .pressure
            .keys()
            .map(|(endpoint, _)| self.users[endpoint].workload.domain.clone())
            .collect();
        for domain in &domains {
            self.try_pass(domain, false).await;
        }
        for (family @ (endpoint, v4), exhausted) in std::mem::take(&mut self.pressure) {
            self.stalled.insert((family, exhausted), Instant::now());
            if let Some(user) = self.users.get_mut(&endpoint).filter(|_| exhausted) {
                user.exhausted = Some(Instant::now());
                // If this fails, replayed packets are punted again until the datapath's rate limit drops them.
                let _ = self.tables.forbid_holding(user.workload.id, v4, HOLD);
            }
        }
        self.held
            .replay(|endpoint| Some(self.users.get(&endpoint)?.workload.id));
    }

    async fn try_pass(&mut self, domain: &DomainName, reclaim: bool) {
        if !self
            .local
            .context
            .reconcile
            .applied()
            .borrow()
            .failures
            .contains_key(domain)
            && let Err(error) = self.pass(domain, reclaim).await
        {
            tracing::warn!(%domain, error = error.message, "cannot publish port blocks");
        }
    }

    /// Refreshes the list of local endpoints behind a gateway. Returns whether one was added, or its configuration or
    /// gateway changed.
    fn follow_users(&mut self) -> bool {
        let (mut before, mut changed) = (std::mem::take(&mut self.users), false);
        let content = self.local.context.reconcile.directory.read();
        for (number, workload) in content.workloads.iter().filter(|(_, it)| !it.port.options.standby) {
            let Some((_, gateway)) = content
                .domains
                .get(&workload.domain)
                .and_then(|it| it.edge.gateway_of(&workload.port.network))
            else {
                continue;
            };
            let known = before
                .remove(number)
                .filter(|it| it.gateway == gateway.spec && it.workload.port == workload.port);
            changed |= known.is_none();
            let new = || User {
                workload: workload.clone(),
                gateway: gateway.spec.clone(),
                busy: Instant::now(),
                peak: 0,
                exhausted: None,
            };
            self.users.insert(*number, known.unwrap_or_else(new));
        }
        drop(content);
        self.local
            .context
            .reconcile
            .directory
            .write()
            .ports
            .retain(|number, _| self.users.contains_key(number));
        changed
    }

    /// Adjusts and publishes the blocks of a domain's local endpoints. With `reclaim`, first claims their current
    /// blocks again, because removing a node releases the claims that it made.
    async fn pass(&mut self, domain: &DomainName, reclaim: bool) -> Result<(), ApiError> {
        let (local, scope, mut seen) = (self.local, Scope::Domain(domain.clone()), EdgeView::default());
        if self.users.values().any(|it| it.workload.domain == *domain) {
            local
                .membership
                .read(|replica| replica.facts(&scope).for_each(|fact| _ = seen.read_fact(fact)));
        }
        let mut by_age: Vec<_> = seen.blocks.iter().collect();
        by_age.sort_by_key(|(_, (rank, _))| *rank);
        let holders = by_age
            .into_iter()
            .flat_map(|(name, (_, blocks))| blocks.0.iter().map(|it| (place(it), name.clone())))
            .collect();
        let (mut claims, mut writes) = (
            Claims {
                local,
                scope: &scope,
                holders,
            },
            self.withdrawals(domain),
        );
        let (mut staged, mut grown) = (Vec::new(), BTreeSet::new());
        for (&endpoint, user) in self.users.iter_mut().filter(|(_, it)| it.workload.domain == *domain) {
            let (name, here) = (user.workload.name.clone(), local.membership.id());
            let (author, held) = seen
                .blocks
                .get(&name)
                .map_or((here, &[][..]), |((_, author), it)| (*author, &it.0));
            if reclaim {
                claims.claim(held).await;
            }
            let used = user.ports_in_use(&self.used.borrow(), held);
            let pressure = [false, true].map(|v4| match self.pressure.get(&(endpoint, v4))? {
                true => Some(Demand::Exhausted(self.held.count(endpoint))),
                false => Some(Demand::Scarce),
            });
            let blocks = user.adjust(held, &used, pressure, &mut claims).await;
            let is_new = |block: &PortBlock| !block.retiring && !held.contains(block);
            grown.extend(
                blocks
                    .iter()
                    .filter(|it| is_new(it))
                    .map(|it| (endpoint, it.address.is_ipv4())),
            );
            if blocks.iter().any(is_new) {
                let unused = blocks.iter().map(|it| PortBlock {
                    retiring: it.retiring || is_new(it),
                    ..*it
                });
                staged.push(fact(&name, unused.collect())?);
            }
            local
                .context
                .reconcile
                .directory
                .write()
                .ports
                .insert(user.workload.id.endpoint, user.status(&blocks, &used));
            if author != here || blocks != held {
                writes.push(fact(&name, blocks)?);
            }
        }
        if !self.announce(domain, &staged).await? {
            return Ok(());
        }
        let marks = self.publish(domain, &writes).await?;
        local.context.await_applied(&marks, Instant::now() + REST).await;
        if !grown.is_empty() {
            // Discard shortages reported before the new blocks existed. The datapath reports any that persist again.
            let _ = self.tables.take_pressure();
        }
        self.pressure.retain(|family, _| !grown.contains(family));
        Ok(())
    }

    /// Publishes new blocks as not yet usable, and returns whether all active gateway nodes have programmed them. Until
    /// then, those nodes would drop replies to the blocks' ports.
    async fn announce(&self, domain: &DomainName, staged: &[FactWrite]) -> Result<bool, ApiError> {
        if staged.is_empty() {
            return Ok(true);
        }
        let nodes = self.active_nodes(domain);
        if nodes.is_empty() {
            return Ok(true);
        }
        let marks = self.publish(domain, staged).await?;
        let confirmed = rpc::confirm(&self.local.context, &marks, &nodes, Instant::now() + REST).await;
        Ok(confirmed.hosts.len() == nodes.len())
    }

    /// The other hosts that are the active nodes of the domain's gateways.
    fn active_nodes(&self, domain: &DomainName) -> BTreeSet<NodeId> {
        let content = self.local.context.reconcile.directory.read();
        let gateways = content
            .domains
            .get(domain)
            .into_iter()
            .flat_map(|it| it.edge.gateways.values());
        let active = gateways.filter_map(|gateway| {
            let position = content
                .uplinks
                .get(&gateway.failover_group())
                .map_or(0, |it| it.uplink.active);
            match gateway.nodes.get(position as usize)? {
                Some(Location::Host(host)) => Some(*host),
                _ => None,
            }
        });
        active.collect()
    }

    async fn publish(&self, domain: &DomainName, writes: &[FactWrite]) -> Result<Vec<Mark>, ApiError> {
        let mut marks = Vec::new();
        for batch in writes.chunks(BATCH_RECORDS_MAX) {
            marks.push(
                self.local
                    .membership
                    .write_facts(Scope::Domain(domain.clone()), batch.to_vec())
                    .await?,
            );
        }
        Ok(marks)
    }

    /// Returns the writes that withdraw this host's port block facts for endpoints that were deleted, or that left long
    /// enough ago for their new host to have taken over the blocks.
    fn withdrawals(&mut self, domain: &DomainName) -> Vec<FactWrite> {
        let (scope, here) = (Scope::Domain(domain.clone()), self.local.membership.id());
        let users: BTreeSet<_> = self
            .users
            .values()
            .filter(|it| it.workload.domain == *domain)
            .map(|it| it.workload.name.as_str())
            .collect();
        let gone: BTreeMap<Key, bool> = self.local.membership.read(|replica| {
            let exists = |key: &Key| {
                replica
                    .intent(&scope, &Key::new(Kind::Endpoint.as_str(), &key.name))
                    .is_some_and(|it| it.visible().body.is_some())
            };
            let own = replica
                .facts_from(&scope, here)
                .filter(|it| FactKind::PortBlocks.matches(&it.key) && it.body.is_some());
            own.filter(|it| !users.contains(&*it.key.name))
                .map(|it| (it.key.clone(), exists(&it.key)))
                .collect()
        });
        self.departed
            .retain(|(of, key), _| of != domain || gone.contains_key(key));
        let due = gone.into_iter().filter(|(key, exists)| {
            !exists
                || self
                    .departed
                    .entry((domain.clone(), key.clone()))
                    .or_insert_with(Instant::now)
                    .elapsed()
                    >= GRACE
        });
        due.map(|(key, _)| FactWrite { key, body: None }).collect()
    }
}

fn fact(endpoint: &EndpointName, blocks: Vec<PortBlock>) -> Result<FactWrite, ApiError> {
    Ok(FactWrite {
        key: PortBlocks::key(endpoint),
        body: Some(PortBlocks(blocks).encode()?),
    })
}
