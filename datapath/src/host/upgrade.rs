//! Hitless upgrade from a build with another map layout.
//!
//! The stubs on interfaces, and the program array that they call, persist across builds. The old build's programs keep
//! forwarding with their own tables while this build fills new ones. The cutover then points each hook's slot at this
//! build's program, with one map update per hook.
//!
//! Connections and other persistent state are in maps that both builds share (see [`crate::bpf::bpffs`]). If this build
//! changes the size of such a map, it gets a new one and the entries are copied: at startup, repeatedly before the
//! cutover until few are new, and once after it. Values may only grow at the end, and added fields are zero in copied
//! entries. If both maps have a key, the more recently seen entry wins, so an interrupted cutover can safely be
//! repeated.
//!
//! Until the cutover, nothing that the old programs use is removed: tunnel devices, stubs on uplinks, or next hops.

use std::io;
use std::mem::offset_of;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::Path;
use std::time::Duration;

use aya::maps::{MapData, MapError, MapType};
use datapath_common::{Connection, ESTABLISHED_DOMAIN, FragmentState};
use nix::libc;
use tokio::time::Instant;
use tracing::{info, warn};

use super::datapath::Datapath;
use crate::bpf::bpffs::Pins;
use crate::bpf::load::activate;
use crate::error::Error;
use crate::monitor::conntrack_gc::counter_value;
use crate::sys::bpf_syscall::{Element, LOOKUP, NEXT_KEY, UPDATE, bpf};
use crate::sys::grace;

/// Maximum number of copy passes before the cutover. Each takes time proportional to the table's size.
const COPY_PASSES_MAX: usize = 3;

/// The state of a hitless upgrade.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// When this build started waiting for the cutover; `None` if it is active.
    pending: Option<Instant>,
}

impl Upgrade {
    /// Copies the previous build's persistent maps, so that the local IDs can be read.
    pub(crate) fn begin(pins: &Pins) -> Result<Self, Error> {
        copy_former_maps(pins, false)?;
        Ok(Self {
            pending: pins.has_other_builds()?.then(Instant::now),
        })
    }

    /// Whether another build's tables are still active.
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }
}

impl Datapath {
    /// How long this build has been waiting for [`Datapath::take_over`]; `None` if its own tables are active.
    #[must_use]
    pub fn upgrade_pending_for(&self) -> Option<Duration> {
        self.upgrade.pending.map(|since| since.elapsed())
    }

    /// Completes a hitless upgrade by switching traffic to this build's programs and tables. Call it after every domain
    /// has been applied, because a domain that was not applied loses its traffic. Does nothing if no upgrade is
    /// pending.
    pub fn take_over(&mut self) -> Result<(), Error> {
        if !self.upgrade.is_pending() {
            return Ok(());
        }
        let resizes = self
            .stubs
            .pins
            .former_maps()?
            .iter()
            .any(|it| it.ends_with("CONNECTIONS"));
        self.pause_promotions(resizes)?;
        let switched = self.copy_and_switch();
        self.pause_promotions(false)?;
        switched?;
        copy_former_maps(&self.stubs.pins, false)?;
        self.stubs.pins.remove_other_builds()?;
        self.upgrade.pending = None;
        info!("took over from a build with other tables");
        self.schedule_full_check();
        self.find_functions()
    }

    fn copy_and_switch(&self) -> Result<(), Error> {
        for _ in 0..COPY_PASSES_MAX {
            if copy_former_maps(&self.stubs.pins, true)? == 0 {
                break;
            }
        }
        activate(&self.stubs.ebpf, &self.stubs.pins)
    }

    /// Makes `CONNECTIONS` look full to the programs. New connections then stay in the LRU maps, which the old and new
    /// programs share, so the copy misses none. If the daemon dies meanwhile, the next daemon's cutover ends the pause.
    fn pause_promotions(&self, paused: bool) -> Result<(), Error> {
        const FULL: u64 = 1 << 40;
        let counters = &self.state.maps.established;
        let count = counters.get(&ESTABLISHED_DOMAIN)?.map_or(0, counter_value);
        let wanted = match (paused, count > FULL / 2) {
            (true, false) => count + FULL,
            (false, true) => count.saturating_sub(FULL),
            _ => return Ok(()),
        };
        counters
            .put(&[(ESTABLISHED_DOMAIN, wanted)])
            .map_err(|stopped| stopped.error)?;
        grace::wait();
        Ok(())
    }

    /// Activates the programs that this daemon loaded, unless an upgrade is pending.
    pub(crate) fn activate_unless_upgrading(&mut self) -> Result<(), Error> {
        if self.upgrade.is_pending() {
            info!("the previous datapath stays active until all domains are applied");
            return Ok(());
        }
        activate(&self.stubs.ebpf, &self.stubs.pins)
    }
}

/// Copies the entries of all maps in `former/`, and returns how many were new. With `replace`, a copied entry
/// overwrites an existing one if timestamps cannot tell which is newer.
fn copy_former_maps(pins: &Pins, replace: bool) -> Result<usize, Error> {
    let mut added = 0;
    for former in pins.former_maps()? {
        let Some(name) = former.file_name().and_then(|name| name.to_str()) else {
            continue;
        };
        added += copy_map(name, &former, &pins.map(name), replace)?;
    }
    Ok(added)
}

