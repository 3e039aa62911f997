//! Writes a domain's gateways and load balancers.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::BTreeSet;

use datapath_common::nat::{Chunk, PoolKey};
use datapath_common::slot;

use super::Maps;
use crate::bpf::resizable::Usage;
use crate::diff::edge::diff;
use crate::diff::installed::Installed;
use crate::diff::shares::{Growth, share};
use crate::error::Error;
use crate::lower::edge::{LoweredEdge, Pools};
use crate::lower::maglev;
use crate::table::registry::{Operation, Tables};
use crate::table::tables::address;

impl Maps {
    /// The new pools of an edge that fit whatever the domain's share is. [`Self::stage_pool`] can write them one by one.
    pub(crate) fn pools_to_stage(&self, edge: &LoweredEdge, installed: &Installed) -> Vec<u64> {
        let present = LazyCell::new(|| installed.tables().pools());
        let room = || (self.pool_capacity() / 2).saturating_sub(present.len() + self.staged_pools.len());
        let new = edge.pools.keys().filter(|id| !present.contains(id)).enumerate();
        new.map_while(|(count, id)| (count < room()).then_some(*id)).collect()
    }

    /// Saves the following [`Self::write_edge`] this pool.
    pub(crate) fn stage_pool(&mut self, edge: &LoweredEdge, id: u64) -> Result<(), Error> {
        self.put_pool(&maglev::entries(&edge.pools[&id]))?;
        self.staged_pools.insert(id);
        Ok(())
    }

    /// Removes the pools that were staged in vain. No update may be in progress.
    pub(crate) fn remove_staged_pools(&mut self, installed: &Installed) -> Result<(), Error> {
        let used = LazyCell::new(|| installed.tables().pools());
        let unused = self.staged_pools.iter().copied().filter(|id| !used.contains(id));
        let keys = Vec::from_iter(unused.flat_map(maglev::keys));
        self.pools.remove(&keys).map_err(|stopped| stopped.error)?;
        self.staged_pools.clear();
        Ok(())
    }

    fn pool_capacity(&self) -> usize {
        self.pools.capacity / maglev::keys(0).count()
    }

    /// Returns the number of operations. A pool is in `POOLS` as long as a service refers to it.
    pub(crate) fn write_edge(&mut self, edge: &LoweredEdge, installed: &mut Installed) -> Result<usize, Error> {
        if !edge.local.edge.is_empty() {
            self.resizable.allocate(Usage::Nat)?;
        }
        let own = installed.tables().edge_of(edge.local.ids.domain);
        if edge.tables == own {
            return Ok(0);
        }
        let (mut wanted, mut pools) = (Cow::Borrowed(&edge.tables), Cow::Borrowed(&edge.pools));
        let mut present = installed.tables().pools();
        let pools_fit = self.restrict_pools(present.len(), &own, &mut wanted, &mut pools);
        let mut operations = diff(&own, &wanted, [edge.local.ids.domain]);
        if starts_intercepting(edge, &own) {
            operations.push(Operation::Bump(slot::domain(edge.local.ids.domain)));
        }
        let growth = Growth {
            all: installed.tables(),
            before: &own,
            after: &wanted,
        };
        let fits = growth.restrict(&self.capacities(), || own.sizes(), &mut operations);
        present.extend(edge.pools.keys().filter(|id| self.staged_pools.contains(id)));
        self.staged_pools.retain(|id| !present.contains(id));
        let written = pools
            .iter()
            .filter(|(id, _)| present.insert(**id))
            .try_for_each(|(_, backends)| self.put_pool(&maglev::entries(backends)));
        let done = written.and_then(|()| self.apply(&operations, installed));
        let unused: Vec<_> = present
            .difference(&installed.tables().pools())
            .copied()
            .flat_map(maglev::keys)
            .collect();
        self.pools.remove(&unused).map_err(|stopped| stopped.error)?;
        done.and(pools_fit).and(fits).map(|()| operations.len())
    }

    fn put_pool(&self, chunks: &[(PoolKey, Chunk)]) -> Result<(), Error> {
        loop {
            match self.pools.put(chunks).map_err(|stopped| stopped.error) {
                Err(Error::Full { table }) if self.resizable.grow(table)? => {}
                result => return result,
            }
        }
    }

    /// Leaves out the new pools that exceed the domain's share, and their services. All domains have `total` pools.
    fn restrict_pools(
        &self,
        total: usize,
        own: &Tables,
        wanted: &mut Cow<'_, Tables>,
        pools: &mut Cow<'_, Pools>,
    ) -> Result<(), Error> {
        let (held, capacity) = (own.pools(), self.pool_capacity());
        let excess = pools
            .len()
            .saturating_sub(share(capacity, total - held.len()).max(held.len()));
        if excess == 0 {
            return Ok(());
        }
        let refused = BTreeSet::from_iter(pools.keys().copied().filter(|it| !held.contains(it)).take(excess));
        pools.to_mut().retain(|id, _| !refused.contains(id));
        wanted.to_mut().services.retain(|_, it| !refused.contains(&it.pool));
        Err(Error::Full { table: "POOLS" })
    }
}

/// Unlike a load balancer's own address, an intercepted one may have flows in the cache already.
fn starts_intercepting(edge: &LoweredEdge, installed: &Tables) -> bool {
    let intercepted = edge
        .local
        .edge
        .balancers
        .values()
        .flat_map(|it| it.spec.intercept.iter());
    let intercepted = BTreeSet::from_iter(intercepted.copied().map(address));
    let mut services = edge.tables.services.keys();
    services.any(|key| intercepted.contains(&key.address) && !installed.services.contains_key(key))
}
