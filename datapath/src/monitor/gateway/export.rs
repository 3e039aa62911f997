//! Offers a node's external prefixes to the routing daemon, as kernel routes over two devices. The daemon's route map tells
//! them apart by interface.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::Ipv4Addr;

use datapath_common::bgp::EXPORT_MAC;
use ipnet::IpNet;
use membership::id::NodeId;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressScope;
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType};
use rtnetlink::{LinkUnspec, LinkVeth};

use crate::error::Error;
use crate::sys::devices::create_tap;
use crate::sys::events::{ANY_LINK, Events, REMOVAL};
use crate::sys::host_routes::MAIN_TABLE;
use crate::sys::links::{ALIAS, set_ipv6};
use crate::sys::netlink::{Link, Netlink};

/// A tap that vanishes with the daemon. It has the prefixes that this node should attract traffic for.
const READY: &str = "fabready";
/// A veth, which outlives the daemon. It has all prefixes, as a last resort.
pub(crate) const STANDBY: &str = "fabstandby";
/// It only provides a carrier, without which the routes may be ignored.
const STANDBY_PEER: &str = "fabstandbypeer";
const READY_METRIC: u32 = 4000;
const STANDBY_METRIC: u32 = 4001;
const ROUTE_PROTOCOL: u8 = 77;
/// FRR 10 forgets the IPv4 routes over a device without an IPv4 address.
const DEVICE_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 1);
/// The fewest rounds between two checks of the kernel's routes.
const CHECK_PERIOD: u64 = 5;

/// Prefixes, each with whether the node is ready for it.
pub(super) type Offers = BTreeMap<IpNet, bool>;

#[derive(Debug)]
pub(super) struct Exporter {
    alias: String,
    tap: Option<File>,
    events: Option<Events>,
    /// The arguments of the last successful update.
    written: Option<(Offers, bool)>,
}

/// The alias of a node's devices.
pub(crate) fn alias(node: NodeId) -> String {
    format!("{ALIAS} {node} bgp")
}

