//! Writes networks, workloads, routers and peers into a test host's maps.

use aya::Pod;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, HashMap, MapData};
use datapath_common::{
    Address, DOMAIN_ALLOW, Domain, FLOOD_PEER, FLOOD_PORT, FloodTarget, HERE, MemberKey, NEIGHBOUR_ROUTER, Neighbour,
    NeighbourKey, Peer, Port, PrefixKey, ROUTE_CONNECTED, ROUTER, Route, RouteKey, Rule, SEGMENT_FLOOD, SEGMENT_GENEVE,
    Segment, Station, StationKey, mapped, slot,
};

use crate::host::Host;
use crate::identity::{Identity, VNI};

const DOMAIN: u32 = 1;
const RULES: u32 = 40;
const ROUTER_NUMBER: u32 = 3;
pub(crate) const ROUTER_MAC: [u8; 6] = [0x02, 0xdd, 0, 0, 0, 1];

/// The router's addresses in a network: those of number 254.
pub(crate) fn router_identity(network: u8) -> Identity {
    Identity { network, number: 254 }
}

impl Host {
    fn put<K: Pod, V: Pod>(&mut self, map: &str, key: K, value: V) {
        let map = self.ebpf.map_mut(map).expect("the map exists");
        let mut map = HashMap::<&mut MapData, K, V>::try_from(map).expect("a hash of these types");
        map.insert(key, value, 0).expect("map update");
    }

    fn put_prefix<K: Pod, V: Pod>(&mut self, map: &str, length: u32, key: K, value: V) {
        let map = self.ebpf.map_mut(map).expect("the map exists");
        let mut map = LpmTrie::<&mut MapData, K, V>::try_from(map).expect("a trie of these types");
        map.insert(&Key::new(length, key), value, 0).expect("map update");
    }

    /// Increments a generation, which invalidates the cached flows that depend on it.
    fn bump_generation(&mut self, slot: u32) {
        let map = self.ebpf.map_mut("GENERATIONS").expect("the map exists");
        let mut map = Array::<&mut MapData, u32>::try_from(map).expect("generations");
        let generation = map.get(&slot, 0).expect("exists");
        map.set(slot, generation.wrapping_add(1), 0).expect("map update");
    }

    /// Configures the only domain to allow all traffic.
    pub(crate) fn domain(&mut self) {
        self.policy(DOMAIN_ALLOW, &[]);
    }

    /// Configures the only domain to deny by default, with these rules for both egress and ingress.
    pub(crate) fn rules(&mut self, rules: &[Rule]) {
        self.policy(0, rules);
    }

    fn policy(&mut self, flags: u32, rules: &[Rule]) {
        let index = datapath::RuleIndex::new(rules.to_vec());
        index.write(&self.ebpf, RULES, &[].into()).expect("map update");
        let count = u32::try_from(rules.len()).expect("small count");
        let set = if rules.is_empty() { 0 } else { RULES };
        let domain = Domain {
            flags,
            slot: slot::domain(DOMAIN),
            egress: set,
            egress_rules: count,
            ingress: set,
            ingress_rules: count,
            chain_flow: 0,
            chain_packet: 0,
            connections: 0,
        };
        self.put("DOMAINS", DOMAIN, domain);
        self.bump_generation(slot::domain(DOMAIN));
    }

    /// Writes a network's segment with the given MTU.
    pub(crate) fn segment(&mut self, network: u8, mtu: u32) {
        let segment = Segment {
            domain: DOMAIN,
            flags: if self.geneve { SEGMENT_GENEVE } else { 0 },
            mtu,
            router: 0,
            router_mac: [0; 6],
            zero: [0; 2],
            gateway4: [0; 16],
            gateway6: [0; 16],
            flood: 0,
            flood_targets: 0,
            zone: 0,
        };
        self.write_segment(network, segment);
    }

    /// Writes a network's segment and keeps its flood targets.
    fn write_segment(&mut self, network: u8, segment: Segment) {
        self.networks.entry(network).or_insert((segment, Vec::new())).0 = segment;
        self.write_flood_set(network);
    }

    /// Enables unknown unicast flooding in a network.
    pub(crate) fn enable_flooding(&mut self, network: u8) {
        if let Some((segment, _)) = self.networks.get_mut(&network) {
            segment.flags |= SEGMENT_FLOOD;
        }
        self.write_flood_set(network);
    }

    /// Adds a flood target to a network by switching to a new flood set.
    fn add_flood_target(&mut self, network: u8, target: FloodTarget) {
        let Some((_, members)) = self.networks.get_mut(&network) else {
            return;
        };
        if !members.contains(&target) {
            members.push(target);
            self.write_flood_set(network);
        }
    }

    fn write_flood_set(&mut self, network: u8) {
        let Some((segment, members)) = self.networks.get(&network).cloned() else {
            return;
        };
        self.sets += 1;
        let set = self.sets;
        for (index, target) in (0..).zip(&members) {
            self.put("FLOODS", MemberKey { set, index }, *target);
        }
        let updated = Segment {
            flood: set,
            flood_targets: u32::try_from(members.len()).expect("small count"),
            ..segment
        };
        self.put("SEGMENTS", VNI + u32::from(network), updated);
    }

