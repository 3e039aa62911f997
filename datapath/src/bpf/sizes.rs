//! The maximum size of each map on this host.

use std::collections::BTreeMap;

use aya::EbpfError;
use aya::maps::{MapData, MapType};
use aya_obj::{Map, Object};
use datapath_common::connection::elapsed;
use datapath_common::{CONNECTIONS_MAX, Capacity, Connection, ConnectionKey};
use tracing::warn;

use super::bpffs::Pins;
use super::object::OBJECT;
use crate::error::Error;
use crate::sys::clock::seconds;
use crate::sys::map_handle::MapHandle;

/// Each CPU reserves up to 128 free elements of an LRU map, so a smaller map evicts entries while it is nearly empty.
pub(super) const LRU_PER_CPU: u32 = 256;
/// The size of `FLOWS`, `HALF_OPEN` and `TIME_WAIT` at scale 1. The other LRU maps of connections have half of it.
const LRU_ENTRIES: u32 = 131_072;
/// A host is busy if it has opened more connections than this within so many seconds.
const BUSY_CONNECTIONS: usize = 100;
const BUSY_SECONDS: u32 = 10;

/// What the sizes of the maps, and the rates that guard them, derive from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizing {
    pub(super) connections: u32,
    pub(super) online_cpus: u32,
    /// The size of the flow caches, as a multiple of the default.
    pub(super) cache_scale: u32,
    /// The same for the LRU maps of conntrack and NAT.
    pub(super) state_scale: u32,
}

impl Sizing {
    pub(super) fn new(connections: u32, online_cpus: u32) -> Self {
        let scale = connections
            .div_ceil(CONNECTIONS_MAX)
            .min(16)
            .max((online_cpus / 16).clamp(1, 4));
        Self {
            connections,
            online_cpus,
            cache_scale: scale,
            state_scale: scale,
        }
    }

    /// A busy host keeps its LRU maps, because a copy would miss the handshakes that are under way.
    pub(crate) fn of_host(Capacity(connections): Capacity, pins: &Pins) -> Self {
        let mut sizing = Self::new(
            connections,
            aya::util::online_cpus().map_or(1, |cpus| cpus.len() as u32),
        );
        let open =
            |name| MapHandle::<ConnectionKey, Connection>::new(name, &MapData::from_pin(pins.map(name)).ok()?).ok();
        let now = seconds();
        let recent = |name| open(name)?.count(|entry| elapsed(entry.seen, now) < BUSY_SECONDS).ok();
        if let Some(pinned) = open("HALF_OPEN").map(|map| (map.capacity as u32 / LRU_ENTRIES).max(1))
            && pinned < sizing.state_scale
            && ["HALF_OPEN", "CROWDED"].into_iter().filter_map(recent).sum::<usize>() > BUSY_CONNECTIONS
        {
            warn!("the tables of new connections keep their size until the daemon starts on a quiet host");
            sizing.state_scale = pinned;
        }
        sizing
    }

    /// The size of `FLOWS` for so many established connections: an entry for each direction, and room for new ones.
    pub(super) fn flows(self, established: u64) -> u32 {
        let wanted = (3 * established.min(self.connections.into())).next_power_of_two();
        (wanted.min(2 * u64::from(self.connections)) as u32).max(LRU_ENTRIES * self.cache_scale)
    }

    /// The maps of `state/` whose size depends on the host.
    pub(super) fn state_maps(self) -> [(&'static str, u32); 10] {
        let lru = LRU_ENTRIES * self.state_scale;
        [
            ("CONNECTIONS", self.connections),
            ("STEP_FLOWS", self.connections),
            ("TRANSLATIONS", 2 * self.connections),
            ("HALF_OPEN", lru),
            ("TIME_WAIT", lru),
            ("CROWDED", lru / 2),
            ("NAT_HALF_OPEN", lru / 2),
            ("NAT_CROWDED", lru / 2),
            ("CHOICES", lru / 2),
            ("STATION_CHOICES", lru / 2),
        ]
    }

    /// The definitions of the object's maps, with their sizes on this host.
    pub(super) fn definitions(self, possible_cpus: u32) -> Result<BTreeMap<String, Map>, Error> {
        let mut maps = BTreeMap::from_iter(Object::parse(OBJECT).map_err(EbpfError::from)?.maps);
        let state = BTreeMap::from(self.state_maps());
        for (name, map) in &mut maps {
            let size = match name.as_str() {
                "FLOWS" => self.flows(u64::MAX),
                "MEGAFLOWS" => map.max_entries() * self.cache_scale,
                "RETURN_NODES" => map.max_entries() * self.state_scale,
                name => state.get(name).copied().unwrap_or(map.max_entries()),
            };
            let is_lru = map.map_type() == MapType::LruHash as u32;
            map.set_max_entries(if is_lru {
                size.max(possible_cpus * LRU_PER_CPU)
            } else {
                size
            });
        }
        Ok(maps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_connections_and_the_cpus() {
        let sizes = |connections, cpus| {
            let maps = Sizing::new(connections, cpus)
                .definitions(cpus)
                .expect("the object parses");
            ["FRAGMENTS", "FLOWS", "CROWDED", "PORTS", "CONNECTIONS"].map(|name| maps[name].max_entries())
        };
        assert_eq!(sizes(5000, 2), [16_384, 131_072, 65_536, 32_768, 5000]);
        assert_eq!(sizes(5000, 192), [49_152, 524_288, 262_144, 32_768, 5000]);
        assert_eq!(sizes(1 << 20, 2), [16_384, 2 << 20, 262_144, 32_768, 1 << 20]);
    }

    #[test]
    fn flow_cache_grows_with_the_established_connections() {
        let sizes = [0, 40_000, 50_000, 200_000].map(|count| Sizing::new(CONNECTIONS_MAX, 2).flows(count));
        assert_eq!(sizes, [131_072, 131_072, 262_144, 524_288]);
    }
}
