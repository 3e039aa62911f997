//! Announces local endpoints on their VLANs: MAC addresses to the switches by RARP, and IP addresses to the neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::{HERE, NeighbourKey, SEGMENT_PROVIDER, StationKey};
use overlay::forwarding::Forwarding;
use tracing::warn;

use crate::diff::plan::Plan;
use crate::neighbour_frames::announcement;
use crate::sys::netlink::Link;
use crate::sys::packet_socket::PacketSocket;
use crate::table::registry::Tables;
use crate::table::tables::address;

/// The first is sent at once, and the others with the periodic checks.
const ANNOUNCEMENTS: u8 = 3;
const FRAME_MIN: usize = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    station: StationKey,
    address: Option<IpAddr>,
}

#[derive(Debug, Default)]
pub(crate) struct Announcer {
    /// How many announcements each has left.
    pending: BTreeMap<Subject, u8>,
    /// By interface. They are kept, because closing one takes an RCU grace period.
    sockets: BTreeMap<u32, PacketSocket>,
}

impl Announcer {
    /// Announces what an update has added. A DHCP client announces its lease itself, and knows whether it is still valid.
    pub(crate) fn add_changes(
        &mut self,
        wanted: &Forwarding,
        plan: &Plan,
        tables: &Tables,
        links: &BTreeMap<u32, Link>,
    ) {
        if tables.vlans.is_empty() {
            return;
        }
        let arrivals = BTreeSet::from_iter(plan.arrivals());
        for &station in &arrivals {
            self.add(Subject { station, address: None }, tables, links);
        }
        for port in wanted.ports.values() {
            let station = StationKey {
                vni: port.vni.get(),
                mac: port.mac.octets(),
                zero: [0; 2],
            };
            for &ip in port.addresses.keys().filter(|ip| Some(**ip) != port.options.leased) {
                let key = NeighbourKey {
                    vni: station.vni,
                    address: address(ip),
                };
                if arrivals.contains(&station)
                    || plan.before.tables.neighbours.get(&key) != plan.after.neighbours.get(&key)
                {
                    self.add(
                        Subject {
                            station,
                            address: Some(ip),
                        },
                        tables,
                        links,
                    );
                }
            }
        }
    }

    /// Does nothing unless the FDB entry is local and on a provider network.
    fn add(&mut self, subject: Subject, tables: &Tables, links: &BTreeMap<u32, Link>) {
        if self.send(subject, tables, links).is_some() {
            self.pending.insert(subject, ANNOUNCEMENTS - 1);
        }
    }

    pub(super) fn add_all(&mut self, tables: &Tables, links: &BTreeMap<u32, Link>) {
        let first = |vni| StationKey {
            vni,
            ..StationKey::ZERO
        };
        let stations = tables
            .vlans
            .values()
            .flat_map(|members| tables.stations.range(first(members.vni)..first(members.vni + 1)));
        for (&station, _) in stations {
            self.add(Subject { station, address: None }, tables, links);
        }
    }

    pub(crate) fn repeat(&mut self, tables: &Tables, links: &BTreeMap<u32, Link>) {
        self.sockets.retain(|ifindex, _| links.contains_key(ifindex));
        for (key, left) in std::mem::take(&mut self.pending) {
            if self.send(key, tables, links).is_some() && left > 1 {
                self.pending.insert(key, left - 1);
            }
        }
    }

    fn send(&mut self, subject: Subject, tables: &Tables, links: &BTreeMap<u32, Link>) -> Option<()> {
        let key = subject.station;
        if let Some(ip) = subject.address {
            tables
                .neighbours
                .get(&NeighbourKey {
                    vni: key.vni,
                    address: address(ip),
                })
                .filter(|owner| owner.mac == key.mac)?;
        }
        tables
            .segments
            .get(&key.vni)
            .filter(|segment| segment.flags & SEGMENT_PROVIDER != 0)?;
        // Without its interface, the workload may be running elsewhere.
        tables
            .stations
            .get(&key)
            .filter(|station| station.peer == HERE && links.contains_key(&station.ifindex))?;
        let (vlan, _) = tables.vlans.iter().find(|(_, members)| members.vni == key.vni)?;
        let socket = self
            .sockets
            .remove(&vlan.ifindex)
            .map_or_else(|| PacketSocket::open(vlan.ifindex, 0, &[]), Ok);
        let socket = socket
            .inspect_err(|error| warn!(%error, "cannot announce an endpoint to the switches"))
            .ok()?;
        socket.send(&frame(subject, vlan.vlan));
        self.sockets.insert(vlan.ifindex, socket);
        Some(())
    }
}

fn frame(subject: Subject, vlan: u32) -> Vec<u8> {
    const REVERSE_REQUEST: [u8; 10] = [0x80, 0x35, 0, 1, 0x08, 0x00, 6, 4, 0, 3];
    let mac = subject.station.mac;
    let mut frame = match subject.address {
        Some(address) => announcement(mac, address, false),
        None => [&[0xff; 6], &mac[..], &REVERSE_REQUEST, &mac, &[0; 4], &mac].concat(),
    };
    frame.resize(frame.len().max(FRAME_MIN), 0);
    if vlan != 0 {
        frame.splice(12..12, (0x8100_0000 | vlan).to_be_bytes());
    }
    frame
}
