//! Checks every intermediate state of random updates.

use std::net::IpAddr;

use datapath_common::{
    ACTION_ALLOW, ACTION_DENY, Address, DOMAIN_ALLOW, DOMAIN_SECOND_IDENTITY, Domain, FLOOD_PORT, Groups, HERE,
    PREFIX4, Peer, Rule, SIDE_PEER, SIDE_SUBJECT, slot,
};
use membership::id::NodeId;
use overlay::forwarding as model;
use overlay::forwarding::Forwarding;
use overlay::name::{DomainName, EndpointName};
use proptest::prelude::*;

use super::generators::{DomainSpec, PORTS, STATIONS, VNIS, domains, forwarding, label, mixed};
use crate::diff::installed::Installed;
use crate::diff::*;
use crate::lower::{Interface, Interfaces, Tunnels};
use crate::table::ids::DomainIds;
use crate::table::set_ids::SetIds;
use crate::table::tables::{address, trie_length};

/// The multicast destination of the simulated BUM frames.
const MULTICAST: Address = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 224, 0, 0, 251];

/// A simulated host with two domains that compete for the same VNIs.
struct SimulatedHost {
    installed: Installed,
    fresh: SetIds,
}

impl SimulatedHost {
    /// Plans a full update of one domain. Returns the operations and the domain's desired tables.
    fn plan_full(&self, domain: u8, name: &str, sketch: &DomainSpec) -> (Vec<Operation>, Tables) {
        self.plan(domain, &forwarding(name, domain, sketch), None)
            .expect("a full update has a plan")
    }

    /// Plans an incremental update of one domain. Returns `None` if a full update is needed.
    fn plan_incremental(&self, domain: u8, before: &Forwarding, after: &Forwarding) -> Option<Vec<Operation>> {
        let change = change_between(before, after);
        let is_kept = |name: &EndpointName| {
            before
                .ports
                .get(name)
                .is_some_and(|port| after.ports.get(name) == Some(port))
        };
        let wanted = plan::affected_part(&change, &mut plan::local_stations(before), is_kept);
        Some(self.plan(domain, &wanted, Some(&change))?.0)
    }

    fn plan(
        &self,
        domain: u8,
        wanted: &Forwarding,
        change: Option<&model::Change>,
    ) -> Option<(Vec<Operation>, Tables)> {
        let first = u32::from(domain) * 100;
        let endpoints = (0..STATIONS).map(|n| (label(&format!("vm-{n}")), first + 1 + u32::from(n)));
        let numbers = DomainIds {
            domain: first,
            endpoints: endpoints.collect(),
        };
        let interface = |(name, number): (&EndpointName, &u32)| {
            let interface = Interface {
                ifindex: *number,
                mac: [6; 6],
                namespace: true,
            };
            (name.clone(), interface)
        };
        let mut interfaces: Interfaces = numbers.endpoints.iter().map(interface).collect();
        interfaces.retain(|name, _| {
            change
                .map_or(wanted, |change| &change.forwarding)
                .ports
                .contains_key(name)
        });
        let tunnels = Tunnels {
            hosts: [(NodeId::of_key(&[7; 32]), first)].into(),
            external: Default::default(),
            peers: [(first, peer(domain))].into(),
        };
        let target = plan::Target {
            wanted,
            change,
            ids: &numbers,
            interfaces: &interfaces,
            tunnels: &tunnels,
        };
        let plan = target.plan(target.snapshot(&self.installed)?, self.fresh.clone())?;
        let is_complete = !plan.takes_foreign_address(self.installed.tables());
        is_complete.then(|| {
            (
                [self.installed.tunnel_additions(&tunnels), plan.operations].concat(),
                plan.after,
            )
        })
    }
}

