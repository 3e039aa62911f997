//! Applies a whole domain: interfaces first, then the table difference.
//!
//! The installed state is cached in memory, and unchanged ports and already routed tunnels are skipped, so the work in
//! the kernel depends on the size of the change and not of the domain.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use overlay::fact::Binding;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};
use tracing::{debug, info, warn};

use super::datapath::Datapath;
use super::zones::{self, Phase, ZoneChange};
use crate::bpf::attach::Hook;
use crate::bpf::maps::{LOCAL_IDS_MAX, Maps};
use crate::diff::diff;
use crate::diff::installed::Installed;
use crate::diff::shares::Growth;
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::lower::{Inputs, Interfaces, Tunnels, keep_tunnels_of, lower};
use crate::port::binding::HostInterfaces;
use crate::port::setup::{PortSetup, PortState};
use crate::port::{carrier, veth};
use crate::sys::links::owner_of;
use crate::sys::map_handle::BatchError;
use crate::table::ids::{DomainIds, LocalIds};
use crate::table::registry::{Entry, Key, Operation, Tables};
use crate::table::tables::address;
use crate::underlay::nexthop::{self, Ends};

/// The result of applying a domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The number of map operations.
    pub operations: usize,
    /// The state of each of the domain's local ports.
    pub ports: BTreeMap<EndpointName, PortState>,
}

impl Datapath {
    /// Brings one domain on this host to the state `wanted`. Idempotent. A port whose interface is missing or unusable
    /// is left untouched in the waiting state, and everything else is programmed.
    ///
    /// [`Error::Full`] is returned after everything within the domain's share has been programmed. If a set of rules
    /// or routes does not fit, the domain keeps its previous tables, apart from the removals. If its policy has changed
    /// meanwhile, all its traffic is denied.
    pub async fn apply(&mut self, wanted: &Forwarding) -> Result<Applied, Error> {
        self.reconnect()?;
        self.recover()?;
        let numbers = self.assign_ids(wanted)?;
        self.links = self.netlink.links().await?;
        let (interfaces, ports) = self.set_up_ports(wanted, numbers.domain).await?;

        let vnis = wanted.networks.values().map(|segment| segment.vni.get()).collect();
        let mine = self.state.installed.tables().domain_scope(numbers.domain, &vnis);
        let tunnels = self.tunnels(wanted, &mine).await?;
        let inputs = Inputs {
            ids: &numbers,
            interfaces: &interfaces,
            tunnels: &tunnels,
            installed: &mine,
            all_installed: self.state.installed.tables(),
            set_ids: &mut self.state.set_ids,
        };
        let mut tables = lower(wanted, inputs);
        self.functions.set_chains(numbers.domain, &mut tables);
        // A full gateway or load balancer map must not block a policy change, so this error is returned last.
        let edge = self
            .apply_edge(&wanted.domain, LocalEdge::new(wanted, &numbers, &tunnels))
            .await;
        let mut operations = domain_operations(&self.state.installed, &mine, &mut tables);
        let growth = Growth {
            all: self.state.installed.tables(),
            before: &mine,
            after: &tables,
        };
        let fits = growth.restrict(&self.state.maps.capacities(), || mine.sizes(), &mut operations);
        self.local_stations.remove(&wanted.domain);
        let steps_fit = self.steps.apply(&mut self.state, wanted, &numbers, &interfaces)?;
        let zone_changes = zones::changes(numbers.domain, &mine, wanted);
        self.move_connections(&zone_changes, Phase::BeforeSwitch);
        let done = self.state.apply(&operations).and(fits).and(steps_fit);
        self.move_connections(&zone_changes, Phase::AfterSwitch);
        let announced = self.announce_by_evpn(wanted).await;
        self.release_interfaces(wanted, &operations).await?;
        self.links = self.netlink.links().await?;
        self.device_setup().reconcile(false).await?;
        if mine.peers != tables.peers {
            self.attach_underlay(&tables.peers).await?;
        }
        let ports = carrier::wait(
            &self.netlink,
            ports,
            self.ports.watch.settled(&wanted.domain, &self.links),
        )
        .await;
        let waits = |endpoint: &EndpointName| matches!(ports.get(endpoint), Some(PortState::Waiting(_)));
        self.ports.watch.set(self.node, wanted, waits, &self.links);
        done.and(announced)?;
        self.monitors.audit_rules.set(wanted);
        self.save_local_stations(wanted);
        debug!(domain = %wanted.domain, operations = operations.len(), "applied");
        Ok(Applied {
            operations: operations.len() + edge?,
            ports,
        })
    }

