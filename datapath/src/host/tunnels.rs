//! The steps of a domain's update that change the tunnels, which all domains share.

use std::borrow::Cow;
use std::collections::BTreeMap;

use overlay::forwarding::Forwarding;
use tracing::warn;

use super::datapath::Datapath;
use crate::error::Error;
use crate::lower::Tunnels;
use crate::table::registry::Operation;
use crate::table::tables::address;
use crate::underlay::nexthop::{self, Ends};

impl Datapath {
    /// Assigns IDs and routes to the tunnels to a domain's hosts. Installed tunnels keep their routes, provided that
    /// route events are being tracked.
    pub(super) async fn plan_tunnels(&mut self, wanted: &Forwarding) -> Result<Tunnels, Error> {
        let installed = self.state.installed.tables();
        let mut known = Cow::Borrowed(&installed.peers);
        for (id, tunnel) in &self.upgrade.former_tunnels {
            known.to_mut().entry(*id).or_insert(*tunnel);
        }
        let (planned, tunnels) = Tunnels::plan(wanted, &self.local, &known);
        for host in wanted.hosts.keys().filter(|host| !planned.hosts.contains_key(host)) {
            warn!(%host, "no tunnel: the peer has a different tunnel port or no address family in common with this node");
        }
        let is_routed = |id: &u32, (local, _): &Ends| {
            let peer = installed.peers.get(id);
            peer.is_some_and(|peer| peer.local == address(*local)) && self.underlay.routes_in_sync
        };
        let (routed, unrouted): (BTreeMap<_, _>, BTreeMap<_, _>) =
            tunnels.into_iter().partition(|(id, ends)| is_routed(id, ends));
        if !unrouted.is_empty() {
            // The notification of a new uplink may still be on its way.
            self.links = self.netlink.links().await?;
        }
        let (mut peers, uplinks) = nexthop::route_peers(&self.netlink, &self.links, &unrouted).await?;
        self.underlay.uplinks.extend(uplinks);
        peers.extend(routed.keys().filter_map(|id| installed.peers.get_key_value(id)));
        Ok(Tunnels { peers, ..planned })
    }

    /// Returns the number of operations.
    pub(super) async fn write_tunnels(&mut self, operations: &[Operation]) -> Result<usize, Error> {
        let written = self.state.apply(operations);
        if !operations.is_empty() {
            self.attach_underlay(&self.state.installed.tables().peers.clone())
                .await?;
        }
        written.map(|()| operations.len())
    }

    /// While another update writes, its cached flows may use a tunnel that no table does. That update removes them later.
    pub(super) async fn remove_unused_tunnels(&mut self) -> Result<usize, Error> {
        if self.reservations.is_any_writing() {
            return Ok(0);
        }
        let removals = self.state.installed.tunnel_removals(self.reservations.tunnels());
        self.write_tunnels(&removals).await
    }
}
