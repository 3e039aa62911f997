//! Kernel drops on Fabric's interfaces, read from the link statistics.

use std::collections::BTreeMap;

use datapath_common::{Count, DropKey, Reason};
use tracing::warn;

use super::poll::Observed;
use crate::sys::netlink::Statistics;

/// The time between two readings grows by one tick for every this many interfaces.
const PER_LOOK: usize = 1000;

/// The kernel's drops since the process started, including those that an interface had already counted by then.
#[derive(Debug, Default)]
pub(crate) struct Lost {
    seen: BTreeMap<u32, Statistics>,
    counts: BTreeMap<DropKey, Count>,
    /// Ticks until the next reading.
    rest: usize,
}

/// The local IDs of the domain and the endpoint that own an interface.
pub(crate) type Whose = (u32, u32);

impl Lost {
    /// Adds the increase since the last reading. A counter that decreased means that the interface was replaced.
    fn note(&mut self, owners: &BTreeMap<u32, Whose>, statistics: &BTreeMap<u32, Statistics>) {
        self.seen.retain(|ifindex, _| owners.contains_key(ifindex));
        for (ifindex, (domain, endpoint)) in owners {
            let Some(now) = statistics.get(ifindex).copied() else {
                continue;
            };
            let before = self.seen.insert(*ifindex, now).unwrap_or_default();
            let more = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
            for (reason, packets) in [
                (Reason::DeviceReceive, more(now.received, before.received)),
                (Reason::DeviceTransmit, more(now.sent, before.sent)),
            ] {
                if packets > 0 {
                    let key = DropKey {
                        domain: *domain,
                        endpoint: *endpoint,
                        reason: reason as u32,
                    };
                    self.counts.entry(key).or_insert(Count { packets: 0, bytes: 0 }).packets += packets;
                }
            }
        }
    }

    /// The counters. The kernel does not count bytes.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (DropKey, Count)> {
        self.counts.iter().map(|(key, count)| (*key, *count))
    }

    /// Removes the counters of released local IDs.
    pub(crate) fn forget(&mut self, is_spare: impl Fn(u32) -> bool) {
        self.counts
            .retain(|key, _| !is_spare(key.domain) && !is_spare(key.endpoint));
    }
}

impl Lost {
    /// Call it on every tick. It reads all interfaces at once, and less often if there are many.
    pub(crate) async fn poll(&mut self, host: &Observed<'_>) {
        self.rest = self.rest.saturating_sub(1);
        if self.rest > 0 {
            return;
        }
        self.rest = 1 + host.links.len() / PER_LOOK;
        let ports = host.state.installed.tables().ports.iter();
        let mut owners: BTreeMap<u32, Whose> = ports
            .map(|(ifindex, port)| (*ifindex, (port.domain, port.endpoint)))
            .collect();
        owners.extend(host.devices.indices().map(|ifindex| (ifindex, (0, 0))));
        if owners.is_empty() {
            return;
        }
        match host.netlink.statistics().await {
            Ok(statistics) => self.note(&owners, &statistics),
            Err(error) => warn!(error = error.words(), "cannot read the interfaces' counters"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_accumulate_across_replaced_interfaces() {
        let mut lost = Lost::default();
        let owners = BTreeMap::from([(5, (1, 2)), (6, (0, 0))]);
        let said = |received, sent| BTreeMap::from([(5, Statistics { received, sent }), (7, Statistics::default())]);
        let counted = |lost: &Lost| -> Vec<_> {
            lost.counts()
                .map(|(key, count)| (key.endpoint, key.reason, count.packets))
                .collect()
        };
        lost.note(&owners, &said(0, 3));
        assert_eq!(counted(&lost), [(2, 45, 3)]);
        lost.note(&owners, &said(1, 3));
        assert_eq!(counted(&lost), [(2, 44, 1), (2, 45, 3)]);
        // A new interface reuses the index of a deleted one.
        lost.note(&owners, &said(0, 2));
        assert_eq!(counted(&lost), [(2, 44, 1), (2, 45, 5)]);
        lost.note(&BTreeMap::new(), &said(9, 9));
        lost.note(&owners, &said(1, 0));
        assert_eq!(counted(&lost), [(2, 44, 2), (2, 45, 5)]);
        lost.forget(|number| number == 2);
        assert_eq!(counted(&lost), []);
    }
}
