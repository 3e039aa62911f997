//! This host as a gateway node: its interface, next hops and announcements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use overlay::name::Mac;

use super::WantedUplink;
use super::election::{Readiness, Recent};
use super::segment::Segment;
use crate::sys::links::is_ours;
use crate::sys::netlink::Netlink;

/// Rounds between periodic announcements.
const PERIOD: u32 = 50;
/// Rounds with an announcement after a change. They outlast the former node's.
const BURST: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct GatewayNode {
    pub(super) segment: Option<Segment>,
    pub(super) problem: Option<String>,
    hops: BTreeMap<IpAddr, Recent<[u8; 6]>>,
    addresses: BTreeSet<IpAddr>,
    /// An external address that is configured on this host.
    configured: Option<IpAddr>,
    /// Rounds since the last change.
    quiet: u32,
}

impl GatewayNode {
    /// Reads the last round's replies and probes the next hops again.
    pub(super) async fn check(&mut self, netlink: &Netlink, wanted: &WantedUplink, drained: bool) -> Readiness {
        let mtu = self.follow_link(netlink, wanted).await;
        self.problem = mtu
            .clone()
            .err()
            .map(|why| format!("interface {} {why}", wanted.interface));
        let (Ok(mtu), Some(segment)) = (mtu, &self.segment) else {
            return Readiness::default();
        };
        let (replies, mut families) = (segment.replies(), BTreeSet::new());
        for address in &wanted.next_hops {
            let hop = self.hops.entry(*address).or_default();
            hop.update(replies.get(address).copied());
            segment.probe(*address, hop.get().filter(|_| !hop.missed()));
            match hop.get() {
                Some(_) => drop(families.insert(address.is_ipv4())),
                None => self.problem = Some(format!("next hop {address} does not answer on {}", wanted.interface)),
            }
        }
        if let Some(address) = self.configured {
            self.problem = Some(format!(
                "{address} is configured on the host, so the gateway cannot use it"
            ));
        }
        Readiness::new(families.len() as u8, drained, mtu)
    }

    /// Returns the interface's MTU, or what is wrong with it.
    async fn follow_link(&mut self, netlink: &Netlink, wanted: &WantedUplink) -> Result<u16, String> {
        let link = netlink
            .link_named(&wanted.interface)
            .await
            .map_err(|error| format!("cannot be read: {}", error.words()))?;
        let known = self.segment.take();
        let link = link.ok_or("does not exist")?;
        let mac = Mac::try_from(link.mac).map_err(|_| "is not Ethernet")?;
        if is_ours(&link) || link.master.is_some() {
            return Err("belongs to a workload, bridge or bond".to_owned());
        }
        let segment = match known.filter(|it| (it.ifindex, it.mac) == (link.ifindex, mac)) {
            Some(segment) => self.segment.insert(segment),
            None => {
                (self.quiet, self.addresses) = (0, BTreeSet::new());
                self.segment
                    .insert(Segment::open(link.ifindex, mac).map_err(|error| format!("cannot be opened: {error}"))?)
            }
        };
        if self.addresses != wanted.addresses {
            (self.quiet, self.addresses) = (0, wanted.addresses.clone());
            segment.listen_for(&self.addresses);
        }
        if self.quiet.is_multiple_of(PERIOD)
            && let Ok(own) = netlink.addresses().await
        {
            self.configured = own.iter().map(|it| it.ip).find(|it| self.addresses.contains(it));
            let on_link = own.iter().find_map(|it| match it.ip {
                IpAddr::V4(v4) if it.ifindex == link.ifindex => Some(v4),
                _ => None,
            });
            segment.ipv4 = on_link.unwrap_or(Ipv4Addr::UNSPECIFIED);
        }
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
        if changed {
            self.quiet = 0;
        }
        if let Some(segment) = self
            .segment
            .as_ref()
            .filter(|_| active && (self.quiet < BURST || self.quiet.is_multiple_of(PERIOD)))
        {
            self.addresses.iter().for_each(|address| segment.announce(*address));
        }
        self.quiet = self.quiet.wrapping_add(1);
    }
}
