//! Finds the peers that carry most of this host's active flows, by scanning the flow cache. The cache is large, so the
//! scan is incremental. The result may be approximate, because it only decides which paths are probed first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aya::maps::{Map, MapData};
use datapath_common::connection::elapsed;
use datapath_common::{Address, FLOW_ENCAPSULATE, FLOW_TUNNEL, Flow, FlowKey, Peer};

use crate::bpf::bpffs::Pins;
use crate::error::Error;
use crate::sys::map_handle::{Cursor, MapHandle};
use crate::table::tables::ip;

const FLOWS: &str = "FLOWS";
const PEERS: &str = "PEERS";
/// Approximate number of flows examined per step. A full cache of the default size takes 64 steps.
const BATCH: usize = 2048;
/// A flow is active if it refreshed its conntrack entry within this many ticks (`TICK_SHIFT`): 8 s at `HZ=1000`, 33 s
/// at `HZ=250`.
const ACTIVE_TICKS: u32 = 32;

/// An incremental scan of the flow cache.
#[derive(Debug)]
pub(crate) struct BusyPeers {
    flows: MapHandle<FlowKey, Flow>,
    peers: MapHandle<u32, Peer>,
    cursor: Cursor,
    tally: Tally,
}

/// The remote end of a flow's tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// The tunnel ID of an outgoing flow.
    Peer(u32),
    /// The outer source address of an incoming flow.
    Outer(Address),
}

/// The number of active flows per remote end.
#[derive(Debug, Default)]
struct Tally {
    flows: BTreeMap<End, usize>,
    /// The newest refresh time seen in any scan, which serves as the current time.
    latest: Option<u32>,
}

impl BusyPeers {
    /// Opens the pinned maps.
    pub(crate) fn open(pins: &Pins) -> Result<Self, Error> {
        let open = |name| {
            let map = MapData::from_pin(pins.map(name)).and_then(Map::from_map_data);
            map.map_err(Error::map("open", name))
        };
        Self::of(&open(FLOWS)?, &open(PEERS)?)
    }

    /// Opens the maps again between two scans, because the flow cache is replaced when it grows.
    pub(crate) fn reopen(&mut self, pins: &Pins) -> Result<(), Error> {
        self.flows = Self::open(pins)?.flows;
        Ok(())
    }

    fn of(flows: &Map, peers: &Map) -> Result<Self, Error> {
        Ok(Self {
            flows: MapHandle::of(FLOWS, flows)?,
            peers: MapHandle::of(PEERS, peers)?,
            cursor: Cursor::default(),
            tally: Tally::default(),
        })
    }

    /// Scans the next slice of flows. When a scan completes, returns the `most` peers with the most active flows.
    pub(crate) fn step(&mut self, most: usize) -> Result<Option<BTreeSet<IpAddr>>, Error> {
        let mut scanned = 0;
        while scanned < BATCH && !self.cursor.is_done() {
            let found = self.flows.read_next(&mut self.cursor, BATCH - scanned)?;
            scanned += found.len().max(1);
            found.iter().for_each(|(key, flow)| self.tally.add(key, flow));
        }
        if !self.cursor.is_done() {
            return Ok(None);
        }
        self.cursor = Cursor::default();
        let mut flows: BTreeMap<Address, usize> = BTreeMap::new();
        for (end, count) in self.tally.end() {
            let address = match end {
                End::Outer(address) => Some(address),
                End::Peer(number) => self.peers.get(&number)?.map(|peer| peer.remote),
            };
            // The entry of a removed peer is all zeros.
            if let Some(address) = address.filter(|address| *address != [0; 16]) {
                *flows.entry(address).or_default() += count;
            }
        }
        Ok(Some(busiest(flows, most)))
    }
}

impl Tally {
    fn add(&mut self, key: &FlowKey, flow: &Flow) {
        let end = if flow.flags & FLOW_ENCAPSULATE != 0 {
            End::Peer(flow.target)
        } else if key.ingress & FLOW_TUNNEL != 0 {
            End::Outer(flow.outer)
        } else {
            return;
        };
        let latest = match self.latest {
            Some(latest) if elapsed(latest, flow.told) == 0 => latest,
            _ => flow.told,
        };
        self.latest = Some(latest);
        if elapsed(flow.told, latest) < ACTIVE_TICKS {
            *self.flows.entry(end).or_default() += 1;
        }
    }

    /// Returns the counts and resets them for the next scan.
    fn end(&mut self) -> BTreeMap<End, usize> {
        std::mem::take(&mut self.flows)
    }
}