    /// A failure costs some connections their state, and must not block the change.
    fn move_connections(&self, changes: &[ZoneChange], phase: Phase) {
        if let Err(error) = changes.iter().try_for_each(|it| it.apply(&self.state.maps, phase)) {
            warn!(%error, "cannot move connections to another conntrack zone");
        }
    }

    /// If the installed state is unknown, reads it back from the maps and invalidates the flow cache.
    pub(crate) fn recover(&mut self) -> Result<(), Error> {
        if self.state.needs_read_back {
            info!("reading back what is installed");
            self.state.installed = Installed::new(self.state.maps.read()?);
            self.state.maps.bump_all()?;
            self.edges.protected = None;
            self.find_functions()?;
            self.state.needs_read_back = false;
        }
        Ok(())
    }

    /// Assigns local IDs to a domain and its ports, and stores them before any table uses them.
    pub(crate) fn assign_ids(&mut self, wanted: &Forwarding) -> Result<DomainIds, Error> {
        self.assign_names(&wanted.domain, wanted.ports.keys())
    }

    pub(crate) fn assign_names<'a>(
        &mut self,
        domain: &DomainName,
        endpoints: impl ExactSizeIterator<Item = &'a EndpointName>,
    ) -> Result<DomainIds, Error> {
        // IDs cannot be released during an upgrade, because the other build's tables may still use them.
        if self.state.ids.len() + endpoints.len() >= LOCAL_IDS_MAX as usize && !self.upgrade.is_pending() {
            self.release_ids()?;
        }
        let (numbers, fresh) = self.state.ids.assign_names(domain, endpoints);
        if let Err(BatchError { done, error }) = self.state.maps.put_ids(&fresh) {
            let unwritten = fresh.iter().skip(done);
            unwritten.for_each(|(number, _)| self.state.ids.release(*number));
            return Err(error);
        }
        Ok(numbers)
    }

    /// Releases the local IDs of deleted domains and endpoints.
    fn release_ids(&mut self) -> Result<(), Error> {
        let kept = self.functions.domains();
        let spare = release_ids(&mut self.state.maps, &mut self.state.ids, &self.state.installed, kept)?;
        self.service_drops
            .lock()
            .retain(|key, _| !spare.contains(&key.endpoint));
        self.monitors.link_drops.forget(|number| spare.contains(&number));
        Ok(())
    }

    /// Sets up the interfaces of all ports, as far as possible. Interfaces of other domains count as taken. Those of
    /// this domain do not, because the new tables may reassign them.
    pub(crate) async fn set_up_ports(
        &mut self,
        wanted: &Forwarding,
        domain: u32,
    ) -> Result<(Interfaces, BTreeMap<EndpointName, PortState>), Error> {
        let taken = self.taken_interfaces(domain);
        let mut workbench = PortSetup {
            node: self.node,
            netlink: &self.netlink,
            stubs: &mut self.stubs,
            maps: &mut self.state.maps,
            installed: &mut self.state.installed,
            processes: &mut self.ports.processes,
            host_port: &mut self.ports.host_port,
            tunnel_ports: [self.local.port, self.local.geneve_port],
            host: HostInterfaces {
                links: &self.links,
                addresses: self.netlink.addresses().await?,
                underlay: &self.underlay.interfaces,
                taken,
            },
        };
        let kept = self.ports.cached.entry(wanted.domain.clone()).or_default();
        let ready = workbench.set_up_all(wanted, kept).await;
        self.ports.outdated.remove(&wanted.domain);
        if kept.is_empty() {
            self.ports.cached.remove(&wanted.domain);
        }
        Ok(ready)
    }

    /// The interfaces that belong to domains other than `domain`, each with its owner's name for error messages.
    pub(crate) fn taken_interfaces(&self, domain: u32) -> BTreeMap<u32, String> {
        let others = self
            .state
            .installed
            .tables()
            .ports
            .iter()
            .filter(|(_, port)| port.domain != domain);
        others
            .map(|(ifindex, port)| (*ifindex, self.endpoint_label(port.endpoint)))
            .collect()
    }

    fn endpoint_label(&self, endpoint: u32) -> String {
        let name = self.state.ids.name(endpoint);
        name.and_then(|name| {
            name.endpoint
                .as_ref()
                .map(|endpoint| format!("{}/{endpoint}", name.domain))
        })
        .unwrap_or_else(|| "another endpoint".into())
    }

    /// Assigns IDs and routes to the tunnels to a domain's hosts. Installed tunnels keep their routes, provided that
    /// route events are being tracked.
    pub(crate) async fn tunnels(&mut self, wanted: &Forwarding, installed: &Tables) -> Result<Tunnels, Error> {
        let mut known = Cow::Borrowed(&installed.peers);
        for (id, tunnel) in &self.upgrade.former_tunnels {
            known.to_mut().entry(*id).or_insert(*tunnel);
        }
        let (planned, tunnels) = Tunnels::plan(wanted, &self.local, &known);
        for host in wanted.hosts.keys().filter(|host| !planned.hosts.contains_key(host)) {
            warn!(%host, "no tunnel: the peer has a different tunnel port or no address family in common with this node");
        }
        let is_routed = |number: &u32, (local, _): &Ends| {
            let peer = installed.peers.get(number);
            peer.is_some_and(|peer| peer.local == address(*local)) && self.underlay.routes_in_sync
        };
        let (routed, unrouted): (BTreeMap<_, _>, BTreeMap<_, _>) =
            tunnels.into_iter().partition(|(number, ends)| is_routed(number, ends));
        let (mut peers, uplinks) = nexthop::route_peers(&self.netlink, &self.links, &unrouted).await?;
        self.underlay.uplinks.extend(uplinks);
        peers.extend(routed.keys().filter_map(|number| installed.peers.get_key_value(number)));
        Ok(Tunnels { peers, ..planned })
    }

    /// Cleans up interfaces that have stopped being ports of the domain. Our own veths are deleted. Other interfaces
    /// are set down and keep their stubs, which drop all traffic.
    pub(crate) async fn release_interfaces(
        &mut self,
        wanted: &Forwarding,
        operations: &[Operation],
    ) -> Result<(), Error> {
        let is_port = |endpoint: &EndpointName| {
            let port = wanted.ports.get(endpoint);
            port.is_some_and(|port| matches!(port.binding, Binding::Namespace { .. } | Binding::Host))
        };
        let closed = removed_ports(operations);
        let mut released = false;
        for link in self.links.values() {
            match owner_of(link, self.node) {
                Some((domain, endpoint)) if domain == wanted.domain && !is_port(&endpoint) => {
                    veth::delete(&self.netlink, link).await?;
                    released = true;
                }
                None if closed.contains(&link.ifindex) => {
                    // The index may have been reused by an unrelated interface.
                    if self.stubs.is_attached(&self.netlink, link, Hook::FromEndpoint).await? {
                        self.netlink.down(link).await?;
                    }
                    released = true;
                }
                Some(_) | None => {}
            }
        }
        self.refresh.changed |= released && self.ports.watch.others_wait(&wanted.domain);
        Ok(())
    }
}

