//! Configures the host's own end of the host port.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use nix::libc;
use overlay::fact::HOST_INTERFACE;
use overlay::forwarding::{Forwarding, Port};
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteProtocol;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use tracing::warn;

use super::binding::{HostInterfaces, Waiting};
use super::firewall::{self, REPLY_MARK};
use super::guest::{self, GuestConfig};
use super::iptables;
use crate::error::Error;
use crate::sys::links::{ALIAS, set_ipv6};
use crate::sys::netlink::{Link, Netlink};
use crate::sys::nftables::{self, Snapshot};

/// The table that routes marked replies, and the priority of its rule.
const REPLY_TABLE: u8 = 79;
const REPLY_PRIORITY: u32 = 7900;
/// Above the metrics of the host's own routes, and of those that gateways announce by BGP.
const ROUTE_METRIC: u32 = 30_000;

/// The desired configuration of the host's end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub(super) interface: GuestConfig,
    firewall: String,
}

impl HostPort {
    /// The domain's editors choose its prefixes, so those that would cut the host off are refused or left out.
    pub(super) fn new(
        wanted: &Forwarding,
        port: &Port,
        mtu: u32,
        host: &HostInterfaces<'_>,
        tunnel_ports: [u16; 2],
    ) -> Result<Self, Waiting> {
        let own = host.named(HOST_INTERFACE).map(|it| it.ifindex);
        let others = host.addresses.iter().filter(|it| Some(it.ifindex) != own);
        let peers = wanted.hosts.values().flat_map(|it| it.addresses()).map(IpNet::from);
        let subnets = others.filter_map(|it| IpNet::new(it.ip, it.prefix).ok());
        let used = Vec::from_iter(subnets.map(|it| it.trunc()).chain(peers));
        for subnet in port
            .addresses
            .iter()
            .filter_map(|(ip, length)| IpNet::new(*ip, *length).ok())
        {
            if let Some(other) = used.iter().find(|it| it.contains(&subnet) || subnet.contains(*it)) {
                let subnet = subnet.trunc();
                return Err(Waiting(format!(
                    "its subnet {subnet} overlaps {other}, which the host uses"
                )));
            }
        }
        // A load balancer's external address may lie in one of the host's subnets.
        let external = wanted.edge.frontends().filter(|it| it.network.is_none());
        let external = BTreeSet::from_iter(external.map(|it| IpNet::from(it.address)));
        let mut interface = GuestConfig::of(port, HOST_INTERFACE, mtu);
        interface.metric = Some(ROUTE_METRIC);
        Arc::make_mut(&mut interface.routes).retain(|prefix| {
            let overlaps = |it: &&IpNet| prefix.contains(*it) || it.contains(prefix) && !external.contains(prefix);
            let other = used.iter().find(overlaps);
            other
                .inspect(
                    |other| warn!(%prefix, %other, "the host port gets no route to a prefix that overlaps the host's"),
                )
                .is_none()
        });
        let options = port.options.host.clone().unwrap_or_default();
        let own = Vec::from_iter(port.addresses.keys().copied());
        Ok(Self {
            interface,
            firewall: firewall::script(&options, &own, tunnel_ports),
        })
    }

    /// Changes what differs. `loaded` is the configuration whose firewall is known to be in place.
    pub(super) async fn set_up(&self, netlink: &Netlink, loaded: Option<&Self>) -> Result<(), Error> {
        let Some(link) = netlink.link_named(HOST_INTERFACE).await? else {
            return Ok(());
        };
        if loaded.is_none_or(|it| it.firewall != self.firewall) {
            nftables::load("fabric", &self.firewall).await?;
        }
        if link.alias.is_empty() {
            netlink.set_alias(&link, &format!("{ALIAS} host port")).await?;
        }
        set_ipv6(HOST_INTERFACE, "accept_ra", "0")?;
        // Clients outside the domain arrive here with their own addresses. ARP requests must have the port's address.
        for setting in ["rp_filter", "arp_announce"] {
            let path = format!("/proc/sys/net/ipv4/conf/{HOST_INTERFACE}/{setting}");
            std::fs::write(&path, "2").map_err(Error::file("write", &path))?;
        }
        guest::configure(netlink, link.ifindex, &self.interface).await?;
        for gateway in &self.interface.gateways {
            route_replies(netlink, link.ifindex, *gateway).await?;
        }
        Ok(())
    }
}

/// Restores what others have removed, with `table` also from the firewall. Forgets a port that is gone.
pub(crate) async fn repair(
    netlink: &Netlink,
    port: &mut Option<HostPort>,
    table: Option<&mut Snapshot>,
) -> Result<(), Error> {
    let Some(wanted) = port.as_ref() else { return Ok(()) };
    if netlink.link_named(HOST_INTERFACE).await?.is_none() {
        *port = None;
        return Ok(());
    }
    if let Some(table) = table {
        table.restore("fabric", &wanted.firewall).await?;
        iptables::reconcile(true).await;
    }
    wanted.set_up(netlink, Some(wanted)).await
}

/// Whether one of Fabric's veths leads to the host itself.
pub(super) async fn is_host_port(netlink: &Netlink, link: &Link) -> Result<bool, Error> {
    let (Some(peer), None) = link.peer else {
        return Ok(false);
    };
    let own = netlink.link_named(HOST_INTERFACE).await?;
    Ok(own.is_some_and(|it| it.ifindex == peer && it.peer.0 == Some(link.ifindex)))
}

/// Removes what outlives the veth. Failures are only logged, because none of it affects other domains.
pub(super) async fn remove(netlink: &Netlink) {
    if let Err(error) = firewall::remove().await {
        warn!(error = error.with_causes(), "cannot remove the host port's firewall");
    }
    iptables::reconcile(false).await;
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        // Release 0.3 may have left a second rule, without a protocol.
        while netlink.handle.rule().del(reply_rule(family)).execute().await.is_ok() {}
    }
}

/// Sends marked replies to the domain's router, whatever their destination.
async fn route_replies(netlink: &Netlink, ifindex: u32, gateway: IpAddr) -> Result<(), Error> {
    let (family, mut route) = match gateway {
        IpAddr::V4(it) => {
            let route = RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(it);
            (AddressFamily::Inet, route.output_interface(ifindex).build())
        }
        IpAddr::V6(it) => {
            let route = RouteMessageBuilder::<Ipv6Addr>::new_static().gateway(it);
            (AddressFamily::Inet6, route.output_interface(ifindex).build())
        }
    };
    route.header.table = REPLY_TABLE;
    let mut rule = netlink.handle.rule().add(reply_rule(family));
    // systemd-networkd removes all other foreign rules.
    rule.message_mut()
        .attributes
        .push(RuleAttribute::Protocol(RouteProtocol::Kernel));
    let routed = netlink.handle.route().replace(route).execute().await;
    match routed
        .and(rule.execute().await)
        .map_err(Error::netlink("route the host port's replies"))
    {
        // EACCES means that the host has disabled IPv6.
        Err(error) if matches!(error.errno(), Some(libc::EEXIST | libc::EACCES)) => Ok(()),
        other => other,
    }
}

fn reply_rule(family: AddressFamily) -> RuleMessage {
    let mut rule = RuleMessage::default();
    (rule.header.family, rule.header.table, rule.header.action) = (family, REPLY_TABLE, RuleAction::ToTable);
    rule.attributes = vec![
        RuleAttribute::Priority(REPLY_PRIORITY),
        RuleAttribute::FwMark(REPLY_MARK),
        RuleAttribute::FwMask(REPLY_MARK),
    ];
    rule
}