impl Exporter {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            alias: alias(node),
            tap: None,
            events: None,
            written: None,
        }
    }

    /// Until `offers` is complete, the standby routes of an earlier run stay.
    pub(super) async fn update(
        &mut self,
        netlink: &Netlink,
        offers: &Offers,
        is_complete: bool,
        round: u64,
    ) -> Result<(), Error> {
        let is_unchanged = self
            .written
            .as_ref()
            .is_some_and(|it| (&it.0, it.1) == (offers, is_complete));
        if is_unchanged && (offers.is_empty() || !round.is_multiple_of(CHECK_PERIOD) || !self.may_be_damaged()?) {
            return Ok(());
        }
        let (former, _) = self.written.take().unwrap_or_default();
        if offers.is_empty() && (is_complete || former.is_empty()) {
            (self.tap, self.events) = (None, None);
            let standby = netlink.link_named(STANDBY).await?;
            if let Some(standby) = standby.filter(|it| is_complete && it.alias == self.alias) {
                netlink.delete(&standby).await?;
            }
        } else {
            let (ready, standby) = self.devices(netlink).await?;
            let routes = netlink.host_routes(|table| table == MAIN_TABLE).await?;
            let on = |ifindex| {
                BTreeSet::from_iter(
                    routes
                        .iter()
                        .filter(|it| it.ifindex == ifindex && it.metric >= READY_METRIC)
                        .map(|it| it.prefix),
                )
            };
            let mut all = BTreeSet::from_iter(offers.keys().copied());
            all.extend(
                on(standby)
                    .into_iter()
                    .filter(|it| !is_complete && !former.contains_key(it)),
            );
            let preferred = offers
                .iter()
                .filter_map(|(prefix, is_ready)| is_ready.then_some(*prefix));
            let last_resort = set_routes(netlink, standby, STANDBY_METRIC, &on(standby), &all).await;
            last_resort.and(set_routes(netlink, ready, READY_METRIC, &on(ready), &preferred.collect()).await)?;
        }
        self.written = Some((offers.clone(), is_complete));
        Ok(())
    }

    /// Whether an interface has changed, or a route or address was removed, since the last call.
    fn may_be_damaged(&mut self) -> Result<bool, Error> {
        let events = self
            .events
            .take()
            .filter(|events| !events.is_closed())
            .map_or_else(Events::subscribe, Ok)?;
        Ok(self.events.insert(events).take() & (ANY_LINK | REMOVAL) != 0)
    }

    /// Returns the indexes of the ready and the standby device.
    async fn devices(&mut self, netlink: &Netlink) -> Result<(u32, u32), Error> {
        let standby = match netlink.link_named(STANDBY).await? {
            Some(link) => link,
            None => {
                netlink
                    .create_link(STANDBY, LinkVeth::new(STANDBY, STANDBY_PEER).build())
                    .await?
            }
        };
        if !standby.carrier {
            let peer = netlink.existing_link(STANDBY_PEER).await?;
            netlink.disable_host_stack(&peer, peer.mtu).await?;
            netlink.set_alias(&peer, &self.alias).await?;
            netlink.up(&peer).await?;
        }
        if self.tap.is_none() || netlink.link_named(READY).await?.is_none() {
            self.tap = Some(create_tap(READY, false)?);
        }
        let ready = netlink.existing_link(READY).await?;
        let addresses = netlink.addresses().await?;
        for link in [&ready, &standby] {
            let has_address = addresses
                .iter()
                .any(|address| address.ifindex == link.ifindex && address.ip == DEVICE_ADDRESS);
            if !link.up || link.mac != EXPORT_MAC || !has_address {
                self.configure(netlink, link).await?;
            }
        }
        Ok((ready.ifindex, standby.ifindex))
    }

    async fn configure(&self, netlink: &Netlink, link: &Link) -> Result<(), Error> {
        let action = || format!("configure {}", link.name);
        netlink.disable_link_local(link).await?;
        // The host may enable IPv6 only on its uplinks.
        set_ipv6(&link.name, "disable_ipv6", "0")?;
        let message = LinkUnspec::new_with_ifindex(link.ifindex)
            .alias(&self.alias)
            .address(EXPORT_MAC.into())
            .arp(false);
        netlink.change(message.build(), action()).await?;
        let mut address = netlink
            .handle
            .address()
            .replace_ip(link.ifindex, DEVICE_ADDRESS.into(), 32);
        address.message_mut().header.scope = AddressScope::Link;
        address.execute().await.map_err(Error::netlink(action()))?;
        netlink.up(link).await
    }
}

/// A failure, as in a family that the host has disabled, does not keep the other routes from changing.
async fn set_routes(
    netlink: &Netlink,
    ifindex: u32,
    metric: u32,
    installed: &BTreeSet<IpNet>,
    wanted: &BTreeSet<IpNet>,
) -> Result<(), Error> {
    let mut result = Ok(());
    for prefix in wanted.difference(installed) {
        let added = netlink
            .handle
            .route()
            .replace(route(*prefix, ifindex, metric))
            .execute()
            .await;
        result = result.and(added.map_err(Error::netlink(format!("add a route to {prefix}"))));
    }
    for prefix in installed.difference(wanted) {
        let removed = netlink
            .handle
            .route()
            .del(route(*prefix, ifindex, metric))
            .execute()
            .await;
        result = result.and(removed.map_err(Error::netlink(format!("remove the route to {prefix}"))));
    }
    result
}

/// Its scope is global, so that the host's own packets do not get the device's link-local address.
fn route(prefix: IpNet, ifindex: u32, metric: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    header.address_family = match prefix {
        IpNet::V4(_) => AddressFamily::Inet,
        IpNet::V6(_) => AddressFamily::Inet6,
    };
    (header.table, header.kind) = (RouteHeader::RT_TABLE_MAIN, RouteType::Unicast);
    header.protocol = RouteProtocol::Other(ROUTE_PROTOCOL);
    header.destination_prefix_length = prefix.prefix_len();
    message.attributes.extend([
        RouteAttribute::Destination(prefix.addr().into()),
        RouteAttribute::Oif(ifindex),
        RouteAttribute::Priority(metric),
    ]);
    message
}
