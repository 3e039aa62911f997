//! Typed, batched map access, which aya lacks.
//!
//! If the kernel has no batch operations for a map type, it falls back to one call per element. Keys and values are
//! treated as plain bytes.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::ptr::from_ref;
use std::sync::Arc;

use aya::Pod;
use aya::maps::{Map, MapData, MapError};
use nix::libc;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

use super::bpf_syscall::{
    BATCH_MAX, Batch, DELETE, DELETE_BATCH, Element, LOOKUP, LOOKUP_BATCH, NEXT_KEY, UPDATE, UPDATE_BATCH, bpf,
};
use crate::error::Error;

/// The limit up to which a batch grows to fit one hash bucket.
const BUCKET_MAX: usize = 1 << 20;
/// `ENOTSUPP`, returned for map types without batch operations. libc does not define it.
const NO_BATCHES: i32 = 524;

/// A handle to a hash, LRU hash, array, trie or program array with keys `K` and values `V`.
pub(crate) struct MapHandle<K, V> {
    name: &'static str,
    /// Shared if the map is resizable, so that every handle follows a replacement.
    map: Arc<OwnedFd>,
    /// The maximum number of entries.
    pub(crate) capacity: usize,
    has_batches: bool,
    types: PhantomData<fn() -> (K, V)>,
}

/// The position of an iteration over a map. Concurrently added or removed elements may be missed, and some elements may
/// be returned twice.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cursor {
    /// The kernel's opaque position; empty at the start.
    position: Vec<u8>,
    is_done: bool,
}

impl Cursor {
    /// Whether the iteration has finished.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }
}

/// A partial failure: `done` elements were processed before the kernel refused one.
#[derive(Debug)]
pub(crate) struct BatchError {
    pub(crate) done: usize,
    pub(crate) error: Error,
}

