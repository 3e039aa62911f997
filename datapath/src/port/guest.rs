//! Configures the workload's end of a veth pair inside its namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use nix::libc;
use overlay::forwarding::{Port, SERVICE_LINK_LOCAL};
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressHeaderFlags, AddressProtocol};
use rtnetlink::packet_route::link::In6AddrGenMode;
use rtnetlink::{AddressMessageBuilder, LinkUnspec};

use crate::error::Error;
use crate::sys::links::{addr_gen_mode, fnv1a, set_ipv6};
use crate::sys::netlink::{InterfaceAddress, Netlink, OUR_PROTOCOL};
use crate::sys::netns::Namespace;
use crate::sys::offload;
use crate::sys::routes::{Route, Via, routes};

/// Above the metrics that the kernel and DHCP clients use. The interface index is added, to make it unique.
const BACKUP_METRIC: u32 = 30_000;

/// The desired configuration of the veth's end inside the namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GuestConfig {
    pub(crate) interface: String,
    pub(crate) mac: [u8; 6],
    pub(crate) mtu: u32,
    pub(crate) addresses: BTreeMap<IpAddr, u8>,
    /// The router addresses to use as next hops; empty if the network has no router.
    pub(crate) gateways: BTreeSet<IpAddr>,
    pub(crate) default_route: bool,
    /// The prefixes that are reachable through the router.
    pub(crate) routes: Arc<BTreeSet<IpNet>>,
    /// The metric of `routes`.
    pub(crate) metric: Option<u32>,
    /// Runtimes and chained plugins rename and reconfigure a container's interface, so each setting is applied only when it changes.
    pub(crate) is_container: bool,
}

impl GuestConfig {
    pub(crate) fn of(port: &Port, interface: &str, mtu: u32) -> Self {
        Self {
            interface: interface.to_owned(),
            mac: port.mac.octets(),
            mtu,
            addresses: port.addresses.clone(),
            gateways: port.gateways.clone(),
            default_route: !port.options.no_default_route,
            routes: port.options.routes.clone(),
            metric: None,
            is_container: port.options.is_container,
        }
    }

    /// Hashes of the MAC address, the MTU, the addresses and the routes. A container's interface has those that were applied as its
    /// alias, where they outlive the daemon.
    fn fingerprints(&self) -> [String; 4] {
        let addresses = String::from_iter(self.addresses.iter().map(|(ip, length)| format!("{ip}/{length} ")));
        let targets = self
            .gateways
            .iter()
            .copied()
            .map(IpNet::from)
            .chain(self.routes.iter().copied());
        let targets = String::from_iter(targets.map(|prefix| format!("{prefix} ")));
        // The kernel removes routes with an address.
        let routes = format!("{addresses}{targets}{}", self.default_route);
        [
            &self.mac[..],
            &self.mtu.to_be_bytes(),
            addresses.as_bytes(),
            routes.as_bytes(),
        ]
        .map(|bytes| format!("{:08x}", fnv1a(bytes) as u32))
    }
}

/// Configures the interface with index `inner` and sets it up. Only settings that differ are changed.
pub(crate) async fn set_up(namespace: &Namespace, inner: u32, wanted: GuestConfig) -> Result<(), Error> {
    namespace
        .run(async move |netlink: &Netlink| configure(netlink, inner, &wanted).await)
        .await
}

/// Like [`set_up`], in the namespace of this thread.
pub(super) async fn configure(netlink: &Netlink, inner: u32, wanted: &GuestConfig) -> Result<(), Error> {
    let Some(link) = netlink.link(inner).await? else {
        return Ok(());
    };
    let change = |what: &str| format!("{what} of {} in the namespace", wanted.interface);
    let fingerprints = wanted.is_container.then(|| wanted.fingerprints());
    let [sets_mac, sets_mtu, sets_addresses, sets_routes] = match &fingerprints {
        Some(all) => all.each_ref().map(|fingerprint| !link.alias.contains(fingerprint)),
        None => [true; 4],
    };
    let brings_up = sets_addresses && !link.up;
    if sets_mac && link.mac != wanted.mac {
        let message = LinkUnspec::new_with_ifindex(inner).address(wanted.mac.to_vec()).build();
        netlink.change(message, change("set the MAC address")).await?;
    }
    if sets_mtu && link.mtu != wanted.mtu {
        netlink
            .change(
                LinkUnspec::new_with_ifindex(inner).mtu(wanted.mtu).build(),
                change("set the MTU"),
            )
            .await?;
    }
    offload::disable_sctp_gso(&link.name);
    if brings_up && wanted.addresses.keys().any(IpAddr::is_ipv6) {
        prepare_ipv6(netlink, inner, &link.name).await?;
    }
    if sets_addresses {
        set_addresses(netlink, inner, wanted).await?;
    }
    if brings_up {
        netlink
            .change(
                LinkUnspec::new_with_ifindex(inner).up().build(),
                change("set up the link"),
            )
            .await?;
    }
    if sets_routes && (link.up || brings_up) {
        set_routes(netlink, inner, wanted).await?;
    }
    match fingerprints.map(|all| all.join(" ")) {
        Some(alias) if alias != link.alias => netlink.set_alias(&link, &alias).await,
        _ => Ok(()),
    }
}

