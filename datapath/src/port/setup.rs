//! Prepares the interface of a port, or reports why it must wait.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use membership::id::NodeId;
use overlay::fact::{Binding, HOST_INTERFACE};
use overlay::forwarding::{Forwarding, Port};
use overlay::name::{DomainName, EndpointName};
use overlay::object::vlan::Provider;
use tokio::time::Instant;

use super::binding::{Bound, HostInterfaces, Waiting, host_side, name_is_taken};
use super::guest::{self, GuestConfig};
use super::host::{self, HostPort};
use super::process::Processes;
use super::provider::Providers;
use super::veth;
use super::watch::Watch;
use crate::bpf::attach::{Hook, Stubs};
use crate::bpf::maps::Maps;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::lower::Interface;
use crate::sys::links::Owner;
use crate::sys::netlink::{Kind, Link, Netlink};
use crate::sys::netns::{Identity, Namespace};
use crate::sys::nftables::Snapshot;
use crate::sys::offload;
use crate::sys::vlan_veth::{Tag, VlanVeth};
use crate::table::registry::{Key, Operation};

/// The state of a port of a [`overlay::forwarding::Forwarding`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortState {
    /// The port is set up and forwards packets.
    Programmed {
        /// The index of the host-side interface.
        ifindex: u32,
        /// The name of the host-side interface.
        name: String,
    },
    /// Its interface or namespace is missing or unusable, for the given reason. It is attached once that is resolved.
    Waiting(String),
}

/// The ports of all domains.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    pub(crate) cached: BTreeMap<DomainName, CachedPorts>,
    pub(crate) watch: Watch,
    pub(crate) host_firewall: Snapshot,
    pub(crate) providers: Providers,
    pub(crate) processes: Processes,
    pub(crate) host_port: Option<HostPort>,
    /// Domains whose ports must be checked in their next change, because an interface or a namespace changed.
    pub(crate) outdated: BTreeSet<DomainName>,
}

/// A port that was set up, with a snapshot of its state as visible from the host's namespace.
#[derive(Debug, Clone)]
pub(crate) struct CachedPort {
    port: Port,
    mtu: u32,
    /// The binding of a subport's parent.
    parent: Option<Binding>,
    provider: Option<Provider>,
    pub(crate) ready: Ready,
    link: Link,
    namespace: Option<Identity>,
    pub(crate) set_up_at: Instant,
}

/// The ports of one domain that were set up.
pub(crate) type CachedPorts = BTreeMap<EndpointName, CachedPort>;

impl CachedPort {
    /// Whether its configuration and MTU are the desired ones.
    pub(crate) fn is_current(&self, wanted: &Forwarding, port: &Port, subport_mtu: u32) -> bool {
        let segment = wanted.networks.get(&port.network);
        self.port == *port
            && self.parent.as_ref() == parent_binding(wanted, port)
            && segment.is_some_and(|segment| {
                self.mtu == subport_mtu.max(segment.mtu.into()) && self.provider == segment.services.provider
            })
    }

    /// Whether its interface and namespace are as they were after the set-up.
    pub(crate) fn is_intact(&self, host: &HostInterfaces<'_>) -> bool {
        let namespace = match host.check(&self.port.binding) {
            Ok(Bound::Interface(_) | Bound::Host) => None,
            Ok(Bound::Namespace(_, identity)) => Some(identity),
            Err(_) => return false,
        };
        let link = host.links.get(&self.link.ifindex).map(without_carrier);
        link.as_ref() == Some(&self.link) && namespace == self.namespace
    }
}

/// The context for setting up ports.
#[derive(Debug)]
pub(crate) struct PortSetup<'a> {
    pub(crate) node: NodeId,
    pub(crate) netlink: &'a Netlink,
    pub(crate) stubs: &'a mut Stubs,
    pub(crate) maps: &'a mut Maps,
    pub(crate) installed: &'a mut Installed,
    pub(crate) processes: &'a mut Processes,
    pub(crate) host_port: &'a mut Option<HostPort>,
    /// The UDP ports of VXLAN and Geneve.
    pub(crate) tunnel_ports: [u16; 2],
    pub(crate) providers: &'a Providers,
    pub(crate) host: HostInterfaces<'a>,
}

