//! The steps of a domain's update that change interfaces. Each port is a unit of work, after which others get a turn.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use overlay::fact::Binding;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};
use tracing::warn;

use super::datapath::Datapath;
use super::turns::{Access, Turns};
use crate::bpf::attach::Hook;
use crate::bpf::expedited_rcu::{ExpeditedRcu, PORTS_MIN};
use crate::error::Error;
use crate::lower::Interfaces;
use crate::port::binding::{HostInterfaces, Waiting, host_side};
use crate::port::setup::{PortSetup, PortState, Ready, subport_mtus};
use crate::port::{carrier, veth};
use crate::sys::links::{Owner, owner_of};
use crate::sys::netlink::{InterfaceAddress, Link, Netlink};
use crate::sys::netns::Namespace;
use crate::table::ids::{DomainIds, Name};

/// Number of apparently unchanged ports that a check of all ports sets up again, oldest first. This restores settings
/// that were removed inside a namespace.
const REFRESH_COUNT: usize = 4;

/// The ports of a domain during its update.
pub(super) struct DomainPorts<'a> {
    wanted: &'a Forwarding,
    ids: &'a DomainIds,
    pub(super) interfaces: Interfaces,
    pub(super) states: BTreeMap<EndpointName, PortState>,
    /// The ports that this update has checked or set up.
    visited: BTreeSet<&'a EndpointName>,
    /// The ports that this update has set up, with their interfaces.
    fresh: Vec<(EndpointName, u32)>,
    /// The host's addresses, if a port needs them.
    addresses: Vec<InterfaceAddress>,
    subport_mtus: BTreeMap<&'a EndpointName, u32>,
}

impl<'a> DomainPorts<'a> {
    pub(super) fn new(wanted: &'a Forwarding, ids: &'a DomainIds) -> Self {
        Self {
            wanted,
            ids,
            interfaces: Interfaces::new(),
            states: BTreeMap::new(),
            visited: BTreeSet::new(),
            fresh: Vec::new(),
            addresses: Vec::new(),
            subport_mtus: subport_mtus(wanted),
        }
    }

    /// Sets up the new, changed and waiting ports. With `check_all`, also those whose interface has changed.
    pub(super) async fn set_up(&mut self, turns: &mut Turns<'_, impl Access>, check_all: bool) -> Result<(), Error> {
        let (wanted, datapath) = (self.wanted, turns.next().await);
        let check_all = datapath.ports.outdated.remove(&wanted.domain) || check_all;
        datapath.ports.watch.retain(wanted);
        let cached = datapath.ports.cached.entry(wanted.domain.clone()).or_default();
        cached.retain(|endpoint, _| wanted.ports.contains_key(endpoint));
        let are_many = wanted.ports.len() >= cached.len() + PORTS_MIN;
        let _expedited = are_many.then(|| ExpeditedRcu::enable(&datapath.stubs.pins));
        cached.retain(|endpoint, port| port.is_current(wanted, &wanted.ports[endpoint], self.subport_mtu(endpoint)));
        if check_all {
            let by_age = BTreeSet::from_iter(cached.iter().map(|(name, port)| (port.set_up_at, name.clone())));
            by_age
                .iter()
                .take(REFRESH_COUNT)
                .for_each(|(_, name)| drop(cached.remove(name)));
        } else {
            cached
                .iter()
                .for_each(|(name, port)| self.record(name, Ok(port.ready.clone())));
        }
        if cached.is_empty() {
            datapath.ports.cached.remove(&wanted.domain);
        }
        let remaining = Vec::from_iter(wanted.ports.iter().filter(|(name, _)| !self.states.contains_key(*name)));
        if remaining
            .iter()
            .any(|(_, port)| !matches!(port.binding, Binding::Namespace { .. }))
        {
            self.addresses = datapath.netlink.addresses().await?;
        }
        for (endpoint, _) in remaining {
            let datapath = turns.next().await;
            let ready = self.set_up_port(datapath, endpoint).await;
            if let Ok(ready) = &ready {
                let reserved = &mut datapath.reservations.of(self.ids.domain).interfaces;
                reserved.insert(ready.interface.ifindex, self.ids.endpoints[endpoint]);
            }
            self.visited.insert(endpoint);
            self.watch(datapath, endpoint, ready.is_err());
            self.record(endpoint, ready);
        }
        Ok(())
    }

    /// Whether a port and its interface are as in the last update.
    pub(super) fn is_kept(&self, endpoint: &EndpointName) -> bool {
        !self.visited.contains(endpoint) && self.interfaces.contains_key(endpoint)
    }

