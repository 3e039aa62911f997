//! Makes interfaces receive every MAC address and VLAN. The settings outlive the daemon, as forwarding does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use rtnetlink::LinkUnspec;

use crate::bpf::bpffs::{Pins, entries};
use crate::error::Error;
use crate::sys::netlink::{Kind, Link, Netlink};
use crate::sys::offload;

/// Makes the `wanted` interfaces promiscuous, and ends that on the others for which this node has begun it.
pub(crate) async fn set(
    netlink: &Netlink,
    pins: &Pins,
    links: &BTreeMap<u32, Link>,
    wanted: &BTreeSet<u32>,
    unfiltered: &[Link],
) -> Result<(), Error> {
    // A bond's filter only registers the host's VLANs with its members, which need them again when promiscuous mode ends.
    unfiltered
        .iter()
        .filter(|link| link.kind != Kind::Infrastructure)
        .filter(|link| unfiltered.iter().all(|member| member.master != Some(link.ifindex)))
        .for_each(|link| offload::disable_vlan_filter(&link.name));
    let markers = pins.promiscuous();
    for link in wanted
        .iter()
        .filter_map(|ifindex| links.get(ifindex))
        .filter(|link| !link.promiscuous)
    {
        let marker = markers.join(link.ifindex.to_string());
        fs::create_dir_all(&marker).map_err(Error::file("create the folder", &marker))?;
        netlink.set_promiscuous(link).await?;
    }
    for marker in entries(&markers)? {
        let ifindex = marker.file_name().and_then(|name| name.to_str()?.parse().ok());
        let Some(ifindex) = ifindex.filter(|ifindex| !wanted.contains(ifindex)) else {
            continue;
        };
        if let Some(link) = links.get(&ifindex) {
            let message = LinkUnspec::new_with_ifindex(ifindex).promiscuous(false).build();
            netlink
                .change(message, format!("end promiscuous mode on {}", link.name))
                .await?;
        }
        fs::remove_dir(&marker).map_err(Error::file("remove the folder", &marker))?;
    }
    Ok(())
}
