//! The maximum size of each map on this host.

use std::collections::BTreeMap;

use aya::EbpfError;
use aya::maps::MapType;
use aya_obj::{Map, Object};
use datapath_common::Capacity;

use super::object::OBJECT;
use crate::error::Error;

/// Each CPU reserves up to 128 free elements of an LRU map, so a smaller map evicts entries while it is nearly empty.
pub(super) const LRU_PER_CPU: u32 = 256;

/// The maps whose size follows the configured number of connections.
pub(super) fn sized_by(Capacity(connections): Capacity) -> [(&'static str, u32); 3] {
    [
        ("CONNECTIONS", connections),
        ("STEP_FLOWS", connections),
        ("TRANSLATIONS", 2 * connections),
    ]
}

/// The definitions of the object's maps, adjusted to the configured capacity and the number of CPUs.
pub(super) fn definitions(capacity: Capacity, cpus: u32) -> Result<BTreeMap<String, Map>, Error> {
    let mut maps = BTreeMap::from_iter(Object::parse(OBJECT).map_err(EbpfError::from)?.maps);
    let configured = BTreeMap::from(sized_by(capacity));
    for (name, map) in &mut maps {
        if let Some(size) = configured.get(name.as_str()) {
            map.set_max_entries(*size);
        } else if map.map_type() == MapType::LruHash as u32 {
            map.set_max_entries(map.max_entries().max(cpus * LRU_PER_CPU));
        }
    }
    Ok(maps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_lru_maps_grow_with_the_cpus() {
        let sizes = |cpus| {
            let maps = definitions(Capacity(5000), cpus).expect("the object parses");
            ["FRAGMENTS", "FLOWS", "PORTS", "CONNECTIONS"].map(|name| maps[name].max_entries())
        };
        assert_eq!(sizes(2), [16_384, 131_072, 32_768, 5000]);
        assert_eq!(sizes(192), [49_152, 131_072, 32_768, 5000]);
    }
}
