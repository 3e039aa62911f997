//! Opens, reads and writes the pinned maps.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

use aya::maps::{HashMap, IterableMap as _, Map, MapData, MapError, MapInfo, PerCpuHashMap};
use aya::{Ebpf, Pod};
use datapath_common::{self as abi, Count, DropKey, MemberKey, Peer, Settings};

use super::bpffs::{Pins, is_persistent};
use super::resizable::ResizableMaps;
use super::sizes::Sizing;
use crate::error::Error;
use crate::sys::map_handle::{BatchError, MapHandle};
use crate::table::ids::{EncodedName, LocalIds, Name};
use crate::table::registry::{Entry, Key, MapKey, Operation, PINNED, Prefix, Size, Tables, map_table};

pub(crate) mod counters;
mod edge;
mod repair;
pub(crate) mod state;
mod traffic;
pub(crate) mod write;

/// The map of probed hosts, which the path prober reads and writes.
pub(crate) const PROBES: &str = "PROBES";
/// The map from local IDs to names. Only user space uses it.
const NUMBERS: &str = "NUMBERS";
/// The map of values that persist from one program load to the next. Only user space uses it.
const LOADS: &str = "LOADS";
/// The key of `LOADS` for the mark of redirected packets. Releases up to 0.2 also use key 1.
const MARK: u32 = 0;
const LOADS_MAX: u32 = 2;
/// Capacity of `NUMBERS`.
pub(crate) const LOCAL_IDS_MAX: u32 = 65_536;
/// `BPF_F_NO_PREALLOC`.
const NO_PREALLOC: u32 = 1;

/// The name and pin path of each pinned map that the eBPF object defines.
pub(crate) fn object_pins(pins: &Pins) -> impl Iterator<Item = (&'static str, PathBuf)> {
    let names = PINNED.iter().map(|map| map.name);
    names
        .filter(|name| ![NUMBERS, LOADS].contains(name))
        .map(|name| (name, pins.map(name)))
}

/// Sets aside the pinned maps that have other key or value sizes, or too few entries. One with too many stays, so that
/// lowering the capacity loses no connection.
pub(crate) fn set_incompatible_aside(pins: &Pins, sizing: Sizing) -> Result<(), Error> {
    pins.adopt_state()?;
    let entries = BTreeMap::from(sizing.state_maps());
    let other = PINNED.iter().filter(|map| {
        MapInfo::from_pin(pins.map(map.name)).is_ok_and(|info| {
            (info.key_size() as usize, info.value_size() as usize) != (map.key_size, map.value_size)
                || entries.get(map.name).is_some_and(|wanted| info.max_entries() < *wanted)
        })
    });
    let (state, tables): (Vec<_>, Vec<_>) = other.map(|map| map.name).partition(|name| is_persistent(name));
    if !tables.is_empty() {
        pins.set_tables_aside()?;
    }
    state.into_iter().try_for_each(|name| pins.set_state_aside(name))
}

