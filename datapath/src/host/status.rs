//! The status report of the datapath.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use datapath_common::{
    AUDIT_CONNECTIONS_FULL, AUDIT_VXLAN_RESERVED, CONNECTIONS_MAX, Connection, ESTABLISHED_DOMAIN, MemberKey,
};
use tokio::time::Instant;

use crate::bpf::bpffs::{Pins, entries, parse_hook};
use crate::bpf::maps::Handles;
use crate::error::Error;
use crate::monitor::conntrack_gc;
use crate::monitor::quotas::QuotaUse;
use crate::monitor::selftest::SelfTest;
use crate::underlay::device::Device;

/// The state of the datapath.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Kernel release.
    pub kernel: String,
    /// Every program on every interface.
    pub hooks: Vec<Hook>,
    /// Missing kernel features and their fallbacks; empty on a current kernel.
    pub fallbacks: Vec<String>,
    /// Underlay interfaces with their MTU.
    pub underlay: Vec<(String, u32)>,
    /// The kernel's own tunnel devices: one for each encapsulation in use.
    pub devices: Vec<Device>,
    /// Whether test packets sent through the tunnel devices arrive.
    pub self_test: SelfTest,
    /// The occupancy of the conntrack tables and the flow cache.
    pub counts: Counts,
    /// The configured number of established connections.
    pub capacity: u32,
    /// The conntrack quota with the highest use.
    pub fullest_quota: Option<QuotaUse>,
    /// How long a hitless upgrade has been waiting for its cutover; `None` if this build's tables are active.
    pub waits: Option<Duration>,
}

/// The occupancy of the conntrack tables and the flow cache; up to [`COUNTS_TTL`] old.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Connections with traffic in both directions.
    pub connections: usize,
    /// All other connections.
    pub half_open: usize,
    /// Flow cache entries.
    pub flows: usize,
    /// Connections that stayed in the half-open table because the established table was full, since the maps were
    /// created.
    pub connections_full: u64,
    /// VXLAN packets whose reserved bits were set and ignored, since the maps were created.
    pub vxlan_reserved: u64,
}

/// How long [`Counts`] are cached, because counting copies whole tables.
pub const COUNTS_TTL: Duration = Duration::from_secs(10);

/// The cached counts and their time.
#[derive(Debug, Default)]
pub(crate) struct CountsCache(Mutex<Option<(Instant, Counts)>>);

impl CountsCache {
    /// Returns the cached counts, recounting if they have expired.
    pub(crate) fn counts(&self, maps: &Handles, now: Instant) -> Result<Counts, Error> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((at, counts)) = *last
            && now.duration_since(at) < COUNTS_TTL
        {
            return Ok(counts);
        }
        let counts = maps.count_traffic(crate::sys::clock::seconds())?;
        *last = Some((now, counts));
        Ok(counts)
    }
}

impl Handles {
    fn count_traffic(&self, now: u32) -> Result<Counts, Error> {
        let is_live = |connection: &Connection| !conntrack_gc::is_expired(*connection, now);
        let audits = self.audits()?;
        let counted = |key: &MemberKey| audits.get(key).map_or(0, |count| count.packets);
        Ok(Counts {
            // Above `CONNECTIONS_MAX` entries, use the counter, because reading the table would take too long.
            connections: match self
                .established
                .get(&ESTABLISHED_DOMAIN)?
                .map_or(0, crate::bpf::maps::counters::counter_value)
            {
                counted if counted > CONNECTIONS_MAX.into() => counted as usize,
                _ => self.connections.count(is_live)?,
            },
            half_open: self.half_open.count(is_live)?,
            flows: self.flows.count(|_| true)?,
            connections_full: counted(&AUDIT_CONNECTIONS_FULL),
            vxlan_reserved: counted(&AUDIT_VXLAN_RESERVED),
        })
    }
}

/// A program on an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    /// The interface.
    pub interface: String,
    /// `from_endpoint`, `to_endpoint`, `from_underlay`, `from_device`, `to_device`, `from_outside` or `to_outside`.
    pub program: &'static str,
    /// `tcx` or `clsact`.
    pub mechanism: &'static str,
}

/// The pinned hooks of existing interfaces.
pub(crate) fn hooks(pins: &Pins) -> Result<Vec<Hook>, Error> {
    let pinned = entries(&pins.hooks())?;
    Ok(pinned
        .iter()
        .filter_map(|pin| {
            let (ifindex, hook, mechanism) = parse_hook(pin)?;
            let name = nix::net::if_::if_indextoname(ifindex).ok();
            let interface = name.filter(|name| !name.is_empty())?.to_string_lossy().into_owned();
            Some(Hook {
                interface,
                program: hook.program(),
                mechanism: mechanism.name(),
            })
        })
        .collect())
}
