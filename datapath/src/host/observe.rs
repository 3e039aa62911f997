//! Turns tracing, capturing and flow logging on and off.

use std::sync::Arc;

use datapath_common::DOMAIN_HISTORY;
use datapath_common::observe::{OBSERVE_CAPTURE, OBSERVE_FLOWS, OBSERVE_TRACE};
use overlay::name::DomainName;

use super::datapath::Datapath;
use crate::error::Error;
use crate::monitor::dns::DnsAnswers;
use crate::monitor::observe::{FlowEvents, Observer};
use crate::table::ids::Name;
use crate::table::registry::Operation;

impl Datapath {
    /// Opens a reader of connections, drop samples and traces that other threads can use.
    pub fn observer(&self) -> Result<Observer, Error> {
        Observer::open(&self.stubs.ebpf, &self.state.maps.resizable)
    }

    /// The DNS answers that rules by name match.
    #[must_use]
    pub fn dns_answers(&self) -> Arc<DnsAnswers> {
        self.dns.clone()
    }

    /// Invalidates the cached flows of the domains with a traffic history, so that their connections are recorded again.
    pub fn record_again(&mut self) -> Result<(), Error> {
        let domains = self.state.installed.tables().domains.values();
        let recording = domains.filter(|domain| domain.flags & DOMAIN_HISTORY != 0);
        self.state
            .apply(&Vec::from_iter(recording.map(|domain| Operation::Bump(domain.slot))))
    }

    /// Starts reporting connections, until the datapath is opened again.
    pub fn flow_events(&mut self) -> Result<FlowEvents, Error> {
        let events = FlowEvents::open(&self.stubs.ebpf, &self.state.maps.resizable)?;
        self.set_flag(OBSERVE_FLOWS, true).map(|()| events)
    }

    /// Tells the programs whether any live trace or capture is running.
    pub fn set_observing(&mut self, trace: bool, capture: bool) -> Result<(), Error> {
        self.set_flag(OBSERVE_TRACE, trace)?;
        self.set_flag(OBSERVE_CAPTURE, capture)
    }

    /// The local ID of an installed domain, and those of its egress and ingress rule sets.
    #[must_use]
    pub fn domain_ids(&self, domain: &DomainName) -> Option<(u32, [u32; 2])> {
        let id = self.state.ids.id(&Name {
            domain: domain.clone(),
            endpoint: None,
        })?;
        self.state
            .installed
            .tables()
            .domains
            .get(&id)
            .map(|it| (id, [it.egress, it.ingress]))
    }

    pub(super) fn set_flag(&mut self, flag: u32, on: bool) -> Result<(), Error> {
        let mut settings = self.state.maps.settings()?.ok_or(Error::Part("SETTINGS"))?;
        if (settings.kernel & flag != 0) == on {
            return Ok(());
        }
        settings.kernel ^= flag;
        self.state.maps.set_settings(settings)
    }
}
