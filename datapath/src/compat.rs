//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use std::collections::BTreeMap;
use std::time::Duration;

use aya::Ebpf;
use datapath_common::punt::{PuntKey, PuntRule};
use ipnet::IpNet;
use membership::id::NodeId;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::name::{DomainName, EndpointName};
use overlay::view::edge::PortBlock;
use overlay::view::fact::Vtep;

use crate::bpf::punt::Punts;
use crate::config::Config;
use crate::host::datapath::Datapath;
use crate::host::map_writer::MapWriter;
use crate::{AuditCount, DropCount, Error, Importer, Prober, Status};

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
    pub fn ask(&mut self, key: PuntKey, rule: PuntRule) -> Result<(), Error> {
        self.add_rule(key, rule)
    }
}

impl MapWriter {
    #[deprecated = "renamed to `local_id`"]
    pub fn number(&self, domain: &DomainName, endpoint: Option<&EndpointName>) -> Option<u32> {
        self.local_id(domain, endpoint)
    }

    #[deprecated = "renamed to `open`"]
    pub fn on(ebpf: &Ebpf, config: &Config) -> Result<Self, Error> {
        Self::open(ebpf, config)
    }

    #[deprecated = "renamed to `release_ids`"]
    pub fn release_numbers(&mut self) -> Result<(), Error> {
        self.release_ids()
    }
}

impl Datapath {
    #[deprecated = "use `reader`"]
    pub fn status(&self) -> Status {
        self.reader().status()
    }

    #[deprecated = "use `reader`"]
    pub fn drops(&self) -> Result<Vec<DropCount>, Error> {
        self.reader().drops()
    }

    #[deprecated = "use `reader`"]
    pub fn audits(&self) -> Result<Vec<AuditCount>, Error> {
        self.reader().audits()
    }

    #[deprecated = "use `reader`"]
    pub fn connections_by_domain(&self) -> Result<BTreeMap<DomainName, u64>, Error> {
        self.reader().connections_by_domain()
    }

    #[deprecated = "use `exporter`"]
    pub fn export_connections(&self, domain: &DomainName, prefixes: &[IpNet]) -> Result<Vec<TrackedConnection>, Error> {
        self.exporter(Some(domain)).connections(prefixes)
    }

    #[deprecated = "use `exporter`"]
    pub fn export_translations(
        &self,
        domain: &DomainName,
        prefixes: &[IpNet],
    ) -> Result<Vec<TrackedTranslation>, Error> {
        self.exporter(Some(domain)).translations(prefixes)
    }

    #[deprecated = "use `exporter`"]
    pub fn export_steps(&self, domain: &DomainName, prefixes: &[IpNet]) -> Result<Vec<TrackedStep>, Error> {
        self.exporter(Some(domain)).steps(prefixes)
    }

    #[deprecated = "use `exporter`"]
    pub fn export_closed(&self, blocks: &[PortBlock]) -> Result<Vec<ClosedConnection>, Error> {
        self.exporter(None).closed(blocks)
    }

    #[deprecated = "use `importer`"]
    pub fn import_connections(
        &mut self,
        (domain, endpoint): (&DomainName, &EndpointName),
        prefixes: &[IpNet],
        connections: &[TrackedConnection],
    ) -> Result<(), Error> {
        self.importer(domain, endpoint, prefixes)?.connections(connections)
    }

    #[deprecated = "use `importer`"]
    pub fn import_translations(
        &mut self,
        domain: &DomainName,
        translations: &[TrackedTranslation],
    ) -> Result<(), Error> {
        let ids = self.assign_names(domain, [].into_iter())?;
        Importer::new(self, ids.domain, 0, &[]).translations(translations)
    }

    #[deprecated = "use `importer`"]
    pub fn import_steps(&mut self, domain: &DomainName, steps: &[TrackedStep]) -> Result<(), Error> {
        let ids = self.assign_names(domain, [].into_iter())?;
        Importer::new(self, ids.domain, 0, &[]).steps(steps)
    }

    #[deprecated = "use `importer`"]
    pub fn import_closed(&self, closed: &[ClosedConnection]) -> Result<(), Error> {
        Importer::new(self, 0, 0, &[]).closed(closed)
    }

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
    pub fn want(&mut self, hosts: &BTreeMap<NodeId, Vtep>) -> Result<(), Error> {
        self.set_hosts(hosts)
    }
}