macro_rules! maps {
    (
        desired { $($(#[$doc:meta])+ $field:ident $variant:ident $name:literal: $key:ty => $value:ty;)+ }
        state { $($state:ident $state_name:literal: $state_key:ty => $state_value:ty, $lifetime:ident;)+ }
        pinned $pinned:tt
    ) => {
        /// Handles of the maps, which all threads share.
        pub(crate) struct Handles {
            $($field: MapHandle<<$key as MapKey>::Raw, $value>,)+
            $(pub(crate) $state: MapHandle<$state_key, $state_value>,)+
            pub(crate) resizable: ResizableMaps,
            pub(crate) established: counters::Counters,
            audits: Arc<OwnedFd>,
            drops: Arc<OwnedFd>,
            numbers: MapHandle<u32, EncodedName>,
            loads: MapHandle<u32, u32>,
            pub(crate) programs_id: u32,
        }

        impl Handles {
            fn open(
                ebpf: &Ebpf,
                resizable: ResizableMaps,
                numbers: MapHandle<u32, EncodedName>,
                loads: MapHandle<u32, u32>,
            ) -> Result<Self, Error> {
                Ok(Self {
                    $($field: resizable.handle(ebpf, $name)?,)+
                    $($state: resizable.handle(ebpf, $state_name)?,)+
                    established: counters::Counters::open(ebpf)?,
                    audits: resizable.descriptor(ebpf, "AUDITS")?,
                    drops: resizable.descriptor(ebpf, "DROPS")?,
                    resizable,
                    numbers,
                    loads,
                    programs_id: id(ebpf, "PROGRAMS")?,
                })
            }

            /// The capacity of each desired-state map, in the order of [`Tables::sizes`].
            pub(crate) fn capacities(&self) -> Vec<Size> {
                vec![$(Size { table: $name, entries: self.$field.capacity }),+]
            }

            fn read_desired(&self) -> Result<Tables, Error> {
                Ok(Tables {
                    $($field: self.$field.read_all()?.into_iter().map(|(k, v)| (<$key>::from_raw(k), v)).collect(),)+
                })
            }

            /// Applies a run of puts, or of removals, to one map as a batch.
            fn write_desired(&self, run: &[Operation]) -> Result<(), BatchError> {
                match run.first() {
                    $(
                        Some(Operation::Put(Entry::$variant(..))) => self.$field.put(&select(run, |it| match it {
                            Operation::Put(Entry::$variant(key, value)) => Some((key.into_raw(), value)),
                            _ => None,
                        })),
                        Some(Operation::Remove(Key::$variant(_))) => self.$field.remove(&select(run, |it| match it {
                            Operation::Remove(Key::$variant(key)) => Some(key.into_raw()),
                            _ => None,
                        })),
                    )+
                    Some(Operation::Bump(_)) | None => Ok(()),
                }
            }
        }
    };
}
map_table!(maps);

fn select<T>(run: &[Operation], pick: impl Fn(Operation) -> Option<T>) -> Vec<T> {
    run.iter().copied().filter_map(pick).collect()
}

impl fmt::Debug for Handles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handles").finish_non_exhaustive()
    }
}

impl Handles {
    /// Reads the installed tables from the kernel.
    pub(crate) fn read(&self) -> Result<Tables, Error> {
        let mut tables = self.read_desired()?;
        // `PEERS` is an array, whose unused slots are zero.
        tables.peers.retain(|_, peer| *peer != NO_PEER);
        Ok(tables)
    }

    /// The drop counters, summed over CPUs.
    pub(crate) fn drops(&self) -> Result<BTreeMap<DropKey, Count>, Error> {
        read_counts("DROPS", &reopen("DROPS", &self.drops)?)
    }

    /// The counters of audit rules, summed over CPUs.
    pub(crate) fn audits(&self) -> Result<BTreeMap<MemberKey, Count>, Error> {
        read_counts("AUDITS", &reopen("AUDITS", &self.audits)?)
    }

    /// The domain or endpoint that has a local ID.
    pub(crate) fn name(&self, id: u32) -> Option<Name> {
        Name::decode(&self.numbers.get(&id).ok()??)
    }

    pub(crate) fn domain(&self, id: u32) -> Option<abi::Domain> {
        self.domains.get(&id).ok()?
    }
}

/// The maps, for the only writer of the desired state.
#[derive(Debug)]
pub(crate) struct Maps {
    pub(crate) handles: Arc<Handles>,
    /// Cached content of `generations`, which only the daemon writes.
    generation_cache: Vec<u32>,
    /// The last value written to `settings`.
    written_settings: Option<Settings>,
    /// The pools that were written ahead of their services.
    staged_pools: BTreeSet<u64>,
    pub(super) sizing: Sizing,
}

impl Deref for Maps {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.handles
    }
}

impl Maps {
    fn new(handles: Handles) -> Result<Self, Error> {
        Ok(Self {
            generation_cache: handles.generations.read_mapped()?,
            handles: handles.into(),
            written_settings: None,
            staged_pools: BTreeSet::new(),
            sizing: Sizing::new(abi::CONNECTIONS_MAX, 1),
        })
    }

