//! Selects the entries that belong to one domain, and finds unreferenced entries.

use std::collections::BTreeSet;

use datapath_common::{MemberKey, NeighbourKey, ROUTE_VIA, StationKey};

use crate::table::ids::LocalIds;
use crate::table::registry::{Prefix, Tables};
use crate::table::tables::{distinct_first_fields, first_prefix, members, vni_of};

impl Tables {
    /// The installed entries that an update of `domain` may touch: those with its local ID or one of `vnis`, and
    /// other domains' routes into `vnis`.
    /// Another domain's ports in `vnis` are included, because that domain has lost the VNI and must not send into it.
    pub(crate) fn domain_scope(&self, domain: u32, vnis: &BTreeSet<u32>) -> Self {
        let mut mine = Self::default();
        let (own, taken): (BTreeSet<_>, BTreeSet<_>) = {
            let touched = self
                .segments
                .iter()
                .filter(|(vni, s)| s.domain == domain || vnis.contains(vni));
            let (own, taken): (Vec<_>, Vec<_>) = touched.partition(|(_, segment)| segment.domain == domain);
            let keys = |list: Vec<(&u32, _)>| list.into_iter().map(|(vni, _)| *vni).collect();
            (keys(own), keys(taken))
        };
        let touched: BTreeSet<u32> = own.union(&taken).copied().chain(vnis.iter().copied()).collect();
        let ports = self
            .ports
            .iter()
            .filter(|(_, p)| p.domain == domain || touched.contains(&p.vni));
        mine.ports.extend(ports);
        for vni in touched {
            self.copy_segment(vni, &mut mine);
        }
        if let Some(value) = self.domains.get(&domain) {
            mine.domains.insert(domain, *value);
            for set in [value.egress, value.ingress] {
                self.copy_rule_set(set, &mut mine);
            }
        }
        let routers: BTreeSet<u32> = own
            .iter()
            .filter_map(|vni| self.segments.get(vni))
            .map(|s| s.router)
            .collect();
        for router in routers {
            mine.routes.extend(self.routes_of(router));
        }
        if !taken.is_empty() {
            let leads_there = |route| !self.leads_to(route).is_disjoint(&taken);
            mine.routes
                .extend(self.routes.iter().filter(|(_, route)| leads_there(route)));
        }
        let sets: BTreeSet<u32> = mine
            .routes
            .values()
            .filter(|r| r.kind == ROUTE_VIA)
            .map(|r| r.set)
            .collect();
        for set in sets {
            mine.hops.extend(members(&self.hops, set));
        }
        for segment in mine.segments.values() {
            mine.floods.extend(members(&self.floods, segment.flood));
        }
        mine
    }

    /// A copy without orphans, and without the entries of domains whose local ID has no name. Names are lost if the
    /// `NUMBERS` pin is removed. Nothing else would remove those entries, and the ID will be reused for another domain.
    pub(crate) fn without_orphans(&self, numbers: &LocalIds) -> Self {
        let is_named = |number: u32| numbers.name(number).is_some();
        let mut sound = self.clone();
        sound.segments.retain(|_, segment| is_named(segment.domain));
        sound.domains.retain(|number, _| is_named(*number));
        let segments = &sound.segments;
        sound.ports.retain(|_, port| {
            segments
                .get(&port.vni)
                .is_some_and(|segment| segment.domain == port.domain)
        });
        // Removing orphans can orphan the entries that they referenced, so repeat.
        loop {
            let orphans = sound.orphans();
            if orphans == Self::default() {
                return sound;
            }
            sound.stations.retain(|key, _| !orphans.stations.contains_key(key));
            sound.neighbours.retain(|key, _| !orphans.neighbours.contains_key(key));
            sound.prefixes.retain(|key, _| !orphans.prefixes.contains_key(key));
            sound.groups.retain(|key, _| !orphans.groups.contains_key(key));
            sound.rules.retain(|key, _| !orphans.rules.contains_key(key));
            sound
                .rule_prefixes
                .retain(|key, _| !orphans.rule_prefixes.contains_key(key));
            sound.routes.retain(|key, _| !orphans.routes.contains_key(key));
            sound.hops.retain(|key, _| !orphans.hops.contains_key(key));
            sound.floods.retain(|key, _| !orphans.floods.contains_key(key));
        }
    }

