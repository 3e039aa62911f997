//! Keeps gateways and load balancers programmed as objects, backend health, uplinks and the host's routes change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use datapath_common::gateway::{GATEWAY_HOST, Uplink};
use datapath_common::slot;
use overlay::forwarding::backends::Health;
use overlay::name::DomainName;

use super::datapath::Datapath;
use crate::bpf::attach::Hook;
use crate::diff::edge::diff;
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::lower::host_routes::Host;
use crate::monitor::gateway::GatewayMonitor;
use crate::monitor::nat_gc::NatTables;
use crate::sys::host_routes::first_free_port;
use crate::sys::offload;
use crate::table::registry::{Entry, Operation, Tables};

#[derive(Debug, Default)]
pub(crate) struct Edges {
    domains: BTreeMap<DomainName, LocalEdge>,
    /// The nodes' addresses in `HOST_ROUTES`. Until they are known, that map stays as the last run left it.
    pub(super) protected: Option<Arc<BTreeSet<IpAddr>>>,
}

impl Datapath {
    /// Reprograms only a domain's load balancers.
    pub fn set_health(&mut self, domain: &DomainName, health: Health) -> Result<(), Error> {
        self.recover()?;
        let Some(local) = self.edges.domains.get_mut(domain) else {
            return Ok(());
        };
        local.edge.health = health;
        self.write_edge(domain).map(drop)
    }

    /// Replaces the live state of all gateways.
    pub fn set_uplinks(&mut self, uplinks: &BTreeMap<u64, Uplink>) -> Result<(), Error> {
        let map = &self.state.maps.uplinks;
        let in_use = |id: &u64| {
            uplinks.contains_key(id)
                || self
                    .state
                    .installed
                    .tables()
                    .gateways
                    .values()
                    .any(|it| it.uplink == *id)
        };
        let unused: Vec<u64> = map.read()?.into_keys().filter(|id| !in_use(id)).collect();
        map.remove(&unused)
            .and_then(|()| map.put(&Vec::from_iter(uplinks.clone())))
            .map_err(|stopped| stopped.error)?;
        let domains = self.state.installed.tables().gateway_domains().into_iter();
        self.state.obey(&Vec::from_iter(
            domains.map(|domain| Operation::Bump(slot::domain(domain))),
        ))?;
        self.attach_outside()
    }

    /// Opens the monitor that computes the input of [`Self::set_uplinks`].
    pub fn gateway_monitor(&self) -> Result<GatewayMonitor, Error> {
        GatewayMonitor::open(&self.stubs.ebpf, self.local)
    }

    /// Opens the translation maps for use on another thread.
    pub fn nat_tables(&self) -> Result<NatTables, Error> {
        NatTables::open(&self.stubs.ebpf)
    }

    /// Returns the number of map operations.
    pub(crate) async fn apply_edge(&mut self, domain: &DomainName, local: LocalEdge) -> Result<usize, Error> {
        let (empty, nodes) = (
            local.edge.is_empty(),
            (!local.edge.gateways.is_empty()).then(|| local.edge.node_addresses.clone()),
        );
        let gateways = self.state.installed.tables().gateways.clone();
        self.edges.domains.insert(domain.clone(), local);
        let written = self.write_edge(domain);
        if empty {
            self.edges.domains.remove(domain);
        }
        let nodes = nodes.or_else(|| self.edges.protected.clone());
        if nodes != self.edges.protected || gateways != self.state.installed.tables().gateways {
            self.edges.protected = nodes;
            self.refresh_host_routes()
                .await
                .inspect_err(|_| self.edges.protected = None)?;
        }
        written
    }

    fn write_edge(&mut self, domain: &DomainName) -> Result<usize, Error> {
        let written = self
            .state
            .maps
            .write_edge(&self.edges.domains[domain], &mut self.state.installed);
        self.state.unknown |= matches!(&written, Err(error) if !matches!(error, Error::Full { .. }));
        written
    }

    pub(crate) async fn refresh_host_routes(&mut self) -> Result<(), Error> {
        let tables = self.state.installed.tables();
        let wanted = match &self.edges.protected {
            _ if tables.gateways.is_empty() && tables.host_routes.is_empty() => return Ok(()),
            _ if tables.gateways.is_empty() => Tables::default(),
            Some(nodes) => {
                let host = Host {
                    links: &self.links,
                    addresses: &self.netlink.addresses().await?,
                    first_port: first_free_port(),
                };
                host.lower(self.netlink.host_routes().await?, nodes)
            }
            None => return Ok(()),
        };
        let installed = Tables {
            host_routes: tables.host_routes.clone(),
            ..Tables::default()
        };
        let mut operations = diff(&installed, &wanted, tables.gateway_domains());
        // A node's address is denied before a route to it exists.
        operations.sort_by_key(|it| !matches!(it, Operation::Put(Entry::HostRoute(_, route)) if route.ifindex == 0));
        self.state.obey(&operations)?;
        self.attach_outside()
    }

    /// Attaches to the gateways' interfaces, and in mode `host` to those that have routes.
    fn attach_outside(&mut self) -> Result<(), Error> {
        let tables = self.state.installed.tables();
        let allowed: BTreeSet<u64> = tables
            .gateways
            .values()
            .filter(|it| it.flags & GATEWAY_HOST != 0)
            .map(|it| it.uplink)
            .collect();
        let routed = tables
            .host_routes
            .values()
            .filter(|it| allowed.contains(&0) || allowed.contains(&it.interface));
        let uplinks = self.state.maps.uplinks.read()?.into_values().map(|it| it.ifindex);
        let wanted: BTreeSet<u32> = routed
            .map(|it| it.ifindex)
            .chain(uplinks)
            .filter(|it| !tables.ports.contains_key(it))
            .collect();
        for link in wanted.iter().filter_map(|ifindex| self.links.get(ifindex)) {
            if !self.stubs.attached.contains(&(link.ifindex, Hook::FromOutside)) {
                offload::disable_lro(&link.name);
                self.stubs.attach(link, Hook::FromOutside)?;
            }
        }
        if self.succession.is_pending() {
            return Ok(());
        }
        self.stubs.sweep(&self.links, Hook::FromOutside, &wanted)
    }
}
