//! Sends gratuitous ARP or an unsolicited neighbour advertisement to local workloads when an address gets another MAC
//! address.
//!
//! The datapath answers ARP and ND itself, so workloads never see a reply from the new owner of a reused address and
//! would keep a stale neighbour entry.

use std::collections::HashMap;
use std::net::IpAddr;

use datapath::ServiceSender;
use datapath::neighbour_frames::announcement;
use overlay::name::{Mac, Vni};

use super::compile::Update;
use super::directory::Directory;

/// Per domain. Addresses are remembered after their endpoint is deleted, so churn in a huge subnet needs a bound.
const KNOWN_MAX: usize = 1 << 18;

/// The announcer of one domain.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The last MAC address of each IP address.
    known: HashMap<(Vni, IpAddr), Mac>,
}

impl Announcer {
    /// Announces the addresses whose MAC address the applied update changed.
    pub(super) fn announce_changes(&mut self, update: &Update, directory: &Directory, sender: &ServiceSender) {
        let (forwarding, changed) = match update {
            Update::Remove => return *self = Self::default(),
            Update::Replace(forwarding) => (forwarding, None),
            Update::Change(change) => (&change.forwarding, Some(&change.stations)),
        };
        let changed = changed
            .into_iter()
            .flatten()
            .filter_map(|(at, station)| Some((at, station.as_ref()?)));
        let stations = forwarding
            .stations
            .iter()
            .chain(changed)
            .flat_map(|(at, station)| {
                station
                    .addresses
                    .iter()
                    .map(|address| (*at, *address, Some(&station.endpoint)))
            })
            .filter(|((_, mac), address, _)| *address != mac.link_local());
        let routers = forwarding.networks.iter().filter_map(|(name, segment)| {
            let router = forwarding.routers.get(segment.router.as_ref()?)?;
            Some(
                router
                    .addresses
                    .get(name)?
                    .keys()
                    .map(|address| ((segment.vni, router.mac), *address, None)),
            )
        });
        let known = &mut self.known;
        if known.len() > KNOWN_MAX {
            known.clear();
        }
        for ((vni, mac), address, owner) in stations.chain(routers.flatten()) {
            if known.insert((vni, address), mac).is_some_and(|before| before != mac) {
                let frame = announcement(mac.octets(), address, owner.is_none());
                for workload in directory.read().workloads.values().filter(|local| {
                    local.port.vni == vni && local.domain == forwarding.domain && Some(&local.name) != owner
                }) {
                    sender.send(workload.id, &frame);
                }
            }
        }
    }
}
