//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::collections::BTreeMap;
use std::time::Duration;

use aya::Ebpf;
use datapath_common::punt::{PuntKey, PuntRule};
use membership::id::NodeId;
use overlay::name::{DomainName, EndpointName};
use overlay::view::fact::Vtep;

use crate::Prober;
use crate::bpf::punt::Punts;
use crate::config::Config;
use crate::host::datapath::Datapath;
use crate::host::map_writer::MapWriter;

pub(crate) mod root {
    use std::time::Duration;

    #[deprecated = "renamed to `InvalidFunction`"]
    pub use crate::InvalidFunction as Unfit;
    #[deprecated = "renamed to `TestOutcome`"]
    pub type Tested = crate::function::tester::TestOutcome;
    #[deprecated = "renamed to `MapWriter`"]
    pub type Rehearsal = crate::host::map_writer::MapWriter;
    #[deprecated = "renamed to `COUNTS_TTL`"]
    pub const COUNTED_FOR: Duration = crate::host::status::COUNTS_TTL;
}

impl Punts {
    #[deprecated = "renamed to `add_rule`"]
    pub fn ask(&mut self, key: PuntKey, rule: PuntRule) -> Result<(), crate::error::Error> {
        self.add_rule(key, rule)
    }
}

impl MapWriter {
    #[deprecated = "renamed to `local_id`"]
    pub fn number(&self, domain: &DomainName, endpoint: Option<&EndpointName>) -> Option<u32> {
        self.local_id(domain, endpoint)
    }

    #[deprecated = "renamed to `open`"]
    pub fn on(ebpf: &Ebpf, config: &Config) -> Result<Self, crate::error::Error> {
        Self::open(ebpf, config)
    }

    #[deprecated = "renamed to `release_ids`"]
    pub fn release_numbers(&mut self) -> Result<(), crate::error::Error> {
        self.release_ids()
    }
}

impl Datapath {
    #[deprecated = "renamed to `handle_events`"]
    pub async fn follow_up(&mut self) -> bool {
        self.handle_events().await
    }

    #[deprecated = "renamed to `events_pending`"]
    pub async fn noticed(&mut self) {
        self.events_pending().await
    }

    #[deprecated = "renamed to `upgrade_pending_for`"]
    pub fn waits(&self) -> Option<Duration> {
        self.upgrade_pending_for()
    }
}

impl Prober {
    #[deprecated = "renamed to `set_hosts`"]
    pub fn want(&mut self, hosts: &BTreeMap<NodeId, Vtep>) -> Result<(), crate::error::Error> {
        self.set_hosts(hosts)
    }
}
