//! Tells the switches where local endpoints are, with the RARP frames that hypervisors use for that.

use std::collections::BTreeMap;

use datapath_common::{HERE, SEGMENT_PROVIDER, StationKey};
use tracing::warn;

use crate::sys::netlink::Link;
use crate::sys::packet_socket::PacketSocket;
use crate::table::registry::Tables;

/// The first is sent at once, and the others with the periodic checks.
const ANNOUNCEMENTS: u8 = 3;
const FRAME_MIN: usize = 60;

#[derive(Debug, Default)]
pub(crate) struct Announcer {
    /// How many announcements each MAC address has left.
    pending: BTreeMap<StationKey, u8>,
    /// By interface. They are kept, because closing one takes an RCU grace period.
    sockets: BTreeMap<u32, PacketSocket>,
}

impl Announcer {
    /// Announces those of the FDB entries that are local and on a provider network.
    pub(crate) fn add(&mut self, keys: impl Iterator<Item = StationKey>, tables: &Tables, links: &BTreeMap<u32, Link>) {
        for key in keys {
            if self.send(key, tables, links).is_some() {
                self.pending.insert(key, ANNOUNCEMENTS - 1);
            }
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
        self.add(stations.map(|(key, _)| *key), tables, links);
    }

    pub(crate) fn repeat(&mut self, tables: &Tables, links: &BTreeMap<u32, Link>) {
        self.sockets.retain(|ifindex, _| links.contains_key(ifindex));
        for (key, left) in std::mem::take(&mut self.pending) {
            if self.send(key, tables, links).is_some() && left > 1 {
                self.pending.insert(key, left - 1);
            }
        }
    }

    fn send(&mut self, key: StationKey, tables: &Tables, links: &BTreeMap<u32, Link>) -> Option<()> {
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
        socket.send(&frame(key.mac, vlan.vlan));
        self.sockets.insert(vlan.ifindex, socket);
        Some(())
    }
}

fn frame(mac: [u8; 6], vlan: u32) -> Vec<u8> {
    const REVERSE_REQUEST: [u8; 10] = [0x80, 0x35, 0, 1, 0x08, 0x00, 6, 4, 0, 3];
    let tag = (0x8100_0000 | vlan).to_be_bytes();
    let tag = if vlan == 0 { &[][..] } else { &tag };
    let mut frame = [&[0xff; 6], &mac[..], tag, &REVERSE_REQUEST, &mac, &[0; 4], &mac].concat();
    frame.resize(FRAME_MIN + tag.len(), 0);
    frame
}
