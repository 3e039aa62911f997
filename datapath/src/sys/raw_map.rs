//! Operations on maps whose key and value sizes are known only at run time.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};

use aya::maps::{MapData, MapError, MapType};
use nix::libc;

use super::bpf_syscall::{BATCH_MAX, Batch, Element, LOOKUP, LOOKUP_BATCH, NEXT_KEY, UPDATE, UPDATE_BATCH, bpf};

/// `BPF_MAP_CREATE`.
const CREATE: libc::c_long = 0;

/// `union bpf_attr` for `CREATE`.
#[repr(C)]
struct Create {
    map_type: u32,
    key_size: u32,
    value_size: u32,
    max_entries: u32,
    flags: u32,
    inner_map: u32,
}

/// An open map with its dimensions.
#[derive(Debug)]
pub(crate) struct RawMap {
    pub(crate) data: MapData,
    pub(crate) map_type: MapType,
    pub(crate) key_size: usize,
    /// The size of the values of all CPUs together.
    value_size: usize,
    pub(crate) max_entries: u32,
}

impl RawMap {
    pub(crate) fn new(data: MapData) -> Result<Self, MapError> {
        let info = data.info()?;
        let (map_type, mut value_size) = (info.map_type()?, info.value_size() as usize);
        if matches!(
            map_type,
            MapType::PerCpuHash | MapType::LruPerCpuHash | MapType::PerCpuArray
        ) {
            let cpus = aya::util::nr_cpus().map_err(|(_, error)| error)?;
            value_size = value_size.next_multiple_of(8) * cpus;
        }
        Ok(Self {
            data,
            map_type,
            key_size: info.key_size() as usize,
            value_size,
            max_entries: info.max_entries(),
        })
    }

    /// Creates an empty array of maps with one slot, for maps like this one.
    pub(crate) fn new_outer(&self) -> Result<Self, MapError> {
        let mut attributes = Create {
            map_type: MapType::ArrayOfMaps as u32,
            key_size: 4,
            value_size: 4,
            max_entries: 1,
            flags: 0,
            inner_map: self.fd().as_raw_fd().cast_unsigned(),
        };
        // SAFETY: the attributes match the command and contain no pointers.
        let fd = unsafe { libc::syscall(libc::SYS_bpf, CREATE, &raw mut attributes, size_of::<Create>()) };
        if fd < 0 {
            return Err(io::Error::last_os_error().into());
        }
        // SAFETY: the kernel has just opened it.
        Self::new(MapData::from_fd(unsafe { OwnedFd::from_raw_fd(fd as i32) })?)
    }

