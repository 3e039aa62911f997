//! Creates and deletes a workload's veth pair.

use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};

use super::guest::GuestConfig;
use super::host;
use crate::error::Error;
use crate::sys::links::{Owner, group};
use crate::sys::netlink::{Link, Netlink};
use crate::sys::netns::Namespace;

/// Creates the pair, with the inner end directly in its namespace under its final name. Both ends stay down.
pub(crate) async fn create(
    netlink: &Netlink,
    owner: Owner<'_>,
    namespace: &Namespace,
    inside: &GuestConfig,
) -> Result<(), Error> {
    let name = owner.interface();
    let inner = LinkMessageBuilder::<LinkUnspec>::new()
        .name(inside.interface.clone())
        .address(inside.mac.to_vec())
        .mtu(inside.mtu)
        .setns_by_fd(namespace.fd())
        .build();
    let pair = LinkVeth::new(&name, &inside.interface)
        .mtu(inside.mtu)
        .append_attribute(LinkAttribute::Group(group(owner.node)))
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(inner)]))
        .build();
    let made = netlink.handle.link().add(pair).execute().await;
    made.map_err(Error::netlink(format!(
        "make the veth {name} with {} in the namespace",
        inside.interface
    )))
}

/// Deletes a pair, and for the host port also its firewall and routing rules.
pub(crate) async fn delete(netlink: &Netlink, link: &Link) -> Result<(), Error> {
    let is_host_port = host::is_host_port(netlink, link).await?;
    netlink.delete(link).await?;
    if is_host_port {
        host::remove(netlink).await;
    }
    Ok(())
}

/// Whether the other end of `link` is in the namespace, under the wanted name if there is one.
pub(crate) async fn leads_to(
    netlink: &Netlink,
    link: &Link,
    namespace: &Namespace,
    interface: Option<&str>,
) -> Result<bool, Error> {
    let (Some(inner), Some(number)) = link.peer else {
        return Ok(false);
    };
    let fd = u32::try_from(namespace.fd()).unwrap_or_default();
    if netlink.nsid(fd).await? != Some(number) {
        return Ok(false);
    }
    let found = namespace
        .run(async move |netlink: &Netlink| netlink.link(inner).await)
        .await?;
    Ok(found.is_some_and(|found| interface.is_none_or(|name| found.name == name)))
}
