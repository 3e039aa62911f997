//! Allocates SNAT port blocks for a domain's local endpoints. Each block is claimed from the anchors and published in a fact about
//! its endpoint. `address_release` releases the blocks that appear in no such fact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use datapath::{GATEWAY_INTERVAL, PortUse};
use membership::id::{NodeId, Scope};
use membership::record::{BATCH_RECORDS_MAX, Fact, Key};
use membership::replica::Replica;
use membership::service::{FactWrite, Liveness, Mark};
use overlay::fact::{Content as _, FactKind};
use overlay::forwarding::Location;
use overlay::name::{DomainName, EndpointName};
use overlay::object::{GatewaySpec, Kind};
use overlay::view::edge::{EdgeView, PortBlock, PortBlocks};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::blocks::Demand;
use super::routing::bgp_reports;
use super::user::{Claims, User, place};
use crate::api::types::error::ApiError;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::directory::Workload;
use crate::rpc;

/// Minimum interval between periodic allocation passes, and between failed attempts to get more blocks.
pub(super) const REST: Duration = Duration::from_secs(2);
/// The time that routers need to avoid a node whose daemon has stopped. It is shorter than TCP's first retransmission
/// timeout.
const ROUTE_WITHDRAWAL: Duration = Duration::from_millis(700);
/// How long to wait for a stopped node to return, or for another to take over. One that has just restarted needs 2 s.
const TAKEOVER_MAX: Duration = Duration::from_secs(4);
/// How long a detached endpoint keeps its blocks.
const GRACE: Duration = Duration::from_secs(60);

/// An endpoint's local ID, and an address family (true for IPv4).
pub(super) type Family = (u32, bool);
/// A domain's local endpoints behind a gateway, by local ID.
pub(super) type Workloads = BTreeMap<u32, (Arc<Workload>, GatewaySpec)>;

/// The port blocks of one domain on this host.
pub(super) struct DomainPorts<'a> {
    local: &'a LocalEndpoints,
    used: watch::Receiver<PortUse>,
    pub(super) domain: DomainName,
    pub(super) users: BTreeMap<u32, User>,
    /// The shortages for the next pass. It leaves those that it could not resolve.
    pub(super) shortages: BTreeMap<Family, Demand<'static>>,
    /// The families to which the last pass has added blocks.
    pub(super) grown: BTreeSet<Family>,
    /// This host's port block facts whose endpoint has left, each with the time at which that was noticed.
    departed: BTreeMap<Key, Instant>,
    /// The cluster's size at the last pass.
    members: usize,
}

impl<'a> DomainPorts<'a> {
    pub(super) fn new(local: &'a LocalEndpoints, used: watch::Receiver<PortUse>, domain: DomainName) -> Self {
        Self {
            local,
            used,
            domain,
            users: BTreeMap::new(),
            shortages: BTreeMap::new(),
            grown: BTreeSet::new(),
            departed: BTreeMap::new(),
            members: 0,
        }
    }

    /// Updates the users. Returns whether one was added, or its configuration or gateway changed.
    pub(super) fn follow(&mut self, workloads: Option<&Workloads>) -> bool {
        let (mut before, mut changed) = (std::mem::take(&mut self.users), false);
        for (number, (workload, gateway)) in workloads.into_iter().flatten() {
            let known = before
                .remove(number)
                .filter(|it| it.gateway == *gateway && it.workload.port == workload.port);
            changed |= known.is_none();
            let new = || User {
                workload: workload.clone(),
                gateway: gateway.clone(),
                busy: Instant::now(),
                peak: 0,
                exhausted: None,
            };
            self.users.insert(*number, known.unwrap_or_else(new));
        }
        changed
    }

    /// Runs one pass, unless the domain cannot be applied on this host.
    pub(super) async fn run_pass(mut self) -> Self {
        let (domain, members) = (self.domain.clone(), self.local.membership.members().len());
        let shrunk = members < std::mem::replace(&mut self.members, members);
        let has_failed = {
            let applied = self.local.context.reconcile.applied();
            let applied = applied.borrow();
            applied.failures.contains_key(&domain)
        };
        if !has_failed && let Err(error) = self.pass(&domain, shrunk).await {
            tracing::warn!(%domain, error = error.message, "cannot publish port blocks");
        }
        self
    }

    /// Adjusts and publishes the blocks of a domain's local endpoints. With `reclaim`, first claims their current
    /// blocks again, because removing a node releases the claims that it made.
    async fn pass(&mut self, domain: &DomainName, reclaim: bool) -> Result<(), ApiError> {
        let (local, scope, mut seen) = (self.local, Scope::Domain(domain.clone()), EdgeView::default());
        let absent = local.membership.absent_members();
        if !self.users.is_empty() {
            local.membership.read(|replica| {
                let counts = |fact: &&Fact| !absent.contains(&fact.origin) || has_endpoint(replica, &scope, &fact.key);
                replica
                    .facts(&scope)
                    .filter(counts)
                    .for_each(|fact| _ = seen.read_fact(fact));
            });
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
                absent,
            },
            self.withdrawals(domain),
        );
        let (mut staged, mut grown) = (Vec::new(), BTreeSet::new());
        for (&endpoint, user) in &mut self.users {
            let (name, here) = (user.workload.name.clone(), local.membership.id());
            let (author, held) = seen
                .blocks
                .get(&name)
                .map_or((here, &[][..]), |((_, author), it)| (*author, &it.0));
            if reclaim {
                claims.claim(held).await;
            }
            let used = user.ports_in_use(&self.used.borrow(), held);
            let pressure = [false, true].map(|v4| self.shortages.get(&(endpoint, v4)).copied());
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
                .gateways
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
        self.shortages.retain(|family, _| !grown.contains(family));
        self.grown = grown;
        Ok(())
    }

