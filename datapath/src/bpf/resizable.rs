//! Sizes the large maps by use.
//!
//! The kernel allocates a hash map's buckets, and all elements of an LRU map, when it creates the map. So these maps
//! start small. The programs reach each through an outer array of maps (`ebpf/src/base/resizable.rs`), in which one
//! update replaces it with a larger copy. Maps do not shrink while they are pinned.
//!
//! The copy misses concurrent writes of the programs. They therefore write only to caches, or to maps that were
//! enlarged before their feature was programmed. Conntrack's maps have a fixed size for this reason.

use std::collections::BTreeMap;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, thread};

use aya::maps::{Map, MapData, MapError, MapType};
use aya::{Ebpf, Pod};
use nix::unistd::{SysconfVar, sysconf};
use tracing::debug;

use super::bpffs::{Pins, is_persistent};
use super::maps::elements;
use super::sizes::LRU_PER_CPU;
use crate::error::Error;
use crate::sys::map_handle::MapHandle;
use crate::sys::raw_map::RawMap;
use crate::table::registry::PINNED;

/// The factor by which a full table grows.
const GROWTH: u32 = 8;
const PAGE_MAX: u32 = 65_536;

/// What makes a map grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// User space has filled it.
    Entries,
    ManyFlows,
    ManySenders,
    Nat,
    Chains,
    Audits,
    FlowLog,
    History,
}

impl Usage {
    const ALL: [Self; 8] = [
        Self::Entries,
        Self::ManyFlows,
        Self::ManySenders,
        Self::Nat,
        Self::Chains,
        Self::Audits,
        Self::FlowLog,
        Self::History,
    ];

    fn maps(self) -> &'static [&'static str] {
        match self {
            Self::Entries => &[
                "STATIONS",
                "NEIGHBOURS",
                "SEGMENTS",
                "GROUPS",
                "RULES",
                "HOPS",
                "FLOODS",
                "GATEWAYS",
                "FLOATING",
                "PORT_BLOCKS",
                "PORT_OWNERS",
                "SERVICES",
                "POOLS",
                "BACKENDS",
                "SEARCH_HOSTS",
                "SERVICE_BACKENDS",
            ],
            Self::ManyFlows => &["FLOWS", "MEGAFLOWS"],
            Self::ManySenders => &["LIMITS"],
            Self::Nat => &[
                "TRANSLATIONS",
                "NAT_HALF_OPEN",
                "NAT_CROWDED",
                "CHOICES",
                "STATION_CHOICES",
                "RETURN_NODES",
                "TIME_WAIT",
            ],
            Self::Chains => &[
                "STEP_FLOWS",
                "STEP_HALF_OPEN",
                "STEP_CROWDED",
                "STEERED",
                "BLOCKED_NAMES",
            ],
            Self::Audits => &["AUDITS"],
            Self::FlowLog => &["FLOW_EVENTS"],
            Self::History => &["HISTORY"],
        }
    }

    fn initial_size(self, cpus: u32) -> u32 {
        match self {
            Self::Entries => 256,
            Self::ManyFlows => (cpus * LRU_PER_CPU).max(2048),
            Self::ManySenders => cpus * LRU_PER_CPU + 4096,
            Self::Nat | Self::Chains | Self::Audits | Self::History => 16,
            // A ring's size is in bytes, and at least a page.
            Self::FlowLog => sysconf(SysconfVar::PAGE_SIZE)
                .ok()
                .flatten()
                .map_or(PAGE_MAX, |size| size as u32),
        }
    }
}

