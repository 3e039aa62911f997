//! Names, configures and deletes host interfaces.

use std::fs;
use std::io;
use std::path::PathBuf;

use membership::id::NodeId;
use overlay::name::{DomainName, EndpointName};
use rtnetlink::packet_route::link::{AfSpecInet6, AfSpecUnspec, In6AddrGenMode, LinkAttribute, LinkMessage};
use rtnetlink::{LinkMessageBuilder, LinkUnspec};

use super::netlink::{Kind, Link, Netlink};
use crate::error::Error;

/// The first word of the alias of every interface that Fabric creates.
pub(crate) const ALIAS: &str = "fabric";

/// The node and endpoint that a veth belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner<'a> {
    pub(crate) node: NodeId,
    pub(crate) domain: &'a DomainName,
    pub(crate) endpoint: &'a EndpointName,
}

impl Owner<'_> {
    /// The name of the veth's host side: `fab` plus 60 bits of a hash, 15 characters in all (`IFNAMSIZ` minus the
    /// terminator).
    pub(crate) fn interface(&self) -> String {
        let hash = fnv1a(self.alias().as_bytes());
        let digit = |place: u32| char::from_digit((hash >> (5 * place) & 0x1f) as u32, 32).unwrap_or('0');
        "fab".chars().chain((0..12).map(digit)).collect()
    }

    /// The alias of the host side, which identifies the owner to operators and to later runs.
    pub(crate) fn alias(&self) -> String {
        format!("{ALIAS} {} {}/{}", self.node, self.domain, self.endpoint)
    }
}

/// Parses the domain and endpoint from the alias of an interface that `node` created.
pub(crate) fn owner_of(link: &Link, node: NodeId) -> Option<(DomainName, EndpointName)> {
    let rest = link
        .alias
        .strip_prefix(ALIAS)?
        .strip_prefix(' ')?
        .strip_prefix(node.as_str())?
        .strip_prefix(' ')?;
    let (domain, endpoint) = rest.split_once('/')?;
    Some((domain.parse().ok()?, endpoint.parse().ok()?))
}

/// The link group (`IFLA_GROUP`) of a node's interfaces. Unlike an alias, it can be set at creation, so it identifies
/// the owner of an interface that has no alias yet.
pub(crate) fn group(node: NodeId) -> u32 {
    const OURS: u32 = 0x4000_0000;
    OURS | (fnv1a(node.as_str().as_bytes()) as u32 & (OURS - 1))
}

/// Whether `node` created the interface and crashed before setting its alias. An interface that is up does not count:
/// it once had an alias and may be in use.
pub(crate) fn is_unfinished(link: &Link, node: NodeId) -> bool {
    let is_made = matches!(link.kind, Kind::Veth | Kind::Tunnel(_));
    is_made && !link.up && link.alias.is_empty() && link.group == group(node)
}

/// Whether any Fabric node created the interface.
pub(crate) fn is_ours(link: &Link) -> bool {
    link.alias.strip_prefix(ALIAS).is_some_and(|rest| rest.starts_with(' '))
}