    fn subport_mtu(&self, endpoint: &EndpointName) -> u32 {
        self.subport_mtus.get(endpoint).copied().unwrap_or(0)
    }

    async fn set_up_port(&mut self, datapath: &mut Datapath, endpoint: &EndpointName) -> Result<Ready, Waiting> {
        let name = host_side(self.owner(datapath, endpoint), &self.wanted.ports[endpoint].binding);
        let cached = datapath.ports.cached.get_mut(&self.wanted.domain);
        let port = match cached.and_then(|ports| ports.remove(endpoint)) {
            Some(port) if port.is_intact(&self.port_setup(datapath, &name).host) => port,
            _ => {
                datapath.refresh_link(&name).await?;
                let port = self
                    .port_setup(datapath, &name)
                    .set_up(self.wanted, endpoint, self.subport_mtu(endpoint))
                    .await;
                datapath.refresh_link(&name).await?;
                port.inspect(|port| self.fresh.push((endpoint.clone(), port.ready.interface.ifindex)))?
            }
        };
        let cached = datapath.ports.cached.entry(self.wanted.domain.clone()).or_default();
        Ok(cached.entry(endpoint.clone()).or_insert(port).ready.clone())
    }

    fn port_setup<'b>(&'b self, datapath: &'b mut Datapath, interface: &str) -> PortSetup<'b> {
        let link = datapath.links.values().find(|link| link.name == interface);
        let user = link.and_then(|link| Some((link.ifindex, self.other_user(datapath, link.ifindex)?)));
        PortSetup {
            host: HostInterfaces {
                taken: user
                    .iter()
                    .map(|&(ifindex, user)| (ifindex, endpoint_label(datapath, user)))
                    .collect(),
                links: &datapath.links,
                addresses: &self.addresses,
                underlay: &datapath.underlay.interfaces,
            },
            node: datapath.node,
            netlink: &datapath.netlink,
            stubs: &mut datapath.stubs,
            maps: &mut datapath.state.maps,
            installed: &mut datapath.state.installed,
            processes: &mut datapath.ports.processes,
            providers: &datapath.ports.providers,
            host_port: &mut datapath.ports.host_port,
            tunnel_ports: [datapath.local.port, datapath.local.geneve_port],
        }
    }

    /// The endpoint that has an interface. This domain's installed ports do not count, because the update may reassign
    /// their interfaces.
    fn other_user(&self, datapath: &Datapath, ifindex: u32) -> Option<u32> {
        let installed = datapath.state.installed.tables().ports.get(&ifindex);
        let foreign = installed.filter(|port| port.domain != self.ids.domain);
        let mut others = datapath.reservations.others(self.ids.domain);
        let earlier = self
            .interfaces
            .iter()
            .find(|(_, interface)| interface.ifindex == ifindex);
        foreign
            .map(|port| port.endpoint)
            .or(others.find_map(|other| other.interfaces.get(&ifindex).copied()))
            .or(earlier.map(|(endpoint, _)| self.ids.endpoints[endpoint]))
    }

    fn record(&mut self, endpoint: &EndpointName, ready: Result<Ready, Waiting>) {
        let state = match ready {
            Ok(Ready { interface, name }) => {
                self.interfaces.insert(endpoint.clone(), interface);
                PortState::Programmed {
                    ifindex: interface.ifindex,
                    name,
                }
            }
            Err(Waiting(reason)) => PortState::Waiting(reason),
        };
        self.states.insert(endpoint.clone(), state);
    }

    fn watch(&self, datapath: &mut Datapath, endpoint: &EndpointName, is_waiting: bool) {
        let owner = self.owner(datapath, endpoint);
        datapath
            .ports
            .watch
            .set(owner, &self.wanted.ports[endpoint].binding, is_waiting, &datapath.links);
    }

