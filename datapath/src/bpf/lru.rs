//! Sizes the LRU maps for the number of CPUs.

use aya::maps::MapType;
use aya_obj::Object;

use super::object::OBJECT;

/// Each CPU reserves up to 128 free elements of an LRU map, so a smaller map evicts entries while it is nearly empty.
const PER_CPU: u32 = 256;

/// The LRU maps that are too small for `cpus`, with the size that they need.
pub(super) fn enlarged(cpus: usize) -> Vec<(String, u32)> {
    let least = u32::try_from(cpus).unwrap_or_default().saturating_mul(PER_CPU);
    // The loader reports an object that cannot be parsed.
    let maps = Object::parse(OBJECT).into_iter().flat_map(|object| object.maps);
    maps.filter(|(_, map)| map.map_type() == MapType::LruHash as u32 && map.max_entries() < least)
        .map(|(name, _)| (name, least))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_lru_maps_grow() {
        assert_eq!(enlarged(2), []);
        let grown = enlarged(192);
        assert!(grown.contains(&("FRAGMENTS".into(), 49_152)), "{grown:?}");
        assert!(grown.iter().all(|(name, _)| name != "FLOWS" && name != "PORTS"));
    }
}