/// Enables IPv6 with an EUI-64 link-local address (RFC 4291 appendix A). DAD is turned off, because no other endpoint
/// can have that address.
async fn prepare_ipv6(netlink: &Netlink, inner: u32, interface: &str) -> Result<(), Error> {
    set_ipv6(interface, "disable_ipv6", "0")?;
    set_ipv6(interface, "accept_dad", "0")?;
    let action = format!("set the link-local address of {interface} in the namespace");
    netlink
        .change(addr_gen_mode(inner, In6AddrGenMode::Eui64), action)
        .await
}

async fn set_addresses(netlink: &Netlink, inner: u32, wanted: &GuestConfig) -> Result<(), Error> {
    // Use a separate connection, because a long dump is abandoned halfway.
    let there: Vec<InterfaceAddress> = Netlink::connect()?.addresses_of(inner).await?;
    let is_wanted = |a: &InterfaceAddress| wanted.addresses.get(&a.ip) == Some(&a.prefix);
    for stale in there.iter().filter(|a| a.ours && !is_wanted(a)) {
        let message = match stale.ip {
            IpAddr::V4(v4) => AddressMessageBuilder::<Ipv4Addr>::new()
                .address(v4, stale.prefix)
                .ifindex(inner)
                .build(),
            IpAddr::V6(v6) => AddressMessageBuilder::<Ipv6Addr>::new()
                .address(v6, stale.prefix)
                .ifindex(inner)
                .build(),
        };
        let removed = netlink.handle.address().del(message).execute().await;
        removed.map_err(Error::netlink(format!(
            "remove the address {} in the namespace",
            stale.ip
        )))?;
    }
    for (ip, prefix) in &wanted.addresses {
        if there.iter().any(|a| a.ip == *ip && a.prefix == *prefix) {
            continue;
        }
        match add_address(netlink, inner, *ip, *prefix).await {
            // The workload has disabled IPv6. That is allowed, and IPv4 keeps working.
            Err(e) if ip.is_ipv6() && e.errno() == Some(libc::EACCES) => {}
            other => other?,
        }
    }
    Ok(())
}

/// Adds an address without duplicate address detection, because Fabric already knows each address's owner.
async fn add_address(netlink: &Netlink, inner: u32, ip: IpAddr, prefix: u8) -> Result<(), Error> {
    let mut request = netlink.handle.address().replace_ip(inner, ip, prefix);
    let message = request.message_mut();
    message
        .attributes
        .push(AddressAttribute::Protocol(AddressProtocol::Other(OUR_PROTOCOL)));
    if ip.is_ipv6() {
        message.header.flags = AddressHeaderFlags::NoDad;
        message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
    }
    request.execute().await.map_err(Error::netlink(format!(
        "add the address {ip}/{prefix} in the namespace"
    )))
}

/// Adds a default route in each family that has a gateway. If another interface has the default route, adds the
/// router's prefixes, and a default route that takes over when that interface is removed. The workload's own routes
/// stay.
async fn set_routes(netlink: &Netlink, inner: u32, wanted: &GuestConfig) -> Result<(), Error> {
    let there = routes(inner).await?;
    for default in [IpNet::V4(Default::default()), IpNet::V6(Default::default())] {
        let gateway = wanted.gateways.iter().find(|ip| default.contains(*ip)).copied();
        let is_wanted = |(to, via): Via| {
            Some(via) == gateway && (to == default && wanted.default_route || wanted.routes.contains(&to))
        };
        for stale in there
            .iter()
            .filter(|route| route.ours && default.contains(&route.via.0) && !is_wanted(route.via))
        {
            netlink.remove_route(inner, stale.via).await?;
        }
        let Some(gateway) = gateway else { continue };
        let (via, backup) = ((default, gateway), BACKUP_METRIC + inner);
        let is_backup = there.iter().any(|route| route.via == via && route.metric == backup);
        if !wanted.default_route || is_backup || !ensure_route(netlink, inner, via, None, &there).await? {
            // A route from a router advertisement expires, because they are ignored from here on.
            let is_workloads =
                |route: &Route| !route.ours && route.via.0 == default && route.via.1 != SERVICE_LINK_LOCAL;
            if wanted.default_route && !there.iter().any(is_workloads) {
                ensure_route(netlink, inner, via, Some(backup), &there).await?;
            }
            if gateway.is_ipv6() {
                set_ipv6(&wanted.interface, "accept_ra_defrtr", "0")?;
            }
            for to in wanted.routes.iter().filter(|to| default.contains(*to)) {
                ensure_route(netlink, inner, (*to, gateway), wanted.metric, &there).await?;
            }
        }
    }
    Ok(())
}

/// Returns false if the workload has another route to the prefix, or has disabled the family.
async fn ensure_route(
    netlink: &Netlink,
    inner: u32,
    via: Via,
    metric: Option<u32>,
    there: &[Route],
) -> Result<bool, Error> {
    if there.iter().any(|route| route.via == via) {
        return Ok(true);
    }
    match netlink.add_route(inner, via, metric).await {
        Err(e)
            if matches!(
                e.errno(),
                Some(libc::EEXIST | libc::EACCES | libc::ENETUNREACH | libc::EHOSTUNREACH)
            ) =>
        {
            Ok(false)
        }
        other => other.map(|()| true),
    }
}
