//! Harness methods that fill and inspect the maps.

use std::collections::BTreeMap;

use aya::Pod;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, HashMap, MapData, PerCpuArray, PerCpuHashMap, PerCpuValues};
use datapath::RuleIndex;
use datapath_common::connection::State;
use datapath_common::{
    Address, Bucket, CPU_SLOTS, Connection, ConnectionKey, Count, CpuDelta, CpuTokens, Domain, ESTABLISHED_DOMAIN,
    Factors, FloodTarget, Flow, FlowKey, FragmentKey, FragmentState, Groups, HERE, LIMIT_SLOW, LIMIT_SLOW_USER,
    LimitKey, MemberKey, NEIGHBOUR_ROUTER, Neighbour, NeighbourKey, Peer, Port, PrefixKey, ROUTE_CONNECTED, Route,
    RouteKey, Rule, Segment, Settings, Station, StationKey, mapped, remote_station, slot,
};
use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;

use crate::fixtures::{self, Workload};
use crate::harness::{Context, Harness, PEERS_USED};

impl Harness {
    /// Clears the flow and megaflow caches.
    pub(crate) fn clear_flows(&mut self) {
        self.clear_map::<FlowKey, Flow>("MEGAFLOWS");
        self.clear_map::<FlowKey, Flow>("FLOWS");
    }

    /// Modifies every flow cache entry.
    pub(crate) fn change_flows(&mut self, change: impl Fn(&mut Flow)) {
        let mut map = HashMap::<&mut MapData, FlowKey, Flow>::try_from(self.map("FLOWS")).expect("flows");
        let all: Vec<_> = map.iter().map(|entry| entry.expect("the map can be read")).collect();
        for (key, mut flow) in all {
            change(&mut flow);
            map.insert(key, flow, 0).expect("map update");
        }
    }

    /// Clears the conntrack maps and the flow cache.
    pub(crate) fn clear_connections(&mut self) {
        self.clear_flows();
        self.clear_map::<ConnectionKey, Connection>("CONNECTIONS");
        self.clear_map::<ConnectionKey, Connection>("HALF_OPEN");
        self.clear_map::<ConnectionKey, Connection>("CROWDED");
    }

    /// Modifies every entry of `FRAGMENTS`.
    pub(crate) fn change_fragments(&mut self, change: impl Fn(&mut FragmentState)) {
        let map = self.map("FRAGMENTS");
        let mut map = HashMap::<&mut MapData, FragmentKey, FragmentState>::try_from(map).expect("fragments");
        let all: Vec<_> = map.iter().map(|entry| entry.expect("the map can be read")).collect();
        for (key, mut state) in all {
            change(&mut state);
            map.insert(key, state, 0).expect("map update");
        }
    }

    /// Looks up a key in a hash map.
    pub(crate) fn value<K: Pod, V: Pod>(&self, map: &str, key: &K) -> Option<V> {
        self.get(map, key)
    }

    /// Reads a `PEERS` entry.
    pub(crate) fn peer_of(&mut self, number: u32) -> Peer {
        let map = Array::<&mut MapData, Peer>::try_from(self.map("PEERS")).expect("peers");
        map.get(&number, 0).expect("exists")
    }

    /// Reads a token bucket.
    pub(crate) fn limit(&self, key: LimitKey) -> Option<Bucket> {
        self.get("LIMITS", &key)
    }

    fn get<K: Pod, V: Pod>(&self, map: &str, key: &K) -> Option<V> {
        let map = self.loaded().map(map).expect("the map exists");
        let map = HashMap::<&MapData, K, V>::try_from(map).expect("a hash of these types");
        map.get(key, 0).ok()
    }

    /// Looks up a connection in all conntrack maps.
    pub(crate) fn connection(&self, tuple: ConnectionKey) -> Option<Connection> {
        self.get("CONNECTIONS", &tuple)
            .or_else(|| self.get("HALF_OPEN", &tuple))
            .or_else(|| self.get("CROWDED", &tuple))
    }

    /// Whether a connection is in `CONNECTIONS`, the map of established connections.
    pub(crate) fn is_in_connections(&self, tuple: ConnectionKey) -> bool {
        self.get::<_, Connection>("CONNECTIONS", &tuple).is_some()
    }

    /// Looks up a connection in one conntrack map.
    pub(crate) fn connection_in(&self, map: &str, tuple: ConnectionKey) -> Option<Connection> {
        self.get(map, &tuple)
    }