    /// Connects both networks with a router. `mtu` is that of the second network.
    pub(crate) fn router(&mut self, mtu: u32) {
        for (network, mtu) in [(0, crate::workload::MTU), (1, mtu)] {
            let gateway = router_identity(network);
            let vni = gateway.vni();
            let segment = Segment {
                domain: DOMAIN,
                flags: if self.geneve { SEGMENT_GENEVE } else { 0 },
                mtu,
                router: ROUTER_NUMBER,
                router_mac: ROUTER_MAC,
                zero: [0; 2],
                gateway4: mapped(gateway.v4()),
                gateway6: gateway.v6(),
                flood: 0,
                flood_targets: 0,
                zone: 0,
            };
            self.write_segment(network, segment);
            let key = StationKey {
                vni,
                mac: ROUTER_MAC,
                zero: [0; 2],
            };
            self.put(
                "STATIONS",
                key,
                fdb_entry(ROUTER, 0, 0, 0, slot::station(vni, ROUTER_MAC)),
            );
            let connected = Route {
                kind: ROUTE_CONNECTED,
                vni,
                set: 0,
                hops: 0,
            };
            for (family, address, length) in [(4_u32, mapped(gateway.v4()), 96 + 16), (6, gateway.v6(), 64)] {
                self.put(
                    "NEIGHBOURS",
                    NeighbourKey { vni, address },
                    neighbour(ROUTER_MAC, NEIGHBOUR_ROUTER),
                );
                let key = RouteKey {
                    router: ROUTER_NUMBER.to_be_bytes(),
                    family: family.to_be_bytes(),
                    address,
                };
                self.put_prefix("ROUTES", 64 + length, key, connected);
            }
        }
        self.bump_generation(slot::domain(DOMAIN));
    }

    /// Allows a workload to send from any address of `network`, so that it can act as a router.
    pub(crate) fn allow_source_network(&mut self, forwarder: Identity, network: u8) {
        let vni = forwarder.vni();
        let any = router_identity(network);
        for (family, address, length) in [(4_u32, mapped(any.v4()), 96 + 16), (6, any.v6(), 64)] {
            let key = PrefixKey {
                vni: vni.to_be_bytes(),
                family: family.to_be_bytes(),
                address,
            };
            self.put_prefix("PREFIXES", 64 + length, key, neighbour(forwarder.mac(), 0));
        }
        self.bump_generation(slot::station(vni, forwarder.mac()));
    }

    /// Registers an interface as a workload's port.
    pub(crate) fn write_port(&mut self, identity: Identity, ifindex: u32, flags: u32) {
        let [high, low] = identity.number.to_be_bytes();
        let slot = slot::station(identity.vni(), identity.mac());
        let port = Port {
            domain: DOMAIN,
            endpoint: identity.endpoint(),
            vni: identity.vni(),
            flags,
            slot,
            mac: identity.mac(),
            host_mac: [0x02, 0xfa, 0, identity.network, high, low],
        };
        self.put("PORTS", ifindex, port);
        self.station(identity, fdb_entry(HERE, ifindex, identity.endpoint(), flags, slot));
    }

    /// Adds an interface to its network's flood targets. The interface must be up.
    pub(crate) fn add_flood_port(&mut self, identity: Identity, ifindex: u32) {
        self.add_flood_target(identity.network, target(FLOOD_PORT, ifindex, identity.endpoint()));
    }

    fn station(&mut self, identity: Identity, station: Station) {
        let (vni, mac) = (identity.vni(), identity.mac());
        let key = StationKey { vni, mac, zero: [0; 2] };
        self.put("STATIONS", key, station);
        for address in [mapped(identity.v4()), identity.v6(), identity.link_local()] {
            self.put("NEIGHBOURS", NeighbourKey { vni, address }, neighbour(mac, 0));
        }
    }

    /// Registers a workload on another host.
    pub(crate) fn remote(&mut self, identity: Identity, peer: u32) {
        self.add_flood_target(identity.network, target(FLOOD_PEER, peer, 0));
        let slot = slot::station(identity.vni(), identity.mac());
        self.station(identity, fdb_entry(peer, 0, 0, 0, slot));
    }

    /// Registers a peer: its next hop and its VTEP address.
    pub(crate) fn peer(&mut self, number: u32, peer: Peer) {
        let map = self.ebpf.map_mut("PEERS").expect("the map exists");
        Array::<&mut MapData, Peer>::try_from(map)
            .expect("an array of peers")
            .set(number, peer, 0)
            .expect("map update");
        self.put::<Address, u32>("VTEPS", peer.remote, number);
    }
}

fn fdb_entry(peer: u32, ifindex: u32, endpoint: u32, flags: u32, slot: u32) -> Station {
    Station {
        peer,
        ifindex,
        endpoint,
        flags,
        slot,
        zero: 0,
        groups: [0; 4],
    }
}

fn target(kind: u32, target: u32, endpoint: u32) -> FloodTarget {
    FloodTarget {
        kind,
        target,
        endpoint,
        zero: 0,
        groups: [0; 4],
    }
}

fn neighbour(mac: [u8; 6], flags: u16) -> Neighbour {
    Neighbour { mac, flags }
}
