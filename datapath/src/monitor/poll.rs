//! The periodic checks and counters of a host.

use std::collections::BTreeMap;

use tracing::{debug, warn};

use super::conntrack_gc::ConntrackGc;
use super::link_drops::LinkDrops;
use super::offload_test::OffloadTest;
use super::selftest::SelfTests;
use crate::bpf::bpffs::Pins;
use crate::bpf::maps::state::MapState;
use crate::lower::LocalVtep;
use crate::sys::netlink::Link;
use crate::underlay::device::Devices;

/// The state of each monitor.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    pub(crate) link_drops: LinkDrops,
    pub(crate) self_tests: SelfTests,
    pub(crate) offload_test: OffloadTest,
    conntrack_gc: ConntrackGc,
}

/// The host state that the monitors read.
#[derive(Debug)]
pub(crate) struct HostState<'a> {
    pub(crate) local: LocalVtep,
    pub(crate) pins: &'a Pins,
    pub(crate) state: &'a MapState,
    pub(crate) links: &'a BTreeMap<u32, Link>,
    pub(crate) devices: &'a Devices,
    /// Another build's programs still get the packets, and would report a test's result in their own map.
    pub(crate) is_upgrading: bool,
}

impl Monitors {
    /// Advances every monitor by one tick. It is called once per second.
    pub(crate) fn poll(&mut self, host: &HostState<'_>) {
        self.link_drops.poll(host);
        if !host.is_upgrading
            && let Err(error) = self.self_tests.poll(host)
        {
            warn!(error = error.with_causes(), "cannot test the tunnel devices");
        }
        self.offload_test.poll(host);
        let stations = host.state.installed.tables().stations.len();
        if let Err(error) = host.state.maps.grow_caches(stations) {
            warn!(error = error.with_causes(), "cannot enlarge the datapath's caches");
        }
        match self.conntrack_gc.step(&host.state.maps) {
            Ok(0) => {}
            Ok(removed) => debug!(removed, "removed expired connections"),
            Err(error) => warn!(error = error.with_causes(), "cannot remove expired connections"),
        }
    }
}
