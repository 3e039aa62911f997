//! Reads flow log events, for opened and closed connections, from a ring buffer.

use std::fmt;

use aya::Ebpf;
use aya::maps::{MapData, PerCpuArray, RingBuf};
use datapath_common::observe::FlowEvent;

use super::record::{Clock, as_initiated, matches};
use super::{Observed, Outcome};
use crate::bpf::maps::{reopen, shared};
use crate::bpf::resizable::{ResizableMaps, Usage};
use crate::error::Error;

/// The reader of flow log events. The datapath sends no wakeups, so poll it.
pub struct FlowEvents {
    ring: RingBuf<MapData>,
    lost: PerCpuArray<MapData, u64>,
}

impl FlowEvents {
    pub(crate) fn open(ebpf: &Ebpf, maps: &ResizableMaps) -> Result<Self, Error> {
        maps.allocate(Usage::FlowLog)?;
        Ok(Self {
            ring: reopen("FLOW_EVENTS", &maps.descriptor(ebpf, "FLOW_EVENTS")?)?,
            lost: shared(ebpf, "EVENTS_LOST")?,
        })
    }

    /// Consumes the pending events.
    pub fn drain(&mut self) -> impl Iterator<Item = Observed> {
        let clock = Clock::read();
        std::iter::from_fn(move || {
            let record = self.ring.next().filter(|it| it.len() == size_of::<FlowEvent>())?;
            // SAFETY: the record has the size of an event, which consists of integers.
            let event = unsafe { record.as_ptr().cast::<FlowEvent>().read_unaligned() };
            let mut it = Observed::new(
                &event.key.tuple,
                Outcome::Tracked(event.key.outcome),
                clock.millis(event.time),
            );
            it.rules = matches(event.rules);
            it.counts = event
                .counts
                .map(|it| (it.packets != 0).then_some((it.packets, it.bytes)));
            if event.reply != 0 {
                it.counts.reverse();
            }
            if event.translated != 0 {
                it.translate(as_initiated(&event.arrived, &event.leaves, event.reply != 0));
            }
            Some(it)
        })
    }

    /// The number of events lost because the ring was full.
    pub fn lost(&self) -> Result<u64, Error> {
        Ok(self
            .lost
            .get(&0, 0)
            .map_err(Error::map("read", "EVENTS_LOST"))?
            .iter()
            .sum())
    }
}

impl fmt::Debug for FlowEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlowEvents").finish_non_exhaustive()
    }
}
