//! Creates and finds [VLAN veths](datapath_common::vlan). The far end's alias records the parent and the tag, so the kernel has
//! all their state. Unlike the kernel's VLAN devices, they need no module and leave the VLAN to the host's own devices too.

use std::collections::BTreeMap;

use membership::id::NodeId;
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};

use super::links::{ALIAS, fnv1a, group};
use super::netlink::{Link, Netlink};
use crate::error::Error;

/// A parent interface and a VLAN ID on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tag {
    pub(crate) parent: String,
    pub(crate) vlan: u16,
}

#[derive(Debug, Clone)]
pub(crate) struct VlanVeth {
    pub(crate) near: Link,
    pub(crate) far: Link,
    pub(crate) tag: Tag,
}

/// The alias of a gateway's near end. Far ends have it as a prefix.
pub(crate) fn alias(node: NodeId) -> String {
    format!("{ALIAS} {node} vlan")
}

/// Whether an interface has some node's [`alias`].
pub(crate) fn has_alias(link: &Link) -> bool {
    matches!(Vec::from_iter(link.alias.split(' '))[..], [ALIAS, _, "vlan"])
}

impl VlanVeth {
    /// The node's VLAN veths.
    pub(crate) fn all(links: &BTreeMap<u32, Link>, node: NodeId) -> Vec<Self> {
        let prefix = format!("{} ", alias(node));
        let read = |far: &Link| {
            let (parent, vlan) = far.alias.strip_prefix(&prefix)?.split_once(' ')?;
            Some(Self {
                near: links.get(&far.peer.0?)?.clone(),
                far: far.clone(),
                tag: Tag {
                    parent: parent.into(),
                    vlan: vlan.parse().ok()?,
                },
            })
        };
        links.values().filter_map(read).collect()
    }

    /// Creates the pair unless it exists, and sets its aliases. A new pair is down.
    pub(crate) async fn ensure(
        netlink: &Netlink,
        node: NodeId,
        name: &str,
        near_alias: &str,
        tag: Tag,
    ) -> Result<Self, Error> {
        let hash = fnv1a(format!("{node} {name}").as_bytes());
        let far_name = format!("fabt{:011x}", hash >> 20);
        if netlink.link_named(&far_name).await?.is_none() {
            // Explicit addresses survive a reboot, and udev leaves them alone.
            let mac = |first: u8| [&[first], &hash.to_be_bytes()[3..]].concat();
            let far = LinkMessageBuilder::<LinkUnspec>::new()
                .name(far_name.clone())
                .address(mac(6))
                .build();
            let pair = LinkVeth::new(name, &far_name)
                .address(mac(2))
                .append_attribute(LinkAttribute::Group(group(node)))
                .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(far)]));
            netlink
                .handle
                .link()
                .add(pair.build())
                .execute()
                .await
                .map_err(Error::netlink(format!("create the veth {name}")))?;
        }
        let far_alias = format!("{} {} {}", alias(node), tag.parent, tag.vlan);
        Ok(Self {
            far: with_alias(netlink, &far_name, &far_alias).await?,
            near: with_alias(netlink, name, near_alias).await?,
            tag,
        })
    }
}

async fn with_alias(netlink: &Netlink, name: &str, alias: &str) -> Result<Link, Error> {
    let gone = || Error::file("find the interface", name)(std::io::ErrorKind::NotFound.into());
    let link = netlink.link_named(name).await?.ok_or_else(gone)?;
    if link.alias != alias {
        netlink.set_alias(&link, alias).await?;
    }
    Ok(Link {
        alias: alias.into(),
        ..link
    })
}