/// The FDB entries that differ, plus those that claim the same address as one of them.
fn change_between(before: &Forwarding, after: &Forwarding) -> model::Change {
    let both = || before.stations.iter().chain(&after.stations);
    let mut changed: BTreeSet<_> = both()
        .map(|(key, _)| *key)
        .filter(|key| before.stations.get(key) != after.stations.get(key))
        .collect();
    loop {
        let of_changed = both().filter(|((vni, mac), _)| changed.contains(&(*vni, *mac)));
        let disputed: BTreeSet<_> = of_changed
            .flat_map(|((vni, _), station)| station.addresses.iter().map(|ip| (*vni, *ip)))
            .collect();
        let disputes =
            both().filter(|((vni, _), station)| station.addresses.iter().any(|ip| disputed.contains(&(*vni, *ip))));
        let all: BTreeSet<_> = changed.iter().copied().chain(disputes.map(|(key, _)| *key)).collect();
        if all == changed {
            break;
        }
        changed = all;
    }
    let mut identities = BTreeMap::from_iter(before.stations.values().map(|it| (it.identity, None)));
    identities.extend(after.stations.values().map(|it| (it.identity, Some(it.groups.clone()))));
    identities.retain(|_, groups| groups.is_none() || before.rules != after.rules);
    model::Change {
        identities,
        forwarding: Forwarding {
            stations: BTreeMap::new(),
            ..after.clone()
        },
        endpoints: BTreeSet::new(),
        previous_rules: (before.rules != after.rules).then(|| before.rules.clone()),
        stations: changed
            .into_iter()
            .map(|key| (key, after.stations.get(&key).cloned()))
            .collect(),
    }
}

/// Each domain uses a different remote host.
fn peer(domain: u8) -> Peer {
    Peer {
        local: [9; 16],
        remote: [domain; 16],
        next_hop: [domain; 16],
        ifindex: 1,
        mtu: 1500,
        flags: 0,
        source_mac: [0; 6],
        next_hop_mac: [0; 6],
    }
}

/// Every address that the generators can assign.
fn all_addresses() -> Vec<Address> {
    let own = (0..STATIONS).map(|number| [10, 0, 0, number]);
    let shared = (0..2).map(|number| [10, 0, 1, number]);
    let prefixes = (0..STATIONS).map(|number| [10, 50, number, 9]);
    own.chain(shared)
        .chain(prefixes)
        .map(|v4| address(IpAddr::from(v4)))
        .collect()
}

/// The owner of an address in a segment, by longest prefix match.
fn owner<'a>(tables: &'a Tables, vni: u32, ip: &Address) -> Option<&'a Neighbour> {
    let exact = tables.neighbours.get(&NeighbourKey { vni, address: *ip });
    let length = trie_length(IpAddr::from([0, 0, 0, 0]), 24);
    exact.or_else(|| {
        let prefixes = tables.prefixes.iter();
        let mut matching = prefixes.filter(|(key, _)| {
            key.data.vni == vni.to_be_bytes() && key.length == length && key.data.address[..15] == ip[..15]
        });
        matching.next().map(|(_, owner)| owner)
    })
}

/// One side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    /// The domain of its segment.
    domain: u32,
    /// The domain that the workload really belongs to.
    owner: u32,
    vni: u32,
    mac: [u8; 6],
    address: Address,
}

fn ends(tables: &Tables) -> Vec<(End, Station)> {
    let mut ends = Vec::new();
    for (vni, segment) in &tables.segments {
        for address in all_addresses() {
            let Some(owner) = owner(tables, *vni, &address) else {
                continue;
            };
            let key = StationKey {
                vni: *vni,
                mac: owner.mac,
                zero: [0; 2],
            };
            if let Some(station) = tables.stations.get(&key) {
                let end = End {
                    domain: segment.domain,
                    owner: if station.peer == HERE {
                        station.endpoint / 100 * 100
                    } else {
                        station.peer
                    },
                    vni: *vni,
                    mac: owner.mac,
                    address,
                };
                ends.push((end, *station));
            }
        }
    }
    ends
}

/// Whether the tables accept packets from this sender at all.
fn can_send(tables: &Tables, end: &End) -> bool {
    let key = StationKey {
        vni: end.vni,
        mac: end.mac,
        zero: [0; 2],
    };
    let station = tables.stations[&key];
    if station.peer != HERE {
        return tables.vteps.values().any(|peer| *peer == station.peer);
    }
    let port = tables.ports.get(&station.ifindex);
    port.is_some_and(|port| (port.domain, port.vni, port.mac) == (end.domain, end.vni, end.mac))
}

