//! The periodic checks and counters of a host.

use std::collections::BTreeMap;

use tracing::{debug, warn};

use super::audits::Audited;
use super::conntrack_gc::Sweep;
use super::link_drops::Lost;
use super::offload_test::Streams;
use super::selftest::Tests;
use crate::bpf::bpffs::Pins;
use crate::bpf::maps::state::MapState;
use crate::lower::Local;
use crate::sys::netlink::{Link, Netlink};
use crate::underlay::device::Devices;

/// The state of each monitor.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    pub(crate) audited: Audited,
    pub(crate) lost: Lost,
    pub(crate) tests: Tests,
    pub(crate) streams: Streams,
    sweep: Sweep,
}

/// The host state that the monitors read.
#[derive(Debug)]
pub(crate) struct Observed<'a> {
    pub(crate) local: Local,
    pub(crate) pins: &'a Pins,
    pub(crate) state: &'a MapState,
    pub(crate) netlink: &'a Netlink,
    pub(crate) links: &'a BTreeMap<u32, Link>,
    pub(crate) devices: &'a Devices,
}

impl Monitors {
    /// Advances every monitor by one tick. It is called once per second.
    pub(crate) async fn poll(&mut self, host: &Observed<'_>) {
        self.lost.poll(host).await;
        if let Err(error) = self.tests.poll(host) {
            warn!(error = error.words(), "cannot test the tunnel devices");
        }
        self.streams.poll(host);
        match self.sweep.step(&host.state.maps) {
            Ok(0) => {}
            Ok(removed) => debug!(removed, "removed expired connections"),
            Err(error) => warn!(error = error.words(), "cannot remove expired connections"),
        }
    }
}