fn busiest(flows: BTreeMap<Address, usize>, most: usize) -> BTreeSet<IpAddr> {
    let mut order: Vec<(usize, Address)> = flows.into_iter().map(|(address, count)| (count, address)).collect();
    order.sort_unstable_by(|a, b| b.cmp(a));
    let first = order.into_iter().take(most);
    first.map(|(_, address)| ip(address)).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use aya::EbpfLoader;
    use datapath_common::{HERE, mapped};

    use super::*;
    use crate::bpf::object::OBJECT;

    fn remote(number: u32) -> Ipv4Addr {
        Ipv4Addr::from(0x0a00_0000 + number)
    }

    fn key(number: u32, ingress: u32) -> FlowKey {
        FlowKey {
            ingress,
            ports: number,
            protocol: 17,
            source: [0; 16],
            destination: [0; 16],
        }
    }

    fn flow(flags: u32, target: u32, outer: Address, refreshed_at: u32) -> Flow {
        Flow {
            flags,
            target,
            vni: 1,
            domain: 1,
            endpoint: 0,
            mtu: 1450,
            slots: [0; 3],
            generations: [0; 3],
            frame: [0; 12],
            leaves: [0; 12],
            outer,
            told: refreshed_at,
            seal: [0; 2],
            zero: 0,
            zone: 0,
            padding: 0,
            count: datapath_common::Count::ZERO,
            actions: datapath_common::Actions {
                source: [0; 16],
                destination: [0; 16],
                ports: 0,
                exit: 0,
                legs: [0; 2],
            },
        }
    }

    fn peer(number: u32) -> (u32, Peer) {
        let remote = mapped(remote(number).octets());
        let peer = Peer {
            local: [0; 16],
            remote,
            next_hop: remote,
            ifindex: 1,
            mtu: 1500,
            flags: 0,
            source_mac: [0; 6],
            next_hop_mac: [0; 6],
        };
        (number, peer)
    }

    fn walked(busy: &mut BusyPeers, most: usize) -> BTreeSet<IpAddr> {
        loop {
            if let Some(ends) = busy.step(most).expect("read the maps") {
                return ends;
            }
        }
    }

    #[test]
    fn peers_are_ranked_by_active_flows_in_both_directions() {
        let ebpf = EbpfLoader::new().load(OBJECT).expect("create the maps");
        let map = |name| ebpf.map(name).expect("a map");
        let mut busy = BusyPeers::of(map(FLOWS), map(PEERS)).expect("the sizes agree");
        assert_eq!(walked(&mut busy, 3), BTreeSet::new());

        let all: Vec<_> = (1..=3000).map(peer).collect();
        busy.peers.put(&all).expect("write the peers");
        let now = 5_000_000;
        // One active flow per peer and extra ones for a few, plus many stale and many local flows.
        let mut flows: Vec<(FlowKey, Flow)> = Vec::new();
        let mut add =
            |ingress, flow| flows.push((key(u32::try_from(flows.len()).expect("fits in u32"), ingress), flow));
        for number in 1..=3000 {
            add(7, flow(FLOW_ENCAPSULATE, number, [0; 16], now - ACTIVE_TICKS + 1));
        }
        for _ in 0..5 {
            add(7, flow(FLOW_ENCAPSULATE, 2000, [0; 16], now));
            add(5 | FLOW_TUNNEL, flow(0, 3, mapped(remote(2001).octets()), now));
        }
        add(5 | FLOW_TUNNEL, flow(0, 3, mapped(remote(2000).octets()), now));
        add(7, flow(FLOW_ENCAPSULATE, 2002, [0; 16], now));
        for _ in 0..20 {
            add(7, flow(FLOW_ENCAPSULATE, 1, [0; 16], now - ACTIVE_TICKS));
            add(7, flow(HERE, 4, [0; 16], now));
        }
        busy.flows.put(&flows).expect("write the flows");
        // The first scan only establishes the current time.
        walked(&mut busy, 3);
        let expected = |numbers: &[u32]| numbers.iter().map(|number| remote(*number).into()).collect();
        assert_eq!(walked(&mut busy, 1), expected(&[2000]));
        assert_eq!(walked(&mut busy, 2), expected(&[2000, 2001]));
        assert_eq!(walked(&mut busy, 3), expected(&[2000, 2001, 2002]));
        assert_eq!(walked(&mut busy, 5000).len(), 3000);
    }

    #[test]
    fn removed_peer_is_ignored() {
        let ebpf = EbpfLoader::new().load(OBJECT).expect("create the maps");
        let map = |name| ebpf.map(name).expect("a map");
        let mut busy = BusyPeers::of(map(FLOWS), map(PEERS)).expect("the sizes agree");
        let flows = [(key(1, 7), flow(FLOW_ENCAPSULATE, 9, [0; 16], 1))];
        busy.flows.put(&flows).expect("write the flows");
        assert_eq!(walked(&mut busy, 3), BTreeSet::new());
    }
}