    /// Puts a map into this array of maps, and waits until no program uses the one that it replaces.
    pub(crate) fn set_inner(&self, inner: &Self) -> io::Result<()> {
        if self.map_type != MapType::ArrayOfMaps {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let (index, fd) = (0_u32, inner.fd().as_raw_fd());
        // SAFETY: an array of maps has keys and values of four bytes.
        unsafe { self.call(UPDATE, &raw const index as u64, &raw const fd as u64) }
    }

    /// Atomically makes an open descriptor refer to this map.
    pub(crate) fn redirect(&self, descriptor: &OwnedFd) -> io::Result<()> {
        // SAFETY: both descriptors are open, and stay open.
        match unsafe { libc::dup3(self.fd().as_raw_fd(), descriptor.as_raw_fd(), libc::O_CLOEXEC) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.data.fd().as_fd()
    }

    /// Copies a hash map, in batches, into a larger one with the same key and value sizes.
    pub(crate) fn copy_all(&self, to: &Self) -> io::Result<()> {
        let is_hash = matches!(self.map_type, MapType::Hash | MapType::LruHash | MapType::PerCpuHash);
        if !is_hash || (self.key_size, self.value_size) != (to.key_size, to.value_size) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let room = BATCH_MAX.min(self.max_entries as usize);
        let (mut keys, mut values) = (vec![0_u8; room * self.key_size], vec![0_u8; room * self.value_size]);
        let (keys, values) = (keys.as_mut_ptr() as u64, values.as_mut_ptr() as u64);
        let batch = |map: &Self, count| Batch {
            keys,
            values,
            count,
            map: map.fd().as_raw_fd().cast_unsigned(),
            ..Batch::default()
        };
        let mut bucket = 0_u32;
        loop {
            let position = &raw mut bucket as u64;
            let mut read = Batch {
                from: position,
                to: position,
                ..batch(self, room as u32)
            };
            // SAFETY: the buffers have room for `count` keys and values, and a hash map's position has four bytes.
            let is_done = absent(unsafe { bpf(LOOKUP_BATCH, &mut read) })?.is_none();
            // SAFETY: the buffers hold `count` keys and values of the sizes that `to` has.
            unsafe { bpf(UPDATE_BATCH, &mut batch(to, read.count)) }?;
            if is_done {
                return Ok(());
            }
        }
    }

    /// Copies the entries into `to` until it is full, and returns how many were new. `seen` is the offset of the
    /// values' last-seen timestamp.
    pub(crate) fn copy_to(&self, to: &Self, seen: Option<usize>, replace: bool) -> io::Result<usize> {
        let (mut key, mut next) = (Vec::new(), vec![0; self.key_size]);
        let mut value = vec![0; self.value_size.max(to.value_size)];
        let mut scratch = vec![0; to.value_size];
        let mut added = 0;
        // Bound the loop, because iteration restarts if the current key is deleted concurrently.
        for _ in 0..2 * self.max_entries {
            let from = if key.is_empty() { 0 } else { key.as_ptr() as u64 };
            // SAFETY: `from` is null or points to a key, and `next` has room for a key.
            let Some(()) = absent(unsafe { self.call(NEXT_KEY, from, next.as_mut_ptr() as u64) })? else {
                break;
            };
            key.clone_from(&next);
            value.fill(0);
            // SAFETY: `key` holds a key, and `value` has room for a value.
            if absent(unsafe { self.call(LOOKUP, key.as_ptr() as u64, value.as_mut_ptr() as u64) })?.is_none() {
                continue;
            }
            // SAFETY: as above.
            let is_there = absent(unsafe { to.call(LOOKUP, key.as_ptr() as u64, scratch.as_mut_ptr() as u64) })?;
            let at = |value: &[u8]| seen.and_then(|place| timestamp_at(value, place));
            let is_later = at(&value).cmp(&at(&scratch));
            if is_there.is_some() && (is_later.is_lt() || is_later.is_eq() && !replace) {
                continue;
            }
            // SAFETY: `key` holds a key, and `value` is at least as long as the target map's values.
            match unsafe { to.call(UPDATE, key.as_ptr() as u64, value.as_ptr() as u64) } {
                Err(e) if e.raw_os_error() == Some(libc::E2BIG) => break,
                other => other?,
            }
            added += usize::from(is_there.is_none());
        }
        Ok(added)
    }

    /// # Safety
    /// `key` and `value` must be the addresses that `command` expects: of a key, and of a value or a second key.
    unsafe fn call(&self, command: libc::c_long, key: u64, value: u64) -> io::Result<()> {
        let mut element = Element {
            map: self.fd().as_raw_fd().cast_unsigned(),
            zero: 0,
            key,
            value,
            flags: 0,
        };
        // SAFETY: guaranteed by the caller.
        unsafe { bpf(command, &mut element) }
    }
}

/// Reads the timestamp at byte offset `place` of a value.
fn timestamp_at(value: &[u8], place: usize) -> Option<u32> {
    let bytes = value.get(place..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*bytes))
}

fn absent(result: io::Result<()>) -> io::Result<Option<()>> {
    match result {
        Ok(()) => Ok(Some(())),
        Err(e) if e.raw_os_error() == Some(libc::ENOENT) => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use aya::Pod;
    use aya::maps::{HashMap, IterableMap as _};

    use super::*;

    fn raw(data: &MapData) -> RawMap {
        let info = data.info().expect("a map");
        RawMap::new(MapData::from_id(info.id()).expect("open the map")).expect("a map")
    }

    fn hash<V: Pod>(entries: &[(u32, V)]) -> (HashMap<MapData, u32, V>, RawMap) {
        let mut map = HashMap::create(100, 0).expect("a map");
        for (key, value) in entries {
            map.insert(key, value, 0).expect("insert");
        }
        let raw = raw(map.map());
        (map, raw)
    }

    fn content<V: Pod + Ord>(map: &HashMap<MapData, u32, V>) -> Vec<(u32, V)> {
        let mut all: Vec<_> = map.iter().map(|entry| entry.expect("an element")).collect();
        all.sort_unstable();
        all
    }

    #[test]
    fn copied_values_are_zero_extended_or_truncated() {
        let (_small, from) = hash::<[u32; 2]>(&[(1, [10, 11]), (2, [20, 21])]);
        let (grown, to) = hash::<[u32; 3]>(&[(2, [7, 7, 7])]);
        assert_eq!(from.copy_to(&to, None, false).expect("copy"), 1);
        assert_eq!(
            content(&grown),
            [(1, [10, 11, 0]), (2, [7, 7, 7])],
            "existing entries are kept without replace"
        );
        assert_eq!(from.copy_to(&to, None, true).expect("copy"), 0);
        assert_eq!(
            content(&grown),
            [(1, [10, 11, 0]), (2, [20, 21, 0])],
            "existing entries are overwritten with replace"
        );

        let (shrunk, back) = hash::<u32>(&[]);
        assert_eq!(to.copy_to(&back, None, true).expect("copy"), 2);
        assert_eq!(content(&shrunk), [(1, 10), (2, 20)]);
    }

    #[test]
    fn copy_keeps_the_more_recently_seen_entry() {
        for (replace, tie) in [(false, 'b'), (true, 'a')] {
            let value = |seen, who: char| [seen, who.into()];
            let (_former, from) = hash::<[u32; 2]>(&[(1, value(7, 'a')), (2, value(7, 'a')), (3, value(7, 'a'))]);
            let (map, to) = hash::<[u32; 2]>(&[(1, value(6, 'b')), (2, value(7, 'b')), (3, value(8, 'b'))]);
            assert_eq!(from.copy_to(&to, Some(0), replace).expect("copy"), 0);
            assert_eq!(
                content(&map),
                [(1, value(7, 'a')), (2, value(7, tie)), (3, value(8, 'b'))]
            );
        }
    }

    #[test]
    fn copy_stops_when_the_target_is_full() {
        let all: Vec<(u32, u32)> = (0..100).map(|n| (n, n)).collect();
        let (_all, from) = hash::<u32>(&all);
        let few = HashMap::<MapData, u32, u32>::create(10, 0).expect("a map");
        assert_eq!(from.copy_to(&raw(few.map()), None, true).expect("copy"), 10);
    }
}
