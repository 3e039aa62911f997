//! The filters and results of a live trace.

use std::collections::BTreeSet;
use std::sync::Arc;

use datapath_common::ConnectionKey;
use datapath_common::observe::{Sample, SampleKey, filter_ports};
use overlay::model::trace::Tuple;

use super::record::{Clock, tuple};
use super::{Observed, Observer, Outcome};
use crate::error::Error;
use crate::table::tables::{address, ip};

/// Maximum number of results per trace, divided among its filters.
const RESULTS_MAX: usize = 2048;

/// Installed filters. They need [`crate::Datapath::set_observing`], and are removed on drop.
#[derive(Debug)]
pub struct LiveTrace {
    maps: Arc<Observer>,
    filters: BTreeSet<ConnectionKey>,
}

impl LiveTrace {
    /// Starts tracing these tuples, with any source port. Returns `None` if another trace already has one of them.
    pub fn start(maps: Arc<Observer>, domain: u32, tuples: &BTreeSet<Tuple>) -> Result<Option<Self>, Error> {
        let filters = tuples.iter().map(|it| ConnectionKey {
            domain,
            // For ICMP and ICMPv6, the key holds the type of an echo request.
            ports: match it.protocol {
                1 => 8 << 24,
                58 => 128 << 24,
                _ => it.destination.port().into(),
            },
            protocol: it.protocol.into(),
            source: address(it.source.ip()),
            destination: address(it.destination.ip()),
        });
        let filters = BTreeSet::from_iter(filters);
        if maps.filters.read()?.keys().any(|it| filters.contains(it)) {
            return Ok(None);
        }
        let trace = Self { maps, filters };
        // A packet may have added a result while an earlier trace was ending.
        trace.clear()?;
        let entries = trace
            .filters
            .iter()
            .map(|it| (*it, (RESULTS_MAX / tuples.len()).max(8) as u32));
        trace
            .maps
            .filters
            .put(&Vec::from_iter(entries))
            .map_err(|it| it.error)?;
        Ok(Some(trace))
    }

    /// The outcomes of the matching packets so far.
    pub fn results(&self) -> Result<Vec<Observed>, Error> {
        let clock = Clock::read();
        let results = self.entries()?.filter(|(_, it)| it.time != 0).map(|(key, sample)| {
            let mut it = Observed::sampled(&key, &sample, clock);
            if let Outcome::Tunnel(to) = &mut it.outcome {
                *to = self.maps.peers.get(&sample.peer)?.map(|peer| ip(peer.remote));
            }
            if sample.leaves != ConnectionKey::ZERO {
                it.translate((it.tuple, tuple(&sample.leaves)));
                it.tuple.destination = tuple(&sample.leaves).destination;
            }
            Ok(it)
        });
        results.collect()
    }

    fn entries(&self) -> Result<impl Iterator<Item = (SampleKey, Sample)>, Error> {
        Ok(self
            .maps
            .traced
            .read_all()?
            .into_iter()
            .filter(|(SampleKey { tuple, .. }, _)| {
                self.filters.contains(&ConnectionKey {
                    ports: filter_ports(tuple.protocol, tuple.ports),
                    ..*tuple
                })
            }))
    }

    fn clear(&self) -> Result<(), Error> {
        self.maps
            .filters
            .remove(&Vec::from_iter(self.filters.iter().copied()))
            .map_err(|it| it.error)?;
        self.maps
            .traced
            .remove(&Vec::from_iter(self.entries()?.map(|(key, _)| key)))
            .map_err(|it| it.error)
    }
}

impl Drop for LiveTrace {
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "cannot remove a trace's filters");
        }
    }
}
