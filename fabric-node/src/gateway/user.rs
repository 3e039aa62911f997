//! The port blocks of one local endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use datapath::PortUse;
use futures::future::join_all;
use membership::id::{NodeId, Scope};
use overlay::name::EndpointName;
use overlay::object::GatewaySpec;
use overlay::view::edge::PortBlock;
use tokio::time::Instant;

use super::blocks::{Demand, resize};
use crate::api::types::edge::EndpointPorts;
use crate::endpoint::local::LocalEndpoints;
use crate::reconcile::directory::Workload;

const IDLE: Duration = Duration::from_secs(150);
const EXHAUSTION_SHOWN: Duration = Duration::from_secs(60);
/// Maximum number of blocks that one allocation pass tries to claim per endpoint and address family.
const CLAIMS_MAX: usize = 512;
/// The number of usable ports per SNAT address.
const PORTS: usize = 64_512;

/// A local endpoint behind a gateway.
pub(super) struct User {
    pub(super) workload: Arc<Workload>,
    pub(super) gateway: GatewaySpec,
    /// The start of the current idle period: the last port shortage, or the last check for surplus blocks.
    pub(super) busy: Instant,
    /// The peak number of ports in use since the last check for surplus blocks.
    pub(super) peak: usize,
    pub(super) exhausted: Option<Instant>,
}

/// Claims free blocks of a domain.
pub(super) struct Claims<'a> {
    pub(super) local: &'a LocalEndpoints,
    pub(super) scope: &'a Scope,
    /// The endpoint that owns each block. If the facts of several endpoints contain a block, the newest fact wins.
    pub(super) holders: BTreeMap<(IpAddr, u16, u16), EndpointName>,
    /// The members whose unused blocks may be taken over.
    pub(super) absent: BTreeSet<NodeId>,
}

impl User {
    /// Adds or removes blocks to match demand, and returns the endpoint's new block list. `pressure` holds the port
    /// shortage, if any, for IPv6 and then for IPv4.
    pub(super) async fn adjust(
        &mut self,
        held: &[PortBlock],
        used: &BTreeSet<SocketAddr>,
        pressure: [Option<Demand<'_>>; 2],
        claims: &mut Claims<'_>,
    ) -> Vec<PortBlock> {
        let (workload, idle, mut all) = (&self.workload, self.busy.elapsed() >= IDLE, Vec::new());
        let peak = self.peak.max(used.len());
        self.peak = if idle { 0 } else { peak };
        for v4 in BTreeSet::from_iter(workload.port.addresses.keys().map(IpAddr::is_ipv4)) {
            let demand = match pressure[usize::from(v4)] {
                Some(demand) => demand,
                None if idle => Demand::Idle { used, peak },
                None => Demand::Steady,
            };
            let is_own =
                |it: &PortBlock| it.belongs_to(&self.gateway) && claims.holders.get(&place(it)) == Some(&workload.name);
            let mut blocks: Vec<_> = held
                .iter()
                .copied()
                .filter(|it| it.address.is_ipv4() == v4 && is_own(it))
                .collect();
            let most = self.most_blocks(blocks.len(), v4, claims);
            let missing = resize(&mut blocks, demand, self.gateway.block_size().into(), most);
            blocks.extend(
                claims
                    .take(
                        &workload.name,
                        PortBlock::candidates(&self.gateway, &workload.name, v4),
                        missing,
                    )
                    .await,
            );
            if demand != Demand::Steady {
                self.busy = Instant::now();
            }
            if blocks.is_empty() && self.gateway.snat_addresses.iter().any(|it| it.is_ipv4() == v4) {
                self.exhausted = Some(Instant::now());
            }
            all.extend(blocks);
        }
        all
    }

    /// The maximum number of blocks for this endpoint. Unless the gateway sets a limit, the endpoint may take up to
    /// half of the blocks that other endpoints do not hold.
    fn most_blocks(&self, held: usize, v4: bool, claims: &Claims<'_>) -> usize {
        let gateway = &self.gateway;
        if gateway.max_port_blocks.is_some() {
            return gateway.max_blocks();
        }
        let addresses = gateway.snat_addresses.iter().filter(|it| it.is_ipv4() == v4);
        let free = addresses.map(|it| {
            let taken = claims.holders.range((*it, 0, 0)..=(*it, u16::MAX, u16::MAX)).count();
            (PORTS / usize::from(gateway.block_size())).saturating_sub(taken)
        });
        (held + free.sum::<usize>())
            .div_ceil(2)
            .max(held)
            .clamp(1, gateway.max_blocks())
    }

    /// The SNAT ports that this endpoint uses: all ports of connections from its own addresses, plus the ports in its
    /// blocks that other source addresses (`allowedAddresses`) use.
    pub(super) fn ports_in_use(&self, all: &PortUse, held: &[PortBlock]) -> BTreeSet<SocketAddr> {
        let mut used = BTreeSet::new();
        for ((_, inner), ports) in all.iter().filter(|((domain, _), _)| *domain == self.workload.id.domain) {
            // An endpoint behind another gateway may have the same inner address, but no port in these blocks.
            match held.is_empty() && self.workload.port.addresses.contains_key(inner) {
                true => used.extend(ports),
                false => used.extend(held.iter().flat_map(|block| ports.range(block.ports()))),
            }
        }
        used
    }

    pub(super) fn status(&self, blocks: &[PortBlock], used: &BTreeSet<SocketAddr>) -> EndpointPorts {
        EndpointPorts {
            endpoint: self.workload.name.to_string(),
            used: used.len(),
            allocated: blocks.iter().map(|it| usize::from(it.size)).sum(),
            exhausted: self.exhausted.is_some_and(|at| at.elapsed() < EXHAUSTION_SHOWN),
        }
    }
}

impl Claims<'_> {
    /// Claims up to `count` of the candidates.
    async fn take(
        &mut self,
        endpoint: &EndpointName,
        candidates: impl Iterator<Item = PortBlock>,
        count: usize,
    ) -> Vec<PortBlock> {
        let (mut free, mut taken) = (
            candidates
                .filter(|it| !self.holders.contains_key(&place(it)))
                .take(CLAIMS_MAX),
            Vec::new(),
        );
        loop {
            let batch: Vec<_> = free.by_ref().take(count - taken.len()).collect();
            if batch.is_empty() || !self.local.membership.is_quorum_reachable() {
                break;
            }
            taken.extend(self.claim(&batch).await);
        }
        self.holders
            .extend(taken.iter().map(|it| (place(it), endpoint.clone())));
        taken
    }

    /// Returns the blocks that the anchors granted.
    pub(super) async fn claim(&self, blocks: &[PortBlock]) -> Vec<PortBlock> {
        let claims = blocks.iter().copied().map(|it| async move {
            self.local
                .membership
                .take_over(self.scope.clone(), &it.claim_key(), &self.absent)
                .await
                .map(|_| it)
        });
        join_all(claims).await.into_iter().flatten().collect()
    }
}

pub(super) fn place(block: &PortBlock) -> (IpAddr, u16, u16) {
    (block.address, block.first, block.size)
}
