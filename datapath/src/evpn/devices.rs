//! Creates, finds and deletes the shadow devices.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use membership::id::NodeId;
use overlay::name::{DomainName, Vni};
use rtnetlink::{LinkUnspec, LinkVxlan};

use crate::bpf::attach::{Hook, Stubs};
use crate::error::Error;
use crate::sys::devices::{bridge, create_tap};
use crate::sys::links::{ALIAS, is_ours, set_ipv6};
use crate::sys::netlink::{Link, Netlink};

/// Fabric's own device has the real port. Nothing is sent to this one. The kernel offers it to NICs last, because it is in the
/// last hash bucket, so it cannot take their only offload slot.
const UDP_PORT: u16 = 7985;
const BRIDGE_MAC: [u8; 6] = [0x02, 0x66, 0x61, 0x62, 0x00, 0x4e];
/// The names of the bridge, the VXLAN device and the tap begin with these, and end with the VNI.
const PREFIXES: [&str; 3] = ["fabeb", "fabev", "fabep"];

/// The interface indexes of one VNI's devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ShadowDevices {
    pub(super) bridge: u32,
    pub(super) vxlan: u32,
    /// The port of the local endpoints. Nobody opens it.
    pub(super) port: u32,
}

/// The VNI and domain of a shadow device of this node.
pub(crate) fn identify(link: &Link, node: NodeId) -> Option<(Vni, DomainName)> {
    let (domain, _) = link.alias.strip_prefix(&alias_prefix(node))?.split_once(' ')?;
    let number: u64 = PREFIXES
        .iter()
        .find_map(|it| link.name.strip_prefix(it))?
        .parse()
        .ok()?;
    Some((number.try_into().ok()?, domain.parse().ok()?))
}

fn alias_prefix(node: NodeId) -> String {
    format!("{ALIAS} {node} evpn ")
}

/// Creates what is missing of a VNI's devices, and adds them to `links`.
pub(crate) async fn ensure(
    netlink: &Netlink,
    stubs: &mut Stubs,
    links: &mut BTreeMap<u32, Link>,
    (vni, domain): (Vni, &DomainName),
    local: Ipv4Addr,
) -> Result<ShadowDevices, Error> {
    let alias = format!("{}{domain} {local}", alias_prefix(stubs.node));
    let mut indexes = [0; 3];
    for (position, prefix) in PREFIXES.iter().enumerate() {
        let (name, master) = (format!("{prefix}{vni}"), (position > 0).then_some(indexes[0]));
        let is_ready = |it: &&Link| it.name == name && it.alias == alias && it.up && it.master == master;
        let mut link = match links.values().find(is_ready) {
            Some(link) => link.clone(),
            None => create(netlink, &name, &alias, (position, vni), local).await?,
        };
        // Without a port in the maps, the program drops everything, which would otherwise reach the host's stack.
        if position == 1 && !stubs.attached.contains(&(link.ifindex, Hook::FromEndpoint)) {
            stubs.attach(&link, Hook::FromEndpoint)?;
        }
        if !is_ready(&&link) {
            netlink.disable_link_local(&link).await?;
            // The bridge holds the IPv6 neighbours, also on a host that disables IPv6 by default.
            set_ipv6(&name, "disable_ipv6", if position == 0 { "0" } else { "1" })?;
            let message = LinkUnspec::new_with_ifindex(link.ifindex)
                .alias(&alias)
                .controller(master.unwrap_or(0));
            netlink.change(message.build(), format!("configure {name}")).await?;
            netlink.up(&link).await?;
            link = netlink.existing_link(&name).await?;
        }
        indexes[position] = link.ifindex;
        links.insert(link.ifindex, link);
    }
    let [bridge, vxlan, port] = indexes;
    Ok(ShadowDevices { bridge, vxlan, port })
}

/// Keeps an existing device unless it was made for another domain or tunnel address.
async fn create(
    netlink: &Netlink,
    name: &str,
    alias: &str,
    (position, vni): (usize, Vni),
    local: Ipv4Addr,
) -> Result<Link, Error> {
    match netlink.link_named(name).await? {
        Some(link) if link.alias.is_empty() || link.alias == alias => return Ok(link),
        Some(link) if is_ours(&link) => netlink.delete(&link).await?,
        _ => {}
    }
    match position {
        0 => netlink.create_link(name, bridge(name, BRIDGE_MAC)).await,
        1 => {
            let vxlan = LinkVxlan::new(name, vni.get())
                .local(local)
                .port(UDP_PORT)
                .learning(false);
            netlink.create_link(name, vxlan.build()).await
        }
        _ => {
            create_tap(name, true)?;
            netlink.existing_link(name).await
        }
    }
}

/// Deletes a VNI's devices, which withdraws its routes.
pub(crate) async fn remove(netlink: &Netlink, vni: Vni) -> Result<(), Error> {
    for prefix in PREFIXES.iter().rev() {
        if let Some(link) = netlink.link_named(&format!("{prefix}{vni}")).await? {
            netlink.delete(&link).await?;
        }
    }
    Ok(())
}
