//! Networks that left this host with their last local endpoints.
//!
//! A host programs a gateway only while it has a port behind it. A gateway that disappears in this way was not deleted,
//! and the endpoints' next host may yet import their translations.

use std::collections::{BTreeMap, HashSet};

use datapath_common::nat::{TRANSLATION_INBOUND, TRANSLATION_SERVICE, Translation};
use tokio::time::Instant;

use super::NAT_LINGER;
use super::targets::ZonedAddress;
use crate::lower::edge::LocalEdge;
use crate::table::tables::address;

/// The networks that left within [`NAT_LINGER`], by their domain's local ID and their VNI.
#[derive(Debug, Clone, Default)]
pub(super) struct Departed(BTreeMap<u32, BTreeMap<u32, Network>>);

#[derive(Debug, Clone)]
struct Network {
    since: Instant,
    /// The addresses of its last endpoints. Imported translations have no VNI, and are found by these.
    addresses: HashSet<ZonedAddress>,
}

impl Departed {
    pub(super) fn update(&mut self, old: &LocalEdge, new: &LocalEdge) {
        let networks = self.0.entry(new.ids.domain).or_default();
        let detached = old
            .ids
            .endpoints
            .keys()
            .filter(|name| !new.ids.endpoints.contains_key(*name));
        for member in detached.filter_map(|name| old.edge.members.get(name)) {
            let Some((vni, _)) = old.segments.get(&member.network) else {
                continue;
            };
            let network = networks.entry(*vni).or_insert_with(|| Network {
                since: Instant::now(),
                addresses: HashSet::new(),
            });
            let zone = old.zone(&member.network);
            network
                .addresses
                .extend(member.addresses.iter().map(|ip| (zone, address(*ip))));
        }
        for (vni, _) in new.segments.values() {
            networks.remove(vni);
        }
    }

    pub(super) fn expire(&mut self) {
        self.0.retain(|_, networks| {
            networks.retain(|_, network| network.since.elapsed() <= NAT_LINGER);
            !networks.is_empty()
        });
    }

    /// Whether a forward translation must wait for its workload's next host. Those of mode `host` cannot move, and a
    /// detached backend's outside clients are reset.
    pub(super) fn holds(&self, entry: &Translation, workload: &ZonedAddress) -> bool {
        const FROM_OUTSIDE: u32 = TRANSLATION_INBOUND | TRANSLATION_SERVICE;
        let mut networks = self.0.get(&entry.domain).into_iter().flatten();
        let is_mode_host = entry.opposite.domain == 0;
        !is_mode_host
            && entry.flags & FROM_OUTSIDE != FROM_OUTSIDE
            && networks.any(|(vni, network)| *vni == entry.vni || network.addresses.contains(workload))
    }
}