fn permitted(tables: &Tables) -> BTreeSet<(End, End, u16)> {
    let mut permitted = BTreeSet::new();
    let ends = ends(tables);
    for (source, sender) in ends.iter().filter(|(end, _)| can_send(tables, end)) {
        for (destination, receiver) in &ends {
            let one_station = (source.vni, source.mac) == (destination.vni, destination.mac);
            let Some(domain) = tables.domains.get(&source.domain) else {
                continue;
            };
            let passes_elsewhere = sender.peer != HERE && receiver.peer != HERE;
            if one_station || passes_elsewhere || source.domain != destination.domain {
                continue;
            }
            let outward = (&sender.groups, &receiver.groups, &destination.address);
            let inward = (&receiver.groups, &sender.groups, &source.address);
            // A host evaluates only the rules of its own endpoints.
            for port in PORTS {
                if (sender.peer != HERE || evaluate(tables, domain, domain.egress, outward, port))
                    && (receiver.peer != HERE || evaluate(tables, domain, domain.ingress, inward, port))
                {
                    permitted.insert((*source, *destination, port));
                }
            }
        }
    }
    permitted
}

/// The BUM frames that are delivered, as sender, receiving endpoint and destination port. A sender never receives its
/// own.
fn bum_deliveries(tables: &Tables) -> BTreeSet<(End, u32, u16)> {
    let mut deliveries = BTreeSet::new();
    for (source, sender) in &ends(tables) {
        let source_groups = &sender.groups;
        let segment = &tables.segments[&source.vni];
        let Some(domain) = tables.domains.get(&segment.domain).filter(|_| can_send(tables, source)) else {
            continue;
        };
        let others = tables.targets_of(segment.flood).into_iter();
        for target in others.filter(|target| sender.peer != HERE || target.endpoint != sender.endpoint) {
            let receives = tables
                .ports
                .get(&target.target)
                .is_some_and(|port| port.vni == source.vni);
            for port in PORTS.iter().filter(|_| target.kind == FLOOD_PORT && receives) {
                let leaves = sender.peer != HERE
                    || evaluate(
                        tables,
                        domain,
                        domain.egress,
                        (source_groups, &[0; 4], &MULTICAST),
                        *port,
                    );
                let from = (&target.groups, source_groups, &source.address);
                if leaves && evaluate(tables, domain, domain.ingress, from, *port) {
                    deliveries.insert((*source, target.endpoint, *port));
                }
            }
        }
    }
    deliveries
}

/// Whether a rule set allows a packet. `ends` holds the subject's identity, and the peer's identity and address.
fn evaluate(tables: &Tables, domain: &Domain, set: u32, ends: (&Groups, &Groups, &Address), port: u16) -> bool {
    let valid = usize::from(domain.flags & DOMAIN_SECOND_IDENTITY != 0);
    let [subjects, peers] = [(SIDE_SUBJECT, ends.0), (SIDE_PEER, ends.1)]
        .map(|(side, groups)| Vec::from_iter(tables.chunks(set, side, groups[valid]).flat_map(|(_, list)| *list)));
    if set != 0 && (subjects.is_empty() || peers.is_empty()) {
        return false;
    }
    let matches = |rule: &Rule| {
        let address = rule.peer != PREFIX4 || ends.2[..15] == rule.address[..15] && ends.2[15] < 4;
        peers.contains(&rule.peer) && address && (rule.port_low..=rule.port_high).contains(&port)
    };
    let entries = subjects.iter().flat_map(|subject| tables.rules_of(set, *subject));
    let rules = Vec::from_iter(BTreeMap::from_iter(entries.map(|(_, it)| (it.index, it.rule))).into_values());
    for run in rules.chunk_by(|a, b| a.policy == b.policy) {
        let first = |version| {
            run.iter()
                .find(|r| r.version == version && matches(r) && [ACTION_ALLOW, ACTION_DENY].contains(&r.action))
        };
        let found: Vec<_> = (0..run[0].versions)
            .map(|version| first(version).map(|rule| rule.action))
            .collect();
        if found.contains(&Some(ACTION_DENY)) {
            return false;
        }
        if found.iter().all(|action| *action == Some(ACTION_ALLOW)) {
            return true;
        }
    }
    domain.flags & DOMAIN_ALLOW != 0
}

