//! Sends gratuitous ARP to local workloads when an IPv4 address gets another MAC address.
//!
//! The datapath answers ARP itself, so workloads never hear from the new owner of a reused address and would keep a stale entry.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use datapath::ServiceSender;
use overlay::name::{DomainName, Mac, Vni};

use super::directory::Directory;
use super::incremental::Order;

/// Per domain. Addresses are remembered after their endpoint is deleted, so churn in a huge subnet needs a bound.
const REMEMBERED_MAX: usize = 1 << 18;

pub(crate) struct ArpRefresh {
    sender: Arc<ServiceSender>,
    /// The last MAC address of each IP address.
    known: BTreeMap<DomainName, HashMap<(Vni, Ipv4Addr), Mac>>,
}

impl ArpRefresh {
    pub(crate) fn new(sender: Arc<ServiceSender>) -> Self {
        Self {
            sender,
            known: BTreeMap::new(),
        }
    }

    /// Announces what an applied order has changed.
    pub(super) fn applied(&mut self, domain: &DomainName, order: &Order, directory: &Directory) {
        let (forwarding, changed) = match order {
            Order::Remove => return drop(self.known.remove(domain)),
            Order::Whole(forwarding) => (forwarding, None),
            Order::Change(change) => (&change.forwarding, Some(&change.stations)),
        };
        let changed = changed
            .into_iter()
            .flatten()
            .filter_map(|(at, station)| Some((at, station.as_ref()?)));
        let stations = forwarding
            .stations
            .iter()
            .chain(changed)
            .flat_map(|(at, station)| station.addresses.iter().map(|address| (*at, *address)));
        let routers = forwarding.networks.iter().filter_map(|(name, segment)| {
            let router = forwarding.routers.get(segment.router.as_ref()?)?;
            Some(
                router
                    .addresses
                    .get(name)?
                    .keys()
                    .map(|address| ((segment.vni, router.mac), *address)),
            )
        });
        let known = self.known.entry(domain.clone()).or_default();
        if known.len() > REMEMBERED_MAX {
            known.clear();
        }
        for ((vni, mac), address) in stations.chain(routers.flatten()) {
            let IpAddr::V4(address) = address else { continue };
            if known.insert((vni, address), mac).is_some_and(|before| before != mac) {
                let frame = arp_request(mac.octets(), address, address);
                for workload in directory
                    .read()
                    .workloads
                    .values()
                    .filter(|it| it.port.vni == vni && it.domain == *domain && it.port.mac != mac)
                {
                    self.sender.send(workload.id, &frame);
                }
            }
        }
    }
}

/// A broadcast ARP request (RFC 826).
pub(crate) fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    /// Ethertype, then: Ethernet, IPv4, their address lengths, request.
    const HEAD: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1];
    [
        &[0xff; 6][..],
        &mac,
        &HEAD,
        &mac,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}
