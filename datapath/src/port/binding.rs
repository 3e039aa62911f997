//! Checks that a port's interface or namespace is usable, without changing it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;

use overlay::fact::Binding;

use super::veth;
use crate::error::Error;
use crate::sys::links::{Owner, is_ours};
use crate::sys::netlink::{InterfaceAddress, Kind, Link, Netlink};
use crate::sys::netns::{self, Identity, Namespace};

/// Why a port cannot be programmed yet, as a message with a remedy.
#[derive(Debug)]
pub(crate) struct Waiting(pub(crate) String);

impl From<Error> for Waiting {
    fn from(error: Error) -> Self {
        Self(error.with_causes())
    }
}

/// The usable interface or namespace that a port is bound to.
#[derive(Debug)]
pub(crate) enum Bound {
    /// An existing host interface.
    Interface(Link),
    /// A workload's network namespace.
    Namespace(Namespace, Identity),
    /// The host's own network namespace.
    Host,
}

/// The host state against which a binding is checked.
#[derive(Debug)]
pub(crate) struct HostInterfaces<'a> {
    /// The host's interfaces, or at least the port's own.
    pub(crate) links: &'a BTreeMap<u32, Link>,
    /// Every address of the host.
    pub(crate) addresses: &'a [InterfaceAddress],
    /// Interfaces that carry tunnels.
    pub(crate) underlay: &'a BTreeSet<u32>,
    /// The interfaces of other endpoints, each with its owner's name for error messages.
    pub(crate) taken: BTreeMap<u32, String>,
}

impl HostInterfaces<'_> {
    /// Finds an interface by name.
    pub(crate) fn named(&self, name: &str) -> Option<&Link> {
        self.links.values().find(|link| link.name == name)
    }

    /// Resolves a binding, or returns why it cannot be used.
    pub(crate) fn check(&self, binding: &Binding) -> Result<Bound, Waiting> {
        match binding {
            Binding::Interface { name } => {
                let link = self.named(name);
                let link = link
                    .ok_or_else(|| Waiting(format!("there is no interface {name}: it is attached once it exists")))?;
                self.is_free(link)?;
                Ok(Bound::Interface(link.clone()))
            }
            Binding::Namespace { path, .. } => {
                let (namespace, identity) = open(path)?;
                Ok(Bound::Namespace(namespace, identity))
            }
            Binding::Host | Binding::Subport { .. } => Ok(Bound::Host),
        }
    }

    /// Like [`Self::check`], but also checks that the interface name is free inside the namespace.
    pub(crate) async fn check_inside(
        &self,
        netlink: &Netlink,
        owner: Owner<'_>,
        binding: &Binding,
    ) -> Result<(), Waiting> {
        let bound = self.check(binding)?;
        let (Bound::Namespace(namespace, _), Binding::Namespace { path, interface }) = (bound, binding) else {
            return Ok(());
        };
        if let Some(link) = self.named(&owner.interface())
            && veth::leads_to(netlink, link, &namespace, Some(interface)).await?
        {
            return Ok(());
        }
        let links = namespace.run(async |netlink: &Netlink| netlink.links().await).await?;
        if links.values().any(|link| link.name == *interface) {
            return Err(name_is_taken(path, interface));
        }
        Ok(())
    }

    /// Rejects an interface that is in other use or of an unsuitable type.
    fn is_free(&self, link: &Link) -> Result<(), Waiting> {
        let name = &link.name;
        // Checked first, because detaching its endpoint would delete this veth instead of freeing it.
        if is_ours(link) {
            return Err(Waiting(format!(
                "the fabric made {name} for a workload in a namespace: attach that namespace instead"
            )));
        }
        if let Some(owner) = self.taken.get(&link.ifindex) {
            return Err(Waiting(format!(
                "the interface {name} is already attached as {owner}: detach that first"
            )));
        }
        if link.kind == Kind::Loopback {
            return Err(Waiting(format!(
                "{name} is the loopback interface: name a tap or a veth"
            )));
        }
        if matches!(link.kind, Kind::Infrastructure | Kind::Tunnel(_)) {
            return Err(Waiting(format!(
                "{name} is a bridge, bond, VRF or tunnel device: name a tap or a veth"
            )));
        }
        if link.master.is_some() {
            let text = format!(
                "the interface {name} is a port of a bridge or bond: name a tap or a veth; if this is a workload's, run `ip link set {name} nomaster`"
            );
            return Err(Waiting(text));
        }
        if self.underlay.contains(&link.ifindex) {
            return Err(Waiting(format!(
                "the interface {name} carries the tunnels: name a tap or a veth"
            )));
        }
        let mut own = self.addresses.iter().filter(|a| a.ifindex == link.ifindex);
        match own.find(|a| !is_link_local(a.ip)) {
            Some(own) => Err(Waiting(format!(
                "the interface {name} has the host's address {}: name a tap or a veth; if this is a workload's, run `ip address flush dev {name}`",
                own.ip
            ))),
            None => Ok(()),
        }
    }
}

/// The name of a port's interface in the host's namespace.
pub(crate) fn host_side(owner: Owner<'_>, binding: &Binding) -> String {
    match binding {
        Binding::Interface { name } => name.clone(),
        Binding::Namespace { .. } | Binding::Host | Binding::Subport { .. } => owner.interface(),
    }
}

/// The error for an interface name that already exists in the namespace.
pub(crate) fn name_is_taken(path: &Path, interface: &str) -> Waiting {
    Waiting(format!(
        "{} already has an interface {interface}: attach with another --ifname or remove it",
        path.display()
    ))
}

fn open(path: &Path) -> Result<(Namespace, Identity), Waiting> {
    let words = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound if path.starts_with("/proc") => Waiting(format!(
            "there is no network namespace {}: attach the endpoint with its workload's current PID",
            path.display()
        )),
        io::ErrorKind::NotFound => Waiting(format!(
            "there is no network namespace {}: it is attached once it exists",
            path.display()
        )),
        _ => Waiting(format!("cannot open the network namespace {}: {e}", path.display())),
    };
    let namespace = Namespace::open(path).map_err(words)?;
    let identity = namespace.identity().map_err(words)?;
    if Some(identity) == netns::own() {
        let text = format!(
            "{} is the host's own network namespace: attach an interface instead",
            path.display()
        );
        return Err(Waiting(text));
    }
    Ok((namespace, identity))
}

pub(crate) fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(_) => false,
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}
