//! Allocates SNAT port blocks for local endpoints. Anchors witness each claim, and `address_release` returns the claims of blocks
//! that no endpoint lists.

use std::collections::{BTreeMap, BTreeSet};

use std::sync::Arc;
use std::time::Duration;

use datapath::{GATEWAY_INTERVAL, NatTables, PortUse};

use membership::id::Scope;
use membership::record::{BATCH_RECORDS_MAX, Key};
use membership::service::FactWrite;
use overlay::fact::Content as _;
use overlay::name::DomainName;
use overlay::object::Kind;
use overlay::view::edge::{PORT_BLOCKS_KIND, PortBlocks, SeenEdge};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::user::{Claims, User, place};
use crate::api::types::error::ApiError;
use crate::endpoint::local::LocalEndpoints;

/// The least time between sweeps, and between passes without a cause.
const REST: Duration = Duration::from_secs(2);
/// Sweeps take at most this fraction of a core.
const SWEEP_SHARE: u32 = 20;

/// How long a detached endpoint keeps its blocks.
const GRACE: Duration = Duration::from_secs(60);

pub(super) async fn run(local: &LocalEndpoints, tables: Arc<NatTables>) {
    let (measured, used) = watch::channel(PortUse::new());
    let allocator = Allocator {
        local,
        used,
        pressure: BTreeMap::new(),
        users: BTreeMap::new(),
        departed: BTreeMap::new(),
        members: 0,
    };
    tokio::select! {
        () = sweep(local, tables.clone(), measured) => {}
        () = allocator.run(&tables) => {}
    }
}

async fn sweep(local: &LocalEndpoints, tables: Arc<NatTables>, measured: watch::Sender<PortUse>) {
    let reconcile = &local.waiter.reconcile;
    loop {
        let (tables, started) = (tables.clone(), Instant::now());
        if reconcile
            .directory
            .read()
            .domains
            .values()
            .any(|it| !it.edge.is_empty())
        {
            // After an upgrade, a domain's services are missing until it is applied.
            let rebalance = reconcile.force().borrow().unapplied.is_empty();
            match tokio::task::spawn_blocking(move || tables.sweep(rebalance)).await {
                Ok(Ok(used)) => drop(measured.send_replace(used)),
                Ok(Err(error)) => tracing::warn!(%error, "cannot remove expired translations"),
                Err(_) => return,
            }
        }
        sleep(REST.max(started.elapsed() * SWEEP_SHARE)).await;
    }
}

struct Allocator<'a> {
    local: &'a LocalEndpoints,
    used: watch::Receiver<PortUse>,
    pressure: BTreeMap<(u32, bool), bool>,
    users: BTreeMap<u32, User>,
    /// Since when this host's facts have had no local endpoint.
    departed: BTreeMap<(DomainName, Key), Instant>,
    /// The cluster's size at the last pass.
    members: usize,
}

impl Allocator<'_> {
    async fn run(mut self, tables: &NatTables) {
        let (mut force, mut passed) = (self.local.waiter.reconcile.force(), Instant::now());
        force.mark_changed();
        loop {
            let changed = match timeout(
                if self.users.is_empty() { REST } else { GATEWAY_INTERVAL },
                force.changed(),
            )
            .await
            {
                Ok(Err(_)) => return,
                applied => applied.is_ok() && self.follow_users(),
            };
            self.pressure = tables.take_pressure().unwrap_or_default();
            if !changed && self.pressure.is_empty() && passed.elapsed() < REST {
                continue;
            }
            let members = self.local.membership.members().len();
            let shrunk = members < std::mem::replace(&mut self.members, members);
            let domains = self
                .local
                .sight
                .domains()
                .into_iter()
                .filter(|it| !force.borrow().failures.contains_key(it));
            for domain in Vec::from_iter(domains) {
                if let Err(error) = self.pass(&domain, shrunk).await {
                    tracing::warn!(%domain, error = error.message, "cannot publish port blocks");
                }
            }
            // This pressure predates the new blocks.
            if !self.pressure.is_empty() {
                let _ = tables.take_pressure();
            }
            passed = Instant::now();
        }
    }

    /// Returns whether an endpoint came, or its addresses or gateway changed.
    fn follow_users(&mut self) -> bool {
        let (mut before, mut changed) = (std::mem::take(&mut self.users), false);
        let content = self.local.waiter.reconcile.directory.read();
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
                exhausted: None,
            };
            self.users.insert(*number, known.unwrap_or_else(new));
        }
        drop(content);
        self.local
            .waiter
            .reconcile
            .directory
            .write()
            .ports
            .retain(|number, _| self.users.contains_key(number));
        changed
    }

    /// `reclaim`: a node was removed, and its claims with it.
    async fn pass(&mut self, domain: &DomainName, reclaim: bool) -> Result<(), ApiError> {
        let (local, scope, mut seen) = (self.local, Scope::Domain(domain.clone()), SeenEdge::default());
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
        for user in self.users.values_mut().filter(|it| it.workload.domain == *domain) {
            let (name, here) = (user.workload.name.clone(), local.membership.id());
            let (author, held) = seen
                .blocks
                .get(&name)
                .map_or((here, &[][..]), |((_, author), it)| (*author, &it.0));
            if reclaim {
                claims.claim(held).await;
            }
            let used = user.ports_in_use(&self.used.borrow(), held);
            let blocks = user.adjust(held, &used, &self.pressure, &mut claims).await;
            local
                .waiter
                .reconcile
                .directory
                .write()
                .ports
                .insert(user.workload.id.endpoint, user.status(&blocks, &used));
            if author != here || blocks != held {
                writes.push(FactWrite {
                    key: PortBlocks::key(&name),
                    body: Some(PortBlocks(blocks).encode()?),
                });
            }
        }
        for batch in writes.chunks(BATCH_RECORDS_MAX) {
            let mark = local.membership.write_facts(scope.clone(), batch.to_vec()).await?;
            local.waiter.here(&[mark], Instant::now() + REST).await;
        }
        Ok(())
    }

    /// Withdraws this host's facts for endpoints that are deleted, or have been gone long enough for another host to copy them.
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
                    .is_some_and(|it| it.shown().body.is_some())
            };
            let own = replica
                .facts_from(&scope, here)
                .filter(|it| &*it.key.kind == PORT_BLOCKS_KIND && it.body.is_some());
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