    fn copy_segment(&self, vni: u32, to: &mut Self) {
        to.segments.extend(self.segments.get_key_value(&vni));
        let station = |vni| StationKey {
            vni,
            mac: [0; 6],
            zero: [0; 2],
        };
        to.stations.extend(self.stations.range(station(vni)..station(vni + 1)));
        let neighbour = |vni| NeighbourKey { vni, address: [0; 16] };
        to.neighbours
            .extend(self.neighbours.range(neighbour(vni)..neighbour(vni + 1)));
        to.prefixes
            .extend(self.prefixes.range(first_prefix(vni)..first_prefix(vni + 1)));
    }

    /// The entries of segments that do not exist, and the sets and routes that nothing references.
    pub(crate) fn orphans(&self) -> Self {
        let mut orphans = Self::default();
        let station = |vni| StationKey {
            vni,
            mac: [0; 6],
            zero: [0; 2],
        };
        let neighbour = |vni| NeighbourKey { vni, address: [0; 16] };
        let vnis = distinct_first_fields(&self.stations, |key| key.vni, station)
            .chain(distinct_first_fields(&self.neighbours, |key| key.vni, neighbour))
            .chain(distinct_first_fields(&self.prefixes, vni_of, first_prefix));
        for vni in vnis.filter(|vni| !self.segments.contains_key(vni)) {
            self.copy_segment(vni, &mut orphans);
        }
        let member = |set| MemberKey { set, index: 0 };
        let used: BTreeSet<u32> = self.domains.values().flat_map(|d| [d.egress, d.ingress]).collect();
        for set in self.rule_sets().filter(|set| !used.contains(set)) {
            self.copy_rule_set(set, &mut orphans);
        }
        let used: BTreeSet<u32> = self.segments.values().map(|segment| segment.router).collect();
        let router = |key: &Prefix<datapath_common::RouteKey>| u32::from_be_bytes(key.data.router);
        for (key, route) in &self.routes {
            if !used.contains(&router(key)) {
                orphans.routes.insert(*key, *route);
            }
        }
        let used: BTreeSet<u32> = self.routes.values().map(|route| route.set).collect();
        for set in distinct_first_fields(&self.hops, |key| key.set, member).filter(|set| !used.contains(set)) {
            orphans.hops.extend(members(&self.hops, set));
        }
        let used: BTreeSet<u32> = self.segments.values().map(|segment| segment.flood).collect();
        for set in distinct_first_fields(&self.floods, |key| key.set, member).filter(|set| !used.contains(set)) {
            orphans.floods.extend(members(&self.floods, set));
        }
        orphans
    }
}

#[cfg(test)]
mod tests {
    use datapath_common::{
        Domain, Hop, IndexedRule, Neighbour, Port, PrefixKey, ROUTE_CONNECTED, Route, RouteKey, RuleKey, Segment,
        Station, slot,
    };

    use super::*;
    use crate::table::ids::Name;
    use crate::table::tables::PREFIX_HEAD;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

    fn route_key(router: u32, last: u8) -> Prefix<RouteKey> {
        let data = RouteKey {
            router: router.to_be_bytes(),
            family: [0, 0, 0, 6],
            address: [last; 16],
        };
        Prefix {
            data,
            length: PREFIX_HEAD + 8,
        }
    }

    /// Adds a domain with a segment, a port, one entry per table, and a route whose next hop is in the segment `into`.
    fn add(tables: &mut Tables, domain: u32, vni: u32, into: u32) {
        let (router, set) = (1000 + domain, 2000 + domain);
        let segment = Segment {
            domain,
            flags: 0,
            mtu: 1400,
            router,
            router_mac: MAC,
            zero: [0; 2],
            gateway4: [0; 16],
            gateway6: [0; 16],
            flood: 0,
            flood_targets: 0,
            zone: 0,
        };
        tables.segments.insert(vni, segment);
        let port = Port {
            domain,
            endpoint: domain + 1,
            vni,
            flags: 0,
            slot: 0,
            mac: MAC,
            host_mac: MAC,
        };
        tables.ports.insert(vni, port);
        add_entries(tables, vni);
        let value = Domain {
            flags: 0,
            slot: slot::domain(domain),
            egress: set,
            egress_rules: 1,
            ingress: 0,
            ingress_rules: 0,
            chain_flow: 0,
            chain_packet: 0,
            connections: 0,
        };
        tables.domains.insert(domain, value);
        let member = |set| MemberKey { set, index: 0 };
        tables.rules.insert(RuleKey { set, ..RuleKey::ZERO }, IndexedRule::ZERO);
        let address = [1; 16];
        tables.hops.insert(member(set + 1000), Hop { vni: into, address });
        let connected = Route {
            kind: ROUTE_CONNECTED,
            vni,
            set: 0,
            hops: 0,
        };
        let via = Route {
            kind: ROUTE_VIA,
            vni: 0,
            set: set + 1000,
            hops: 1,
        };
        tables
            .routes
            .extend([(route_key(router, 1), connected), (route_key(router, 2), via)]);
    }