fn copy_map(name: &str, former: &Path, path: &Path, replace: bool) -> Result<usize, Error> {
    let (from, to) = (RawMap::open(former)?, RawMap::open(path)?);
    let (Some(from), Some(to)) = (from, to) else {
        warn!(
            map = name,
            "the previous datapath's counters are incompatible: resetting them"
        );
        return Ok(0);
    };
    if from.key_size != to.key_size {
        warn!(
            map = name,
            "the previous datapath's keys are incompatible: starting with new ones"
        );
        return Ok(0);
    }
    from.copy_to(&to, timestamp_offset(name), replace)
        .map_err(|e| Error::map("carry over", "a map of another build")(MapError::IoError(e)))
}

/// The offset of the last-seen timestamp in a map's values, if they have one.
fn timestamp_offset(map: &str) -> Option<usize> {
    match map {
        "CONNECTIONS" | "HALF_OPEN" | "CROWDED" => Some(offset_of!(Connection, seen)),
        "FRAGMENTS" => Some(offset_of!(FragmentState, seen)),
        _ => None,
    }
}

/// Reads the timestamp at byte offset `place` of a value.
fn timestamp_at(value: &[u8], place: usize) -> Option<u32> {
    let bytes = value.get(place..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*bytes))
}

/// A map whose key and value sizes are known only at run time.
struct RawMap {
    data: MapData,
    key_size: usize,
    value_size: usize,
    max_entries: usize,
}

impl RawMap {
    /// Opens a pinned map. Returns `None` unless it is a plain or LRU hash map.
    fn open(path: &Path) -> Result<Option<Self>, Error> {
        let failed = || Error::map("open", "a map of another build");
        let data = MapData::from_pin(path).map_err(failed())?;
        let info = data.info().map_err(failed())?;
        let is_plain = matches!(info.map_type(), Ok(MapType::Hash | MapType::LruHash));
        let (key, value, most) = (info.key_size(), info.value_size(), info.max_entries());
        let raw = Self {
            data,
            key_size: key as usize,
            value_size: value as usize,
            max_entries: most as usize,
        };
        Ok(is_plain.then_some(raw))
    }

    /// Copies the entries into `to` until it is full, and returns how many were new. `seen` is the offset of the
    /// values' last-seen timestamp.
    fn copy_to(&self, to: &Self, seen: Option<usize>, replace: bool) -> io::Result<usize> {
        let (mut key, mut next) = (Vec::new(), vec![0; self.key_size]);
        let mut value = vec![0; self.value_size.max(to.value_size)];
        let mut scratch = vec![0; to.value_size];
        let mut added = 0;
        // Bound the loop, because iteration restarts if the current key is deleted concurrently.
        for _ in 0..2 * self.max_entries {
            let from = if key.is_empty() { 0 } else { key.as_ptr() as u64 };
            // SAFETY: `from` is null or points to a key, and `next` has room for a key.
            let Some(()) = absent(unsafe { self.call(NEXT_KEY, from, next.as_mut_ptr() as u64, 0) })? else {
                break;
            };
            key.clone_from(&next);
            value.fill(0);
            // SAFETY: `key` holds a key, and `value` has room for a value.
            if absent(unsafe { self.call(LOOKUP, key.as_ptr() as u64, value.as_mut_ptr() as u64, 0) })?.is_none() {
                continue;
            }
            // SAFETY: as above.
            let is_there = absent(unsafe { to.call(LOOKUP, key.as_ptr() as u64, scratch.as_mut_ptr() as u64, 0) })?;
            let at = |value: &[u8]| seen.and_then(|place| timestamp_at(value, place));
            let is_later = at(&value).cmp(&at(&scratch));
            if is_there.is_some() && (is_later.is_lt() || is_later.is_eq() && !replace) {
                continue;
            }
            // SAFETY: `key` holds a key, and `value` is at least as long as the target map's values.
            match unsafe { to.call(UPDATE, key.as_ptr() as u64, value.as_ptr() as u64, 0) } {
                Err(e) if e.raw_os_error() == Some(libc::E2BIG) => break,
                other => other?,
            }
            added += usize::from(is_there.is_none());
        }
        Ok(added)
    }

    /// # Safety
    /// `key` and `value` must be the addresses that `command` expects: of a key, and of a value or a second key.
    unsafe fn call(&self, command: libc::c_long, key: u64, value: u64, flags: u64) -> io::Result<()> {
        let mut element = Element {
            map: self.data.fd().as_fd().as_raw_fd().cast_unsigned(),
            zero: 0,
            key,
            value,
            flags,
        };
        // SAFETY: guaranteed by the caller.
        unsafe { bpf(command, &mut element) }
    }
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
    use crate::sim::privileged::privileged;

    fn raw(data: &MapData) -> RawMap {
        let info = data.info().expect("a map");
        RawMap {
            data: MapData::from_id(info.id()).expect("open the map"),
            key_size: info.key_size() as usize,
            value_size: info.value_size() as usize,
            max_entries: info.max_entries() as usize,
        }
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
        if !privileged("copied_values_are_zero_extended_or_truncated") {
            return;
        }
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
        if !privileged("copy_keeps_the_more_recently_seen_entry") {
            return;
        }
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
        if !privileged("copy_stops_when_the_target_is_full") {
            return;
        }
        let all: Vec<(u32, u32)> = (0..100).map(|n| (n, n)).collect();
        let (_all, from) = hash::<u32>(&all);
        let few = HashMap::<MapData, u32, u32>::create(10, 0).expect("a map");
        assert_eq!(from.copy_to(&raw(few.map()), None, true).expect("copy"), 10);
    }
}
