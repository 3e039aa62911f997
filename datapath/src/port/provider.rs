//! Finds the interfaces of provider networks.

use std::collections::BTreeMap;

use membership::id::Label;
use overlay::forwarding::Segment;

use super::binding::Waiting;
use crate::lower::vlans::base_id;
use crate::sys::netlink::{Kind, Link};

/// The interface of each physical network, as configured.
#[derive(Debug, Clone, Default)]
pub(crate) struct Providers(pub(crate) BTreeMap<Label, String>);

impl Providers {
    pub(crate) fn interface<'a>(&self, name: &Label, links: &'a BTreeMap<u32, Link>) -> Result<&'a Link, Waiting> {
        let Some(interface) = self.0.get(name) else {
            return Err(Waiting(format!(
                "this host has no provider {name}: add `{name} = \"INTERFACE\"` under [providers] in fabric-node.toml (fabric_providers in Ansible), and restart fabric-node"
            )));
        };
        let rival = self
            .0
            .iter()
            .find(|(other, theirs)| *other != name && (*theirs == interface || base_id(other) == base_id(name)));
        let found = match rival {
            Some((other, _)) => Err(format!(
                "provider {other} has the same interface, or a name with the same hash"
            )),
            None => parent(interface, links),
        };
        found.map_err(|why| {
            Waiting(format!(
                "provider {name} cannot use {interface}: {why}; check [providers] in fabric-node.toml"
            ))
        })
    }

    /// Checks that this host can carry a network.
    pub(crate) fn check(&self, segment: &Segment, links: &BTreeMap<u32, Link>) -> Result<(), Waiting> {
        let Some(provider) = &segment.services.provider else {
            return Ok(());
        };
        self.interface(&provider.name, links).map(drop)
    }
}

/// Finds an interface that can carry VLANs, or says why it cannot.
pub(crate) fn parent<'a>(name: &str, links: &'a BTreeMap<u32, Link>) -> Result<&'a Link, String> {
    let link = links
        .values()
        .find(|link| link.name == name)
        .ok_or("it does not exist")?;
    match link.master.and_then(|master| links.get(&master)) {
        Some(master) => Err(format!("it is a port of {0}, so name {0} instead", master.name)),
        None if link.is_bare || link.kind == Kind::Loopback => Err("it is not an Ethernet interface".into()),
        None => Ok(link),
    }
}
