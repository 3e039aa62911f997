//! Writes a domain into unpinned maps, for the packet tests.
//!
//! It shares the lowering, diff and write code with the daemon, so the programs under test see the same entries and
//! generations as on a real host.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use aya::Ebpf;
use datapath_common::Peer;
use membership::id::NodeId;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};

use super::apply::{change, release_numbers};
use crate::bpf::maps::Maps;
use crate::config::Config;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::lower::{Ground, Interface, Local, Tunnels, lower, number_tunnels};
use crate::monitor::audits::{AuditCount, Audited};
use crate::monitor::drops::{self, DropCount};
use crate::table::ids::{Name, Numbers};
use crate::table::set_ids::Fresh;

/// Writes domains into the maps of a loaded object, and tracks their content.
pub struct Rehearsal {
    maps: Maps,
    installed: Installed,
    numbers: Numbers,
    fresh: Fresh,
    local: Local,
    audited: Audited,
}

impl fmt::Debug for Rehearsal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rehearsal").finish_non_exhaustive()
    }
}

impl Rehearsal {
    /// Opens the object's maps and reads back their content. Only the tunnel settings of `config` are used.
    pub fn on(ebpf: &Ebpf, config: &Config) -> Result<Self, Error> {
        let maps = Maps::unpinned(ebpf)?;
        let installed = Installed::new(maps.read()?);
        Ok(Self {
            numbers: maps.read_numbers()?,
            fresh: Fresh::above(installed.tables().highest_number()),
            maps,
            installed,
            local: Local {
                ipv4: config.ipv4,
                ipv6: config.ipv6,
                port: config.port,
                geneve_port: config.geneve_port,
                strict_vxlan: config.strict_vxlan,
            },
            audited: Audited::default(),
        })
    }

    /// Applies one domain and returns the number of map operations. Ports without an interface are left out. `route`
    /// returns the tunnel for a local and a remote address.
    pub fn apply(
        &mut self,
        wanted: &Forwarding,
        interfaces: &BTreeMap<EndpointName, Interface>,
        route: impl Fn(IpAddr, IpAddr) -> Peer,
    ) -> Result<usize, Error> {
        let (numbers, fresh) = self.numbers.assign(wanted);
        self.maps.put_numbers(&fresh).map_err(|stopped| stopped.error)?;
        let vnis = wanted.networks.values().map(|segment| segment.vni.get()).collect();
        let mine = self.installed.tables().part(numbers.domain, &vnis);
        let tunnels = self.tunnels(wanted, &mine.peers, route);
        let ground = Ground {
            numbers: &numbers,
            interfaces,
            tunnels: &tunnels,
            installed: &mine,
            everything: self.installed.tables(),
            fresh: &mut self.fresh,
        };
        let mut tables = lower(wanted, ground);
        let edge = self
            .maps
            .write_edge(&LocalEdge::new(wanted, &numbers, &tunnels), &mut self.installed)?;
        let operations = change(&self.installed, &mine, &mut tables);
        self.maps.obey(&operations, &mut self.installed)?;
        self.audited.set(wanted);
        Ok(operations.len() + edge)
    }

    fn tunnels(
        &self,
        wanted: &Forwarding,
        installed: &BTreeMap<u32, Peer>,
        route: impl Fn(IpAddr, IpAddr) -> Peer,
    ) -> Tunnels {
        let hosts = wanted.hosts.iter();
        let ends: BTreeMap<NodeId, (IpAddr, IpAddr)> = hosts
            .filter_map(|(host, vtep)| Some((*host, self.local.tunnel(vtep)?)))
            .collect();
        let numbers = number_tunnels(installed, ends.values().map(|(_, remote)| *remote));
        let number = |(_, remote): &(IpAddr, IpAddr)| numbers.get(remote).copied();
        let peers = ends.values();
        Tunnels {
            hosts: ends
                .iter()
                .filter_map(|(host, ends)| Some((*host, number(ends)?)))
                .collect(),
            peers: peers
                .filter_map(|ends| Some((number(ends)?, route(ends.0, ends.1))))
                .collect(),
        }
    }

    /// Releases the local IDs of domains and endpoints that have no installed entries.
    pub fn release_numbers(&mut self) -> Result<(), Error> {
        release_numbers(&mut self.maps, &mut self.numbers, &self.installed, []).map(|_| ())
    }

    /// The local ID of a domain, or of one of its endpoints.
    #[must_use]
    pub fn number(&self, domain: &DomainName, endpoint: Option<&EndpointName>) -> Option<u32> {
        self.numbers.number(&Name {
            domain: domain.clone(),
            endpoint: endpoint.cloned(),
        })
    }

    /// The drop counters, summed over CPUs.
    pub fn drops(&self) -> Result<Vec<DropCount>, Error> {
        let counts = self.maps.drops()?;
        Ok(counts
            .into_iter()
            .map(|(key, count)| drops::named(key, count, &self.numbers))
            .collect())
    }

    /// The audit rule counters, summed over CPUs. They restart when the rules of their direction change.
    pub fn audits(&self) -> Result<Vec<AuditCount>, Error> {
        let counts = self.maps.audits()?;
        Ok(self.audited.named(&counts, &self.numbers, self.installed.tables()))
    }
}