    /// An endpoint's count of entries in `CONNECTIONS`.
    pub(crate) fn established(&self, endpoint: u32) -> u64 {
        let map = self.loaded().map("ESTABLISHED_DELTAS").expect("the map exists");
        let map = PerCpuArray::<_, [CpuDelta; CPU_SLOTS]>::try_from(map).expect("deltas");
        let cpus = map.get(&0, 0).expect("exists");
        let deltas = cpus.iter().flatten().filter(|slot| slot.key == endpoint);
        deltas.fold(self.get("ESTABLISHED", &endpoint).unwrap_or(0), |sum: u64, slot| {
            sum.wrapping_add_signed(slot.delta.into())
        })
    }

    /// Overwrites a count, after adding the CPUs' changes to all counts. The test then stays on its CPU, because a
    /// share of `CONNECTIONS` is exact only to the CPU that made the latest changes.
    pub(crate) fn set_established(&mut self, key: u32, count: u64) {
        let mut current = CpuSet::new();
        current.set(sched_getcpu().expect("a CPU")).expect("a valid CPU");
        sched_setaffinity(Pid::from_raw(0), &current).expect("this thread may run on its CPU");
        for slot in self
            .take_cpu_slots("ESTABLISHED_DELTAS", CpuDelta::ZERO)
            .iter()
            .flatten()
            .filter(|slot| slot.delta != 0)
        {
            self.put(
                "ESTABLISHED",
                slot.key,
                self.established(slot.key).wrapping_add_signed(slot.delta.into()),
            );
        }
        self.put("ESTABLISHED", key, count);
        if key & ESTABLISHED_DOMAIN == 0 {
            // The host's total includes each endpoint's connections.
            self.put("ESTABLISHED", ESTABLISHED_DOMAIN, count);
        }
    }

    /// Discards the tokens and the changes of counts that the CPUs hold.
    pub(crate) fn clear_cpu_slots(&mut self) {
        self.take_cpu_slots("ESTABLISHED_DELTAS", CpuDelta::ZERO);
        self.take_cpu_slots("TOKENS", CpuTokens::ZERO);
    }

    fn take_cpu_slots<V: Pod>(&mut self, map: &str, empty: V) -> PerCpuValues<[V; CPU_SLOTS]> {
        let mut map = PerCpuArray::try_from(self.map(map)).expect("slots of this type");
        let cpus = map.get(&0, 0).expect("exists");
        let empty = vec![[empty; CPU_SLOTS]; cpus.len()]
            .try_into()
            .expect("one value per CPU");
        map.set(0, empty, 0).expect("map update");
        cpus
    }