impl<K, V> fmt::Debug for MapHandle<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MapHandle")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl<K: Pod, V: Pod> MapHandle<K, V> {
    /// Opens a handle. Fails unless the map's key and value sizes match `K` and `V`.
    pub(crate) fn of(name: &'static str, map: &Map) -> Result<Self, Error> {
        match map {
            Map::HashMap(data)
            | Map::LruHashMap(data)
            | Map::Array(data)
            | Map::LpmTrie(data)
            | Map::ProgramArray(data) => Self::new(name, data),
            _ => Err(Error::Part(name)),
        }
    }

    /// Like [`Self::of`], but from untyped map data.
    pub(crate) fn new(name: &'static str, data: &MapData) -> Result<Self, Error> {
        let info = data.info().map_err(Error::map("look at", name))?;
        if (info.key_size() as usize, info.value_size() as usize) != (size_of::<K>(), size_of::<V>()) {
            return Err(Error::Part(name));
        }
        let map = data.fd().as_fd().try_clone_to_owned();
        Ok(Self {
            name,
            map: Arc::new(map.map_err(|e| Error::map("open", name)(MapError::IoError(e)))?),
            capacity: info.max_entries() as usize,
            has_batches: true,
            types: PhantomData,
        })
    }

    /// Switches to a descriptor of the same map that always refers to its latest replacement.
    pub(crate) fn following(self, map: Arc<OwnedFd>, capacity: usize) -> Self {
        Self { map, capacity, ..self }
    }

    /// Reads all entries, sorted by key.
    pub(crate) fn read(&self) -> Result<BTreeMap<K, V>, Error>
    where
        K: Ord,
    {
        Ok(self.read_all()?.into_iter().collect())
    }

    /// Reads all entries, in no particular order.
    pub(crate) fn read_all(&self) -> Result<Vec<(K, V)>, Error> {
        self.read_matching(|_, _| true)
    }

    /// Reads the entries that match a predicate, without holding the others in memory.
    pub(crate) fn read_matching(&self, is_wanted: impl Fn(&K, &V) -> bool) -> Result<Vec<(K, V)>, Error> {
        let mut entries = Vec::new();
        let mut cursor = Cursor::default();
        while !cursor.is_done() {
            let batch = self.read_next(&mut cursor, BATCH_MAX)?;
            entries.extend(batch.into_iter().filter(|(key, value)| is_wanted(key, value)));
        }
        Ok(entries)
    }

    /// Reads and removes all entries.
    pub(crate) fn drain(&self) -> Result<Vec<(K, V)>, Error> {
        let entries = self.read_all()?;
        self.remove(&Vec::from_iter(entries.iter().map(|(key, _)| *key)))
            .map_err(|stopped| stopped.error)?;
        Ok(entries)
    }

    /// Counts the values that match a predicate.
    pub(crate) fn count(&self, is_counted: impl Fn(&V) -> bool) -> Result<usize, Error> {
        let mut count = 0;
        let mut cursor = Cursor::default();
        while !cursor.is_done() {
            let found = self.read_next(&mut cursor, BATCH_MAX)?;
            count += found.iter().filter(|(_, value)| is_counted(value)).count();
        }
        Ok(count)
    }

    /// Whether a hash map of this size is far below a quarter full, judging by the last sixteenth of its buckets.
    pub(crate) fn is_sparse(&self, size: u32) -> bool {
        let mut cursor = Cursor {
            position: (size.next_power_of_two() / 16 * 15).to_ne_bytes().to_vec(),
            is_done: false,
        };
        cursor.position.resize(size_of::<K>().max(4), 0);
        self.read_batch(&mut cursor, 4).is_ok() && cursor.is_done
    }

    /// Reads about `most` further entries. A short or empty result does not mean the end; check the cursor.
    pub(crate) fn read_next(&self, cursor: &mut Cursor, most: usize) -> Result<Vec<(K, V)>, Error> {
        let result = if self.has_batches {
            match self.read_batch(cursor, most.clamp(1, BATCH_MAX)) {
                Err(e) if lacks_batches(&e) => self.read_each(cursor, most),
                other => other,
            }
        } else {
            self.read_each(cursor, most)
        };
        result.map_err(self.failed("read"))
    }

    /// The value of a key.
    pub(crate) fn get(&self, key: &K) -> Result<Option<V>, Error> {
        self.lookup(key).map_err(self.failed("read"))
    }

    /// Inserts or replaces entries, in order.
    pub(crate) fn put(&self, entries: &[(K, V)]) -> Result<(), BatchError> {
        for (number, chunk) in entries.chunks(BATCH_MAX).enumerate() {
            let (keys, values): (Vec<K>, Vec<V>) = chunk.iter().copied().unzip();
            self.write_batch(UPDATE_BATCH, &keys, &values)
                .map_err(self.stopped(number * BATCH_MAX))?;
        }
        Ok(())
    }

    /// Removes keys in order, ignoring missing ones.
    pub(crate) fn remove(&self, keys: &[K]) -> Result<(), BatchError> {
        let mut done = 0;
        while let Some(left) = keys.get(done..).filter(|left| !left.is_empty()) {
            let chunk = &left[..left.len().min(BATCH_MAX)];
            done += match self.write_batch(DELETE_BATCH, chunk, &[]) {
                Ok(()) => chunk.len(),
                Err((at, error)) if error.raw_os_error() == Some(libc::ENOENT) => at + 1,
                Err(refused) => return Err(self.stopped(done)(refused)),
            };
        }
        Ok(())
    }

    fn failed(&self, action: &'static str) -> impl FnOnce(io::Error) -> Error {
        let name = self.name;
        move |error| Error::map(action, name)(MapError::IoError(error))
    }

    fn stopped(&self, before: usize) -> impl FnOnce((usize, io::Error)) -> BatchError {
        let name = self.name;
        move |(done, error)| BatchError {
            done: before + done,
            error: match error.raw_os_error() {
                // A full trie returns ENOSPC, whereas a full hash returns E2BIG.
                Some(libc::ENOSPC) => Error::Full { table: name },
                _ => Error::map("write", name)(MapError::IoError(error)),
            },
        }
    }

    /// Runs an update or delete batch. An error includes the number of elements that were processed.
    fn write_batch(&self, command: libc::c_long, keys: &[K], values: &[V]) -> Result<(), (usize, io::Error)> {
        if !self.has_batches || keys.len() == 1 {
            return self.write_each(command, keys, values);
        }
        let mut batch = self.batch(keys.as_ptr(), values.as_ptr(), keys.len());
        // SAFETY: `batch` points to `count` keys and, for an update, as many values, which the kernel only reads.
        match unsafe { bpf(command, &mut batch) } {
            Err(e) if lacks_batches(&e) => self.write_each(command, keys, values),
            result => result.map_err(|e| (batch.count as usize, e)),
        }
    }

    fn write_each(&self, command: libc::c_long, keys: &[K], values: &[V]) -> Result<(), (usize, io::Error)> {
        for (at, key) in keys.iter().enumerate() {
            let value = values.get(at).map_or(0, address);
            let single = if command == UPDATE_BATCH { UPDATE } else { DELETE };
            // SAFETY: the kernel reads a key and, for an update, a value, both of which outlive the call.
            unsafe { self.call(single, address(key), value) }.map_err(|e| (at, e))?;
        }
        Ok(())
    }

    fn lookup(&self, key: &K) -> io::Result<Option<V>> {
        let mut value = MaybeUninit::<V>::uninit();
        // SAFETY: `key` is a valid key, and `value` has room for a value.
        match unsafe { self.call(LOOKUP, address(key), value.as_mut_ptr() as u64) } {
            // SAFETY: the kernel initialized the value, and any bytes are a valid `Pod`.
            Ok(()) => Ok(Some(unsafe { value.assume_init() })),
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => Ok(None),
            Err(e) => Err(e),
        }
    }

    fn read_batch(&self, cursor: &mut Cursor, most: usize) -> io::Result<Vec<(K, V)>> {
        let mut room = most;
        loop {
            let (mut keys, mut values) = (Vec::<K>::with_capacity(room), Vec::<V>::with_capacity(room));
            // The position is a four-byte bucket index for a hash, and a key for an array or a trie.
            let mut place = vec![0_u8; size_of::<K>().max(4)];
            let mut batch = self.batch(keys.as_mut_ptr(), values.as_mut_ptr(), room);
            batch.from = if cursor.position.is_empty() {
                0
            } else {
                cursor.position.as_ptr() as u64
            };
            batch.to = place.as_mut_ptr() as u64;
            // SAFETY: the buffers have room for `count` keys and values and for a position. The start position is null
            // or was written by the kernel.
            let result = unsafe { bpf(LOOKUP_BATCH, &mut batch) };
            match result.as_ref().map_err(io::Error::raw_os_error) {
                Ok(()) => {}
                Err(Some(libc::ENOENT)) => cursor.is_done = true,
                // One hash bucket has more elements than the buffers hold.
                Err(Some(libc::ENOSPC)) if room < BUCKET_MAX => {
                    room *= 4;
                    continue;
                }
                Err(_) => return result.map(|()| Vec::new()),
            }
            let count = (batch.count as usize).min(room);
            // SAFETY: the kernel initialized `count` keys and values, and any bytes are a valid `Pod`.
            unsafe { keys.set_len(count) };
            // SAFETY: as above.
            unsafe { values.set_len(count) };
            cursor.position = place;
            return Ok(keys.into_iter().zip(values).collect());
        }
    }

    fn read_each(&self, cursor: &mut Cursor, most: usize) -> io::Result<Vec<(K, V)>> {
        let mut entries = Vec::new();
        while entries.len() < most {
            let from = if cursor.position.is_empty() {
                0
            } else {
                cursor.position.as_ptr() as u64
            };
            let mut next = MaybeUninit::<K>::uninit();
            // SAFETY: `from` is null or points to a key, and `next` has room for a key.
            match unsafe { self.call(NEXT_KEY, from, next.as_mut_ptr() as u64) } {
                Ok(()) => {}
                Err(e) if e.raw_os_error() == Some(libc::ENOENT) => {
                    cursor.is_done = true;
                    break;
                }
                Err(e) => return Err(e),
            }
            // SAFETY: the kernel initialized the key, and any bytes are a valid `Pod`.
            let key = unsafe { next.assume_init() };
            // SAFETY: `K` is a `Pod` without padding, so all of its bytes are initialized.
            let bytes = unsafe { std::slice::from_raw_parts(from_ref(&key).cast::<u8>(), size_of::<K>()) };
            cursor.position = bytes.to_vec();
            entries.extend(self.lookup(&key)?.map(|value| (key, value)));
        }
        Ok(entries)
    }

    fn batch(&self, keys: *const K, values: *const V, count: usize) -> Batch {
        Batch {
            keys: keys as u64,
            values: values as u64,
            count: u32::try_from(count).unwrap_or(u32::MAX),
            map: self.map.as_raw_fd().cast_unsigned(),
            ..Batch::default()
        }
    }

    /// # Safety
    /// `key` and `value` must be the addresses that `command` expects: of a `K`, and of a `V` or a second `K`.
    unsafe fn call(&self, command: libc::c_long, key: u64, value: u64) -> io::Result<()> {
        let mut element = Element {
            map: self.map.as_raw_fd().cast_unsigned(),
            zero: 0,
            key,
            value,
            flags: 0,
        };
        // SAFETY: guaranteed by the caller.
        unsafe { bpf(command, &mut element) }
    }
}

