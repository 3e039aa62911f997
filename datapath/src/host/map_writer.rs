//! Writes a domain into unpinned maps, for the packet tests.
//!
//! It shares the lowering, diff and write code with the daemon, so the programs under test see the same entries and
//! generations as on a real host.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use aya::Ebpf;
use datapath_common::Peer;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};

use super::ids::release_ids;
use crate::bpf::maps::Maps;
use crate::config::Config;
use crate::diff::installed::Installed;
use crate::diff::plan::Target;
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::lower::{Interface, LocalVtep, Tunnels};
use crate::monitor::audits::{AuditCount, AuditRules};
use crate::monitor::drops::{self, DropCount};
use crate::table::ids::{LocalIds, Name};
use crate::table::registry::Operation;
use crate::table::set_ids::SetIds;

/// Writes domains into the maps of a loaded object, and tracks their content.
pub struct MapWriter {
    maps: Maps,
    installed: Installed,
    ids: LocalIds,
    set_ids: SetIds,
    local: LocalVtep,
    audit_rules: AuditRules,
}

impl fmt::Debug for MapWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rehearsal").finish_non_exhaustive()
    }
}

impl MapWriter {
    /// Opens the object's maps and reads back their content. Only the tunnel settings of `config` are used.
    pub fn open(ebpf: &Ebpf, config: &Config) -> Result<Self, Error> {
        let maps = Maps::unpinned(ebpf)?;
        let installed = Installed::new(maps.read()?);
        Ok(Self {
            ids: maps.read_ids()?,
            set_ids: SetIds::above(installed.tables().highest_set_id()),
            maps,
            installed,
            local: LocalVtep {
                ipv4: config.ipv4,
                ipv6: config.ipv6,
                port: config.port,
                geneve_port: config.geneve_port,
                strict_vxlan: config.strict_vxlan,
            },
            audit_rules: AuditRules::default(),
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
        let (ids, fresh) = self.ids.assign(wanted);
        self.maps.put_ids(&fresh).map_err(|stopped| stopped.error)?;
        let tunnels = self.tunnels(wanted, &self.installed.tables().peers, route);
        let target = Target {
            wanted,
            change: None,
            ids: &ids,
            interfaces,
            tunnels: &tunnels,
        };
        let plan = target
            .snapshot(&self.installed)
            .and_then(|before| target.plan(before, self.set_ids.clone()));
        let plan = plan.ok_or_else(|| Error::Whole(wanted.domain.clone()))?;
        let edge = LocalEdge::new(wanted, &ids, &tunnels).lower(None);
        let operations = self.write(&self.installed.tunnel_additions(&tunnels))?
            + self.maps.write_edge(&edge, &mut self.installed)?
            + self.write(&plan.operations)?
            + self.write(&self.installed.tunnel_removals(tunnels.peers.into_keys()))?;
        self.audit_rules.set(wanted, ids.domain);
        Ok(operations)
    }

    fn write(&mut self, operations: &[Operation]) -> Result<usize, Error> {
        self.maps
            .apply(operations, &mut self.installed)
            .map(|()| operations.len())
    }

    fn tunnels(
        &self,
        wanted: &Forwarding,
        installed: &BTreeMap<u32, Peer>,
        route: impl Fn(IpAddr, IpAddr) -> Peer,
    ) -> Tunnels {
        let (planned, ends) = Tunnels::plan(wanted, &self.local, installed);
        let peers = ends
            .into_iter()
            .map(|(number, (local, remote))| (number, route(local, remote)));
        Tunnels {
            peers: peers.collect(),
            ..planned
        }
    }

    /// Releases the local IDs of domains and endpoints that have no installed entries.
    pub fn release_ids(&mut self) -> Result<(), Error> {
        release_ids(&mut self.maps, &mut self.ids, &self.installed, []).map(|_| ())
    }

    /// The local ID of a domain, or of one of its endpoints.
    #[must_use]
    pub fn local_id(&self, domain: &DomainName, endpoint: Option<&EndpointName>) -> Option<u32> {
        self.ids.id(&Name {
            domain: domain.clone(),
            endpoint: endpoint.cloned(),
        })
    }

    /// The drop counters, summed over CPUs.
    pub fn drops(&self) -> Result<Vec<DropCount>, Error> {
        let counts = self.maps.drops()?;
        Ok(counts
            .into_iter()
            .map(|(key, count)| drops::named(key, count, |id| self.maps.name(id)))
            .collect())
    }

    /// The audit rule counters, summed over CPUs. They restart when the rules of their direction change.
    pub fn audits(&self) -> Result<Vec<AuditCount>, Error> {
        let counts = self.maps.audits()?;
        Ok(self.audit_rules.named(&counts, |id| self.maps.domain(id)))
    }
}
