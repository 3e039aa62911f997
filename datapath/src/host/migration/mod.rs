//! Exports and imports the conntrack, NAT and chain state of a migrating endpoint. Neither waits for the writer.

mod export;
mod import;

use ipnet::IpNet;
use overlay::name::{DomainName, EndpointName};

pub use self::export::Exporter;
pub use self::import::Importer;
use super::datapath::Datapath;
use crate::error::Error;
use crate::sys::clock::seconds;
use crate::table::ids::Name;
use crate::table::tables::ip;

/// The guest has no network while these are filled, and the default hasher is several times slower.
type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

impl Datapath {
    /// Opens a domain's state for export. This also works after its last port has been removed. Without a domain, only
    /// [`Exporter::closed`] finds anything.
    #[must_use]
    pub fn exporter(&self, domain: Option<&DomainName>) -> Exporter {
        let name = domain.map(|domain| Name {
            domain: domain.clone(),
            endpoint: None,
        });
        Exporter {
            maps: self.state.maps.handles.clone(),
            domain: name.and_then(|name| self.state.ids.id(&name)),
        }
    }

    /// The current second on the clock of the conntrack entries. `None` during a hitless upgrade, whose cutover may add
    /// entries with earlier timestamps.
    #[must_use]
    pub fn conntrack_clock(&self) -> Option<u32> {
        (!self.upgrade.is_pending()).then(seconds)
    }

    /// Prepares the import for an endpoint with these prefixes, before its port is programmed.
    pub fn importer(
        &mut self,
        domain: &DomainName,
        endpoint: &EndpointName,
        prefixes: &[IpNet],
    ) -> Result<Importer, Error> {
        let ids = self.assign_names(domain, [endpoint].into_iter())?;
        Ok(Importer::new(self, ids.domain, ids.endpoints[endpoint], prefixes))
    }
}

pub(super) fn covers(prefixes: &[IpNet], address: [u8; 16]) -> bool {
    let address = ip(address);
    prefixes.iter().any(|prefix| prefix.contains(&address))
}