impl PortSetup<'_> {
    pub(crate) async fn set_up(
        &mut self,
        wanted: &Forwarding,
        endpoint: &EndpointName,
        subport_mtu: u32,
    ) -> Result<CachedPort, Waiting> {
        let port = &wanted.ports[endpoint];
        let bound = self.host.check(&port.binding)?;
        let network = &port.network;
        let segment = wanted.networks.get(network).ok_or_else(|| {
            Waiting(format!(
                "its network {network} is not applied: see the network's conditions"
            ))
        })?;
        self.providers.check(segment, self.host.links)?;
        let mtu = subport_mtu.max(segment.mtu.into());
        let owner = Owner {
            node: self.node,
            domain: &wanted.domain,
            endpoint,
        };
        let (ready, namespace) = match (&port.binding, bound) {
            (Binding::Namespace { path, interface }, Bound::Namespace(namespace, identity)) => {
                let inside = GuestConfig::of(port, interface, mtu);
                (self.namespace(owner, path, &namespace, inside).await?, Some(identity))
            }
            (Binding::Subport { trunk, .. }, _) => {
                let absent = || Waiting(format!("its parent {} is not on this host", trunk.parent));
                let parent = wanted.ports.get(&trunk.parent).ok_or_else(absent)?;
                let tag = Tag {
                    parent: host_side(
                        Owner {
                            endpoint: &trunk.parent,
                            ..owner
                        },
                        &parent.binding,
                    ),
                    vlan: trunk.vlan.get(),
                };
                (self.subport(owner, tag, mtu).await?, None)
            }
            (_, Bound::Interface(link)) if self.providers.0.values().any(|name| *name == link.name) => {
                return Err(Waiting(format!(
                    "the interface {} carries provider networks: name a tap or a veth",
                    link.name
                )));
            }
            (_, Bound::Interface(link)) => {
                let ready = self.existing(&link, mtu).await?;
                // A NIC filters on its own MAC address, which is not the endpoint's.
                if port.options.has_extra_macs() || !matches!(link.kind, Kind::Veth | Kind::Tun) {
                    self.netlink.set_promiscuous(&link).await?;
                }
                (ready, None)
            }
            (_, Bound::Host | Bound::Namespace(..)) => {
                let config = HostPort::new(wanted, port, mtu, &self.host, self.tunnel_ports)?;
                (self.host_port(owner, config).await?, None)
            }
        };
        // Snapshot the link after setup, to detect later changes.
        let link = self.netlink.link(ready.interface.ifindex).await?;
        Ok(CachedPort {
            link: without_carrier(&link.ok_or_else(|| vanished(&ready.name))?),
            port: port.clone(),
            parent: parent_binding(wanted, port).cloned(),
            provider: segment.services.provider.clone(),
            mtu,
            ready,
            namespace,
            set_up_at: Instant::now(),
        })
    }

    async fn existing(&mut self, link: &Link, mtu: u32) -> Result<Ready, Waiting> {
        self.attach_and_enable(link, mtu).await?;
        if !matches!(link.kind, Kind::Veth | Kind::Tun) {
            offload::disable_lro(&link.name);
        }
        let namespace = link.kind == Kind::Veth && link.peer.1.is_some() && !link.has_qdisc;
        let mac = if link.kind == Kind::Tun { [0; 6] } else { link.mac };
        let interface = Interface {
            ifindex: link.ifindex,
            mac,
            namespace,
        };
        Ok(Ready {
            interface,
            name: link.name.clone(),
        })
    }

    async fn namespace(
        &mut self,
        owner: Owner<'_>,
        path: &Path,
        namespace: &Namespace,
        inside: GuestConfig,
    ) -> Result<Ready, Waiting> {
        let name = owner.interface();
        let kept = match self.host.named(&name).cloned() {
            Some(link) => self.reuse_veth(owner, &link, namespace, &inside).await?,
            None => None,
        };
        let link = match kept {
            Some(link) => link,
            None if self.processes.is_foreign(&name, path) => {
                return Err(Waiting(format!(
                    "{} may now belong to another process: attach the endpoint with its workload's current PID",
                    path.display()
                )));
            }
            None => self.create(owner, path, namespace, &inside).await?,
        };
        self.processes.remember(&name, path);
        if link.alias != owner.alias() {
            self.netlink.set_alias(&link, &owner.alias()).await?;
        }
        offload::disable_sctp_gso(&name);
        self.attach_and_enable(&link, inside.mtu).await?;
        if let Some(inner) = link.peer.0 {
            guest::set_up(namespace, inner, inside).await?;
        }
        let interface = Interface {
            ifindex: link.ifindex,
            mac: link.mac,
            // Redirecting straight into the namespace would bypass a qdisc on the host side.
            namespace: !link.has_qdisc,
        };
        Ok(Ready { interface, name })
    }

    async fn subport(&mut self, owner: Owner<'_>, tag: Tag, mtu: u32) -> Result<Ready, Waiting> {
        let name = owner.interface();
        if let Some(former) = self.host.named(&name).filter(|link| link.peer.1.is_some()).cloned() {
            self.delete_veth(&former).await?;
        }
        let veth = VlanVeth::ensure(self.netlink, self.node, &name, &owner.alias(), tag).await?;
        self.attach_and_enable(&veth.far, mtu).await?;
        self.existing(&veth.near, mtu).await
    }

    async fn host_port(&mut self, owner: Owner<'_>, config: HostPort) -> Result<Ready, Waiting> {
        let (name, path) = (owner.interface(), Path::new("/proc/thread-self/ns/net"));
        let link = match self.host.named(&name).cloned() {
            Some(link) if host::is_host_port(self.netlink, &link).await? => link,
            other => {
                if let Some(link) = other {
                    self.delete_veth(&link).await?;
                }
                let namespace = Namespace::open(path).map_err(Error::file("open", path))?;
                *self.host_port = None;
                self.create(owner, path, &namespace, &config.interface).await?
            }
        };
        if link.alias != owner.alias() {
            self.netlink.set_alias(&link, &owner.alias()).await?;
        }
        offload::disable_sctp_gso(&name);
        self.attach_and_enable(&link, config.interface.mtu).await?;
        if self.host_port.as_ref() != Some(&config) {
            config.set_up(self.netlink, self.host_port.take().as_ref()).await?;
            *self.host_port = Some(config);
        }
        let interface = Interface {
            ifindex: link.ifindex,
            mac: link.mac,
            namespace: false,
        };
        Ok(Ready { interface, name })
    }

    /// Reuses an existing veth if it leads to the right namespace and interface, and otherwise deletes it.
    async fn reuse_veth(
        &mut self,
        owner: Owner<'_>,
        link: &Link,
        namespace: &Namespace,
        inside: &GuestConfig,
    ) -> Result<Option<Link>, Waiting> {
        let ours = link.kind == Kind::Veth && (link.alias.is_empty() || link.alias == owner.alias());
        if !ours {
            return Err(Waiting(format!(
                "{} is an interface that Fabric did not create: remove or rename it",
                link.name
            )));
        }
        let interface = (!inside.is_container).then_some(&*inside.interface);
        if veth::leads_to(self.netlink, link, namespace, interface).await? {
            return Ok(Some(link.clone()));
        }
        self.delete_veth(link).await?;
        Ok(None)
    }

    /// Removes the veth's port entry first.
    async fn delete_veth(&mut self, link: &Link) -> Result<(), Error> {
        let port = self.installed.tables().ports.get(&link.ifindex);
        let bump = port.map(|port| Operation::Bump(port.slot));
        let close: Vec<_> = [Operation::Remove(Key::Port(link.ifindex))]
            .into_iter()
            .chain(bump)
            .collect();
        self.maps.apply(&close, self.installed)?;
        veth::delete(self.netlink, link).await
    }

    async fn create(
        &self,
        owner: Owner<'_>,
        path: &Path,
        namespace: &Namespace,
        inside: &GuestConfig,
    ) -> Result<Link, Waiting> {
        let name = owner.interface();
        veth::create(self.netlink, owner, namespace, inside)
            .await
            .map_err(|e| match e.errno() {
                Some(nix::libc::EEXIST) if inside.interface == HOST_INTERFACE => {
                    Waiting(format!("another interface is named {HOST_INTERFACE}: rename it"))
                }
                Some(nix::libc::EEXIST) => name_is_taken(path, &inside.interface),
                Some(nix::libc::EINVAL) => Waiting(format!(
                    "{} is not a network namespace, or {}",
                    path.display(),
                    e.with_causes()
                )),
                _ => e.into(),
            })?;
        let made = self.netlink.link_named(&name).await?;
        made.ok_or_else(|| vanished(&name))
    }

    /// Attaches the stubs, disables the host's stack on the interface, and only then sets it up. The stubs drop all
    /// traffic until the port is programmed, so none can leak.
    async fn attach_and_enable(&mut self, link: &Link, mtu: u32) -> Result<(), Waiting> {
        if !self.stubs.claim_ingress(self.netlink, link).await? {
            return Err(Waiting(format!(
                "{0} has an ingress qdisc, as libvirt adds for <bandwidth><outbound>, and its limit cannot apply: \
                 remove that setting or run `tc qdisc del dev {0} ingress`, and use a Chain with builtin/rate-limit",
                link.name
            )));
        }
        for hook in Hook::ENDPOINT {
            self.stubs.attach(link, hook)?;
        }
        self.netlink.disable_host_stack(link, mtu).await?;
        if !link.up {
            self.netlink.up(link).await?;
        }
        Ok(())
    }
}