/// The resizable maps of one load of the programs. It is empty for an object that was loaded with its declared sizes.
#[derive(Debug, Default)]
pub(crate) struct ResizableMaps(BTreeMap<&'static str, Resizable>);

#[derive(Debug)]
struct Resizable {
    name: &'static str,
    /// Its `max_entries` is the limit.
    definition: aya_obj::Map,
    pin: Option<PathBuf>,
    outer: RawMap,
    inner: Mutex<RawMap>,
    /// The descriptor of `inner` that all handles share.
    descriptor: Arc<OwnedFd>,
}

impl ResizableMaps {
    /// Opens the pinned maps and creates the others. The outer arrays are always new, so that the programs of an earlier
    /// load keep their maps.
    pub(super) fn open(definitions: &BTreeMap<String, aya_obj::Map>, pins: &Pins, cpus: u32) -> Result<Self, Error> {
        let mut maps = BTreeMap::new();
        for usage in Usage::ALL {
            for &name in usage.maps() {
                let definition = definitions.get(name).ok_or(Error::Part(name))?;
                maps.insert(name, Resizable::open(name, definition, usage.initial_size(cpus), pins)?);
            }
        }
        concurrently(maps.values(), |map| map.activate(&map.inner()))?;
        Ok(Self(maps))
    }

    /// Pins the outer arrays, and returns their paths by map name.
    pub(super) fn pin_outer(&self, pins: &Pins) -> Result<Vec<(&'static str, PathBuf)>, Error> {
        pins.clear_outer()?;
        fs::create_dir(pins.outer()).map_err(Error::file("make the folder", pins.outer()))?;
        let pin = |map: &Resizable| {
            let path = pins.outer().join(map.name);
            map.outer.data.pin(&path).map_err(Error::pin(&path))?;
            Ok((map.name, path))
        };
        self.0.values().map(pin).collect()
    }

    /// Opens a handle of any map. That of a resizable one follows it as it grows, and has its limit as the capacity.
    pub(crate) fn handle<K: Pod, V: Pod>(&self, ebpf: &Ebpf, name: &'static str) -> Result<MapHandle<K, V>, Error> {
        let Some(map) = self.0.get(name) else {
            return elements(ebpf, name);
        };
        let handle = MapHandle::new(name, &map.inner().data)?;
        Ok(handle.following(map.descriptor.clone(), map.limit() as usize))
    }

    /// The descriptor of a per-CPU hash or a ring buffer.
    pub(crate) fn descriptor(&self, ebpf: &Ebpf, name: &'static str) -> Result<Arc<OwnedFd>, Error> {
        match (self.0.get(name), ebpf.map(name)) {
            (Some(map), _) => Ok(map.descriptor.clone()),
            (None, Some(Map::PerCpuHashMap(data) | Map::RingBuf(data))) => duplicate(name, data),
            _ => Err(Error::Part(name)),
        }
    }

    /// The size of a map, if it is below its limit.
    pub(crate) fn partial_size(&self, name: &str) -> Option<u32> {
        let map = self.0.get(name)?;
        Some(map.inner().max_entries).filter(|size| *size < map.limit())
    }

    /// Enlarges a full table. Returns false if it has reached its limit.
    pub(crate) fn grow(&self, name: &str) -> Result<bool, Error> {
        let (Some(map), Some(size)) = (self.0.get(name), self.partial_size(name)) else {
            return Ok(false);
        };
        // Skipping a last small step saves the longest copy.
        let size = Some(size * GROWTH).filter(|size| size * GROWTH <= map.limit());
        map.resize(size.unwrap_or(map.limit())).map(|()| true)
    }

    /// Enlarges a map to at least `size`, or to its limit.
    pub(crate) fn enlarge(&self, name: &str, size: u32) -> Result<(), Error> {
        self.0.get(name).map_or(Ok(()), |map| map.resize(size.min(map.limit())))
    }

    /// Gives the maps of a feature their full size. It is cheap if they have it.
    pub(crate) fn allocate(&self, usage: Usage) -> Result<(), Error> {
        let small = usage.maps().iter().filter(|name| self.partial_size(name).is_some());
        concurrently(small.filter_map(|name| self.0.get(name)), |map| map.resize(map.limit()))
    }
}

impl Resizable {
    fn open(name: &'static str, definition: &aya_obj::Map, initial_size: u32, pins: &Pins) -> Result<Self, Error> {
        let pin = PINNED.iter().any(|it| it.name == name).then(|| pins.map(name));
        let limit = definition.max_entries();
        let inner = match &pin {
            Some(pin) if pin.exists() => MapData::from_pin(pin)
                .and_then(RawMap::new)
                .map_err(Error::map("open", name))?,
            _ if pins.former().join(name).exists() => create(name, definition, limit)?,
            _ => create(name, definition, initial_size.min(limit))?,
        };
        // Other releases would take a small persistent map for a full-sized one.
        if let Some(pin) = pin.as_ref().filter(|it| !it.exists())
            && (inner.max_entries >= limit || !is_persistent(name))
        {
            replace_pin(&inner, pin)?;
        }
        Ok(Self {
            name,
            definition: definition.clone(),
            pin,
            outer: inner.new_outer().map_err(Error::map("make", name))?,
            descriptor: duplicate(name, &inner.data)?,
            inner: Mutex::new(inner),
        })
    }

    fn limit(&self) -> u32 {
        self.definition.max_entries()
    }

    fn inner(&self) -> MutexGuard<'_, RawMap> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the map with a larger copy. If the daemon dies after pinning it, the next load activates it.
    fn resize(&self, size: u32) -> Result<(), Error> {
        let mut inner = self.inner();
        // Another thread may have enlarged it meanwhile.
        if inner.max_entries >= size {
            return Ok(());
        }
        let larger = create(self.name, &self.definition, size)?;
        if inner.map_type != MapType::RingBuf {
            inner.copy_all(&larger).map_err(self.failed())?;
        }
        if let Some(pin) = &self.pin {
            replace_pin(&larger, pin)?;
        }
        self.activate(&larger)?;
        *inner = larger;
        debug!(map = self.name, size, "enlarged an eBPF map");
        Ok(())
    }

    fn activate(&self, inner: &RawMap) -> Result<(), Error> {
        self.outer.set_inner(inner).map_err(self.failed())?;
        inner.redirect(&self.descriptor).map_err(self.failed())
    }

    fn failed(&self) -> impl FnOnce(std::io::Error) -> Error {
        let name = self.name;
        move |error| Error::map("resize", name)(MapError::IoError(error))
    }
}

fn create(name: &'static str, definition: &aya_obj::Map, size: u32) -> Result<RawMap, Error> {
    let mut definition = definition.clone();
    definition.set_max_entries(size);
    MapData::create(definition, name, None)
        .and_then(RawMap::new)
        .map_err(Error::map("make", name))
}

fn duplicate(name: &'static str, map: &MapData) -> Result<Arc<OwnedFd>, Error> {
    let descriptor = map.fd().as_fd().try_clone_to_owned().map_err(MapError::IoError);
    descriptor.map(Arc::new).map_err(Error::map("open", name))
}

/// Pins a map, atomically replacing any other at that path.
fn replace_pin(map: &RawMap, path: &Path) -> Result<(), Error> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push("-new");
    // A crash may have left it.
    let _ = fs::remove_file(&temporary);
    map.data.pin(&temporary).map_err(Error::pin(path))?;
    fs::rename(&temporary, path).map_err(Error::file("replace the pin", path))
}

/// Runs `work` on a thread per map. Each update of an outer array waits for an RCU grace period, which they then share.
fn concurrently<'a>(
    maps: impl Iterator<Item = &'a Resizable>,
    work: impl Fn(&Resizable) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    thread::scope(|scope| {
        let threads: Vec<_> = maps.map(|map| scope.spawn(|| work(map))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