/// The operations that turn a domain's tables `mine` into `wanted`. Tunnels that other domains use are kept.
pub(crate) fn domain_operations(installed: &Installed, mine: &Tables, wanted: &mut Tables) -> Vec<Operation> {
    keep_tunnels_of(&installed.tunnels_of_others(mine), mine, wanted);
    diff(mine, wanted)
}

/// Releases and returns the local IDs that are neither installed nor in `kept`. Their counters and connections are
/// removed before their names.
pub(crate) fn release_ids(
    maps: &mut Maps,
    numbers: &mut LocalIds,
    installed: &Installed,
    kept: impl IntoIterator<Item = u32>,
) -> Result<BTreeSet<u32>, Error> {
    let mut used = installed.tables().local_ids_in_use();
    used.extend(kept);
    let spare: BTreeSet<u32> = numbers.unused(&used).into_iter().collect();
    let counts = maps.drops()?;
    let stale: Vec<_> = counts
        .into_keys()
        .filter(|k| spare.contains(&k.domain) || spare.contains(&k.endpoint))
        .collect();
    maps.remove_drops(&stale)?;
    maps.remove_traffic_state(|domain| spare.contains(&domain))?;
    maps.remove_ids(&spare.iter().copied().collect::<Vec<_>>())?;
    spare.iter().for_each(|number| numbers.release(*number));
    Ok(spare)
}

/// The indexes of the interfaces that these operations remove from `PORTS` and do not add again.
fn removed_ports(operations: &[Operation]) -> BTreeSet<u32> {
    let mut closed = BTreeSet::new();
    for operation in operations {
        match operation {
            Operation::Remove(Key::Port(ifindex)) => drop(closed.insert(*ifindex)),
            Operation::Put(Entry::Port(ifindex, _)) => drop(closed.remove(ifindex)),
            _ => {}
        }
    }
    closed
}
