//! What the updates in progress rely on between their turns.
//!
//! Domains have disjoint entries, so their updates can interleave freely. The exceptions are reserved here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::table::ids::DomainIds;
use crate::table::registry::Tables;

/// By the domain's local ID.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    held: BTreeMap<u32, Reservation>,
    /// When the domain's latest update began.
    began: BTreeMap<u32, Instant>,
}

/// Keeps a reservation alive.
pub(super) type Lease = Arc<()>;

#[derive(Debug, Default)]
pub(super) struct Reservation {
    lease: Weak<()>,
    /// The domain's old and new VNIs.
    vnis: BTreeSet<u32>,
    endpoints: Vec<u32>,
    /// The old and new interfaces, each with its endpoint. Cached flows lead to an old one until the update ends.
    pub(super) interfaces: BTreeMap<u32, u32>,
    pub(super) tunnels: Vec<u32>,
    /// While the update writes its tables, the number of entries that it puts into each.
    pub(super) writing: Option<BTreeMap<&'static str, usize>>,
    /// The installed state was read back, so the update may have been planned on a wrong copy.
    pub(super) saw_read_back: bool,
}

impl Reservations {
    /// Returns `None` while another update has the domain or one of its VNIs.
    pub(super) fn begin(&mut self, ids: &DomainIds, mut vnis: BTreeSet<u32>, installed: &Tables) -> Option<Lease> {
        let segments = installed
            .segments
            .iter()
            .filter(|(_, segment)| segment.domain == ids.domain);
        vnis.extend(segments.map(|(vni, _)| *vni));
        if self
            .held
            .iter()
            .any(|(domain, other)| *domain == ids.domain || !other.vnis.is_disjoint(&vnis))
        {
            return None;
        }
        let ports = installed.ports.iter().filter(|(_, port)| vnis.contains(&port.vni));
        let lease = Lease::default();
        *self.of(ids.domain) = Reservation {
            lease: Arc::downgrade(&lease),
            endpoints: ids.endpoints.values().copied().collect(),
            interfaces: ports.map(|(ifindex, port)| (*ifindex, port.endpoint)).collect(),
            vnis,
            ..Reservation::default()
        };
        self.began.insert(ids.domain, Instant::now());
        Some(lease)
    }

    pub(super) fn has_begun_since(&self, domain: u32, time: Instant) -> bool {
        self.began.get(&domain).is_some_and(|began| *began > time)
    }

    pub(super) fn of(&mut self, domain: u32) -> &mut Reservation {
        self.held.entry(domain).or_default()
    }

    pub(super) fn end(&mut self, domain: u32) -> Reservation {
        self.held.remove(&domain).unwrap_or_default()
    }

    pub(super) fn others(&self, domain: u32) -> impl Iterator<Item = &Reservation> {
        self.held
            .iter()
            .filter_map(move |(id, other)| (*id != domain).then_some(other))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether some domain's tables are half written.
    pub(super) fn is_any_writing(&self) -> bool {
        self.held.values().any(|reservation| reservation.writing.is_some())
    }

    pub(super) fn tunnels(&self) -> impl Iterator<Item = u32> {
        self.held
            .values()
            .flat_map(|reservation| reservation.tunnels.iter().copied())
    }

    /// The IDs of the domains, and of their old and new endpoints.
    pub(super) fn local_ids(&self) -> impl Iterator<Item = u32> {
        let endpoints = self
            .held
            .values()
            .flat_map(|held| held.endpoints.iter().chain(held.interfaces.values()));
        endpoints.chain(self.held.keys()).copied()
    }

    pub(super) fn mark_read_back(&mut self) {
        self.held
            .values_mut()
            .for_each(|reservation| reservation.saw_read_back = true);
    }

    /// Forgets the updates that failed or were cancelled. Returns whether one has left its tables half written.
    pub(super) fn remove_ended(&mut self) -> bool {
        let ended = self
            .held
            .extract_if(.., |_, reservation| reservation.lease.strong_count() == 0);
        ended.filter(|(_, reservation)| reservation.writing.is_some()).count() > 0
    }
}