    /// The current time on the clock of `Connection::seen`.
    pub(crate) fn seconds(&self) -> u32 {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC_COARSE).expect("a clock");
        u32::try_from(now.tv_sec()).expect("uptime fits in 32 bits")
    }

    /// Empties a token bucket and stops it from refilling.
    pub(crate) fn exhaust(&mut self, endpoint: u32, kind: u32) {
        let never = Bucket {
            tokens: 0,
            filled: u64::MAX,
        };
        self.put("LIMITS", LimitKey { endpoint, kind }, never);
        self.take_cpu_slots("TOKENS", CpuTokens::ZERO);
        if kind == LIMIT_SLOW {
            // That limit applies only while another endpoint uses the slow path.
            self.exhaust(0, LIMIT_SLOW_USER);
        }
    }

    /// The ID under which `LIMITS` tracks a remote FDB entry.
    pub(crate) fn remote_station(&mut self, vni: u32, mac: [u8; 6]) -> u32 {
        let mut map = Array::<&mut MapData, Factors>::try_from(self.map("SECRETS")).expect("secrets");
        let mut factors = map.get(&0, 0).expect("exists");
        if factors[0] == 0 {
            factors = std::array::from_fn(|index| 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(2 * index as u64 + 1));
            map.set(0, factors, 0).expect("map update");
        }
        remote_station(&factors, vni, mac)
    }

    /// Writes a segment with these flood targets.
    pub(crate) fn set_flood_targets(&mut self, vni: u32, segment: Segment, members: &[FloodTarget]) {
        for (index, member) in (0..).zip(members) {
            let key = MemberKey {
                set: fixtures::FLOOD_SET,
                index,
            };
            self.put("FLOODS", key, *member);
        }
        let segment = Segment {
            flood: fixtures::FLOOD_SET,
            flood_targets: u32::try_from(members.len()).expect("small count"),
            ..segment
        };
        self.segment(vni, segment);
    }

    /// Inserts an established TCP connection.
    pub(crate) fn establish(&mut self, addresses: (Address, Address), ports: (u16, u16)) {
        let tuple = ConnectionKey {
            domain: fixtures::RED_DOMAIN,
            ports: u32::from(ports.0) << 16 | u32::from(ports.1),
            protocol: 6,
            source: addresses.0,
            destination: addresses.1,
        };
        let connection = Connection {
            seen: self.seconds(),
            state: State::Established as u32,
            endpoint: 0,
        };
        self.put("CONNECTIONS", tuple, connection);
    }

    /// Sends a UDP flow's next packet as if a second had passed, so that it counts as more than a single exchange.
    pub(crate) fn continue_flow(&mut self, tuple: ConnectionKey, hook: &str, frame: &[u8]) {
        if let Some(connection) = self.connection_in("HALF_OPEN", tuple) {
            self.put_half_open(
                tuple,
                Connection {
                    seen: connection.seen - 1,
                    ..connection
                },
            );
            self.change_flows(|flow| flow.told -= 1);
            self.run(hook, frame, Context::default()).expect("test run");
        }
    }

    /// Inserts a connection into `HALF_OPEN`.
    pub(crate) fn put_half_open(&mut self, tuple: ConnectionKey, connection: Connection) {
        self.put("HALF_OPEN", tuple, connection);
    }

    /// Removes a connection from all conntrack maps.
    pub(crate) fn remove_connection(&mut self, tuple: ConnectionKey) {
        for map in ["CONNECTIONS", "HALF_OPEN", "CROWDED"] {
            let mut map =
                HashMap::<&mut MapData, ConnectionKey, Connection>::try_from(self.map(map)).expect("connections");
            // The entry is missing from all but one of the maps.
            let _ = map.remove(&tuple);
        }
    }

    /// The number of flow cache entries.
    pub(crate) fn flows(&mut self) -> usize {
        let map = HashMap::<&mut MapData, FlowKey, Flow>::try_from(self.map("FLOWS")).expect("flows");
        map.keys().count()
    }

    pub(crate) fn put<K: Pod, V: Pod>(&mut self, map: &str, key: K, value: V) {
        let mut map = HashMap::<&mut MapData, K, V>::try_from(self.map(map)).expect("a hash of these types");
        map.insert(key, value, 0).expect("map update");
    }

    /// Adds a workload's FDB and neighbour entries to a segment.
    pub(crate) fn station(&mut self, vni: u32, workload: Workload) {
        self.station_of(vni, workload, [0; 4]);
        for address in workload.addresses() {
            let neighbour = Neighbour {
                mac: workload.mac,
                flags: 0,
            };
            self.put("NEIGHBOURS", NeighbourKey { vni, address }, neighbour);
        }
    }

    fn station_of(&mut self, vni: u32, workload: Workload, groups: Groups) {
        let Workload {
            mac,
            host: peer,
            endpoint,
            flags,
            ..
        } = workload;
        let ifindex = self.workload_interface(workload.ifindex);
        self.put(
            "STATIONS",
            StationKey { vni, mac, zero: [0; 2] },
            Station {
                peer,
                ifindex,
                endpoint,
                flags,
                slot: slot::station(vni, mac),
                zero: 0,
                groups,
            },
        );
    }

    /// Connects red's two segments with a router, and adds the second segment's workloads.
    pub(crate) fn router(&mut self) {
        for (vni, gateway) in [
            (fixtures::RED, fixtures::GATEWAY),
            (fixtures::GREEN, fixtures::FAR_GATEWAY),
        ] {
            self.station(vni, gateway);
            for address in gateway.addresses() {
                let router = Neighbour {
                    mac: gateway.mac,
                    flags: NEIGHBOUR_ROUTER,
                };
                self.put("NEIGHBOURS", NeighbourKey { vni, address }, router);
            }
            self.segment(
                vni,
                Segment {
                    router: fixtures::ROUTER_NUMBER,
                    router_mac: fixtures::ROUTER_MAC,
                    gateway4: mapped(gateway.v4),
                    gateway6: gateway.v6,
                    ..fixtures::segment(fixtures::RED_DOMAIN)
                },
            );
            let connected = Route {
                kind: ROUTE_CONNECTED,
                vni,
                set: 0,
                hops: 0,
            };
            self.route(4, mapped(gateway.v4), 96 + 24, connected);
            self.route(6, gateway.v6, 64, connected);
        }
        for workload in [fixtures::APP, fixtures::STORE, fixtures::SHOP] {
            self.station(fixtures::GREEN, workload);
        }
        self.bump_generation(slot::domain(fixtures::RED_DOMAIN));
    }

    /// Adds a route to red's router.
    pub(crate) fn route(&mut self, family: u32, address: Address, length: u32, route: Route) {
        let key = RouteKey {
            router: fixtures::ROUTER_NUMBER.to_be_bytes(),
            family: family.to_be_bytes(),
            address,
        };
        let map = self.map("ROUTES");
        let mut map = LpmTrie::<&mut MapData, RouteKey, Route>::try_from(map).expect("routes");
        map.insert(&Key::new(64 + length, key), route, 0).expect("map update");
        self.bump_generation(slot::domain(fixtures::RED_DOMAIN));
    }

    /// Adds an extra prefix that a workload may use. The datapath does not answer ARP or ND for it.
    pub(crate) fn prefix(&mut self, vni: u32, family: u32, address: Address, length: u32, owner: Neighbour) {
        let key = PrefixKey {
            vni: vni.to_be_bytes(),
            family: family.to_be_bytes(),
            address,
        };
        let map = self.map("PREFIXES");
        let mut map = LpmTrie::<&mut MapData, PrefixKey, Neighbour>::try_from(map).expect("prefixes");
        map.insert(&Key::new(64 + length, key), owner, 0).expect("map update");
        self.bump_generation(slot::station(vni, owner.mac));
    }

    /// Puts a workload in one of [`GROUPS`].
    pub(crate) fn group(&mut self, vni: u32, workload: Workload, group: u16) {
        self.station_of(vni, workload, identity(group));
        self.bump_generation(slot::station(vni, workload.mac));
    }

    /// Writes rule sets with the IDs from 1 on, in place of all others.
    pub(crate) fn rule_sets(&mut self, sets: &[&[Rule]]) {
        self.clear_rules();
        let groups = GROUPS.map(|group| (identity(group)[0], vec![group])).into();
        for (set, rules) in (1..).zip(sets) {
            RuleIndex::new(rules.to_vec())
                .write(self.loaded(), set, &groups)
                .expect("map update");
        }
    }

    /// The match counts of audit rules, by set and index.
    pub(crate) fn audits(&self) -> BTreeMap<(u32, u32), u64> {
        let map = self.loaded().map("AUDITS").expect("the map exists");
        let map = PerCpuHashMap::<&MapData, MemberKey, Count>::try_from(map).expect("counters");
        map.iter()
            .map(|entry| {
                let (key, counts) = entry.expect("the map can be read");
                ((key.set, key.index), counts.iter().map(|count| count.packets).sum())
            })
            .collect()
    }

    /// Writes a `SEGMENTS` entry.
    pub(crate) fn segment(&mut self, vni: u32, segment: Segment) {
        self.put("SEGMENTS", vni, segment);
    }

    /// Writes a `DOMAINS` entry.
    pub(crate) fn domain(&mut self, number: u32, domain: Domain) {
        self.put("DOMAINS", number, domain);
    }

    /// Increments a generation, which invalidates the cached flows that depend on it.
    pub(crate) fn bump_generation(&mut self, slot: u32) {
        let map = self.map("GENERATIONS");
        let mut map = Array::<&mut MapData, u32>::try_from(map).expect("generations");
        let generation = map.get(&slot, 0).expect("exists");
        map.set(slot, generation.wrapping_add(1), 0).expect("map update");
    }

    /// Writes a `PEERS` entry.
    pub(crate) fn peer(&mut self, host: u32, peer: Peer) {
        assert!(host != HERE && host < PEERS_USED);
        self.set_peer(host, peer);
    }

    pub(crate) fn set_peer(&mut self, number: u32, peer: Peer) {
        let peer = Peer {
            ifindex: self.underlay_interface(peer.ifindex),
            ..peer
        };
        let map = self.map("PEERS");
        let mut map = Array::<&mut MapData, Peer>::try_from(map).expect("an array of peers");
        map.set(number, peer, 0).expect("map update");
    }

    /// Removes an address from the accepted tunnel sources.
    pub(crate) fn remove_vtep(&mut self, address: Address) {
        let map = self.map("VTEPS");
        let mut map = HashMap::<&mut MapData, Address, u32>::try_from(map).expect("a hash of peers");
        map.remove(&address).expect("remove the entry");
    }

    /// Sets or removes the port of the interfaces on which `WEB`'s packets arrive.
    pub(crate) fn port(&mut self, port: Option<Port>) {
        let entries = self.web_ifindexes();
        let mut map = HashMap::<&mut MapData, u32, Port>::try_from(self.map("PORTS")).expect("a hash of ports");
        for ifindex in entries {
            match port {
                Some(port) => map.insert(ifindex, port, 0).expect("map update"),
                None => map.remove(&ifindex).expect("remove the entry"),
            }
        }
    }

    /// Writes the `SETTINGS` map.
    pub(crate) fn settings(&mut self, settings: Settings) {
        let map = self.map("SETTINGS");
        let mut map = Array::<&mut MapData, Settings>::try_from(map).expect("an array of settings");
        map.set(0, settings, 0).expect("map update");
    }
}

/// The policy groups that workloads can be in.
const GROUPS: [u16; 4] = [0, 7, 65, 255];

/// The identity of the workloads in a group.
pub(crate) fn identity(group: u16) -> Groups {
    [u64::from(group) + 1, 0, 0, 0]
}
