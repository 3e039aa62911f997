//! Removes everything that a node created in the kernel, even without its daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use aya::programs::TcAttachType;
use membership::id::NodeId;
use rtnetlink::packet_route::tc::{TcHandle, TcMessage};

use super::vlans::promiscuous;
use crate::bpf::attach::{self, Hook};
use crate::bpf::bpffs::{Pins, entries, parse_hook};
use crate::bpf::expedited_rcu::ExpeditedRcu;
use crate::encryption::{namespace, source};
use crate::error::Error;
use crate::evpn;
use crate::monitor::gateway::export;
use crate::port::veth;
use crate::sys::links::{is_unfinished, owner_of};
use crate::sys::netlink::{Link, Netlink};
use crate::sys::vlan_veth;
use crate::underlay::device;
use crate::underlay::nexthop::release_neighbours;

/// Removes every pin, link and device that `node` created. Returns one line for each removed item.
pub async fn purge(bpffs: &Path, node: NodeId) -> Result<Vec<String>, Error> {
    let netlink = Netlink::connect()?;
    let pins = Pins::new(bpffs, node);
    let mut lines = Vec::new();
    // Only the pins show that this node may have managed neighbour entries. Release those entries before removing the
    // pins, so that an interrupted purge can be repeated.
    if pins.node().exists() {
        let released = release_neighbours(&netlink, &BTreeMap::new()).await?;
        lines.extend((released > 0).then(|| format!("{released} managed neighbours")));
    }
    purge_links(&netlink, node, &mut lines).await?;
    device::purge(&netlink, node, &mut lines).await?;
    lines.extend(namespace::purge(node)?.map(|path| format!("namespace {}", path.display())));
    lines.extend(source::purge(node).await.map(|table| format!("nftables table {table}")));
    let links = netlink.links().await?;
    if pins.node().exists() {
        purge_pins(&netlink, node, &pins, &links, &mut lines).await?;
        // This fails if the directory still has pins of other nodes.
        let _ = pins.node().parent().map(fs::remove_dir);
    }
    Ok(lines)
}

/// Removes the stubs and qdiscs from `links`, some of which may have been deleted since, and then the pins.
pub(crate) async fn purge_pins(
    netlink: &Netlink,
    node: NodeId,
    pins: &Pins,
    links: &BTreeMap<u32, Link>,
    lines: &mut Vec<String>,
) -> Result<(), Error> {
    ExpeditedRcu::disable_leftover(pins);
    purge_hooks(netlink, node, pins, links, lines).await?;
    purge_qdiscs(netlink, pins, links, lines).await?;
    promiscuous::set(netlink, pins, links, &BTreeSet::new(), &[]).await?;
    fs::remove_dir_all(pins.node()).map_err(Error::file("remove the pins", pins.node()))?;
    lines.push(format!("pins {}", pins.node().display()));
    Ok(())
}

async fn purge_links(netlink: &Netlink, node: NodeId, lines: &mut Vec<String>) -> Result<(), Error> {
    for link in netlink.links().await?.values() {
        if let Some((domain, endpoint)) = owner_of(link, node) {
            veth::delete(netlink, link).await?;
            lines.push(format!("veth {} of {domain}/{endpoint}", link.name));
        } else if link.alias == export::alias(node) || evpn::devices::identify(link, node).is_some() {
            netlink.delete(link).await?;
            lines.push(format!("{}, which the routing daemon read", link.name));
        } else if link.alias == vlan_veth::alias(node) {
            netlink.delete(link).await?;
            lines.push(format!("veth {} of a gateway's VLAN", link.name));
        } else if is_unfinished(link, node) {
            netlink.delete(link).await?;
            lines.push(format!("{}, which was being made", link.name));
        }
    }
    Ok(())
}

/// Detaches all stubs. A workload's interface is set down first, so that its packets never reach the host's network
/// stack.
async fn purge_hooks(
    netlink: &Netlink,
    node: NodeId,
    pins: &Pins,
    links: &BTreeMap<u32, Link>,
    lines: &mut Vec<String>,
) -> Result<(), Error> {
    for pin in entries(&pins.hooks())? {
        let Some((ifindex, hook, mechanism)) = parse_hook(&pin) else {
            continue;
        };
        let link = links.get(&ifindex);
        // The index may have been reused by an unrelated interface.
        if let (Some(link), Hook::FromEndpoint | Hook::ToEndpoint) = (link, hook)
            && link.up
            && attach::is_attached(netlink, &pin, link, (hook, mechanism), node).await?
        {
            match netlink.down(link).await {
                Err(e) if e.is_gone() => {}
                other => other?,
            }
        }
        attach::detach(&pin, link.map(|link| link.name.as_str()), hook, mechanism, node)?;
        lines.extend(link.map(|link| format!("{} ({}) on {}", hook.program(), mechanism.name(), link.name)));
    }
    Ok(())
}

/// Removes the clsact qdiscs that we added, unless they still have another program's filters.
async fn purge_qdiscs(
    netlink: &Netlink,
    pins: &Pins,
    links: &BTreeMap<u32, Link>,
    lines: &mut Vec<String>,
) -> Result<(), Error> {
    for marker in entries(&pins.qdiscs())? {
        let ifindex = marker
            .file_name()
            .and_then(|name| name.to_str())
            .and_then(|name| name.parse::<u32>().ok());
        let Some(link) = ifindex.and_then(|ifindex| links.get(&ifindex)) else {
            continue;
        };
        let ingress = netlink.filters(link, TcAttachType::Ingress).await?;
        let egress = netlink.filters(link, TcAttachType::Egress).await?;
        if ingress.is_empty() && egress.is_empty() {
            let mut qdisc = TcMessage::with_index(link.ifindex.cast_signed());
            (qdisc.header.parent, qdisc.header.handle) = (TcHandle::CLSACT, TcHandle::from(0xffff_0000));
            let removed = netlink.handle.qdisc().del(qdisc).execute().await;
            match removed.map_err(Error::netlink(format!("remove clsact from {}", link.name))) {
                // The qdisc was already removed, or the interface was deleted and its index possibly reused.
                Err(e) if e.is_gone() || matches!(e.errno(), Some(nix::libc::ENOENT | nix::libc::EINVAL)) => {}
                other => {
                    other?;
                    lines.push(format!("clsact on {}", link.name));
                }
            }
        }
    }
    Ok(())
}
