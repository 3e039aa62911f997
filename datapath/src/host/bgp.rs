//! Programs the routes that the routing daemon has learned, on the gateway nodes that use BGP.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use datapath_common::HERE;
use datapath_common::bgp::EXPORT_MAC;
use datapath_common::gateway::GATEWAY_BGP;
use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::Instant;

use super::datapath::Datapath;
use crate::diff::edge::diff;
use crate::error::Error;
use crate::lower::learned_routes::{NextHops, has_unnumbered_hop, lower, resolve_unnumbered, select};
use crate::monitor::gateway::bgp::LearnedRoutes;
use crate::sys::host_routes::{HostRoute, MAIN_TABLE};
use crate::sys::links::is_ours;
use crate::sys::netlink::{InterfaceAddress, Kind, Link};
use crate::table::registry::Tables;
use crate::table::tables::ip;

/// The default table of the learned routes.
pub const BGP_TABLE: u32 = 78;
/// How long a family's routes are kept after all have vanished, as when the routing daemon restarts. The node is not ready
/// meanwhile, but packets are still on their way to it.
const RESTART_GRACE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Bgp {
    table: u32,
    pub(super) learned: watch::Sender<Arc<LearnedRoutes>>,
    /// When IPv6 and IPv4 last had a route.
    last_routed: [Instant; 2],
    /// The interfaces on which routers may send. Until they are known, no hook is detached.
    pub(super) interfaces: Option<BTreeSet<u32>>,
}

impl Default for Bgp {
    fn default() -> Self {
        Self {
            table: BGP_TABLE,
            learned: watch::Sender::default(),
            last_routed: [Instant::now(); 2],
            interfaces: None,
        }
    }
}

impl Datapath {
    /// Sets the routing table of the learned routes. Call it before any domain is applied.
    pub fn set_bgp_table(&mut self, table: u32) {
        self.bgp.table = table;
    }

    pub(super) fn is_bgp_node(&self) -> bool {
        let mut gateways = self.state.installed.tables().gateways.values();
        gateways.any(|it| it.flags & GATEWAY_BGP != 0 && it.nodes.contains(&HERE))
    }

    /// The table that must be read besides the main one.
    pub(super) fn bgp_table(&self) -> u32 {
        if self.is_bgp_node() { self.bgp.table } else { MAIN_TABLE }
    }

    /// `routes` may include those of other tables.
    pub(super) async fn set_learned_routes(
        &mut self,
        routes: &[HostRoute],
        addresses: &[InterfaceAddress],
    ) -> Result<(), Error> {
        let (is_node, now) = (self.is_bgp_node(), Instant::now());
        let is_exported = |it: &&HostRoute| self.links.get(&it.ifindex).is_some_and(|it| it.mac == EXPORT_MAC);
        let own = BTreeSet::from_iter(routes.iter().filter(is_exported).map(|it| it.prefix));
        let routes = routes.iter().filter(|it| is_node && it.table == self.bgp.table);
        let mut routes = Vec::from_iter(routes.cloned());
        if routes.iter().any(has_unnumbered_hop) {
            resolve_unnumbered(&mut routes, &self.netlink.neighbours().await?);
        }
        let selected = select(routes, &self.links);
        let learned = describe(self.bgp.table, &selected, &self.links, &own);
        let installed = self.state.installed.tables().learned_routes.clone();
        let mut wanted = lower(&selected);
        for (family, has_router) in learned.has_router.into_iter().enumerate() {
            if has_router {
                self.bgp.last_routed[family] = now;
            } else if is_node && now < self.bgp.last_routed[family] + RESTART_GRACE {
                let is_kept = |address| usize::from(ip(address).is_ipv4()) == family;
                wanted.extend(installed.iter().filter(|(key, _)| is_kept(key.data.address)));
            }
        }
        let [installed, wanted] = [installed, wanted].map(|learned_routes| Tables {
            learned_routes,
            ..Tables::default()
        });
        self.state.apply(&diff(&installed, &wanted, []))?;
        // A router may send on a link over which this host has no route, so every interface that could peer counts.
        let addressed = BTreeSet::from_iter(addresses.iter().map(|it| it.ifindex));
        let peering = self
            .links
            .values()
            .filter(|it| is_node && addressed.contains(&it.ifindex) && may_peer(it));
        let routed = selected.values().flatten().map(|it| it.ifindex);
        self.bgp.interfaces = Some(peering.map(|it| it.ifindex).chain(routed).collect());
        self.bgp.learned.send_replace(Arc::new(learned));
        Ok(())
    }
}

/// It is also true for the devices of the announced routes, whose program forwards the host's own packets.
fn may_peer(link: &Link) -> bool {
    let is_plain = matches!(link.kind, Kind::Veth | Kind::Infrastructure | Kind::Other);
    link.mac == EXPORT_MAC || is_plain && link.mac != [0; 6] && link.master.is_none() && !is_ours(link)
}

/// A router may pass this node's `own` prefixes on from its other nodes. They do not lead outside.
fn describe(table: u32, selected: &NextHops, links: &BTreeMap<u32, Link>, own: &BTreeSet<IpNet>) -> LearnedRoutes {
    let mut learned = LearnedRoutes {
        table,
        mtu: u16::MAX,
        ..LearnedRoutes::default()
    };
    for (prefix, hops) in selected {
        let described = learned.routes.entry(*prefix).or_default();
        for (hop, link) in hops.iter().filter_map(|it| Some((it, links.get(&it.ifindex)?))) {
            let via = hop.gateway.map(|it| format!("via {it} ")).unwrap_or_default();
            described.push(format!("{via}dev {}", link.name));
            if hop.gateway.is_some() && !own.contains(prefix) {
                let family = usize::from(prefix.addr().is_ipv4());
                learned.has_router[family] = true;
                learned.has_default[family] |= prefix.prefix_len() == 0;
                learned.mtu = learned.mtu.min(link.mtu.try_into().unwrap_or(u16::MAX));
            }
        }
    }
    learned
}