/// A port whose interface is ready.
#[derive(Debug, Clone)]
pub(crate) struct Ready {
    pub(crate) interface: Interface,
    /// Name of the host side.
    pub(crate) name: String,
}

/// A link without its carrier state, for comparisons. Carrier changes, such as when a VM starts, need no action.
pub(crate) fn without_carrier(link: &Link) -> Link {
    Link {
        carrier: false,
        operational: false,
        ..link.clone()
    }
}

/// The largest MTU among each trunk's subports. The parent's interface must carry their frames.
pub(crate) fn subport_mtus(wanted: &Forwarding) -> BTreeMap<&EndpointName, u32> {
    let mut mtus = BTreeMap::new();
    for port in wanted.ports.values() {
        if let Binding::Subport { trunk, .. } = &port.binding
            && let Some(segment) = wanted.networks.get(&port.network)
        {
            let largest = mtus.entry(&trunk.parent).or_default();
            *largest = u32::from(segment.mtu).max(*largest);
        }
    }
    mtus
}

fn parent_binding<'a>(wanted: &'a Forwarding, port: &Port) -> Option<&'a Binding> {
    let Binding::Subport { trunk, .. } = &port.binding else {
        return None;
    };
    Some(&wanted.ports.get(&trunk.parent)?.binding)
}

fn vanished(name: &str) -> Waiting {
    Waiting(format!("{name} vanished while it was set up: is its namespace gone?"))
}