    /// Opens the maps of a loaded object, and opens or creates the pinned maps that only user space uses.
    pub(crate) fn open(ebpf: &Ebpf, resizable: ResizableMaps, pins: &Pins) -> Result<Self, Error> {
        Self::new(Handles::open(ebpf, resizable, open_ids(pins)?, open_loads(pins)?)?)
    }

    /// Like [`Self::open`], but creates the user space maps without pinning them.
    pub(crate) fn unpinned(ebpf: &Ebpf) -> Result<Self, Error> {
        let numbers = create_hash::<EncodedName>(NUMBERS, LOCAL_IDS_MAX)?;
        let loads = create_hash::<u32>(LOADS, LOADS_MAX)?;
        Self::new(Handles::open(
            ebpf,
            ResizableMaps::default(),
            MapHandle::new(NUMBERS, numbers.map())?,
            MapHandle::new(LOADS, loads.map())?,
        )?)
    }

    /// Increments every counter in `GENERATIONS`, which invalidates the whole flow cache.
    pub(crate) fn bump_all(&mut self) -> Result<(), Error> {
        self.generation_cache
            .iter_mut()
            .for_each(|count| *count = count.wrapping_add(1));
        let all: Vec<(u32, u32)> = (0..).zip(self.generation_cache.iter().copied()).collect();
        self.generations.put(&all).map_err(|stopped| stopped.error)
    }

    /// Reads `SETTINGS`, which is all zeros before the first run.
    pub(crate) fn settings(&self) -> Result<Option<Settings>, Error> {
        self.settings.get(&0)
    }

    /// The mark of packets that we redirect. `first` generates it on the first load, and later loads reuse it.
    pub(crate) fn mark(&self, first: impl FnOnce() -> Result<u32, Error>) -> Result<u32, Error> {
        match self.loads.get(&MARK)? {
            Some(mark) => Ok(mark),
            None => {
                let mark = first()?;
                self.loads.put(&[(MARK, mark)]).map_err(|stopped| stopped.error)?;
                Ok(mark)
            }
        }
    }

    pub(crate) fn set_settings(&mut self, settings: Settings) -> Result<(), Error> {
        self.settings.put(&[(0, settings)]).map_err(|stopped| stopped.error)?;
        self.written_settings = Some(settings);
        Ok(())
    }

    /// Removes drop counters.
    pub(crate) fn remove_drops(&mut self, keys: &[DropKey]) -> Result<(), Error> {
        let mut drops: PerCpuHashMap<MapData, DropKey, Count> = reopen("DROPS", &self.drops)?;
        for key in keys {
            ignore_missing(drops.remove(key)).map_err(Error::map("write", "DROPS"))?;
        }
        Ok(())
    }

    /// Removes the counters of audit rules.
    pub(crate) fn remove_audits(&mut self, keys: impl IntoIterator<Item = MemberKey>) -> Result<(), Error> {
        let mut audits: PerCpuHashMap<MapData, MemberKey, Count> = reopen("AUDITS", &self.audits)?;
        for key in keys {
            ignore_missing(audits.remove(&key)).map_err(Error::map("write", "AUDITS"))?;
        }
        Ok(())
    }

    /// Reads the local IDs and their names. An entry that cannot be decoded is skipped and left in the map.
    pub(crate) fn read_ids(&self) -> Result<LocalIds, Error> {
        let entries = self.numbers.read()?;
        Ok(entries
            .iter()
            .filter_map(|(number, bytes)| Some((*number, Name::decode(bytes)?)))
            .collect())
    }

    /// Writes local IDs and their names in order. An error tells how many were written.
    pub(crate) fn put_ids(&mut self, names: &[(u32, Name)]) -> Result<(), BatchError> {
        let encoded: Vec<_> = names.iter().map(|(number, name)| (*number, name.encode())).collect();
        self.numbers.put(&encoded)
    }

