//! Removes the traffic state of deleted domains, so that their local IDs can be reused.

use std::collections::BTreeSet;

use aya::Pod;
use datapath_common::nat::HOST_DOMAIN;
use datapath_common::{AUDIT_CONNECTIONS_FULL, AUDIT_VXLAN_RESERVED, ESTABLISHED_DOMAIN, MemberKey};

use super::Maps;
use crate::bpf::maps::counters::counter_value;
use crate::bpf::resizable::Usage;
use crate::error::Error;
use crate::sys::map_handle::{Cursor, MapHandle};

/// The counters in `AUDITS` that do not belong to a rule.
const RESERVED_COUNTERS: [MemberKey; 2] = [AUDIT_CONNECTIONS_FULL, AUDIT_VXLAN_RESERVED];
/// The number of FDB entries whose token buckets fit in the initial `LIMITS`.
const FEW_SENDERS: usize = 128;
/// Number of entries read per batch.
const BATCH: usize = 4096;

impl Maps {
    /// Removes the connection, NAT, chain and fragment state of the domains for which `is_gone` is true. Their cached
    /// flows are already invalidated by their generations.
    pub(crate) fn remove_traffic_state(&self, is_gone: impl Fn(u32) -> bool) -> Result<(), Error> {
        let is_gone = |domain| domain != HOST_DOMAIN && is_gone(domain);
        remove_matching(&self.station_choices, |key, _| is_gone(key.domain))?;
        remove_matching(&self.translations, |_, entry| is_gone(entry.domain))?;
        remove_matching(&self.nat_half_open, |_, entry| is_gone(entry.domain))?;
        remove_matching(&self.nat_crowded, |_, entry| is_gone(entry.domain))?;
        remove_matching(&self.step_crowded, |key, _| is_gone(key.tuple.domain))?;
        remove_matching(&self.step_flows, |key, _| is_gone(key.tuple.domain))?;
        remove_matching(&self.step_half_open, |key, _| is_gone(key.tuple.domain))?;
        remove_matching(&self.drop_samples, |key, _| is_gone(key.tuple.domain))?;
        remove_matching(&self.history, |key, _| is_gone(key.domain))?;
        remove_matching(&self.choices, |key, _| is_gone(key.domain))?;
        remove_matching(&self.connections, |key, _| is_gone(key.domain))?;
        remove_matching(&self.half_open, |key, _| is_gone(key.domain))?;
        remove_matching(&self.crowded, |key, _| is_gone(key.domain))?;
        remove_matching(&self.fragments, |key, _| is_gone(key.domain))?;
        remove_matching(&self.crowded_fragments, |key, _| is_gone(key.domain))
    }

    /// Enlarges the token buckets if the FDB has many `stations`, and the flow caches once a quarter of `FLOWS` is used.
    pub(crate) fn grow_caches(&self, stations: usize) -> Result<(), Error> {
        if stations > FEW_SENDERS {
            self.resizable.allocate(Usage::ManySenders)?;
        }
        let initial = self
            .resizable
            .partial_size("FLOWS")
            .filter(|size| *size < self.sizing.flows(0));
        if let Some(size) = initial
            && (self.flows.is_sparse(size) || self.flows.count(|_| true)? < size as usize / 4)
        {
            return Ok(());
        }
        let established = self.established.get(&ESTABLISHED_DOMAIN)?.map_or(0, counter_value);
        self.resizable.enlarge("FLOWS", self.sizing.flows(established))?;
        self.resizable.enlarge("MEGAFLOWS", u32::MAX)
    }

    /// Removes the audit counters of all rule sets except `sets`.
    pub(crate) fn retain_audits(&mut self, sets: &BTreeSet<u32>) -> Result<(), Error> {
        let counted = self.audits()?.into_keys();
        let stale = counted.filter(|key| !sets.contains(&key.set) && !RESERVED_COUNTERS.contains(key));
        self.remove_audits(stale)
    }
}

fn remove_matching<K: Pod, V: Pod>(elements: &MapHandle<K, V>, is_gone: impl Fn(&K, &V) -> bool) -> Result<(), Error> {
    let mut cursor = Cursor::default();
    while !cursor.is_done() {
        let found = elements.read_next(&mut cursor, BATCH)?.into_iter();
        let stale: Vec<K> = found
            .filter(|(key, value)| is_gone(key, value))
            .map(|(key, _)| key)
            .collect();
        elements.remove(&stale).map_err(|stopped| stopped.error)?;
    }
    Ok(())
}