/// The flow cache generation counters that must be incremented because forwarding differs between the two tables.
fn affected_slots(before: &Tables, after: &Tables) -> BTreeSet<u32> {
    let mut slots = BTreeSet::new();
    for vni in VNIS {
        for ip in all_addresses() {
            let (old, new) = (owner(before, vni, &ip), owner(after, vni, &ip));
            if old != new {
                slots.extend([old, new].iter().flatten().map(|owner| slot::station(vni, owner.mac)));
            }
        }
        let segment = |tables: &Tables| {
            let segment = tables.segments.get(&vni)?;
            Some(Segment {
                flood: 0,
                flood_targets: 0,
                ..*segment
            })
        };
        let (old, new) = (segment(before), segment(after));
        let routes = |tables: &Tables, s: Option<Segment>| -> Vec<_> {
            let routes = s.into_iter().flat_map(|s| tables.routes_of(s.router));
            routes
                .map(|(key, route)| (key.data.address, key.length, route.kind, route.vni))
                .collect()
        };
        if old != new || routes(before, old) != routes(after, new) {
            slots.extend([old, new].iter().flatten().map(|segment| slot::domain(segment.domain)));
        }
    }
    let stations = before.stations.keys().chain(after.stations.keys());
    let changed = stations.filter(|key| before.stations.get(key) != after.stations.get(key));
    slots.extend(changed.map(|key| slot::station(key.vni, key.mac)));
    for ifindex in before.ports.keys().chain(after.ports.keys()) {
        let ports = [before, after].map(|tables| tables.ports.get(ifindex));
        if ports[0] != ports[1] {
            slots.extend(ports.iter().flatten().map(|port| slot::station(port.vni, port.mac)));
        }
    }
    let policy = |tables: &Tables, number| tables.domains.get(number).copied();
    let numbers = before.domains.keys().chain(after.domains.keys());
    slots.extend(
        numbers
            .filter(|n| policy(before, n) != policy(after, n))
            .map(|n| slot::domain(*n)),
    );
    slots
}

/// An operation, with the connections and BUM frames that pass after it.
type Step<'a> = (&'a Operation, BTreeSet<(End, End, u16)>, BTreeSet<(End, u32, u16)>);

/// No step may pass traffic that both the old and the new tables deny.
fn check_steps(before: &Tables, after: &Tables, steps: Vec<Step<'_>>, all: &[Operation]) -> Result<(), TestCaseError> {
    // The rules of a workload that arrives or leaves are partly enforced by its other host, which is not modelled.
    let migrates = |end: &End| {
        let key = StationKey {
            vni: end.vni,
            mac: end.mac,
            zero: [0; 2],
        };
        let places = [before, after].map(|it| Some(it.stations.get(&key)?.peer == HERE));
        end.owner == end.domain && matches!(places, [Some(old), Some(new)] if old != new)
    };
    let ends = &permitted(before) | &permitted(after);
    let hearers = &bum_deliveries(before) | &bum_deliveries(after);
    for (operation, permitted, deliveries) in steps {
        let more = permitted.difference(&ends);
        let more =
            Vec::from_iter(more.filter(|(from, to, _)| from.owner != to.owner || !migrates(from) && !migrates(to)));
        prop_assert!(more.is_empty(), "{operation:?} of {all:?} permits {more:?}");
        let more = Vec::from_iter(deliveries.difference(&hearers).filter(|(from, ..)| !migrates(from)));
        prop_assert!(more.is_empty(), "{operation:?} of {all:?} delivers BUM frames {more:?}");
    }
    Ok(())
}