    fn add_entries(tables: &mut Tables, vni: u32) {
        let station = Station {
            peer: 7,
            ifindex: 0,
            endpoint: 0,
            flags: 0,
            slot: 0,
            zero: 0,
            groups: [0; 4],
        };
        let key = StationKey {
            vni,
            mac: MAC,
            zero: [0; 2],
        };
        tables.stations.insert(key, station);
        let owner = Neighbour { mac: MAC, flags: 0 };
        let address = [3; 16];
        tables.neighbours.insert(NeighbourKey { vni, address }, owner);
        let data = PrefixKey {
            vni: vni.to_be_bytes(),
            family: [0, 0, 0, 6],
            address,
        };
        tables.prefixes.insert(Prefix { data, length: 128 }, owner);
    }

    fn two() -> Tables {
        let mut tables = Tables {
            vteps: [([1; 16], 7)].into(),
            ..Tables::default()
        };
        add(&mut tables, 1, 10, 20);
        add(&mut tables, 2, 20, 20);
        tables
    }

    #[test]
    fn part_selects_domain_vnis_inbound_routes_orphans_and_tunnels() {
        let everything = two();
        let mut red = Tables::default();
        add(&mut red, 1, 10, 20);
        assert_eq!(everything.domain_scope(1, &BTreeSet::new()), red);
        assert_eq!(everything.domain_scope(1, &[10, 99].into()), red);

        // Domain 2 takes over domain 1's segment, so domain 1's port in it and its route into it are selected too.
        let taken = everything.domain_scope(2, &[10].into());
        assert!(taken.ports.contains_key(&10) && taken.stations.keys().any(|key| key.vni == 10));
        assert!(taken.routes.contains_key(&route_key(1001, 1)), "{:?}", taken.routes);
        assert!(!taken.routes.contains_key(&route_key(1001, 2)) && !taken.domains.contains_key(&1));

        let mut orphaned = everything.clone();
        orphaned.segments.remove(&20);
        orphaned.domains.remove(&2);
        orphaned.ports.remove(&20);
        assert_eq!(orphaned.domain_scope(1, &BTreeSet::new()), red);
        // Next hops become orphans only after their routes are removed.
        for _ in 0..2 {
            for operation in crate::diff::diff(&orphaned.orphans(), &Tables::default()) {
                orphaned.update(operation);
            }
        }
        assert_eq!(
            orphaned,
            Tables {
                vteps: everything.vteps,
                ..red
            }
        );
    }

    #[test]
    fn orphans_and_unnamed_domains_are_filtered_out() {
        let name = |domain: &str| Name {
            domain: domain.parse().expect("a label"),
            endpoint: None,
        };
        let everything = two();
        let both = LocalIds::from_iter([(1, name("red")), (2, name("blue"))]);
        assert_eq!(everything.without_orphans(&both), everything);
        let mut more = everything.clone();
        add_entries(&mut more, 30);
        more.rules.insert(
            RuleKey {
                set: 5,
                ..RuleKey::ZERO
            },
            IndexedRule::ZERO,
        );
        assert_eq!(more.without_orphans(&both), everything);

        let mut red = Tables::default();
        add(&mut red, 1, 10, 20);
        red.vteps.clone_from(&everything.vteps);
        assert_eq!(
            everything.without_orphans(&LocalIds::from_iter([(1, name("red"))])),
            red
        );
    }
}