impl MapHandle<u32, u32> {
    /// Reads an array that has `BPF_F_MMAPABLE` through a mapping, which is many times cheaper than batches.
    pub(crate) fn read_mapped(&self) -> Result<Vec<u32>, Error> {
        // The kernel aligns elements to eight bytes.
        let length = NonZeroUsize::new(self.capacity * 8).ok_or(Error::Part(self.name))?;
        // SAFETY: a new read-only mapping aliases nothing. The kernel refuses one that is longer than the array.
        let start = unsafe { mmap(None, length, ProtFlags::PROT_READ, MapFlags::MAP_SHARED, &self.map, 0) }
            .map_err(|errno| self.failed("read")(errno.into()))?;
        // SAFETY: within the mapping; volatile, because other processes may write to it.
        let read = |index| unsafe { start.cast::<u32>().add(2 * index).read_volatile() };
        let values = (0..self.capacity).map(read).collect();
        // SAFETY: nothing refers to the mapping any more.
        unsafe { munmap(start, length.get()) }.map_err(|errno| self.failed("read")(errno.into()))?;
        Ok(values)
    }
}

fn address<T>(value: &T) -> u64 {
    from_ref(value) as u64
}

fn lacks_batches(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(NO_BATCHES | libc::EOPNOTSUPP))
}

#[cfg(test)]
mod tests;
