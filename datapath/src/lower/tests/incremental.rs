//! Tests of lowering on top of installed tables.

use datapath_common::DOMAIN_SECOND_IDENTITY;
use overlay::forwarding::{Direction, Location, Peer, Route};
use overlay::object::domain::DefaultPolicy;

use crate::lower::sim::{LOCAL_MAC, group, ip, label, lower_onto, mac, remote_node, routed, rule, vni};
use crate::lower::*;

#[test]
fn unchanged_sets_and_routers_keep_their_ids() {
    let wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    assert_eq!(lower_onto(&first, &wanted), first);

    let mut other = wanted.clone();
    other.rules.push(rule(Direction::Egress, None, Peer::Any, 443));
    let second = lower_onto(&first, &other);
    assert_eq!(second.domains[&11].ingress, first.domains[&11].ingress);
    assert_ne!(second.domains[&11].egress, first.domains[&11].egress);
    assert_eq!(
        (&second.routes, &second.hops, &second.stations),
        (&first.routes, &first.hops, &first.stations)
    );

    let router = other.routers.get_mut(&label("gw")).expect("router exists");
    router
        .routes
        .insert("10.8.0.0/16".parse().expect("a prefix"), Route::Blackhole);
    let third = lower_onto(&second, &other);
    assert_eq!((&third.domains, &third.rules), (&second.domains, &second.rules));
    let numbers = [&first, &second, &third].map(|tables| tables.segments[&200].router);
    assert!(numbers[0] == numbers[1] && numbers[1] != numbers[2], "{numbers:?}");
    assert!(
        third
            .routes
            .keys()
            .all(|key| key.data.router == numbers[2].to_be_bytes())
    );
}

#[test]
fn new_endpoint_keeps_the_rule_sets() {
    let wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    let mut app = wanted.stations[&(vni(100), mac(LOCAL_MAC))].clone();
    (app.endpoint, app.addresses) = (label("app"), [ip("10.0.0.3")].into());
    for (place, rules) in [(Location::Host(remote_node()), 1), (Location::Here, 2)] {
        let mut more = wanted.clone();
        more.stations
            .insert((vni(100), mac([2, 0, 0, 0, 0, 3])), FdbEntry { place, ..app.clone() });
        group(&mut more, "app", [1, 3]);
        let second = lower_onto(&first, &more);
        assert_eq!((&second.domains, second.rules.len()), (&first.domains, rules));
        assert_eq!(lower_onto(&second, &wanted), first);
    }
}

#[test]
fn changed_selector_makes_a_new_set_and_changes_no_fdb_entry() {
    let mut wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    let db = wanted.stations.values_mut().find(|it| it.endpoint == label("db"));
    db.expect("endpoint exists").groups.clear();
    let second = lower_onto(&first, &wanted);
    assert_eq!(second.stations, first.stations);
    assert_ne!(second.domains[&11].ingress, first.domains[&11].ingress);
}

#[test]
fn identities_switch_together_unless_one_write_suffices() {
    let mut wanted = routed("red");
    let first = lower_onto(&Tables::default(), &wanted);
    let flips = |wanted: &Forwarding| lower_onto(&first, wanted).domains[&11].flags & DOMAIN_SECOND_IDENTITY != 0;
    group(&mut wanted, "web", [3]);
    assert!(!flips(&wanted));
    assert!(flips(&Forwarding {
        default_policy: DefaultPolicy::Deny,
        ..wanted.clone()
    }));
    group(&mut wanted, "db", [1]);
    assert!(flips(&wanted));
}