fn names() -> [(u8, DomainName); 2] {
    [(1, label("red")), (2, label("blue"))]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn intermediate_states_permit_no_extra_traffic_and_flows_are_invalidated(
        first in domains(), second in domains(), third in domains(), mask in any::<u16>(), who in 0..2_usize,
    ) {
        let mut machine = SimulatedHost { installed: Installed::default(), fresh: SetIds::above(0) };
        for ((number, name), sketch) in names().iter().zip([&first, &second]) {
            let (operations, _) = machine.plan_full(*number, name.as_str(), sketch);
            operations.iter().for_each(|operation| machine.installed.record(operation));
        }
        let base = [&first, &second][who];
        let (number, name) = &names()[who];
        let sketch = mixed(base, &third, mask);
        let before = machine.installed.tables().clone();
        let (operations, wanted) = machine.plan_full(*number, name.as_str(), &sketch);

        let mut steps = Vec::new();
        for operation in &operations {
            machine.installed.record(operation);
            if !matches!(operation, Operation::Bump(_)) {
                let tables = machine.installed.tables();
                steps.push((operation, permitted(tables), bum_deliveries(tables)));
            }
            if let Operation::Put(Entry::Rule(key, value)) = operation {
                prop_assert!(!before.rules.contains_key(key), "{key:?} is overwritten with {value:?}");
            }
        }
        let after = machine.installed.tables();
        check_steps(&before, after, steps, &operations)?;

        let vnis = wanted.segments.keys().copied().collect();
        prop_assert_eq!(&after.domain_scope(u32::from(*number) * 100, &vnis), &wanted);
        let (again, _) = machine.plan_full(*number, name.as_str(), &sketch);
        prop_assert_eq!(again, vec![]);

        let bumped: BTreeSet<u32> = operations.iter().filter_map(|o| match o {
            Operation::Bump(slot) => Some(*slot),
            _ => None,
        }).collect();
        let needed = affected_slots(&before, machine.installed.tables());
        prop_assert!(needed.is_subset(&bumped), "{needed:?} {bumped:?}");
        let bumps_last = operations.iter().skip_while(|o| !matches!(o, Operation::Bump(_)));
        prop_assert!(bumps_last.into_iter().all(|o| matches!(o, Operation::Bump(_))));
    }

    #[test]
    fn incremental_update_matches_full_update(
        first in domains(), second in domains(), third in domains(), mask in 0..16_u16, who in 0..2_usize,
        reorder_rules in any::<bool>(),
    ) {
        let mut machine = SimulatedHost { installed: Installed::default(), fresh: SetIds::above(0) };
        for ((number, name), sketch) in names().iter().zip([&first, &second]) {
            let (operations, _) = machine.plan_full(*number, name.as_str(), sketch);
            operations.iter().for_each(|operation| machine.installed.record(operation));
        }
        let base = [&first, &second][who];
        let (number, name) = &names()[who];
        // Bits 2 to 5 of the mask select the FDB entries.
        let mut sketch = mixed(base, &third, if reorder_rules { mask & 1 } else { mask } << 2);
        if reorder_rules {
            sketch.rules.reverse();
        }
        let [from, to] = [base, &sketch].map(|sketch| forwarding(name.as_str(), *number, sketch));
        let before = machine.installed.tables().clone();
        let Some(operations) = machine.plan_incremental(*number, &from, &to) else {
            return Err(TestCaseError::reject("the change needs a full update"));
        };
        let mut steps = Vec::new();
        for operation in &operations {
            machine.installed.record(operation);
            let tables = machine.installed.tables();
            steps.push((operation, permitted(tables), bum_deliveries(tables)));
        }
        let after = machine.installed.tables().clone();
        check_steps(&before, &after, steps, &operations)?;
        let bumped: BTreeSet<u32> = operations.iter().filter_map(|o| match o {
            Operation::Bump(slot) => Some(*slot),
            _ => None,
        }).collect();
        let needed = affected_slots(&before, &after);
        prop_assert!(needed.is_subset(&bumped), "{needed:?} {bumped:?}");
        let (left, _) = machine.plan_full(*number, name.as_str(), &sketch);
        prop_assert_eq!(left, vec![], "after {:?}", operations);
    }
}