    pub(crate) fn remove_ids(&mut self, numbers: &[u32]) -> Result<(), Error> {
        self.numbers.remove(numbers).map_err(|stopped| stopped.error)
    }
}

/// The value of an unused slot in `PEERS`.
const NO_PEER: Peer = Peer {
    local: [0; 16],
    remote: [0; 16],
    next_hop: [0; 16],
    ifindex: 0,
    mtu: 0,
    flags: 0,
    source_mac: [0; 6],
    next_hop_mac: [0; 6],
};

pub(crate) fn elements<K: Pod, V: Pod>(ebpf: &Ebpf, name: &'static str) -> Result<MapHandle<K, V>, Error> {
    MapHandle::of(name, ebpf.map(name).ok_or(Error::Part(name))?)
}

/// Opens a second handle to a per-CPU map or program array, leaving the map in the object.
pub(crate) fn shared<T: TryFrom<Map, Error = MapError>>(ebpf: &Ebpf, name: &'static str) -> Result<T, Error> {
    let Some(Map::PerCpuHashMap(data) | Map::PerCpuArray(data) | Map::ProgramArray(data)) = ebpf.map(name) else {
        return Err(Error::Part(name));
    };
    reopen(name, data.fd())
}

/// Opens a typed map from a descriptor.
pub(crate) fn reopen<T: TryFrom<Map, Error = MapError>>(name: &'static str, map: &impl AsFd) -> Result<T, Error> {
    let fd = map.as_fd().try_clone_to_owned().map_err(MapError::IoError);
    let map = fd.and_then(MapData::from_fd).and_then(Map::from_map_data);
    map.and_then(T::try_from).map_err(Error::map("open", name))
}

pub(crate) fn id(ebpf: &Ebpf, name: &'static str) -> Result<u32, Error> {
    match ebpf.map(name) {
        Some(Map::ProgramArray(data)) => Ok(data.info().map_err(Error::map("look at", name))?.id()),
        _ => Err(Error::Part(name)),
    }
}

fn open_ids(pins: &Pins) -> Result<MapHandle<u32, EncodedName>, Error> {
    open_hash(NUMBERS, LOCAL_IDS_MAX, pins)
}

fn open_loads(pins: &Pins) -> Result<MapHandle<u32, u32>, Error> {
    open_hash(LOADS, LOADS_MAX, pins)
}

/// Opens or creates a pinned hash map that no program uses.
fn open_hash<V: Pod>(name: &'static str, most: u32, pins: &Pins) -> Result<MapHandle<u32, V>, Error> {
    let path = pins.map(name);
    if !path.exists() {
        create_hash::<V>(name, most)?.pin(&path).map_err(Error::pin(&path))?;
    }
    let map = MapData::from_pin(&path).and_then(Map::from_map_data);
    MapHandle::of(name, &map.map_err(Error::map("open", name))?)
}

fn create_hash<V: Pod>(name: &'static str, most: u32) -> Result<HashMap<MapData, u32, V>, Error> {
    HashMap::create(most, NO_PREALLOC).map_err(Error::map("make", name))
}

fn read_counts<K: Pod + Ord>(
    table: &'static str,
    map: &PerCpuHashMap<MapData, K, Count>,
) -> Result<BTreeMap<K, Count>, Error> {
    let mut counts = BTreeMap::new();
    for entry in map.iter() {
        let (key, cpus) = entry.map_err(Error::map("read", table))?;
        let sum = cpus.iter().fold(Count { packets: 0, bytes: 0 }, |sum, cpu| Count {
            packets: sum.packets.wrapping_add(cpu.packets),
            bytes: sum.bytes.wrapping_add(cpu.bytes),
        });
        counts.insert(key, sum);
    }
    Ok(counts)
}

pub(crate) fn ignore_missing(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::KeyNotFound) => Ok(()),
        Err(MapError::SyscallError(e)) if e.io_error.raw_os_error() == Some(nix::libc::ENOENT) => Ok(()),
        other => other,
    }
}
