//! Removes old answers. Rules apply to open connections too, so an address stays for as long as one leads to it.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use datapath_common::{Address, CROWD};

use super::client::Answer;
use super::{DnsAnswers, Domain, ENDPOINT_MAX, HOLD, lock};
use crate::bpf::service::PortId;
use crate::error::Error;
use crate::monitor::conntrack_gc::is_expired;
use crate::sys::clock::seconds;

/// An address with answers to remove.
struct Candidate {
    port: PortId,
    address: Address,
    /// All its answers go, and not only the expired ones.
    is_evicted: bool,
}

impl DnsAnswers {
    /// Whether an endpoint or a domain is over its limit, so that [`Self::expire`] is urgent.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        let (share, mut is_crowded) = (self.share(), false);
        self.for_each_domain(|domain| {
            is_crowded |= domain.len > share || domain.clients.values().any(|client| client.len > ENDPOINT_MAX)
        });
        is_crowded
    }

    /// Removes the answers that have expired by `ahead` from now, and the oldest of those over a limit.
    pub fn expire(&self, ahead: Duration) -> Result<(), Error> {
        let (began, share, mut candidates) = (seconds(), self.share(), Vec::new());
        let now = began + ahead.as_secs() as u32;
        self.for_each_domain(|domain| {
            domain
                .clients
                .retain(|_, client| client.len > 0 || client.lists.as_ref().is_some_and(|lists| !lists.is_empty()));
            domain.add_candidates(now, share, &mut candidates);
        });
        lock(&self.domains).retain(|_, domain| Arc::strong_count(domain) > 1 || !lock(domain).clients.is_empty());
        if candidates.is_empty() {
            return Ok(());
        }
        let open = self.open_connections(&candidates)?;
        candidates.into_iter().try_for_each(
            |Candidate {
                 port,
                 address,
                 is_evicted,
             }| {
                let is_open = [port.endpoint, 0, CROWD]
                    .iter()
                    .any(|opener| open.contains(&(port.domain, *opener, address)));
                self.with_client(port, |client, _| {
                    // A match since `began` may belong to a connection that the scan has missed.
                    let is_recent = |time: &u32| if is_evicted { *time >= began } else { time + HOLD > now };
                    let used = is_open
                        .then_some(now)
                        .or_else(|| client.last_match(&self.maps, address).filter(is_recent));
                    let kept = used.map(|_| client.names_to_keep(&address)).unwrap_or_default();
                    for name in &kept {
                        client.store(&self.maps, address, name, began, used.unwrap_or(now) + HOLD)?;
                    }
                    client.remove(&self.maps, address, |answer| {
                        answer.expires <= now || is_evicted && answer.refreshed < began
                    })
                })
            },
        )
    }

    /// Removes the answers of endpoints whose local IDs are about to be reused.
    pub(crate) fn forget(&self, ids: &BTreeSet<u32>) -> Result<(), Error> {
        let mut candidates = Vec::new();
        self.for_each_domain(|domain| domain.add_candidates(u32::MAX, usize::MAX, &mut candidates));
        let mut gone = candidates
            .into_iter()
            .filter(|candidate| ids.contains(&candidate.port.endpoint));
        gone.try_for_each(|Candidate { port, address, .. }| {
            self.with_client(port, |client, _| client.remove(&self.maps, address, |_| true))
        })
    }

    /// The domain, opener and destination of the connections to these addresses. The LRU maps do not know the opener.
    fn open_connections(&self, candidates: &[Candidate]) -> Result<HashSet<(u32, u32, Address)>, Error> {
        let wanted: HashSet<_> = candidates.iter().map(|it| (it.port.domain, it.address)).collect();
        let (mut open, now) = (HashSet::new(), seconds());
        // In the order in which connections are promoted, so that the scan misses none.
        for map in [&self.maps.crowded, &self.maps.half_open, &self.maps.connections] {
            let found = map.read_matching(|key, entry| {
                !is_expired(*entry, now) && wanted.contains(&(key.domain, key.destination))
            })?;
            open.extend(
                found
                    .into_iter()
                    .map(|(key, entry)| (key.domain, entry.endpoint, key.destination)),
            );
        }
        Ok(open)
    }

    fn for_each_domain(&self, mut work: impl FnMut(&mut Domain)) {
        let domains = Vec::from_iter(lock(&self.domains).values().cloned());
        domains.iter().for_each(|domain| work(&mut lock(domain)));
    }
}

impl Domain {
    fn add_candidates(&self, now: u32, share: usize, candidates: &mut Vec<Candidate>) {
        let limit = if self.len > share {
            ENDPOINT_MAX.min(share / self.clients.len())
        } else {
            ENDPOINT_MAX
        };
        for client in self.clients.values() {
            let port = PortId {
                domain: client.domain,
                endpoint: client.endpoint,
                ifindex: 0,
            };
            // Going down to half of the limit keeps the scans rare.
            let mut excess = if client.len > limit { client.len - limit / 2 } else { 0 };
            let has_expired = |answers: &[Answer]| answers.iter().any(|answer| answer.expires <= now);
            let mut entries = Vec::from_iter(
                client
                    .addresses
                    .iter()
                    .filter(|(_, entry)| excess > 0 || has_expired(&entry.answers)),
            );
            entries.sort_by_cached_key(|(_, entry)| {
                (
                    !entry.grants.is_empty(),
                    entry.answers.iter().map(|answer| answer.refreshed).max(),
                )
            });
            for (&address, entry) in entries {
                if excess > 0 || has_expired(&entry.answers) {
                    candidates.push(Candidate {
                        port,
                        address,
                        is_evicted: excess > 0,
                    });
                }
                excess = excess.saturating_sub(entry.answers.len());
            }
        }
    }
}