/// 64-bit FNV-1a, which is stable across builds, unlike the standard library's hashers.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl Netlink {
    /// Disables IPv6, address generation and ARP on an interface, so that the host's stack stays silent on it, and sets
    /// its MTU.
    pub(crate) async fn disable_host_stack(&self, link: &Link, mtu: u32) -> Result<(), Error> {
        set_ipv6(&link.name, "disable_ipv6", "1")?;
        let name = &link.name;
        self.disable_link_local(link).await?;
        if !link.no_arp {
            let message = LinkUnspec::new_with_ifindex(link.ifindex).arp(false).build();
            self.change(message, format!("switch ARP off on {name}")).await?;
        }
        if link.mtu != mtu {
            let message = LinkUnspec::new_with_ifindex(link.ifindex).mtu(mtu).build();
            self.change(message, format!("set the MTU of {name} to {mtu}")).await?;
        }
        Ok(())
    }

    /// Undoes [`Self::disable_host_stack`], except for the MTU, and [`Self::set_promiscuous`].
    pub(crate) async fn enable_host_stack(&self, link: &Link) -> Result<(), Error> {
        // The host needs no link-local address on a port of a bridge or bond.
        if link.master.is_none() {
            set_ipv6(&link.name, "addr_gen_mode", "0")?;
            set_ipv6(&link.name, "disable_ipv6", "0")?;
        }
        let message = LinkUnspec::new_with_ifindex(link.ifindex)
            .arp(true)
            .promiscuous(false)
            .build();
        self.change(message, format!("enable ARP on {}", link.name)).await
    }

    pub(crate) async fn set_alias(&self, link: &Link, alias: &str) -> Result<(), Error> {
        let message = LinkUnspec::new_with_ifindex(link.ifindex).alias(alias).build();
        self.change(message, format!("name the owner of {}", link.name)).await
    }

    pub(crate) async fn set_promiscuous(&self, link: &Link) -> Result<(), Error> {
        let message = LinkUnspec::new_with_ifindex(link.ifindex).promiscuous(true).build();
        self.change(message, format!("make {} promiscuous", link.name)).await
    }

    pub(crate) async fn up(&self, link: &Link) -> Result<(), Error> {
        self.change(
            LinkUnspec::new_with_ifindex(link.ifindex).up().build(),
            format!("set {} up", link.name),
        )
        .await
    }

    pub(crate) async fn down(&self, link: &Link) -> Result<(), Error> {
        self.change(
            LinkUnspec::new_with_ifindex(link.ifindex).down().build(),
            format!("set {} down", link.name),
        )
        .await
    }

    /// Deletes an interface, including a veth's peer. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, link: &Link) -> Result<(), Error> {
        let deleted = self.handle.link().del_ifindex(link.ifindex).execute().await;
        match deleted.map_err(Error::netlink(format!("remove {}", link.name))) {
            Err(e) if e.is_gone() => Ok(()),
            other => other,
        }
    }

    pub(crate) async fn change(&self, message: LinkMessage, action: String) -> Result<(), Error> {
        self.handle
            .link()
            .change(message)
            .execute()
            .await
            .map_err(Error::netlink(action))
    }
}

pub(crate) fn addr_gen_mode(ifindex: u32, mode: In6AddrGenMode) -> LinkMessage {
    let inet6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(mode)]);
    LinkMessageBuilder::<LinkUnspec>::new()
        .ifindex(ifindex)
        .append_attribute(LinkAttribute::AfSpecUnspec(vec![inet6]))
        .build()
}

/// Writes an interface's IPv6 sysctl in this thread's namespace. Does nothing on a kernel without IPv6.
pub(crate) fn set_ipv6(interface: &str, key: &str, value: &str) -> Result<(), Error> {
    let path = PathBuf::from("/proc/sys/net/ipv6/conf").join(interface).join(key);
    if matches!(interface, "all" | "default") {
        let source = io::Error::new(io::ErrorKind::InvalidInput, "the name stands for every interface");
        return Err(Error::file("write", path)(source));
    }
    match fs::write(&path, value) {
        Err(e) if e.kind() == io::ErrorKind::NotFound && !PathBuf::from("/proc/sys/net/ipv6").exists() => Ok(()),
        other => other.map_err(Error::file("write", path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_identifies_the_owner_and_name_fits_ifnamsiz() {
        let node = NodeId::of_key(&[1; 32]);
        let (domain, endpoint) = ("red".parse().expect("a label"), "web-1".parse().expect("a label"));
        let owner = Owner {
            node,
            domain: &domain,
            endpoint: &endpoint,
        };
        let link = Link {
            alias: owner.alias(),
            ..Link::default()
        };
        assert_eq!(owner.interface().len(), 15);
        assert_eq!(owner_of(&link, node), Some((domain.clone(), endpoint.clone())));
        assert_eq!(owner_of(&link, NodeId::of_key(&[2; 32])), None);
        let other = Owner {
            domain: &endpoint,
            endpoint: &domain,
            node,
        };
        assert_ne!(owner.interface(), other.interface());
    }

    #[test]
    fn only_own_down_links_without_alias_are_unfinished() {
        let nodes = [NodeId::of_key(&[1; 32]), NodeId::of_key(&[2; 32])];
        let made = Link {
            kind: Kind::Veth,
            group: group(nodes[0]),
            ..Link::default()
        };
        assert!(is_unfinished(&made, nodes[0]) && !is_unfinished(&made, nodes[1]));
        for other in [
            Link {
                alias: "fabric x".into(),
                ..made.clone()
            },
            Link {
                group: 0,
                ..made.clone()
            },
            Link {
                up: true,
                ..made.clone()
            },
            Link {
                kind: Kind::Tun,
                ..made
            },
        ] {
            assert!(!is_unfinished(&other, nodes[0]), "{other:?}");
        }
    }

    #[test]
    fn set_ipv6_refuses_all_and_default() {
        for name in ["all", "default"] {
            assert!(matches!(set_ipv6(name, "disable_ipv6", "1"), Err(Error::File { .. })));
        }
    }
}
