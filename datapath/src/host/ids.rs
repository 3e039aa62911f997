//! Assigns and releases the local IDs of domains and endpoints.

use std::collections::BTreeSet;

use overlay::name::{DomainName, EndpointName};

use super::datapath::Datapath;
use crate::bpf::maps::{LOCAL_IDS_MAX, Maps};
use crate::bpf::service::PortId;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::sys::map_handle::BatchError;
use crate::table::ids::{DomainIds, LocalIds};

impl Datapath {
    /// Assigns local IDs to a domain and its endpoints, and stores them before any table uses them.
    pub(crate) fn assign_names<'a>(
        &mut self,
        domain: &DomainName,
        endpoints: impl ExactSizeIterator<Item = &'a EndpointName>,
    ) -> Result<DomainIds, Error> {
        // IDs cannot be released during an upgrade, because the other build's tables may still use them.
        if self.state.ids.len() + endpoints.len() >= LOCAL_IDS_MAX as usize && !self.upgrade.is_pending() {
            self.release_ids()?;
        }
        let (ids, fresh) = self.state.ids.assign_names(domain, endpoints);
        if let Err(BatchError { done, error }) = self.state.maps.put_ids(&fresh) {
            let unwritten = fresh.iter().skip(done);
            unwritten.for_each(|(id, _)| self.state.ids.release(*id));
            return Err(error);
        }
        Ok(ids)
    }

    /// The local IDs of an endpoint that need not be attached here. The result has no interface index.
    pub fn endpoint_ids(&mut self, domain: &DomainName, endpoint: &EndpointName) -> Result<PortId, Error> {
        let ids = self.assign_names(domain, [endpoint].into_iter())?;
        Ok(PortId {
            domain: ids.domain,
            endpoint: ids.endpoints[endpoint],
            ifindex: 0,
        })
    }

    /// Releases the local IDs of deleted domains and endpoints.
    fn release_ids(&mut self) -> Result<(), Error> {
        let kept = self.reservations.local_ids().chain(self.functions.domains());
        let spare = release_ids(&mut self.state.maps, &mut self.state.ids, &self.state.installed, kept)?;
        self.reader
            .service_drops
            .lock()
            .retain(|key, _| !spare.contains(&key.endpoint));
        self.monitors.link_drops.forget(|id| spare.contains(&id));
        self.dns.forget(&spare)
    }
}

/// Releases and returns the local IDs that are neither installed nor in `kept`. Their counters and connections are
/// removed before their names.
pub(crate) fn release_ids(
    maps: &mut Maps,
    ids: &mut LocalIds,
    installed: &Installed,
    kept: impl IntoIterator<Item = u32>,
) -> Result<BTreeSet<u32>, Error> {
    let mut used = installed.tables().local_ids_in_use();
    used.extend(kept);
    let spare: BTreeSet<u32> = ids.unused(&used).into_iter().collect();
    let counts = maps.drops()?;
    let stale: Vec<_> = counts
        .into_keys()
        .filter(|k| spare.contains(&k.domain) || spare.contains(&k.endpoint))
        .collect();
    maps.remove_drops(&stale)?;
    maps.remove_traffic_state(|domain| spare.contains(&domain))?;
    maps.remove_ids(&spare.iter().copied().collect::<Vec<_>>())?;
    spare.iter().for_each(|id| ids.release(*id));
    Ok(spare)
}
