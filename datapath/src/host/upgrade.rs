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

use std::collections::BTreeMap;
use std::mem::offset_of;
use std::path::Path;
use std::time::Duration;

use aya::maps::{MapData, MapError, MapType};
use datapath_common::{Connection, ESTABLISHED_DOMAIN, FragmentState, Peer};
use tokio::time::Instant;
use tracing::{info, warn};

use super::datapath::Datapath;
use crate::bpf::bpffs::Pins;
use crate::bpf::former_ids;
use crate::bpf::load::activate;
use crate::bpf::maps::counters::counter_value;
use crate::error::Error;
use crate::sys::grace;
use crate::sys::raw_map::RawMap;

/// Maximum number of copy passes before the cutover. Each takes time proportional to the table's size.
const COPY_PASSES_MAX: usize = 3;

/// The state of a hitless upgrade.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// When this build started waiting for the cutover; `None` if it is active.
    pub(super) pending: Option<Instant>,
    /// The former build's tunnels, whose IDs this build keeps.
    pub(crate) former_tunnels: BTreeMap<u32, Peer>,
}

impl Upgrade {
    /// Copies the previous build's persistent maps, so that the local IDs can be read.
    pub(crate) fn begin(pins: &Pins) -> Result<Self, Error> {
        copy_former_maps(pins, false)?;
        Ok(Self {
            pending: pins.has_other_builds()?.then(Instant::now),
            former_tunnels: former_ids::tunnels(pins)?,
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
        self.upgrade.former_tunnels.clear();
        self.steps.former.clear();
        info!("took over from a build with other tables");
        self.schedule_full_check();
        self.publish_status();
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
        counters.set([(ESTABLISHED_DOMAIN, wanted)])?;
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
    let (from, to) = (open_hash(former)?, open_hash(path)?);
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

/// Opens a pinned map. Returns `None` unless it is a plain or LRU hash map.
fn open_hash(path: &Path) -> Result<Option<RawMap>, Error> {
    let map = MapData::from_pin(path).and_then(RawMap::new);
    let map = map.map_err(Error::map("open", "a map of another build"))?;
    Ok(matches!(map.map_type, MapType::Hash | MapType::LruHash).then_some(map))
}

/// The offset of the last-seen timestamp in a map's values, if they have one.
fn timestamp_offset(map: &str) -> Option<usize> {
    match map {
        "CONNECTIONS" | "HALF_OPEN" | "CROWDED" => Some(offset_of!(Connection, seen)),
        "FRAGMENTS" => Some(offset_of!(FragmentState, seen)),
        _ => None,
    }
}