    fn owner(&self, datapath: &Datapath, endpoint: &'a EndpointName) -> Owner<'a> {
        Owner {
            node: datapath.node,
            domain: &self.wanted.domain,
            endpoint,
        }
    }

    /// Cleans up interfaces that have stopped being ports, and returns whether there were any. Our own veths are
    /// deleted. Those of the `former` ports are set down and keep their stubs, which drop all traffic.
    pub(super) async fn release(&self, turns: &mut Turns<'_, impl Access>, former: &[u32]) -> Result<bool, Error> {
        let datapath = turns.current().await;
        let has_veth = |endpoint| {
            let port = self.wanted.ports.get(&endpoint);
            port.is_some_and(|port| !matches!(port.binding, Binding::Interface { .. }))
        };
        let installed = &datapath.state.installed.tables().ports;
        let in_use = BTreeSet::from_iter(self.interfaces.values().map(|interface| interface.ifindex));
        let unused = datapath
            .links
            .values()
            .filter(|link| !in_use.contains(&link.ifindex))
            .filter(|link| match owner_of(link, datapath.node) {
                Some((domain, endpoint)) => domain == self.wanted.domain && !has_veth(endpoint),
                None => !installed.contains_key(&link.ifindex) && former.contains(&link.ifindex),
            });
        let unused = Vec::from_iter(unused.cloned());
        for link in &unused {
            let datapath = turns.next().await;
            if owner_of(link, datapath.node).is_some() {
                datapath.links.remove(&link.ifindex);
                let deleted = delete_veth(turns, link.clone()).await;
                turns.current().await.refresh.links_are_stale |= deleted.is_err();
                deleted?;
            // The index may have been reused by an unrelated interface.
            } else if datapath
                .stubs
                .is_attached(&datapath.netlink, link, Hook::FromEndpoint)
                .await?
            {
                datapath.netlink.down(link).await?;
            }
        }
        Ok(!unused.is_empty())
    }

    /// Waits until the new interfaces transmit. A port that times out is reported as waiting.
    pub(super) async fn await_carriers(&mut self, turns: &mut Turns<'_, impl Access>) {
        turns.end();
        let late = carrier::wait(std::mem::take(&mut self.fresh)).await;
        let late =
            late.inspect_err(|error| warn!(error = error.with_causes(), "cannot see whether interfaces are ready"));
        for (endpoint, _) in late.unwrap_or_default() {
            let datapath = turns.next().await;
            self.watch(datapath, &endpoint, true);
            let cached = datapath.ports.cached.get_mut(&self.wanted.domain);
            if let Some(port) = cached.and_then(|ports| ports.remove(&endpoint)) {
                let name = port.ready.name;
                let reason = format!("{name} is up but cannot transmit yet: the kernel is busy with other interfaces");
                self.record(&endpoint, Err(Waiting(reason)));
            }
        }
    }
}

/// The kernel takes tens of milliseconds, so a workload's veth is deleted between turns and on a thread of its own. The
/// host port is not, because the next one needs its firewall rules.
async fn delete_veth(turns: &mut Turns<'_, impl Access>, link: Link) -> Result<(), Error> {
    if link.peer.1.is_some() {
        turns.end();
    }
    let path = Path::new("/proc/thread-self/ns/net");
    let host = Namespace::open(path).map_err(Error::file("open", path))?;
    host.run(async move |netlink: &Netlink| veth::delete(netlink, &link).await)
        .await
}

fn endpoint_label(datapath: &Datapath, id: u32) -> String {
    match datapath.state.ids.name(id) {
        Some(Name {
            domain,
            endpoint: Some(endpoint),
        }) => format!("{domain}/{endpoint}"),
        _ => "another endpoint".into(),
    }
}

impl Datapath {
    /// Checks, without changing anything, whether an endpoint's interface or namespace is usable. Returns `None` if it
    /// is, or else the reason and a remedy; `apply` would leave such a port waiting. The future does not borrow the
    /// datapath.
    pub fn check(
        &self,
        domain: &DomainName,
        endpoint: &EndpointName,
        binding: &Binding,
    ) -> impl Future<Output = Result<Option<String>, Error>> + Send + use<> {
        let (node, underlay, binding) = (self.node, self.underlay.interfaces.clone(), binding.clone());
        let own = self.state.ids.id(&Name {
            domain: domain.clone(),
            endpoint: Some(endpoint.clone()),
        });
        let ports = self.state.installed.tables().ports.iter();
        let others = ports.filter(|(_, port)| Some(port.endpoint) != own);
        let taken = others
            .map(|(ifindex, port)| (*ifindex, endpoint_label(self, port.endpoint)))
            .collect();
        let (domain, endpoint) = (domain.clone(), endpoint.clone());
        async move {
            let netlink = Netlink::connect()?;
            let owner = Owner {
                node,
                domain: &domain,
                endpoint: &endpoint,
            };
            let link = netlink.link_named(&host_side(owner, &binding)).await?;
            let host = HostInterfaces {
                links: &BTreeMap::from_iter(link.map(|link| (link.ifindex, link))),
                addresses: &netlink.addresses().await?,
                underlay: &underlay,
                taken,
            };
            let checked = host.check_inside(&netlink, owner, &binding).await;
            Ok(checked.err().map(|Waiting(text)| text))
        }
    }
}
