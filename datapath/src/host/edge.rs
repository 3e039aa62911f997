//! Keeps gateways and load balancers programmed as objects, backend health, uplinks and the host's routes change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use datapath_common::gateway::{GATEWAY_HOST, HOST_ROUTE_NODE, RULE_TABLES, Uplink};
use datapath_common::nat::HOST_DOMAIN;
use datapath_common::{RouteKey, slot};
use overlay::fact::HOST_INTERFACE;
use overlay::forwarding::backends::Health;
use overlay::forwarding::edge::Edge;
use overlay::name::DomainName;
use tracing::warn;

use super::datapath::Datapath;
use super::floating::former_holders;
use crate::bpf::attach::Hook;
use crate::bpf::resizable::Usage;
use crate::diff::edge::diff;
use crate::error::Error;
use crate::lower::edge::LoweredEdge;
use crate::lower::host_routes::{Host, shares};
use crate::monitor::gateway::GatewayMonitor;
use crate::monitor::nat_gc::inbound::{self, InboundConnection};
use crate::monitor::nat_gc::{NatTables, SharedEdges};
use crate::sys::host_routes::first_free_port;
use crate::sys::links::fnv1a;
use crate::sys::offload;
use crate::sys::routing_policy::RoutingPolicy;
use crate::table::registry::{Entry, Key, Operation, Prefix, Tables};

#[derive(Debug, Default)]
pub(crate) struct Edges {
    pub(super) domains: BTreeMap<DomainName, Arc<LoweredEdge>>,
    /// The same data, shared with NAT garbage collection.
    shared: SharedEdges,
    /// The interfaces of the host's routes. Until they are known, no hook is detached.
    routed: Option<BTreeSet<u32>>,
    /// The nodes' addresses in `HOST_ROUTES`. Until they are known, that map stays as the last run left it.
    pub(super) protected: Option<Arc<BTreeSet<IpAddr>>>,
}

impl Datapath {
    /// Reprograms only a domain's load balancers.
    pub fn set_health(&mut self, domain: &DomainName, health: Health) -> Result<(), Error> {
        self.recover()?;
        let Some(mut edge) = self.edges.domains.get(domain).cloned() else {
            return Ok(());
        };
        // An address or VNI has gone to another domain. This domain's own update is due, and brings the health along.
        let installed = self.state.installed.tables();
        let addresses = edge
            .tables
            .externals
            .keys()
            .filter_map(|prefix| Some(installed.externals.get(prefix)?.domain));
        let vnis = edge
            .tables
            .gateways
            .keys()
            .filter_map(|vni| Some(installed.segments.get(vni)?.domain));
        if addresses.chain(vnis).any(|owner| owner != edge.local.ids.domain) {
            return Ok(());
        }
        if edge.local.edge.health != health {
            let mut local = edge.local.clone();
            Arc::make_mut(&mut local.edge).health = health;
            edge = local.lower(Some(&edge)).into();
        }
        self.write_edge(domain, &edge).map(drop)
    }

    /// A domain's programmed edge, unless it is empty.
    #[must_use]
    pub fn edge(&self, domain: &DomainName) -> Option<Arc<Edge>> {
        Some(self.edges.domains.get(domain)?.local.edge.clone())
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
        self.state.apply(&Vec::from_iter(
            domains.map(|domain| Operation::Bump(slot::domain(domain))),
        ))?;
        self.attach_outside()
    }

    /// Opens the monitor that computes the input of [`Self::set_uplinks`].
    pub fn gateway_monitor(&self) -> Result<GatewayMonitor, Error> {
        GatewayMonitor::open(
            &self.stubs.ebpf,
            self.node,
            self.local,
            &self.encryption,
            self.bgp.learned.subscribe(),
        )
    }

    /// Opens the translation maps for use on another thread.
    pub fn nat_tables(&self) -> Result<NatTables, Error> {
        NatTables::open(
            &self.stubs.ebpf,
            &self.state.maps.resizable,
            self.edges.shared.clone(),
            self.service_sender()?,
        )
    }

