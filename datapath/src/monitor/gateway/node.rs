//! This host as a gateway node: its interface, next hops and announcements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use overlay::name::Mac;

use super::WantedUplink;
use super::announcer::Announcer;
use super::election::{MISSES, Readiness, Recent};
use super::neighbours::{Neighbours, OnLinkMap, Probe};
use super::segment::Segment;
use crate::error::Error;
use crate::sys::links::is_ours;
use crate::sys::netlink::Netlink;
use crate::sys::vlan_veth;

/// Rounds between readings of the host's addresses.
const PERIOD: u32 = 50;

#[derive(Debug, Default)]
pub(super) struct GatewayNode {
    pub(super) segment: Option<Segment>,
    pub(super) problem: Option<String>,
    hops: BTreeMap<IpAddr, Recent<[u8; 6]>>,
    /// Unresponsive next hops that this node cannot probe without risking an address conflict.
    unprobed: BTreeSet<IpAddr>,
    addresses: BTreeSet<IpAddr>,
    /// An external address that is configured on this host.
    configured: Option<IpAddr>,
    /// The interface's own address.
    ipv4: Option<Ipv4Addr>,
    /// Rounds since the interface was opened.
    rounds: u32,
    /// The neighbours that sent ARP or answered ND in the last round.
    learned: BTreeMap<IpAddr, [u8; 6]>,
    announcer: Announcer,
    neighbours: Neighbours,
}

impl GatewayNode {
    /// Reads the last round's replies of the next hops.
    pub(super) async fn check(&mut self, netlink: &Netlink, wanted: &WantedUplink, drained: bool) -> Readiness {
        let mtu = self.follow_link(netlink, wanted).await;
        self.problem = mtu
            .clone()
            .err()
            .map(|why| format!("interface {} {why}", wanted.interface));
        let replies = self.segment.as_ref().map(Segment::replies).unwrap_or_default();
        let (Ok(mtu), Some(segment)) = (mtu, &self.segment) else {
            // The carrier returns before the switch port forwards, so only new replies may make the node ready again.
            self.hops.clear();
            return Readiness::default();
        };
        let mut families = BTreeSet::new();
        self.learned = segment.requesters();
        self.learned.extend(&replies);
        self.neighbours.permanent.clone_from(&wanted.route_hops);
        for address in &wanted.next_hops {
            let hop = self.hops.entry(*address).or_default();
            hop.update(replies.get(address).copied());
            families.extend(hop.get().map(|_| address.is_ipv4()));
        }
        let is_silent = |address: &&IpAddr| self.hops[*address].get().is_none() && !self.unprobed.contains(*address);
        if let Some(address) = wanted.next_hops.iter().rfind(is_silent) {
            self.problem = Some(format!("next hop {address} does not answer on {}", wanted.interface));
        }
        if let Some(address) = self.configured {
            self.problem = Some(format!(
                "{address} is configured on the host, so the gateway cannot use it"
            ));
        }
        Readiness::new(families.len() as u8, drained, mtu)
    }

    /// Probes the next hops. A router that is starting up mistakes an ARP request from 0.0.0.0 for an address conflict
    /// (RFC 5227). An unresponsive one is therefore probed from an external address if this node `may_claim` those, and
    /// otherwise only if no other next hop answers.
    pub(super) fn probe_hops(&mut self, wanted: &WantedUplink, may_claim: bool) {
        self.unprobed.clear();
        let Some(segment) = &self.segment else { return };
        for &address in &wanted.next_hops {
            let hop = self.hops.get(&address).copied().unwrap_or_default();
            let is_risky =
                address.is_ipv4() && self.ipv4.is_none() && hop.get().is_none() && self.rounds > MISSES.into();
            match is_risky {
                false => segment.probe(address, hop.get().filter(|_| !hop.missed()), self.ipv4),
                true if may_claim => segment.probe(address, None, self.nearest(address)),
                true if self.next_hop(wanted, true).is_none() => segment.probe(address, None, None),
                true => drop(self.unprobed.insert(address)),
            }
        }
    }

    /// Only the active node may send from the external addresses.
    pub(super) fn resolve_neighbours(&mut self, map: &OnLinkMap, is_active: bool) -> Result<(), Error> {
        let Some(segment) = &self.segment else { return Ok(()) };
        for Probe { address, mac } in self.neighbours.round(map, segment.ifindex, &self.learned, is_active)? {
            segment.probe(
                address,
                mac,
                self.ipv4.or_else(|| self.nearest(address).filter(|_| is_active)),
            );
        }
        Ok(())
    }

    /// The external IPv4 address that is most likely in a neighbour's subnet.
    fn nearest(&self, neighbour: IpAddr) -> Option<Ipv4Addr> {
        let ipv4 = |address: &IpAddr| match address {
            IpAddr::V4(v4) => Some(*v4),
            IpAddr::V6(_) => None,
        };
        let neighbour = ipv4(&neighbour)?.to_bits();
        self.addresses
            .iter()
            .filter_map(ipv4)
            .min_by_key(|it| it.to_bits() ^ neighbour)
    }

    /// Returns the interface's MTU, or what is wrong with it.
    async fn follow_link(&mut self, netlink: &Netlink, wanted: &WantedUplink) -> Result<u16, String> {
        let link = netlink
            .link_named(&wanted.interface)
            .await
            .map_err(|error| format!("cannot be read: {}", error.with_causes()))?;
        let known = self.segment.take();
        let link = link.ok_or("does not exist")?;
        let mac = Mac::try_from(link.mac).map_err(|_| "is not Ethernet")?;
        if is_ours(&link) && !vlan_veth::has_alias(&link) || link.master.is_some() {
            return Err("belongs to a workload, bridge or bond".to_owned());
        }
        let segment = match known.filter(|it| (it.ifindex, it.mac) == (link.ifindex, mac)) {
            Some(segment) => self.segment.insert(segment),
            None => {
                (self.rounds, self.addresses, self.announcer) = Default::default();
                self.segment
                    .insert(Segment::open(link.ifindex, mac).map_err(|error| format!("cannot be opened: {error}"))?)
            }
        };
        let changed = self.addresses != wanted.addresses;
        if changed {
            self.addresses.clone_from(&wanted.addresses);
            segment.listen_for(&self.addresses);
        }
        if (changed || self.rounds.is_multiple_of(PERIOD))
            && let Ok(own) = netlink.addresses().await
        {
            self.configured = own.iter().map(|it| it.ip).find(|it| self.addresses.contains(it));
            self.ipv4 = own.iter().find_map(|it| match it.ip {
                IpAddr::V4(v4) if it.ifindex == link.ifindex => Some(v4),
                _ => None,
            });
        }
        self.rounds = self.rounds.wrapping_add(1);
        (link.up && link.carrier)
            .then(|| link.mtu.try_into().unwrap_or(u16::MAX))
            .ok_or_else(|| "is down".to_owned())
    }

    /// The MAC address of a family's first next hop that answers.
    pub(super) fn next_hop(&self, wanted: &WantedUplink, v4: bool) -> Option<[u8; 6]> {
        wanted
            .next_hops
            .iter()
            .filter(|it| it.is_ipv4() == v4)
            .find_map(|it| self.hops.get(it)?.get())
    }

    /// Ends a round. `changed`: a node's state changed, so another one may have announced the addresses.
    pub(super) fn announce(&mut self, active: bool, changed: bool) {
        let due = self.announcer.round(&self.addresses, changed);
        if let Some(segment) = self.segment.as_ref().filter(|_| active) {
            due.into_iter().for_each(|address| segment.announce(address));
        }
    }
}
