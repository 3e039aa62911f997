//! Writes a domain's gateways and load balancers.

use super::Maps;
use crate::diff::edge::diff;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::lower::maglev;

impl Maps {
    /// Returns the number of operations. A pool is in `POOLS` as long as a service refers to it.
    pub(crate) fn write_edge(&mut self, edge: &LocalEdge, installed: &mut Installed) -> Result<usize, Error> {
        let own = installed.tables().edge_of(edge.ids.domain);
        let (wanted, pools) = edge.lower();
        let operations = diff(&own, &wanted, [edge.ids.domain]);
        if operations.is_empty() {
            return Ok(0);
        }
        let mut present = installed.tables().pools();
        let written = pools
            .iter()
            .filter(|(id, _)| present.insert(**id))
            .try_for_each(|(_, backends)| self.pools.put(&maglev::entries(backends)));
        let done = written
            .map_err(|stopped| stopped.error)
            .and_then(|()| self.apply(&operations, installed));
        let unused: Vec<_> = present
            .difference(&installed.tables().pools())
            .copied()
            .flat_map(maglev::keys)
            .collect();
        self.pools.remove(&unused).map_err(|stopped| stopped.error)?;
        done.map(|()| operations.len())
    }
}