    /// On a gateway node, records that connections which another host has listed with [`NatTables::inbound_connections`] are
    /// open or closed. Returns false if the domain is not programmed here.
    pub fn record_inbound(
        &self,
        domain: &DomainName,
        connections: &[InboundConnection],
        are_closed: bool,
    ) -> Result<bool, Error> {
        let Some((domain, _)) = self.domain_ids(domain) else {
            return Ok(false);
        };
        self.state.maps.resizable.allocate(Usage::Nat)?;
        if !are_closed {
            inbound::record_sessions(&self.state.maps.choices, domain, connections)?;
        }
        inbound::record(&self.state.maps.station_choices, domain, connections, are_closed).map(|()| true)
    }

    /// Programs a domain's gateways and load balancers. Returns the number of map operations.
    pub(crate) async fn apply_edge(&mut self, domain: &DomainName, edge: &Arc<LoweredEdge>) -> Result<usize, Error> {
        let local = &edge.local;
        let (empty, nodes) = (
            local.edge.is_empty(),
            (!local.edge.gateways.is_empty()).then(|| local.edge.node_addresses.clone()),
        );
        let gateways = self.state.installed.tables().gateways.clone();
        let (number, masquerades) = (local.ids.domain, local.masquerades());
        if masquerades != self.state.installed.tables().host_shares.contains_key(&number) {
            self.write_shares(|domains| {
                _ = if masquerades {
                    domains.insert(number)
                } else {
                    domains.remove(&number)
                }
            })?;
        }
        let written = self.write_edge(domain, edge);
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

    fn write_edge(&mut self, domain: &DomainName, lowered: &Arc<LoweredEdge>) -> Result<usize, Error> {
        // Freeing a large edge would delay the write.
        let previous = self.edges.domains.insert(domain.clone(), lowered.clone());
        self.edges.shared.set(lowered);
        if let Some(previous) = &previous
            && let Err(stopped) = self.state.maps.station_choices.put(&former_holders(previous, lowered))
        {
            warn!(%domain, error = %stopped.error, "replies in flight to a moved floating IP may be lost");
        }
        let written = self.state.maps.write_edge(lowered, &mut self.state.installed);
        self.state.needs_read_back |= matches!(&written, Err(error) if !matches!(error, Error::Full { .. }));
        written
    }

    /// Redistributes the host's SNAT ports among the domains with a gateway in mode `host`. `change` first edits that
    /// set of domains.
    fn write_shares(&mut self, change: impl FnOnce(&mut BTreeSet<u32>)) -> Result<(), Error> {
        let installed = self.state.installed.tables().host_shares.clone();
        let mut domains = installed.keys().copied().filter(|it| *it != HOST_DOMAIN).collect();
        change(&mut domains);
        let wanted = shares(&installed, &domains, first_free_port());
        let [installed, wanted] = [installed, wanted].map(|host_shares| Tables {
            host_shares,
            ..Tables::default()
        });
        self.state.apply(&diff(&installed, &wanted, []))
    }

    pub(crate) async fn refresh_host_routes(&mut self) -> Result<(), Error> {
        self.write_shares(|_| {})?;
        let tables = self.state.installed.tables();
        let wanted = match self.edges.protected.clone() {
            _ if tables.gateways.is_empty() && tables.host_routes.is_empty() => return Ok(()),
            _ if tables.gateways.is_empty() => {
                self.edges.routed = Some(BTreeSet::new());
                self.set_learned_routes(&[], &[]).await?;
                Tables::default()
            }
            Some(nodes) => {
                let addresses = self.netlink.addresses().await?;
                let (policy, bgp_table) = (self.routing_policy().await?, self.bgp_table());
                let is_wanted = |table| table == bgp_table || policy.uses(table);
                let mut routes = self.netlink.host_routes(is_wanted).await?;
                // No gateway may forward into the domain of the host port.
                let host_port = self.netlink.link_named(HOST_INTERFACE).await?.map(|it| it.ifindex);
                for route in routes.iter_mut().filter(|it| Some(it.ifindex) == host_port) {
                    (route.ifindex, route.hops) = (0, Vec::new());
                }
                self.set_learned_routes(&routes, &addresses).await?;
                routes.retain(|it| it.is_main() || policy.uses(it.table));
                let host = Host {
                    links: &self.links,
                    addresses: &addresses,
                    first_port: first_free_port(),
                };
                self.edges.routed = Some(host.interfaces(&routes));
                host.lower(routes, &policy, &nodes)
            }
            None => return Ok(()),
        };
        let tables = self.state.installed.tables();
        let installed = Tables {
            host_routes: tables.host_routes.clone(),
            ..Tables::default()
        };
        let mut operations = diff(&installed, &wanted, tables.gateway_domains());
        operations.sort_by_key(host_route_order);
        self.state.apply(&operations)?;
        self.attach_outside()
    }

    /// Only mode `host` follows routing rules.
    async fn routing_policy(&self) -> Result<RoutingPolicy, Error> {
        let mut gateways = self.state.installed.tables().gateways.values();
        match gateways.any(|it| it.flags & GATEWAY_HOST != 0) {
            true => self.netlink.routing_policy().await,
            false => Ok(RoutingPolicy::default()),
        }
    }

    /// Attaches to the interfaces of gateways and VLANs, in mode `host` to those that have routes, and with BGP to all that may peer.
    pub(super) fn attach_outside(&mut self) -> Result<(), Error> {
        let tables = self.state.installed.tables();
        let allowed: BTreeSet<u64> = tables
            .gateways
            .values()
            .filter(|it| it.flags & GATEWAY_HOST != 0)
            .map(|it| it.uplink)
            .collect();
        let routed = self
            .edges
            .routed
            .iter()
            .flatten()
            .filter_map(|ifindex| self.links.get(ifindex));
        let routed = routed.filter(|it| allowed.contains(&0) || allowed.contains(&fnv1a(it.name.as_bytes())));
        let uplinks = self.state.maps.uplinks.read()?.into_values().map(|it| it.ifindex);
        let required = BTreeSet::from_iter(
            routed
                .map(|it| it.ifindex)
                .chain(uplinks)
                .chain(tables.vlan_interfaces()),
        );
        let all = required.iter().chain(self.bgp.interfaces.iter().flatten());
        let wanted = BTreeSet::from_iter(all.copied().filter(|it| !tables.ports.contains_key(it)));
        for link in wanted.iter().filter_map(|ifindex| self.links.get(ifindex)) {
            if !self.stubs.attached.contains(&(link.ifindex, Hook::FromOutside)) {
                offload::disable_lro(&link.name);
                let hooks = [Hook::ToOutside, Hook::FromOutside];
                match hooks.into_iter().try_for_each(|hook| self.stubs.attach(link, hook)) {
                    Err(error) if !required.contains(&link.ifindex) => {
                        warn!(
                            interface = link.name,
                            error = error.with_causes(),
                            "cannot receive outside traffic"
                        );
                    }
                    attached => attached?,
                }
            }
        }
        let is_incomplete =
            self.edges.routed.is_none() && !allowed.is_empty() || self.bgp.interfaces.is_none() && self.is_bgp_node();
        if self.upgrade.is_pending() || is_incomplete {
            return Ok(());
        }
        self.stubs.remove_stale(&self.links, Hook::ToOutside, &wanted)?;
        self.stubs.remove_stale(&self.links, Hook::FromOutside, &wanted)
    }
}

/// The entries that block come first, so that no new route exposes a node. A table is complete while it is in use.
fn host_route_order(operation: &Operation) -> u8 {
    let selects_table = |key: &Prefix<RouteKey>| key.data.router == RULE_TABLES.to_be_bytes();
    match operation {
        Operation::Put(Entry::HostRoute(key, _)) | Operation::Remove(Key::HostRoute(key)) if selects_table(key) => 2,
        Operation::Put(Entry::HostRoute(_, route)) if route.ifindex == 0 || route.flags & HOST_ROUTE_NODE != 0 => 0,
        Operation::Put(_) => 1,
        Operation::Remove(_) | Operation::Bump(_) => 3,
    }
}