    /// Publishes new blocks as not yet usable, and returns whether all active gateway nodes have programmed them. Until
    /// then, those nodes would drop replies to the blocks' ports.
    async fn announce(&self, domain: &DomainName, staged: &[FactWrite]) -> Result<bool, ApiError> {
        if staged.is_empty() {
            return Ok(true);
        }
        let (nodes, bgp_nodes) = (self.active_nodes(domain), self.ready_bgp_nodes(domain));
        if nodes.is_empty() && bgp_nodes.is_empty() {
            return Ok(true);
        }
        let marks = self.publish(domain, staged).await?;
        let active = rpc::confirm(&self.local.context, &marks, &nodes, Instant::now() + REST);
        let (active, is_routable) = tokio::join!(active, self.confirm_bgp_nodes(domain, &marks, bgp_nodes));
        Ok(active.hosts.len() == nodes.len() && is_routable)
    }

    /// Whether each node has applied the writes, or is unreachable and the routers have had time to prefer another.
    async fn confirm_bgp_nodes(&self, domain: &DomainName, marks: &[Mark], mut nodes: BTreeSet<NodeId>) -> bool {
        let (members, started) = (self.local.membership.members(), Instant::now());
        for member in members.iter().filter(|member| member.liveness == Liveness::Dead) {
            nodes.remove(&member.id);
        }
        let mut ready_since = started;
        while started.elapsed() < TAKEOVER_MAX {
            let confirmed = rpc::confirm(&self.local.context, marks, &nodes, Instant::now() + REST).await;
            if confirmed.unreachable.is_empty() || !confirmed.pending.is_empty() {
                return confirmed.pending.is_empty();
            }
            let is_ready = self.has_ready_nodes(domain).await;
            if is_ready && ready_since.elapsed() >= ROUTE_WITHDRAWAL {
                return true;
            }
            sleep(GATEWAY_INTERVAL).await;
            if !is_ready {
                ready_since = Instant::now();
            }
        }
        false
    }

    /// Whether each of the domain's gateways with BGP has a node that is more than a last resort. Otherwise the routers also
    /// use the nodes whose daemon has stopped.
    async fn has_ready_nodes(&self, domain: &DomainName) -> bool {
        let (context, here) = (&self.local.context, self.local.membership.id());
        let host = |node: &Location| match node {
            Location::Host(host) => Some(*host),
            Location::Here => Some(here),
            Location::External(_) | Location::Unknown => None,
        };
        let gateways: Vec<BTreeSet<_>> = {
            let content = context.reconcile.directory.read();
            let with_bgp = content.gateways(domain).filter(|it| it.spec.bgp.is_some());
            with_bgp
                .map(|it| it.nodes.iter().flatten().filter_map(host).collect())
                .collect()
        };
        let mut ready = bgp_reports(context, gateways.iter().flatten().copied().collect(), None).await;
        ready.retain(|_, report| report.announced.values().any(|is_ready| *is_ready));
        gateways
            .iter()
            .all(|nodes| nodes.is_empty() || nodes.iter().any(|node| ready.contains_key(node)))
    }

    /// The other hosts that the routers may choose for the domain's gateways with BGP.
    fn ready_bgp_nodes(&self, domain: &DomainName) -> BTreeSet<NodeId> {
        let content = self.local.context.reconcile.directory.read();
        let state = self.local.context.reconcile.gateways.read();
        let gateways = content.gateways(domain);
        let nodes = gateways
            .filter(|it| it.spec.bgp.is_some())
            .flat_map(|it| it.nodes.iter().flatten());
        let ready = nodes.filter_map(|node| match node {
            Location::Host(host)
                if state
                    .bgp
                    .nodes
                    .get(node)
                    .is_none_or(|states| states.iter().any(|it| it.forwards())) =>
            {
                Some(*host)
            }
            _ => None,
        });
        ready.collect()
    }

    /// The other hosts that are the active nodes of the domain's gateways without BGP.
    fn active_nodes(&self, domain: &DomainName) -> BTreeSet<NodeId> {
        let content = self.local.context.reconcile.directory.read();
        let state = self.local.context.reconcile.gateways.read();
        let gateways = content.gateways(domain);
        let active = gateways.filter(|it| it.spec.bgp.is_none()).filter_map(|gateway| {
            let position = state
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
        let users: BTreeSet<_> = self.users.values().map(|it| it.workload.name.as_str()).collect();
        let gone: BTreeMap<Key, bool> = self.local.membership.read(|replica| {
            let own = replica
                .facts_from(&scope, here)
                .filter(|it| FactKind::PortBlocks.matches(&it.key) && it.body.is_some());
            own.filter(|it| !users.contains(&*it.key.name))
                .map(|it| (it.key.clone(), has_endpoint(replica, &scope, &it.key)))
                .collect()
        });
        self.departed.retain(|key, _| gone.contains_key(key));
        let due = gone.into_iter().filter(|(key, exists)| {
            !exists || self.departed.entry(key.clone()).or_insert_with(Instant::now).elapsed() >= GRACE
        });
        due.map(|(key, _)| FactWrite { key, body: None }).collect()
    }
}

/// Whether the endpoint that a fact is about exists.
fn has_endpoint(replica: &Replica, scope: &Scope, fact: &Key) -> bool {
    let endpoint = replica.intent(scope, &Key::new(Kind::Endpoint.as_str(), &fact.name));
    endpoint.is_some_and(|it| it.visible().body.is_some())
}

fn fact(endpoint: &EndpointName, blocks: Vec<PortBlock>) -> Result<FactWrite, ApiError> {
    Ok(FactWrite {
        key: PortBlocks::key(endpoint),
        body: Some(PortBlocks(blocks).encode()?),
    })
}
