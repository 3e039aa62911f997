//! Kernel drops on Fabric's interfaces, read from the link statistics.

use std::collections::BTreeMap;

use datapath_common::{Count, DropKey, Reason};
use tracing::warn;

use super::poll::HostState;
use crate::sys::link_counters::{self, Statistics};

/// The time between two readings grows by one tick for every this many interfaces.
const LINKS_PER_TICK: usize = 1000;

/// The kernel's drops since the process started, including those that an interface had already counted by then.
#[derive(Debug, Default)]
pub(crate) struct LinkDrops {
    seen: BTreeMap<u32, Statistics>,
    counts: BTreeMap<DropKey, Count>,
    /// Ticks until the next reading.
    ticks_left: usize,
}

/// The local IDs of the domain and the endpoint that own an interface.
pub(crate) type OwnerIds = (u32, u32);

impl LinkDrops {
    /// Adds the increase since the last reading. A counter that decreased means that the interface was replaced.
    fn record(&mut self, owners: &BTreeMap<u32, OwnerIds>, statistics: &BTreeMap<u32, Statistics>) {
        self.seen.retain(|ifindex, _| owners.contains_key(ifindex));
        for (ifindex, (domain, endpoint)) in owners {
            let Some(now) = statistics.get(ifindex).copied() else {
                continue;
            };
            let before = self.seen.insert(*ifindex, now).unwrap_or_default();
            let more = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
            for (reason, packets) in [
                (Reason::DeviceReceive, more(now.rx_dropped, before.rx_dropped)),
                (Reason::DeviceTransmit, more(now.tx_dropped, before.tx_dropped)),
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

impl LinkDrops {
    /// Call it on every tick. It reads all interfaces at once, and less often if there are many.
    pub(crate) fn poll(&mut self, host: &HostState<'_>) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left > 0 {
            return;
        }
        self.ticks_left = 1 + host.links.len() / LINKS_PER_TICK;
        let ports = host.state.installed.tables().ports.iter();
        let mut owners: BTreeMap<u32, OwnerIds> = ports
            .map(|(ifindex, port)| (*ifindex, (port.domain, port.endpoint)))
            .collect();
        owners.extend(host.devices.indices().map(|ifindex| (ifindex, (0, 0))));
        if owners.is_empty() {
            return;
        }
        match link_counters::read() {
            Ok(by_name) => {
                let of = |ifindex: &u32| Some((*ifindex, *by_name.get(&host.links.get(ifindex)?.name)?));
                self.record(&owners, &owners.keys().filter_map(of).collect());
            }
            Err(error) => warn!(error = error.with_causes(), "cannot read the interfaces' counters"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_accumulate_across_replaced_interfaces() {
        let mut lost = LinkDrops::default();
        let owners = BTreeMap::from([(5, (1, 2)), (6, (0, 0))]);
        let statistics = |received, sent| {
            BTreeMap::from([
                (
                    5,
                    Statistics {
                        rx_dropped: received,
                        tx_dropped: sent,
                    },
                ),
                (7, Statistics::default()),
            ])
        };
        let counted = |lost: &LinkDrops| -> Vec<_> {
            lost.counts()
                .map(|(key, count)| (key.endpoint, key.reason, count.packets))
                .collect()
        };
        lost.record(&owners, &statistics(0, 3));
        assert_eq!(counted(&lost), [(2, 45, 3)]);
        lost.record(&owners, &statistics(1, 3));
        assert_eq!(counted(&lost), [(2, 44, 1), (2, 45, 3)]);
        // A new interface reuses the index of a deleted one.
        lost.record(&owners, &statistics(0, 2));
        assert_eq!(counted(&lost), [(2, 44, 1), (2, 45, 5)]);
        lost.record(&BTreeMap::new(), &statistics(9, 9));
        lost.record(&owners, &statistics(1, 0));
        assert_eq!(counted(&lost), [(2, 44, 2), (2, 45, 5)]);
        lost.forget(|number| number == 2);
        assert_eq!(counted(&lost), []);
    }
}
